//! Checks that no lease expires early, and that every lease expires.

use std::collections::BTreeMap;
use std::time::Duration;

use machine::lease::Lessor;
use node::Answer;
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;

use super::log::{Checker, ObservedEntry};
use super::{Violation, check, check_equal};
use crate::model::Model;

/// Leases with a longer TTL, in seconds, are not expected to expire within a run.
pub(super) const SHORT_TTL_MAX: i64 = 10;

/// How much faster than true time a member's clock may be.
const DRIFT_PERCENT: u32 = 3;

/// How much longer than its TTL a lease may live. A revocation that does not fit among the
/// proposals is repeated after seven seconds; with room for four proposals only, that may happen
/// several times.
const GRACE: Duration = Duration::from_mins(2);

/// The earliest time from which each lease may count, from the client's view.
#[derive(Debug, Default)]
pub(super) struct LeaseClock {
    /// When the last answered renewal was requested.
    renewed: BTreeMap<i64, Duration>,
    /// When the leader of a term became primary: all leases count from there again.
    promoted: BTreeMap<u64, Duration>,
    /// The current time.
    pub(super) now: Duration,
    /// When the grant of each lease was first applied.
    granted: BTreeMap<i64, Duration>,
    /// When the revocation of an expired lease was first applied.
    ended: BTreeMap<i64, Duration>,
    /// By member the last term in which it was primary, and the expiry of each lease by its clock.
    expiries: BTreeMap<u64, (u64, BTreeMap<i64, Duration>)>,
}

/// Returns the shortest true time that a member may take for `ttl` seconds, given that clocks
/// drift.
pub(super) fn shortest(ttl: i64) -> Duration {
    seconds(ttl) * (100 - DRIFT_PERCENT) / 100
}

/// Returns the lease that an entry grants.
fn granted_by(entry: &ObservedEntry) -> Option<i64> {
    let request = InternalRaftRequest::decode(entry.content.clone()).ok()?;
    Some(request.lease_grant?.id)
}

/// Returns whole seconds of a TTL.
fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

impl LeaseClock {
    /// Notes that a lease begins, possibly with the id of a former one.
    pub(super) fn grant(&mut self, id: i64) {
        self.ended.remove(&id);
        self.granted.insert(id, self.now);
    }

    /// Notes that a process of `member` starts.
    pub(super) fn start(&mut self, member: u64) {
        self.expiries.remove(&member);
    }

    /// Checks that the leader of `term` may revoke a lease because it has expired, as decided at
    /// `at`.
    pub(super) fn revoke(
        &mut self,
        id: i64,
        at: Duration,
        term: u64,
        model: &Model,
    ) -> Result<(), Violation> {
        // A client may have revoked it since then.
        let Some(lease) = model.leases().get(&id) else { return Ok(()) };
        let Some(promoted) = self.promoted.get(&term).copied() else {
            return Err(Violation(format!("lease {id} ends in term {term}, which has no primary")));
        };
        // The revocation names the id only. If it was on its way when a client ended the lease and
        // granted another one with that id, it ends the new one, as in etcd.
        if self.granted.get(&id).is_some_and(|granted| at <= *granted) {
            return Ok(());
        }
        let since = self.renewed.get(&id).copied().unwrap_or_default().max(promoted);
        self.ended.insert(id, at);
        check(at >= since + shortest(lease.ttl), || {
            format!("lease {id} of {} s, held since {since:?}, ends at {at:?}", lease.ttl)
        })
    }
}

impl Checker {
    /// Notes that the leader of `term` has become primary.
    pub fn promote(&mut self, term: u64, now: Duration) {
        self.leases.promoted.entry(term).or_insert(now);
    }

    /// Checks that `member`, which is primary in `term` and has just applied `entries`, has
    /// postponed no expiry since the last time, except of leases that were granted or that
    /// `is_renewed` names.
    pub fn expiries(
        &mut self,
        member: u64,
        term: u64,
        lessor: &Lessor,
        entries: &[ObservedEntry],
        is_renewed: impl Fn(i64) -> bool,
    ) -> Result<(), Violation> {
        let granted: Vec<i64> = entries.iter().filter_map(granted_by).collect();
        let found = lessor.list().into_iter().filter_map(|id| Some((id, lessor.expiry(id)?)));
        let found: BTreeMap<i64, Duration> = found.collect();
        if let Some((known, before)) = self.leases.expiries.get(&member)
            && *known == term
        {
            for (id, expiry) in &found {
                let is_later = before.get(id).is_some_and(|before| expiry > before);
                let is_due = granted.contains(id) || is_renewed(*id);
                check(!is_later || is_due, || {
                    format!("lease {id} lives until {expiry:?}, but was not renewed")
                })?;
            }
        }
        self.leases.expiries.insert(member, (term, found));
        Ok(())
    }

    /// Notes that a lease was granted or renewed by a request sent at `since`.
    pub fn renew(&mut self, id: i64, since: Duration) {
        let renewed = self.leases.renewed.entry(id).or_default();
        *renewed = since.max(*renewed);
    }

    /// Checks that a renewal, sent at `since` and confirmed in `term`, holds even if the successor is an etcd, which extends
    /// leases by one `election_timeout`.
    pub fn renewal_is_covered(
        &self,
        term: u64,
        since: Duration,
        election_timeout: Duration,
    ) -> Result<(), Violation> {
        let Some((next, promoted)) = self.leases.promoted.range(term.saturating_add(1)..).next()
        else {
            return Ok(());
        };
        check(since <= *promoted + election_timeout * (100 - DRIFT_PERCENT) / 100, || {
            format!(
                "a lease is renewed at {since:?} in term {term}, but {next} began at {promoted:?}"
            )
        })
    }

    /// Checks the primary's answer about lease `id`, requested at `since`. Without `is_exact`,
    /// entries were applied in the same turn, so the answer may be that of before or after them.
    pub fn lease_answer(
        &mut self,
        id: i64,
        since: Duration,
        is_exact: bool,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let lease = self.model().leases().get(&id);
        match answer {
            Answer::KeptAlive { ttl: 0, .. } | Answer::TimeToLive { granted_ttl: 0, .. } => {
                check(lease.is_none() || !is_exact, || format!("lease {id} exists, but is unknown"))
            }
            Answer::KeptAlive { ttl, .. } => {
                if let Some(ended) = self.leases.ended.get(&id) {
                    check(since <= *ended, || {
                        format!("lease {id} is renewed at {since:?}, but ended at {ended:?}")
                    })?;
                }
                match lease {
                    // Before, the id may have been that of another lease.
                    Some(lease) => check(!is_exact || *ttl == lease.ttl, || {
                        format!("the ttl of lease {id} is {ttl}, expected {}", lease.ttl)
                    })?,
                    None => {
                        check(!is_exact, || format!("lease {id} is renewed, but is not there"))?
                    }
                }
                self.renew(id, since);
                Ok(())
            }
            Answer::TimeToLive { ttl, granted_ttl, keys } => {
                let Some(lease) = lease else {
                    return check(!is_exact, || format!("lease {id} is told of, but is not there"));
                };
                if !is_exact {
                    return Ok(());
                }
                check_equal(format_args!("the ttl of lease {id}"), granted_ttl, &lease.ttl)?;
                let mut keys = keys.clone();
                keys.sort();
                let expected: Vec<_> = lease.keys.iter().cloned().collect();
                check(keys == expected, || {
                    format!("the keys of lease {id} are {keys:?}, expected {expected:?}")
                })?;
                // A new primary extends leases by up to two seconds.
                check(*ttl <= lease.ttl + 2, || format!("lease {id} has {ttl} s left"))
            }
            Answer::Leases(ids) => {
                let mut ids = ids.to_vec();
                ids.sort_unstable();
                let expected: Vec<i64> = self.model().leases().keys().copied().collect();
                check(!is_exact || ids == expected, || {
                    format!("the list of leases is {ids:?}, expected {expected:?}")
                })
            }
            Answer::Applied(_)
            | Answer::ReadReady
            | Answer::LeaseKeys(_)
            | Answer::Defragmented
            | Answer::DefragmentAbandoned(_)
            | Answer::LeaderMoved
            | Answer::SnapshotInstalled
            | Answer::Failed(_) => Ok(()),
        }
    }

    /// Checks the leases of a member that has applied all entries.
    pub fn leases(&self, lessor: &Lessor) -> Result<(), Violation> {
        let mut found = lessor.list();
        found.sort_unstable();
        let expected: Vec<i64> = self.model().leases().keys().copied().collect();
        check_equal("the list of leases", &found, &expected)?;
        for (id, lease) in self.model().leases() {
            let ttl = lessor.stored(*id).map(|stored| stored.ttl);
            check_equal(format_args!("the ttl of lease {id}"), &ttl, &Some(lease.ttl))?;
            let mut keys: Vec<&[u8]> = lessor.keys(*id).collect();
            keys.sort_unstable();
            let expected: Vec<&[u8]> = lease.keys.iter().map(|key| &key[..]).collect();
            check_equal(format_args!("the keys of lease {id}"), &keys, &expected)?;
        }
        Ok(())
    }

    /// Returns whether all leases that expire within a run are gone.
    pub fn has_ended_leases(&self) -> bool {
        self.model().leases().values().all(|lease| lease.ttl > SHORT_TTL_MAX)
    }

    /// Checks that no lease is more than `delay_max` past its TTL, which counts from `since` at the earliest.
    pub fn leases_expire(
        &self,
        since: Duration,
        now: Duration,
        delay_max: Duration,
    ) -> Result<(), Violation> {
        let LeaseClock { renewed, granted, .. } = &self.leases;
        for (id, lease) in self.model().leases().iter().filter(|(_, it)| it.ttl <= SHORT_TTL_MAX) {
            let since = renewed.get(id).max(granted.get(id)).map_or(since, |at| since.max(*at));
            check(now <= since + seconds(lease.ttl) + delay_max, || {
                format!("lease {id} of {} s, held since {since:?}, does not expire", lease.ttl)
            })?;
        }
        Ok(())
    }

    /// Checks that no lease has outlived its TTL, given that no client has renewed any for `quiet`.
    pub fn no_lease_is_immortal(&self, quiet: Duration) -> Result<(), Violation> {
        for (id, lease) in self.model().leases() {
            check(seconds(lease.ttl) + GRACE > quiet, || {
                format!("lease {id} of {} s lives after {quiet:?} without a renewal", lease.ttl)
            })?;
        }
        Ok(())
    }
}
