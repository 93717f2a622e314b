//! The member's status, readable from any thread without a request to the node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use event_listener::Event;
use identity::LogStatus;
use machine::membership::{Membership, is_self_promoting};
use machine::{History, Label, Machine};
use parking_lot::Mutex;
use proto::side::Side;

use crate::standby::Standby;
use crate::{
    Difference, HealthStatus, Identity, Lineage, MemberRole, Now, Shedding, Site, SplitWatch,
};

/// The status that [`crate::Node::advance`] publishes. Values are written together and read one by one: a reader may
/// see some of them older than others.
#[derive(Debug, Default)]
pub struct SharedStatus {
    member: u64,
    cluster: SharedCluster,
    term: AtomicU64,
    leader: SharedLeader,
    is_learner: AtomicBool,
    committed: AtomicU64,
    applied: AtomicU64,
    applied_term: AtomicU64,
    is_lone_leader: AtomicBool,
    is_announced: AtomicBool,
    alarms: SharedAlarms,
    health: SharedHealth,
    pending_proposals: AtomicU64,
    finished_compaction: AtomicI64,
    changed: Event,
}

#[derive(Debug, Default)]
struct SharedLeader {
    id: AtomicU64,
    /// In milliseconds of [`Now`].
    since: AtomicU64,
    changes: AtomicU64,
}

#[derive(Debug, Default)]
struct SharedCluster {
    id: u64,
    /// As in a raft message.
    history: AtomicU64,
    label: Mutex<Option<Label>>,
    log: Mutex<LogStatus>,
    split_watch: OnceLock<SplitWatch>,
    awaits_hashes: AtomicBool,
    difference: OnceLock<Difference>,
    restored_at: Option<Now>,
}

#[derive(Debug, Default)]
struct SharedAlarms {
    has_no_space: AtomicBool,
    is_corrupt: AtomicBool,
}

#[derive(Debug, Default)]
struct SharedHealth {
    /// Every call reads this, so it is outside of the lock.
    is_shedding: AtomicBool,
    status: Mutex<HealthStatus>,
    stalled_peers: Mutex<Vec<u64>>,
    /// Peers report them with their health.
    sites: SharedSites,
}

#[derive(Debug, Default)]
struct SharedSites {
    own: Site,
    standby: Option<Arc<Standby>>,
    /// As each member has last reported it.
    peers: Mutex<BTreeMap<u64, Site>>,
}

/// One update of [`SharedStatus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StatusUpdate {
    pub(crate) now: Now,
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) is_learner: bool,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
    pub(crate) is_lone_leader: bool,
    pub(crate) is_announced: bool,
    pub(crate) alarms: Alarms,
    pub(crate) pending_proposals: u64,
    pub(crate) finished_compaction: i64,
}
/// The alarms that are set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Alarms {
    pub(crate) has_no_space: bool,
    pub(crate) is_corrupt: bool,
}

impl SharedStatus {
    pub(crate) fn new(
        Identity { member, cluster }: Identity,
        own: Site,
        standby: Option<Standby>,
    ) -> Self {
        let sites = SharedSites { own, standby: standby.map(Arc::new), peers: Mutex::default() };
        let health = SharedHealth { sites, ..SharedHealth::default() };
        let cluster = SharedCluster { id: cluster, ..SharedCluster::default() };
        Self { member, cluster, health, finished_compaction: AtomicI64::new(-1), ..Self::default() }
    }

    /// Records that the member starts on a restored directory for the first time.
    pub(crate) fn set_restored_at(&mut self, now: Now) {
        self.cluster.restored_at = Some(now);
    }

    /// Returns when the member has started, if that was its first start after a restore.
    pub fn restored_at(&self) -> Option<Now> {
        self.cluster.restored_at
    }

    pub(crate) fn publish(&self, state: StatusUpdate) {
        let leader_before = self.leader.id.swap(state.leader, Ordering::Relaxed);
        let is_news = leader_before != state.leader
            || self.is_learner() != state.is_learner
            || self.has_caught_up() != state.is_announced
            || (!self.is_announced() && self.applied_index() != state.applied)
            || (self.shedding().is_some() && self.pending_proposals() != state.pending_proposals);
        if state.leader != 0 && leader_before != state.leader {
            let millis = u64::try_from(state.now.0.as_millis()).unwrap_or(u64::MAX);
            self.leader.since.store(millis, Ordering::Relaxed);
            self.leader.changes.fetch_add(1, Ordering::Relaxed);
        }
        self.term.store(state.term, Ordering::Relaxed);
        self.is_learner.store(state.is_learner, Ordering::Relaxed);
        self.committed.store(state.committed, Ordering::Relaxed);
        self.applied_term.store(state.applied_term, Ordering::Relaxed);
        self.applied.store(state.applied, Ordering::Release);
        self.pending_proposals.store(state.pending_proposals, Ordering::Relaxed);
        self.finished_compaction.store(state.finished_compaction, Ordering::Release);
        self.alarms.has_no_space.store(state.alarms.has_no_space, Ordering::Relaxed);
        self.alarms.is_corrupt.store(state.alarms.is_corrupt, Ordering::Relaxed);
        self.is_announced.store(state.is_announced, Ordering::Release);
        // Sequentially consistent: it becomes false before this node does anything that allows another leader.
        self.is_lone_leader.store(state.is_lone_leader, Ordering::SeqCst);
        if is_news {
            self.wake_waiters();
        }
    }

    /// Waits for the next change of the leader, the member's vote, its announcement or its shedding.
    /// Applied entries count until the member is announced, and pending proposals while it sheds.
    pub fn next_change(&self) -> impl Future<Output = ()> + use<> {
        self.changed.listen()
    }

    /// Waits until `is_met`, which may depend only on what [`Self::next_change`] reports.
    pub async fn until(&self, mut is_met: impl FnMut() -> bool) {
        loop {
            let change = self.next_change();
            if is_met() {
                return;
            }
            change.await;
        }
    }

    /// Reports a change of the member's state that the node does not publish itself.
    pub fn wake_waiters(&self) {
        self.changed.notify(usize::MAX);
    }

    pub(crate) fn publish_identity(&self, machine: &Machine, log: LogStatus) {
        self.cluster.history.store(machine.history().to_wire(), Ordering::Relaxed);
        *self.cluster.label.lock() = machine.label().copied();
        *self.cluster.log.lock() = log;
    }

    pub(crate) fn set_split_watch(&self, split_watch: SplitWatch) {
        assert!(self.cluster.split_watch.set(split_watch).is_ok(), "a node starts once");
    }

    pub(crate) fn publish_health(&self, status: HealthStatus, stalled_peers: Vec<u64>) {
        *self.health.stalled_peers.lock() = stalled_peers;
        let before = std::mem::replace(&mut *self.health.status.lock(), status);
        self.health.is_shedding.store(status.shedding.is_some(), Ordering::Relaxed);
        if before.shedding != status.shedding {
            self.wake_waiters();
        }
    }

    pub(crate) fn publish_site(&self, peer: u64, site: Site, membership: &Membership) {
        let mut peers = self.health.sites.peers.lock();
        peers.insert(peer, site);
        peers.retain(|id, _| membership.member(*id).is_some());
    }

    /// Returns the zone and role of this member, or of one that has reported them since this process started.
    pub fn site(&self, member: u64) -> Option<Site> {
        if member == self.member {
            Some(self.health.sites.own.clone())
        } else {
            self.health.sites.peers.lock().get(&member).cloned()
        }
    }

    /// Returns the role that this member was started with.
    pub fn role(&self) -> MemberRole {
        self.health.sites.own.role
    }

    /// Returns whether this member is a replica that has not been promoted.
    pub fn is_replica(&self) -> bool {
        self.role() == MemberRole::Replica && self.is_learner()
    }

    /// Returns whether this member is a learner that refuses most calls, as those of etcd do.
    pub fn is_plain_learner(&self) -> bool {
        self.is_learner() && self.role() != MemberRole::Replica && !is_self_promoting(self.member)
    }

    /// Like [`Self::awaits_vote`], but also true before the member has applied its own addition to `membership`.
    pub fn is_rejoining(&self, membership: &Membership) -> bool {
        is_self_promoting(self.member) && !membership.is_voter(self.member)
    }

    /// Returns whether this member sheds its clients, but keeps serving serializable reads to its region.
    pub fn is_cut_off_replica(&self) -> bool {
        self.shedding() == Some(Shedding::CutOff)
    }

    /// Returns the state of a member that was started as a replica.
    pub fn standby(&self) -> Option<&Arc<Standby>> {
        self.health.sites.standby.as_ref()
    }

    /// Returns the health at the last tick.
    pub fn health(&self) -> HealthStatus {
        *self.health.status.lock()
    }

    /// Returns whether another member reports a stalled disk.
    pub fn is_stalled(&self, peer: u64) -> bool {
        self.health.stalled_peers.lock().contains(&peer)
    }

    /// Returns why this member sends its clients to other members, if it does.
    pub fn shedding(&self) -> Option<Shedding> {
        if self.health.is_shedding.load(Ordering::Relaxed) { self.health().shedding } else { None }
    }

    /// Returns this member's id.
    pub fn member(&self) -> u64 {
        self.member
    }

    /// Returns the cluster's id.
    pub fn cluster(&self) -> u64 {
        self.cluster.id
    }

    /// Returns the history of the member's data at the last tick.
    pub fn history(&self) -> History {
        History::from_wire(self.cluster.history.load(Ordering::Relaxed))
    }

    /// Returns the label of the member's database at the last tick.
    pub fn label(&self) -> Label {
        let published = *self.cluster.label.lock();
        published.unwrap_or_else(|| Label::new(self.member, self.cluster(), self.history()))
    }

    /// Returns the member's side at the last tick.
    pub fn side(&self) -> Side {
        let Label { history, marks, .. } = self.label();
        // A member that joins gets the marks together with the history.
        let never_forced = u32::from(history.first_request != 0);
        Side {
            cluster: self.cluster(),
            origin: history.origin.into(),
            first_request: history.first_request.into(),
            force: marks.last_force().unwrap_or(never_forced).into(),
        }
    }

    /// Returns the state of its log at the last tick.
    pub fn log(&self) -> LogStatus {
        self.cluster.log.lock().clone()
    }

    /// Returns the cluster's id and history.
    pub fn lineage(&self) -> Lineage {
        Lineage { cluster: self.cluster(), history: self.history() }
    }

    /// Returns the member's watch for splits, if it was started through [`crate::startup`].
    pub fn split_watch(&self) -> Option<&SplitWatch> {
        self.cluster.split_watch.get()
    }

    /// Returns whether this member is a learner in a voter's place. Until it votes, no other member may stop, so it is not
    /// ready.
    pub fn awaits_vote(&self) -> bool {
        #[cfg(feature = "planted-faults")]
        if crate::fault_injection::is_planted(crate::fault_injection::Planted::ReadyBeforeVote) {
            return false;
        }
        self.is_learner() && is_self_promoting(self.member)
    }

    /// Returns the term.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// Returns the leader's id, 0 when there is none.
    pub fn leader(&self) -> u64 {
        self.leader.id.load(Ordering::Relaxed)
    }

    /// Returns when the last leader was first seen, to the millisecond.
    pub fn leader_since(&self) -> Now {
        Now(Duration::from_millis(self.leader.since.load(Ordering::Relaxed)))
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader() == self.member
    }

    /// Returns whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Returns whether this member's name and client URLs went through the log since the start. Everything that was
    /// acknowledged before the start is applied here then.
    pub fn has_caught_up(&self) -> bool {
        self.is_announced.load(Ordering::Acquire)
    }

    /// Returns whether this member has caught up, and awaits no comparison with the others: of its keys, or that of a
    /// replica, which asks for a promotion.
    pub fn is_announced(&self) -> bool {
        self.has_caught_up()
            && !self.awaits_hashes()
            && !self.split_watch().is_some_and(|it| it.awaits_comparison.load(Ordering::Relaxed))
    }

    /// Returns whether this member serves only after its keys were compared with those of the others.
    pub fn awaits_hashes(&self) -> bool {
        self.cluster.awaits_hashes.load(Ordering::Relaxed)
    }

    /// Begins or ends that wait.
    pub fn set_awaits_hashes(&self, is_awaiting: bool) {
        self.cluster.awaits_hashes.store(is_awaiting, Ordering::Relaxed);
        self.wake_waiters();
    }

    /// Makes the node stop at its next tick.
    pub fn report_difference(&self, difference: Difference) {
        self.cluster.difference.get_or_init(|| difference);
    }

    pub(crate) fn difference(&self) -> Option<&Difference> {
        self.cluster.difference.get()
    }

    /// Returns the commit index.
    pub fn commit_index(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Returns the applied index. A `Reader` shows at least the effects up to it.
    pub fn applied_index(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Returns the term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Relaxed)
    }

    /// Returns whether a NOSPACE alarm is set.
    pub fn has_no_space(&self) -> bool {
        self.alarms.has_no_space.load(Ordering::Relaxed)
    }

    /// Returns whether a CORRUPT alarm is set.
    pub fn is_corrupt(&self) -> bool {
        self.alarms.is_corrupt.load(Ordering::Relaxed)
    }

    /// Returns the number of leaders seen since the start.
    pub fn leader_changes(&self) -> u64 {
        self.leader.changes.load(Ordering::Relaxed)
    }

    /// Returns the number of proposals that wait for their outcome.
    pub fn pending_proposals(&self) -> u64 {
        self.pending_proposals.load(Ordering::Relaxed)
    }

    /// Returns the revision up to which compactions are finished on disk, or −1.
    pub fn finished_compaction(&self) -> i64 {
        self.finished_compaction.load(Ordering::Acquire)
    }

    /// Returns whether local reads are linearizable without a read-index round: this member is the leader and the
    /// only voter, so every acknowledged write is committed here, and everything committed is applied.
    pub fn reads_are_local(&self) -> bool {
        self.is_lone_leader.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_the_last_update() {
        let status = SharedStatus::new(Identity { member: 7, cluster: 8 }, Site::default(), None);
        assert_eq!(
            (status.leader(), status.is_leader(), status.reads_are_local()),
            (0, false, false)
        );
        let at = |seconds| Now(Duration::from_secs(seconds));
        let state = StatusUpdate {
            now: at(1),
            term: 3,
            leader: 7,
            is_learner: false,
            committed: 12,
            applied: 11,
            applied_term: 2,
            is_lone_leader: true,
            is_announced: true,
            alarms: Alarms { has_no_space: false, is_corrupt: true },
            pending_proposals: 4,
            finished_compaction: 5,
        };
        status.publish(state);
        assert!(status.is_leader() && status.reads_are_local() && status.is_corrupt());
        assert!(status.is_announced());
        assert!(!status.has_no_space());
        assert_eq!((status.term(), status.commit_index(), status.applied_index()), (3, 12, 11));
        status.publish(StatusUpdate { now: at(2), leader: 0, ..state });
        assert_eq!(status.leader_since(), at(1));
        status.publish(StatusUpdate { now: at(3), leader: 9, ..state });
        assert_eq!((status.leader_changes(), status.leader_since()), (2, at(3)));
    }
}
