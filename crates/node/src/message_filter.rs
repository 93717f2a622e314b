//! Drops the raft messages that this member must not act on, although raft would accept them.
//!
//! * A peer with the same IDs may belong to another cluster: see [`identity::admit`].
//! * A leader may know that this member has acknowledged entries which its log lacks: its disk was
//!   wiped, or put back to an older copy. Its vote could then elect a leader that lacks committed
//!   entries. So it votes only for that leader, and stops if the leader insists.
//! * A leader may lack entries that this member has committed: the majority was put back to older
//!   copies. Raft never resolves that, so the member stops if the leader insists.
//! * A later start may let the member catch up, within the limits of a [`CatchUp`].
//!
//! A single message may be forged, so only a series of heartbeats stops a member.

use std::collections::BTreeMap;
use std::time::Duration;

use identity::{Admission, CatchUp, LogEnd, Receiver, Sender};
use machine::{History, Label, Machine, Marks};
use proto::raftpb::{self, MessageType};

use crate::consensus::{Consensus, Status};
use crate::{Difference, LostEntries, Now};

/// No member has this ID.
const NOBODY: u64 = 0;

/// What other members have shown about the history of this one.
#[derive(Debug, Default)]
pub(crate) struct MessageFilter {
    /// Members of another history, and whether each has acted as a leader while this member had none.
    foreign: BTreeMap<u64, bool>,
    /// Whether the error about them was logged since this member had a leader.
    has_reported: bool,
    missing: Option<Missing>,
    rival: Option<Rival>,
    contradiction: Option<Contradiction>,
    catch_up: Option<CatchUp>,
}

/// Messages of one unknown leader.
#[derive(Debug, Clone, Copy)]
struct Rival {
    leader: u64,
    term: u64,
    since: Now,
    last_seen: Now,
}

/// Messages of one leader that contradict committed entries, while nothing more is committed.
#[derive(Debug, Clone, Copy)]
struct Contradiction {
    leader: u64,
    commit: u64,
    since: Now,
    last_seen: Now,
}

/// Heartbeats of one leader that commit entries beyond the end of the log.
#[derive(Debug, Clone, Copy)]
struct Missing {
    leader: u64,
    acknowledged: u64,
    since: Now,
    last_seen: Now,
}

impl MessageFilter {
    pub(crate) fn new(catch_up: Option<CatchUp>) -> Self {
        if catch_up.is_some() {
            tracing::warn!(
                "the log has lost entries, and catches up under its ID; restart this member if the \
                 others are put back to older copies before it serves"
            );
        }
        Self { catch_up, ..Self::default() }
    }

    /// Returns whether raft may see `message`.
    pub(crate) fn admits(
        &mut self,
        message: &raftpb::Message,
        machine: &Machine,
        consensus: &mut Consensus,
        now: Now,
    ) -> bool {
        let (from, kind) = (message.from, message.r#type());
        if !self.is_of_cluster(message, machine, consensus, now) {
            return false;
        }
        if self.catch_up.is_some_and(|limits| !is_within(limits, message)) {
            return false;
        }
        let asks_for_vote = matches!(kind, MessageType::MsgPreVote | MessageType::MsgVote);
        if asks_for_vote && self.catch_up.is_some() {
            self.limit_votes(from, consensus);
        }
        if kind != MessageType::MsgHeartbeat {
            return true;
        }
        let status = consensus.status();
        if message.term < status.term || status.is_leader() || status.is_lone {
            return true;
        }
        let before = self.missing.take().filter(|missing| missing.leader == from);
        if message.commit > consensus.last() {
            let since = before.map_or(now, |missing| missing.since);
            self.missing =
                Some(Missing { leader: from, acknowledged: message.commit, since, last_seen: now });
        }
        self.limit_votes(NOBODY, consensus);
        self.missing.is_none()
    }

    fn is_of_cluster(
        &mut self,
        message: &raftpb::Message,
        machine: &Machine,
        consensus: &Consensus,
        now: Now,
    ) -> bool {
        let is_known = machine.membership().knows(message.from);
        let sender = Sender {
            history: History::from_wire(message.history),
            marks: Marks::from_wire(&message.marks),
            is_known,
            is_leader: is_of_leader(message),
        };
        let status = consensus.status();
        let is_lone_leader = status.is_lone && status.is_leader();
        let receiver =
            Receiver { history: machine.history(), marks: machine.marks(), is_lone_leader };
        let admission = identity::admit(&receiver, &sender);
        match admission {
            Admission::Deliver => drop(self.foreign.remove(&message.from)),
            Admission::OtherHistory => self.record_foreign(message.from, sender.is_leader, machine),
            Admission::Overruled => {}
            Admission::Rival => {
                let is_same = |it: &Rival| (it.leader, it.term) == (message.from, message.term);
                let since = self.rival.filter(is_same).map_or(now, |it| it.since);
                self.rival =
                    Some(Rival { leader: message.from, term: message.term, since, last_seen: now });
            }
        }
        admission == Admission::Deliver
    }

    /// `eligible` is a candidate whose log is known to be new enough.
    fn limit_votes(&self, eligible: u64, consensus: &mut Consensus) {
        let is_behind = self.catch_up.is_some_and(|it| consensus.log_status().end < it.log_min);
        // The leader that misses the entries has them. If it needs this member for its majority,
        // it steps down before this member has stopped.
        let leader = self.missing.map(|it| it.leader);
        consensus.set_only_candidate(leader.or_else(|| is_behind.then_some(eligible)));
    }

    /// `has_caught_up` says that the member has applied an entry which it proposed after its start.
    pub(crate) fn tick(
        &mut self,
        machine: &mut Machine,
        consensus: &mut Consensus,
        has_caught_up: bool,
    ) {
        if has_caught_up && let Some((_, &label)) = self.catch_up.take().zip(machine.label()) {
            tracing::info!("the log has all entries again");
            machine.set_label(Label { has_lost_entries: false, ..label });
        }
        self.limit_votes(NOBODY, consensus);
        self.report(consensus);
    }

    /// Returns whether an unknown leader has been sending to this lone leader for `timeout`.
    pub(crate) fn has_rival(&mut self, now: Now, timeout: Duration) -> bool {
        self.rival.take_if(|it| now.since(it.last_seen) > timeout);
        self.rival.is_some_and(|it| it.last_seen.since(it.since) >= timeout)
    }

    /// Records that a message of `from` in `term` has contradicted a committed entry. A deposed
    /// leader may do that by right.
    pub(crate) fn record_contradiction(&mut self, from: u64, term: u64, own: Status, now: Now) {
        if (from, term) == (own.leader, own.term) {
            let is_same = |it: &Contradiction| (it.leader, it.commit) == (from, own.commit);
            let since = self.contradiction.filter(is_same).map_or(now, |it| it.since);
            self.contradiction =
                Some(Contradiction { leader: from, commit: own.commit, since, last_seen: now });
        }
    }

    /// Returns the difference once a leader has contradicted committed entries for `timeout`.
    pub(crate) fn difference(&mut self, now: Now, timeout: Duration) -> Option<Difference> {
        self.contradiction.take_if(|it| now.since(it.last_seen) > timeout);
        let lasting = self.contradiction.filter(|it| it.last_seen.since(it.since) >= timeout)?;
        Some(Difference::Log { leader: lasting.leader })
    }

    /// Records that the member `peer` has the data of another history; `leads` if it acts as a leader.
    pub(crate) fn record_foreign(&mut self, peer: u64, leads: bool, machine: &Machine) {
        if machine.membership().member(peer).is_none() {
            return;
        }
        if !self.foreign.contains_key(&peer) {
            tracing::warn!(
                peer = format!("{peer:x}"),
                "ignoring a member whose data belongs to another cluster, or to this one before or after a restore"
            );
        }
        *self.foreign.entry(peer).or_default() |= leads;
    }

    /// Logs an error, once, if this member has no leader because the others have another history. It keeps running:
    /// they may be about to be restored, too.
    fn report(&mut self, consensus: &Consensus) {
        if consensus.status().leader != 0 {
            self.has_reported = false;
            self.foreign.values_mut().for_each(|leads| *leads = false);
        } else if !self.has_reported && self.is_excluded(consensus) {
            self.has_reported = true;
            tracing::error!(
                peers =
                    self.foreign.keys().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(","),
                "this member cannot serve: its data belongs to another timeline than that of its \
                 peers, because only some members were restored or bootstrapped again; restore all \
                 members from the same snapshot with a new --initial-cluster-token, or remove this \
                 member from the cluster and add it again with an empty data directory. First \
                 check that the peers have your data: if they have lost their volumes, this member \
                 has the only copy; then stop them, and start this member once with \
                 --force-new-cluster"
            );
        }
    }

    fn is_excluded(&self, consensus: &Consensus) -> bool {
        if self.foreign.is_empty() {
            return false;
        }
        let voters = consensus.conf_state().voters;
        let left = voters.iter().filter(|id| !self.foreign.contains_key(id)).count();
        left <= voters.len() / 2 || self.foreign.values().any(|leads| *leads)
    }

    /// Returns what the log has lost, once the leader has said so for `timeout`.
    pub(crate) fn lost_entries(
        &self,
        consensus: &Consensus,
        timeout: Duration,
    ) -> Option<LostEntries> {
        let missing = self.missing.filter(|it| it.last_seen.since(it.since) >= timeout)?;
        Some(LostEntries { last: consensus.last(), acknowledged: missing.acknowledged })
    }
}

fn is_of_leader(message: &raftpb::Message) -> bool {
    use MessageType::{MsgApp, MsgHeartbeat, MsgSnap};
    matches!(message.r#type(), MsgHeartbeat | MsgApp | MsgSnap)
}

/// A pre-vote passes in any term, so that a candidate can get beyond `term_min`.
fn is_within(limits: CatchUp, message: &raftpb::Message) -> bool {
    let is_up_to_date = LogEnd { term: message.log_term, index: message.index } >= limits.log_min;
    match message.r#type() {
        MessageType::MsgPreVote => is_up_to_date,
        MessageType::MsgVote => is_up_to_date && message.term > limits.term_min,
        MessageType::MsgVoteResp => message.term > limits.term_min,
        _ => !is_of_leader(message) || message.term >= limits.term_min,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::Disk;
    use storage::mem::MemDisk;

    use super::*;
    use crate::tests::world::{config, member};
    use crate::{Event, Node, Stop};

    /// One of three voters, whose log ends with entry 3 of term 1.
    struct Voter {
        node: Node,
        peers: Vec<u64>,
    }

    impl Voter {
        fn new(catch_up: Option<CatchUp>) -> Self {
            let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
            let mut config = config("m1");
            config.bootstrap.members = (1..=3).map(member).collect();
            config.repair.decided.catch_up = catch_up;
            let node = Node::start(&disk, config, Now::default()).expect("an empty disk").node;
            let ids = node.machine().membership().members().map(|it| it.id);
            Self { peers: ids.filter(|id| *id != node.status().member()).collect(), node }
        }

        /// `index` is the sender's last entry, or the commit index of a heartbeat.
        fn accepts(&mut self, kind: MessageType, peer: usize, term: u64, index: u64) -> bool {
            let (to, from) = (self.node.status().member(), self.peers[peer]);
            let commit = if kind == MessageType::MsgHeartbeat { index } else { 0 };
            let message = raftpb::Message {
                r#type: kind.into(),
                to,
                from,
                term,
                log_term: 1,
                index,
                commit,
                ..Default::default()
            };
            self.node.handle(Event::Step(vec![message]));
            let mut effects = self.node.advance();
            for job in std::mem::take(&mut effects.wal) {
                effects.append(self.node.handle(Event::WalDone { job: job.job, result: Ok(None) }));
            }
            effects.messages.iter().any(|answer| !answer.reject)
        }
    }

    #[test]
    fn a_member_votes_only_for_the_leader_that_knows_of_entries_that_it_lacks() {
        let mut voter = Voter::new(None);
        assert!(voter.accepts(MessageType::MsgPreVote, 1, 2, 3));
        assert!(!voter.accepts(MessageType::MsgHeartbeat, 0, 2, 4));
        assert!(!voter.accepts(MessageType::MsgPreVote, 1, 2, 3));
        assert!(voter.accepts(MessageType::MsgPreVote, 0, 2, 3));
    }

    #[test]
    fn a_member_stops_only_if_its_leader_keeps_contradicting_committed_entries() {
        for (messages, stops) in [(3, false), (30, true)] {
            let mut voter = Voter::new(None);
            let (to, from) = (voter.node.status().member(), voter.peers[0]);
            let mut stop = None;
            for tick in 1..50 {
                voter.accepts(MessageType::MsgHeartbeat, 0, 2, 0);
                let r#type = MessageType::MsgApp.into();
                let append = raftpb::Message {
                    r#type,
                    to,
                    from,
                    term: 2,
                    log_term: 2,
                    index: 3,
                    ..Default::default()
                };
                voter.node.handle(Event::Step(if tick <= messages {
                    vec![append]
                } else {
                    vec![]
                }));
                voter.node.handle(Event::Tick { now: Now(tick * Duration::from_millis(100)) });
                let effects = voter.node.advance();
                stop = stop.or(effects.stop);
            }
            let has_stopped = matches!(stop, Some(Stop::Differs(Difference::Log { .. })));
            let is_marked = voter.node.machine().label().is_some_and(|it| it.differs);
            assert_eq!((has_stopped, is_marked), (stops, stops), "{stop:?}");
        }
    }

    #[test]
    fn a_member_that_catches_up_keeps_every_promise_that_it_may_have_made() {
        let mut voter =
            Voter::new(Some(CatchUp { log_min: LogEnd { term: 1, index: 9 }, term_min: 5 }));
        for tick in 1..50 {
            voter.node.handle(Event::Tick { now: Now(tick * Duration::from_millis(100)) });
            assert_eq!(voter.node.advance().messages, [], "it campaigns");
        }
        assert!(!voter.accepts(MessageType::MsgHeartbeat, 0, 4, 3));
        assert!(!voter.accepts(MessageType::MsgPreVote, 0, 6, 8));
        assert!(!voter.accepts(MessageType::MsgVote, 0, 6, 8));
        assert!(!voter.accepts(MessageType::MsgVote, 1, 5, 9));
        assert!(voter.accepts(MessageType::MsgVote, 1, 6, 9));
    }
}
