//! Which other members are connected, and since when: checks of membership changes need it. Locks also ask whether one of
//! them may be an etcd.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine::membership::Membership;
use node::Now;
use parking_lot::Mutex;
use proto::quoratepb::PeerRepair;

/// Time for which a member has to be connected before it counts as up, as etcd has it.
pub const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// Kept by the peer thread, readable from any thread.
#[derive(Debug, Default)]
pub struct PeerActivity {
    /// By member: since when all that was tried succeeded.
    since: Mutex<BTreeMap<u64, Now>>,
    /// When each member that is not connected was so for the last time.
    lost: Mutex<BTreeMap<u64, Now>>,
    /// The members that have sent a health report since they last connected. etcd sends none.
    reporting: Mutex<BTreeSet<u64>>,
    /// What the members that repair themselves have said in their last answer.
    repairs: Mutex<BTreeMap<u64, String>>,
}

impl PeerActivity {
    /// Notes that `peer` was reached, or sent something; returns whether it was not connected before.
    pub fn up(&self, peer: u64, now: Now) -> bool {
        match self.since.lock().entry(peer) {
            Entry::Occupied(_) => false,
            Entry::Vacant(entry) => {
                entry.insert(now);
                // A member keeps its id when it goes back to etcd.
                self.reporting.lock().remove(&peer);
                true
            }
        }
    }

    /// Notes that `peer` could not be reached; returns whether it was connected before.
    pub fn down(&self, peer: u64, now: Now) -> bool {
        let was_up = self.since.lock().remove(&peer).is_some();
        if was_up {
            self.lost.lock().insert(peer, now);
        }
        was_up
    }

    /// Notes that `peer` has sent a health report.
    pub fn reported(&self, peer: u64) {
        self.reporting.lock().insert(peer);
    }

    /// Notes what `peer` says about its repair, or that it has said nothing of one.
    pub fn set_repair(&self, peer: u64, activity: Option<&str>) {
        let mut repairs = self.repairs.lock();
        match activity {
            Some(activity) => repairs.insert(peer, activity.to_owned()),
            None => repairs.remove(&peer),
        };
    }

    /// Returns the repairs of current members, and forgets those of removed ones.
    pub(crate) fn repairs(&self, membership: &Membership) -> Vec<PeerRepair> {
        let mut repairs = self.repairs.lock();
        repairs.retain(|id, _| membership.member(*id).is_some());
        let copies = repairs.clone().into_iter();
        copies.map(|(member_id, activity)| PeerRepair { member_id, activity }).collect()
    }

    /// Returns whether a member other than `own` has started, and is not known to run Quorate.
    pub fn may_include_etcd(&self, own: u64, membership: &Membership) -> bool {
        let reporting = self.reporting.lock();
        let mut peers = membership.members().filter(|member| member.id != own);
        peers.any(|peer| peer.has_started() && !reporting.contains(&peer.id))
    }

    /// Returns for how long this process has not been connected to `peer`.
    pub fn silence(&self, peer: u64, now: Now) -> Duration {
        let lost = self.lost.lock().get(&peer).copied().unwrap_or_default();
        if self.is_up(peer) { Duration::ZERO } else { now.since(lost) }
    }

    /// Returns whether `peer` is connected.
    pub fn is_up(&self, peer: u64) -> bool {
        self.since.lock().contains_key(&peer)
    }

    /// Returns whether this process has ever been connected to `peer`.
    pub fn has_met(&self, peer: u64) -> bool {
        self.is_up(peer) || self.lost.lock().contains_key(&peer)
    }

    /// Counts those of `peers` that have been connected for [`SETTLED_AFTER`] at `now`.
    pub fn settled(&self, peers: impl IntoIterator<Item = u64>, now: Now) -> usize {
        let since = self.since.lock();
        let is_settled =
            |peer: &u64| since.get(peer).is_some_and(|since| now.0 >= since.0 + SETTLED_AFTER);
        peers.into_iter().filter(is_settled).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_counts_as_up_after_it_was_connected_for_a_while() {
        let activity = PeerActivity::default();
        let start = Now::default();
        assert!(activity.up(1, start) && !activity.up(1, start));
        assert!(activity.up(2, start));
        let later = Now(SETTLED_AFTER);
        assert_eq!(activity.settled([1, 2, 3], start), 0);
        assert_eq!(activity.settled([1, 2, 3], later), 2);
        assert!(activity.down(2, start) && !activity.down(2, later));
        assert_eq!([1, 2, 3].map(|peer| activity.silence(peer, later).as_secs()), [0, 5, 5]);
        assert!(activity.up(2, Now(Duration::from_millis(1))));
        assert!(activity.is_up(2) && !activity.is_up(3));
        assert_eq!(activity.settled([1, 2, 3], later), 1, "2 starts again");
    }
}
