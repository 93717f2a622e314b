//! Compares a member that starts on data with each other voter, once
//! (`docs/decisions/0013-histories.md`).
//!
//! Raft compares indexes and terms, not data. Data can differ all the same if it was changed while
//! the member was down: by a restore, by a copy that was put back, or by the etcd that ran before.
//!
//! | found | done |
//! |---|---|
//! | a majority of the voters agrees, and this member differs | it stops, and keeps its data |
//! | this member is in such a majority, and a different voter stays up | CORRUPT for that voter |
//! | two voters differ, and there is no such majority | CORRUPT for member 0 |
//!
//! Nothing here starts a repair, which would copy the data of a leader that may be the odd one.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use node::{Difference, Now};

use super::{hex, keys, raise};
use crate::context::Context;
use crate::hashes::Hashes;

/// The default quota. A pass over a larger store can take minutes, and must not prolong an outage.
const AWAITED_BYTES_MAX: u64 = 2 << 30;
/// How long a member that could serve waits for a majority's hashes, besides the time to read them.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Time between two looks at the connections, while clients wait and afterwards.
const STARTING_POLL: Duration = Duration::from_millis(5);
const POLL: Duration = Duration::from_millis(200);

/// Bounds of the pause after a round that has left a voter open. Hashes read the whole store.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Runs until all other voters were found equal, or this member has to stop.
pub(super) async fn run(context: Rc<Context>, hashes: Arc<Hashes>) {
    let status = context.status();
    let has_never_run = status.term() <= 1;
    let is_restored = has_never_run && context.reader().revision() > 1;
    if (has_never_run && !is_restored) || other_voters(&context).is_empty() {
        return;
    }
    let mut comparison = Comparison::new(&context);
    if is_restored || context.reader().live_bytes() <= AWAITED_BYTES_MAX {
        status.set_awaits_hashes(true);
        let limit = limit_wait(Rc::clone(&context), Rc::clone(&comparison.has_differed));
        context.runtime.spawn(Box::pin(limit));
    }
    let mut connected_before = Vec::new();
    loop {
        let mut open = other_voters(&context);
        open.retain(|peer| !comparison.equal.contains(peer));
        if open.is_empty() {
            tracing::info!("all voters have the same keys as this member");
            return status.set_awaits_hashes(false);
        }
        open.retain(|peer| status.leader() != 0 && context.peers.is_up(*peer));
        // It is known to answer.
        open.sort_by_key(|peer| *peer != status.leader());
        let has_new_peer = open.iter().any(|peer| !connected_before.contains(peer));
        if has_new_peer {
            comparison.pause = PAUSE_MIN;
        }
        let is_due = has_new_peer || (!open.is_empty() && context.now() >= comparison.next_round);
        if is_due && let Some(difference) = comparison.round(&hashes, &open).await {
            return status.report_difference(difference);
        }
        if comparison.needs_alarm && status.is_corrupt() {
            // An operator needs the member's port to see the alarm, and to save its data.
            status.set_awaits_hashes(false);
        }
        connected_before = open;
        context.sleep(if status.awaits_hashes() { STARTING_POLL } else { POLL }).await;
    }
}

/// Lets the member serve although its peers give no result, unless one has differed. etcd 3.4 never
/// gives one.
async fn limit_wait(context: Rc<Context>, has_differed: Rc<Cell<bool>>) {
    while !context.status().has_caught_up() {
        context.sleep(POLL).await;
    }
    context.sleep(WAIT_MAX + keys::reading_time(&context)).await;
    if !has_differed.get() {
        context.status().set_awaits_hashes(false);
    }
}

/// A learner counts for nothing: its data must not stop the voters.
fn other_voters(context: &Context) -> Vec<u64> {
    let (members, own) = (context.cluster(), context.status().member());
    members.members().filter(|it| !it.is_learner && it.id != own).map(|it| it.id).collect()
}

/// What is known about the other voters.
struct Comparison<'a> {
    context: &'a Rc<Context>,
    equal: BTreeSet<u64>,
    /// The connected voters that differ, and when the alarm is due for each.
    alarm_times: BTreeMap<u64, Now>,
    /// Whether any voter has differed.
    has_differed: Rc<Cell<bool>>,
    /// Whether a difference has lasted.
    needs_alarm: bool,
    pause: Duration,
    next_round: Now,
}

impl<'a> Comparison<'a> {
    fn new(context: &'a Rc<Context>) -> Self {
        Self {
            context,
            equal: BTreeSet::new(),
            alarm_times: BTreeMap::new(),
            has_differed: Rc::default(),
            needs_alarm: false,
            pause: PAUSE_MIN,
            next_round: context.now(),
        }
    }

    /// Compares with `peers`, one after the other, because etcd commits nothing while it hashes.
    /// Returns why this member has to stop, if it does.
    async fn round(&mut self, hashes: &Hashes, peers: &[u64]) -> Option<Difference> {
        let (context, began) = (self.context, self.context.now());
        let mut different = Vec::new();
        for &peer in peers {
            match keys::is_equal(context, hashes, peer).await {
                Some(true) => drop(self.equal.insert(peer)),
                Some(false) => {
                    self.has_differed.set(true);
                    different.push(peer);
                }
                None => {}
            }
            if self.is_in_majority() {
                context.status().set_awaits_hashes(false);
            }
        }
        if let Some(majority) = self.majority_among(&different).await {
            return Some(Difference::Keys { majority });
        }
        self.alarm_times.retain(|peer, _| peers.contains(peer) && !self.equal.contains(peer));
        self.report(&different);
        if !different.is_empty() {
            // Those may have restarted on other data by the next round.
            self.equal.clear();
        }
        let now = context.now();
        self.pause = (2 * self.pause).min(PAUSE_MAX).max(now.since(began));
        let alarm_times = self.alarm_times.values().copied().filter(|time| *time > now);
        self.next_round = alarm_times.fold(now + self.pause, Now::min);
        None
    }

    fn is_voter(&self) -> bool {
        self.context.cluster().is_voter(self.context.status().member())
    }

    fn is_majority(&self, members: impl IntoIterator<Item = u64>) -> bool {
        let cluster = self.context.cluster();
        let voters = cluster.members().filter(|it| !it.is_learner).count();
        members.into_iter().filter(|id| cluster.is_voter(*id)).count() > voters / 2
    }

    fn is_in_majority(&self) -> bool {
        self.is_majority(self.equal.iter().copied().chain([self.context.status().member()]))
    }

    /// Returns a majority of the voters that have the same keys, if `peers` contain one.
    async fn majority_among(&self, mut peers: &[u64]) -> Option<Vec<u64>> {
        while let [first, others @ ..] = peers
            && self.is_majority(peers.iter().copied())
        {
            let equal = keys::equal_to(self.context, *first, others).await;
            if self.is_majority(equal.iter().copied()) {
                return Some(equal);
            }
            peers = others;
        }
        None
    }

    /// Raises the alarm for differences that have lasted.
    ///
    /// The alarm refuses all writes until an operator clears it. So an odd member gets the time to
    /// stop by itself, and a voter that is still starting gets the time to make a majority.
    fn report(&mut self, different: &[u64]) {
        let (context, now) = (self.context, self.context.now());
        for &peer in different {
            let due = *self.alarm_times.entry(peer).or_insert_with(|| {
                tracing::warn!(remote_peer_id = hex(peer), "another member has other keys");
                now + context.options.request_timeout
            });
            if now < due || !context.peers.is_up(peer) {
                continue;
            }
            if !context.status().is_corrupt() {
                tracing::error!(
                    remote_peer_id = hex(peer),
                    "another member has other keys; run `quorate ctl compare`"
                );
                let accused = if self.is_in_majority() { peer } else { 0 };
                if self.is_voter() && context.cluster().is_voter(peer) {
                    raise(context, accused);
                }
            }
            self.needs_alarm = true;
        }
    }
}
