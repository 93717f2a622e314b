//! Lease requests that the leader answers from memory, and those among them that have to wait.
//!
//! A request may wait for an index to be applied, for an expired lease to be revoked, or for a checkpoint to be reset. It is not examined before
//! that, so the cost of each turn depends on the requests that became ready, not on those that wait.
//!
//! Lists, of all leases or of the keys of one, are created at the end of [`crate::Node::advance`]; that of
//! all leases once for all its callers. [`LISTS_BYTES_MAX`] limits them; further callers wait for the next turn.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::lease::{Lessor, Renewal};

use super::read_index::{ReadIndexQueue, ReadRequest};
use crate::{Answer, Completion, Failure, LeaseRequest, LeaseRequestKind, Now};

/// The number of requests that may wait; further ones are refused.
const WAITING_MAX: usize = 1 << 16;

/// The size of lists per turn, which the last list may exceed. Each caller encodes its own copy, even of a shared list.
const LISTS_BYTES_MAX: usize = 8 << 20;

/// Lease requests that wait.
#[derive(Debug, Default)]
pub(crate) struct LeaseRequests {
    /// Whether known leases are renewed without waiting for committed entries to be applied.
    renews_at_once: bool,
    /// Requests by the index that has to be applied first, and by arrival.
    for_index: BTreeMap<(u64, u64), Waiting>,
    /// Keep-alives by the lease that has to be revoked or lose its checkpoint first, and by arrival.
    for_lease: BTreeMap<(i64, u64), Waiting>,
    /// Requests for lists: those for renewals, and then the others by arrival.
    for_list: VecDeque<Waiting>,
    /// The number of requests so far.
    arrivals: u64,
    /// The lessor's term in which requests began to wait.
    lessor_term: u64,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    request: LeaseRequest,
    since: Now,
    /// The commit index when the request arrived.
    index: u64,
    /// The number of requests before it.
    arrival: u64,
}

impl Waiting {
    fn is_for_renewal(&self) -> bool {
        matches!(self.request.kind, LeaseRequestKind::KeysForRenewal { .. })
    }
}

/// What a request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitsFor {
    /// The end of a turn with room for a list.
    List,
    /// The application of its index.
    Applied,
    /// The revocation of this lease, or the reset of its checkpoint.
    Lease(i64),
    /// The confirmation that this member is still the leader.
    Leader,
}

/// The lists that were created in this turn.
#[derive(Debug, Default)]
struct Lists {
    leases: Option<Arc<[i64]>>,
    /// The size of all answers.
    bytes: usize,
}

impl Lists {
    fn leases(&mut self, lessor: &Lessor) -> Answer {
        let ids = self.leases.get_or_insert_with(|| lessor.list().into());
        self.bytes += size_of_val::<[i64]>(ids);
        Answer::Leases(Arc::clone(ids))
    }

    fn keys(&mut self, lessor: &Lessor, id: i64) -> Vec<Bytes> {
        let keys: Vec<Bytes> = lessor.shared_keys(id).cloned().collect();
        self.bytes += keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
        keys
    }
}

/// The state that requests are answered from.
#[derive(Debug)]
pub(crate) struct LeaseContext<'a> {
    pub(crate) lessor: &'a mut Lessor,
    pub(crate) now: Now,
    pub(crate) lease_now: machine::lease::Now,
    pub(crate) revision: i64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// Whether an entry is applied in part, and with it perhaps the revocation of a lease.
    pub(crate) is_applying: bool,
    /// Whether another leader may have been elected, so that answers for leases wait for a read index.
    pub(crate) must_confirm: bool,
    pub(crate) reads: &'a mut ReadIndexQueue,
}

impl LeaseContext<'_> {
    /// Returns whether this member is the primary lessor and has not applied `index` yet.
    fn is_behind_as_primary(&self, index: u64) -> bool {
        self.lessor.is_primary() && self.applied < index
    }
}

impl LeaseRequests {
    pub(crate) fn new(renews_at_once: bool) -> Self {
        Self { renews_at_once, ..Self::default() }
    }

    /// Handles new requests; answers go to `completions`, now or later. Returns leases whose checkpoint has to be
    /// cleared.
    pub(crate) fn admit(
        &mut self,
        requests: Vec<LeaseRequest>,
        context: &mut LeaseContext<'_>,
        completions: &mut Vec<Completion>,
    ) -> Vec<i64> {
        let index = context.committed;
        let mut clear = Vec::new();
        for request in requests {
            self.arrivals += 1;
            let waiting = Waiting { request, since: context.now, index, arrival: self.arrivals };
            self.serve(waiting, context, completions, &mut clear);
        }
        clear
    }

    /// Like [`LeaseRequests::admit`], for requests that have waited for a read index.
    pub(crate) fn admit_confirmed(
        &mut self,
        requests: Vec<LeaseRequest>,
        context: &mut LeaseContext<'_>,
        completions: &mut Vec<Completion>,
    ) -> Vec<i64> {
        let must_confirm = std::mem::replace(&mut context.must_confirm, false);
        let clear = self.admit(requests, context, completions);
        context.must_confirm = must_confirm;
        clear
    }

    /// Handles waiting requests that became ready, and creates lists; called at the end of each turn. Returns leases
    /// whose checkpoint has to be cleared.
    pub(crate) fn retry(
        &mut self,
        context: &mut LeaseContext<'_>,
        completions: &mut Vec<Completion>,
    ) -> Vec<i64> {
        let settled = context.lessor.take_settled();
        let lessor_term = context.lessor.role_changes();
        let ready = if std::mem::replace(&mut self.lessor_term, lessor_term) == lessor_term {
            self.take_ready(&settled, context.applied)
        } else {
            // Expired leases may have been extended, or this member is not the primary lessor any more.
            self.drain()
        };
        let mut clear = Vec::new();
        for waiting in ready {
            self.serve(waiting, context, completions, &mut clear);
        }
        self.answer_lists(context, completions);
        clear
    }

    fn answer_lists(&mut self, context: &mut LeaseContext<'_>, completions: &mut Vec<Completion>) {
        let mut lists = Lists::default();
        while lists.bytes < LISTS_BYTES_MAX
            && let Some(waiting) =
                self.for_list.pop_front_if(|it| !context.is_applying || it.is_for_renewal())
        {
            let answer = match waiting.request.kind {
                LeaseRequestKind::TimeToLive { id, .. } => {
                    time_to_live(id, Some(&mut lists), context)
                }
                // Every member answers from its own state.
                LeaseRequestKind::Leases => lists.leases(context.lessor),
                LeaseRequestKind::Keys { id } | LeaseRequestKind::KeysForRenewal { id } => {
                    Answer::LeaseKeys(lists.keys(context.lessor, id))
                }
                LeaseRequestKind::KeepAlive { .. } => unreachable!("it requests no list"),
            };
            completions.push(Completion { token: waiting.request.token, answer });
        }
    }

    fn take_ready(&mut self, revoked: &[i64], applied: u64) -> Vec<Waiting> {
        let applied = self.for_index.extract_if(..=(applied, u64::MAX), |_, _| true);
        let mut ready: Vec<Waiting> = applied.map(|(_, waiting)| waiting).collect();
        for &lease in revoked {
            let keys = (lease, 0)..=(lease, u64::MAX);
            ready.extend(self.for_lease.extract_if(keys, |_, _| true).map(|(_, waiting)| waiting));
        }
        ready
    }

    /// Removes and returns all requests, in the order of arrival.
    fn drain(&mut self) -> Vec<Waiting> {
        let for_index = std::mem::take(&mut self.for_index).into_values();
        let for_lease = std::mem::take(&mut self.for_lease).into_values();
        let for_list = std::mem::take(&mut self.for_list);
        let mut all: Vec<Waiting> = for_index.chain(for_lease).chain(for_list).collect();
        all.sort_unstable_by_key(|waiting| waiting.arrival);
        all
    }

    /// Fails requests that have waited for `timeout`.
    pub(crate) fn expire(
        &mut self,
        now: Now,
        timeout: Duration,
        completions: &mut Vec<Completion>,
    ) {
        let mut is_in_time = |waiting: &Waiting| {
            let is_late = now.since(waiting.since) >= timeout;
            if is_late {
                completions.push(failed(waiting.request, Failure::TimedOut));
            }
            !is_late
        };
        self.for_index.retain(|_, waiting| is_in_time(waiting));
        self.for_lease.retain(|_, waiting| is_in_time(waiting));
        self.for_list.retain(is_in_time);
    }

    /// Fails all waiting requests.
    pub(crate) fn fail_all(&mut self, failure: Failure, completions: &mut Vec<Completion>) {
        let all = self.drain().into_iter();
        completions.extend(all.map(|waiting| failed(waiting.request, failure)));
    }

    fn serve(
        &mut self,
        waiting: Waiting,
        context: &mut LeaseContext<'_>,
        completions: &mut Vec<Completion>,
        clear: &mut Vec<i64>,
    ) {
        let answer = match waiting.request.kind {
            LeaseRequestKind::KeepAlive { .. } | LeaseRequestKind::TimeToLive { .. }
                if context.must_confirm && context.lessor.is_primary() =>
            {
                // The keep-alive arrived in time. If this member is not the leader any more, renewing has no effect.
                if let LeaseRequestKind::KeepAlive { id } = waiting.request.kind
                    && let Renewal::Renewed { clear_checkpoint: true, .. } =
                        context.lessor.renew(context.lease_now, id)
                {
                    clear.push(id);
                }
                Err(WaitsFor::Leader)
            }
            LeaseRequestKind::KeepAlive { .. }
                if !self.renews_at_once && context.is_behind_as_primary(waiting.index) =>
            {
                Err(WaitsFor::Applied)
            }
            LeaseRequestKind::KeepAlive { id } => keep_alive(id, waiting.index, context, clear),
            LeaseRequestKind::TimeToLive { id, keys } => {
                if !context.lessor.is_primary() {
                    Ok(Answer::Failed(Failure::NotPrimary))
                } else if context.applied < waiting.index {
                    Err(WaitsFor::Applied)
                } else if keys {
                    Err(WaitsFor::List)
                } else {
                    Ok(time_to_live(id, None, context))
                }
            }
            LeaseRequestKind::Leases
            | LeaseRequestKind::Keys { .. }
            | LeaseRequestKind::KeysForRenewal { .. } => Err(WaitsFor::List),
        };
        match answer {
            Ok(answer) => completions.push(Completion { token: waiting.request.token, answer }),
            Err(WaitsFor::Leader) => {
                if !context.reads.admit(ReadRequest::Lease(waiting.request), waiting.since) {
                    completions.push(failed(waiting.request, Failure::TooManyRequests));
                }
            }
            Err(_) if self.len() >= WAITING_MAX => {
                completions.push(failed(waiting.request, Failure::TooManyRequests));
            }
            Err(WaitsFor::List) if waiting.is_for_renewal() => self.for_list.push_front(waiting),
            Err(WaitsFor::List) => self.for_list.push_back(waiting),
            Err(WaitsFor::Applied) => {
                self.for_index.insert((waiting.index, waiting.arrival), waiting);
            }
            Err(WaitsFor::Lease(lease)) => {
                self.for_lease.insert((lease, waiting.arrival), waiting);
            }
        }
    }

    /// Returns the number of waiting requests.
    fn len(&self) -> usize {
        self.for_index.len() + self.for_lease.len() + self.for_list.len()
    }
}

fn failed(request: LeaseRequest, failure: Failure) -> Completion {
    Completion { token: request.token, answer: Answer::Failed(failure) }
}

/// Renews a lease, or returns what the request has to wait for.
fn keep_alive(
    id: i64,
    index: u64,
    context: &mut LeaseContext<'_>,
    clear: &mut Vec<i64>,
) -> Result<Answer, WaitsFor> {
    let revision = context.revision;
    match context.lessor.renew(context.lease_now, id) {
        // Until the reset is committed, a new leader would give the lease less than the answer promises.
        Renewal::Renewed { clear_checkpoint: true, .. } => {
            clear.push(id);
            Err(WaitsFor::Lease(id))
        }
        Renewal::Renewed { ttl, .. } => Ok(Answer::KeptAlive { ttl, revision }),
        // An entry that is committed and not applied yet may grant it.
        Renewal::Unknown if context.applied < index => Err(WaitsFor::Applied),
        Renewal::Unknown => Ok(Answer::KeptAlive { ttl: 0, revision }),
        Renewal::Expired => Err(WaitsFor::Lease(id)),
        Renewal::NotPrimary => Ok(Answer::Failed(Failure::NotPrimary)),
    }
}

/// Returns a lease's times, and its keys if `lists` is given.
fn time_to_live(id: i64, lists: Option<&mut Lists>, context: &mut LeaseContext<'_>) -> Answer {
    let Some(times) = context.lessor.time_to_live(context.lease_now, id) else {
        return Answer::TimeToLive { ttl: -1, granted_ttl: 0, keys: Vec::new() };
    };
    let keys = lists.map_or_else(Vec::new, |lists| lists.keys(context.lessor, id));
    let ttl = times.remaining.unwrap_or(times.granted);
    Answer::TimeToLive { ttl, granted_ttl: times.granted, keys }
}

#[cfg(test)]
mod tests {
    use machine::lease::Options;

    use super::*;
    use crate::Token;

    struct Fixture {
        requests: LeaseRequests,
        lessor: Lessor,
        committed: u64,
        applied: u64,
    }

    impl Fixture {
        /// Creates a primary lessor with the leases 1 and 2, of five seconds.
        fn new() -> Self {
            let mut lessor = Lessor::new(Options::default());
            lessor.promote(Duration::ZERO, Duration::ZERO);
            for id in [1, 2] {
                lessor.grant(id, 5).expect("it is new");
            }
            Self { requests: LeaseRequests::new(true), lessor, committed: 0, applied: 0 }
        }

        fn with_context(
            &mut self,
            work: impl FnOnce(
                &mut LeaseRequests,
                &mut LeaseContext<'_>,
                &mut Vec<Completion>,
            ) -> Vec<i64>,
        ) -> Vec<(u64, String)> {
            let mut completions = Vec::new();
            let mut context = LeaseContext {
                lessor: &mut self.lessor,
                now: Now::default(),
                lease_now: Duration::ZERO,
                revision: 7,
                committed: self.committed,
                applied: self.applied,
                is_applying: false,
                must_confirm: false,
                reads: &mut ReadIndexQueue::default(),
            };
            work(&mut self.requests, &mut context, &mut completions);
            completions
                .into_iter()
                .map(|done| (done.token.0, format!("{:?}", done.answer)))
                .collect()
        }

        fn request(&mut self, token: u64, kind: LeaseRequestKind) -> Vec<(u64, String)> {
            let request = LeaseRequest { token: Token(token), kind };
            self.with_context(|requests, context, out| requests.admit(vec![request], context, out))
        }

        fn keep_alive(&mut self, token: u64, id: i64) -> Vec<(u64, String)> {
            self.request(token, LeaseRequestKind::KeepAlive { id })
        }

        fn retry(&mut self) -> Vec<(u64, String)> {
            self.with_context(LeaseRequests::retry)
        }
    }

    fn kept(ttl: i64) -> String {
        format!("{:?}", Answer::KeptAlive { ttl, revision: 7 })
    }

    #[test]
    fn a_request_waits_for_its_index() {
        let mut fixture = Fixture::new();
        fixture.retry();
        (fixture.committed, fixture.applied) = (10, 8);
        assert_eq!(fixture.keep_alive(1, 30), []);
        fixture.committed = 11;
        assert_eq!(fixture.keep_alive(2, 40), []);
        // The request would find its lease if it was examined now.
        fixture.lessor.grant(30, 5).expect("it is new");
        fixture.applied = 9;
        assert_eq!(fixture.retry(), []);
        fixture.applied = 10;
        assert_eq!(fixture.retry(), [(1, kept(5))]);
        fixture.applied = 11;
        assert_eq!(fixture.retry(), [(2, kept(0))]);
        assert_eq!(fixture.requests.len(), 0);
    }

    #[test]
    fn renewals_of_known_leases_wait_only_if_configured() {
        for renews_at_once in [true, false] {
            let mut fixture = Fixture::new();
            fixture.requests = LeaseRequests::new(renews_at_once);
            fixture.retry();
            (fixture.committed, fixture.applied) = (10, 9);
            let at_once = fixture.keep_alive(1, 1);
            fixture.applied = 10;
            let later = fixture.retry();
            let answer = vec![(1, kept(5))];
            let expected = if renews_at_once { (answer, vec![]) } else { (vec![], answer) };
            assert_eq!((at_once, later), expected);
        }
    }

    #[test]
    fn renewing_an_expired_lease_waits_for_its_revocation() {
        let mut fixture = Fixture::new();
        fixture.retry();
        fixture.lessor.tick(Duration::from_secs(6));
        assert_eq!(fixture.keep_alive(1, 1), []);
        assert_eq!(fixture.keep_alive(2, 2), []);
        assert_eq!(fixture.keep_alive(3, 1), []);
        assert_eq!(fixture.retry(), []);
        assert!(fixture.lessor.revoke(1));
        assert_eq!(fixture.retry(), [(1, kept(0)), (3, kept(0))]);
        assert!(fixture.lessor.revoke(2));
        assert_eq!(fixture.retry(), [(2, kept(0))]);
        assert_eq!(fixture.requests.len(), 0);
    }

    #[test]
    fn lists_are_shared_and_limited_per_turn() {
        let mut fixture = Fixture::new();
        fixture.retry();
        fixture.lessor.attach(1, &vec![b'k'; 3 << 20]).expect("it is there");
        let mut completions = Vec::new();
        let mut context = LeaseContext {
            lessor: &mut fixture.lessor,
            now: Now::default(),
            lease_now: Duration::ZERO,
            revision: 7,
            committed: 0,
            applied: 0,
            is_applying: true,
            must_confirm: false,
            reads: &mut ReadIndexQueue::default(),
        };
        let keys = LeaseRequestKind::TimeToLive { id: 1, keys: true };
        let kinds = [LeaseRequestKind::Leases, LeaseRequestKind::Leases, keys, keys, keys, keys];
        let requests =
            (1..).zip(kinds).map(|(token, kind)| LeaseRequest { token: Token(token), kind });
        fixture.requests.admit(requests.collect(), &mut context, &mut completions);
        assert!(completions.is_empty(), "lists come at the end of the turn");
        fixture.requests.retry(&mut context, &mut completions);
        assert!(completions.is_empty(), "a lease may have lost some of its keys");
        let kind = LeaseRequestKind::KeysForRenewal { id: 2 };
        let renewal = vec![LeaseRequest { token: Token(9), kind }];
        fixture.requests.admit(renewal, &mut context, &mut completions);
        fixture.requests.retry(&mut context, &mut completions);
        let answered: Vec<_> = completions.drain(..).map(|done| done.token).collect();
        assert_eq!(answered, [Token(9)], "no long entry delays a renewal");
        context.is_applying = false;
        fixture.requests.retry(&mut context, &mut completions);
        let answers: Vec<Answer> = completions.drain(..).map(|done| done.answer).collect();
        let [
            Answer::Leases(first),
            Answer::Leases(second),
            Answer::TimeToLive { keys: one, .. },
            Answer::TimeToLive { keys: other, .. },
            Answer::TimeToLive { .. },
        ] = &answers[..]
        else {
            panic!("too few or too many lists");
        };
        assert_eq!((&first[..], first.as_ptr()), (&[1, 2][..], second.as_ptr()));
        assert_eq!(one[0].as_ptr(), other[0].as_ptr(), "copied once");
        assert_eq!(fixture.requests.len(), 1);
        fixture.requests.retry(&mut context, &mut completions);
        assert_eq!((completions.len(), fixture.requests.len()), (1, 0));
    }

    #[test]
    fn all_requests_are_examined_when_the_lessor_is_promoted_or_demoted() {
        let mut fixture = Fixture::new();
        fixture.retry();
        fixture.lessor.tick(Duration::from_secs(6));
        assert_eq!(fixture.keep_alive(1, 1), []);
        fixture.lessor.promote(Duration::from_secs(6), Duration::ZERO);
        assert_eq!(fixture.retry(), [(1, kept(5))]);
        fixture.committed = 1;
        assert_eq!(fixture.keep_alive(2, 9), []);
        assert_eq!(fixture.request(3, LeaseRequestKind::TimeToLive { id: 1, keys: false }), []);
        fixture.lessor.demote();
        let failed = || format!("{:?}", Answer::Failed(Failure::NotPrimary));
        assert_eq!(fixture.retry(), [(2, failed()), (3, failed())]);
    }
}
