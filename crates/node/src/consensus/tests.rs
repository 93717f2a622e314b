//! Members in one process that exchange messages, with disks that finish their jobs on request.

mod degraded;
mod shortcuts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;

use super::*;

const ELECTION_TICKS: usize = 10;

/// A member whose disk finishes its jobs on request.
struct Member {
    consensus: Consensus,
    durable: Vec<raftpb::Entry>,
    hard_state: raftpb::HardState,
    disk: VecDeque<(u64, Persist)>,
    job: u64,
    applied: Vec<Committed>,
    reads: Vec<(u64, u64)>,
    context: u64,
}

impl Member {
    fn start(id: u64, hard_state: raftpb::HardState, entries: Vec<raftpb::Entry>) -> Self {
        let options = Options { id, election_ticks: ELECTION_TICKS, pre_vote: true, seed: 42 };
        let recovered = RecoveredLog {
            hard_state,
            conf_state: raftpb::ConfState::default(),
            start: LogPosition { index: 0, term: 0 },
            entries: entries.clone(),
            emptied: 0,
            applied: 0,
        };
        let consensus = Consensus::new(options, recovered).expect("a sound log");
        Self {
            consensus,
            durable: entries,
            hard_state,
            disk: VecDeque::new(),
            job: 0,
            applied: Vec::new(),
            reads: Vec::new(),
            context: id << 32,
        }
    }

    fn context(&mut self) -> u64 {
        self.context += 1;
        self.context
    }

    /// Does everything that raft asks for except for the disk's part.
    fn work(&mut self) -> Vec<raftpb::Message> {
        let mut messages = Vec::new();
        loop {
            let output = self.consensus.advance(self.job + 1);
            if let Some(persist) = output.persist {
                self.job += 1;
                self.disk.push_back((self.job, persist));
            }
            messages.extend(output.messages);
            self.reads.extend(output.reads);
            if output.committed.is_empty() {
                return messages;
            }
            for entry in output.committed {
                if let Payload::ConfChange(bytes) = &entry.payload {
                    let change = raftpb::ConfChange::decode(bytes.clone()).expect("a conf change");
                    self.consensus.apply_conf_change(&change).expect("a possible change");
                }
                self.consensus.applied_to(entry.index);
                self.applied.push(entry);
            }
        }
    }

    /// Finishes the oldest job of the disk.
    fn sync(&mut self) -> Vec<raftpb::Message> {
        let Some((job, persist)) = self.disk.pop_front() else { return Vec::new() };
        for entry in persist.entries {
            self.durable.truncate(usize::try_from(entry.index).expect("small") - 1);
            self.durable.push(entry);
        }
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        self.consensus.persisted(job)
    }

    fn requests(&self) -> Vec<String> {
        self.applied
            .iter()
            .filter_map(|entry| match &entry.payload {
                Payload::Request(data) if !data.is_empty() => {
                    Some(String::from_utf8_lossy(data).into_owned())
                }
                Payload::Request(_) | Payload::ConfChange(_) => None,
            })
            .collect()
    }
}

struct Cluster {
    members: BTreeMap<u64, Member>,
    cut: BTreeSet<u64>,
    /// The contexts of all heartbeats.
    contexts: Vec<Bytes>,
    /// The number of messages sent.
    sent: u64,
}

fn conf_change(kind: raftpb::ConfChangeType, node_id: u64) -> Bytes {
    raftpb::ConfChange { id: 77, r#type: kind.into(), node_id, context: "{}".into() }
        .encode_to_vec()
        .into()
}

impl Cluster {
    fn new(size: u64) -> Self {
        let entries: Vec<raftpb::Entry> = (1..=size)
            .map(|id| raftpb::Entry {
                r#type: raftpb::EntryType::EntryConfChange.into(),
                term: 1,
                index: id,
                data: conf_change(raftpb::ConfChangeType::ConfChangeAddNode, id),
            })
            .collect();
        let hard_state = raftpb::HardState { term: 1, vote: 0, commit: size };
        let members =
            (1..=size).map(|id| (id, Member::start(id, hard_state, entries.clone()))).collect();
        Self { members, cut: BTreeSet::new(), contexts: Vec::new(), sent: 0 }
    }

    /// Works, syncs and delivers until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..1000 {
            let mut messages = Vec::new();
            for member in self.members.values_mut() {
                messages.extend(member.work());
                messages.extend(member.sync());
                messages.extend(member.work());
            }
            let is_idle = messages.is_empty() && self.members.values().all(|m| m.disk.is_empty());
            if is_idle {
                let behind = self.members.values_mut().find(|m| m.consensus.has_unsent_commit());
                let Some(leader) = behind else { return };
                leader.consensus.send_commit();
            }
            self.deliver(messages);
        }
        panic!("the cluster does not settle");
    }

    fn deliver(&mut self, messages: Vec<raftpb::Message>) {
        for message in messages {
            self.sent += 1;
            if message.r#type() == raftpb::MessageType::MsgHeartbeat && !message.context.is_empty()
            {
                self.contexts.push(message.context.clone());
            }
            if self.cut.contains(&message.from) || self.cut.contains(&message.to) {
                continue;
            }
            // Messages are encoded on the wire.
            let message =
                raftpb::Message::decode(message.encode_to_vec().as_slice()).expect("decodes");
            if let Some(member) = self.members.get_mut(&message.to) {
                let context = member.context();
                member.consensus.step(message, context).expect("a valid message");
            }
        }
    }

    fn tick(&mut self) {
        for member in self.members.values_mut() {
            member.consensus.tick();
        }
        self.settle();
    }

    fn leader(&self) -> Option<u64> {
        let leaders: Vec<u64> = self
            .members
            .iter()
            .filter(|(id, member)| !self.cut.contains(id) && member.consensus.status().is_leader())
            .map(|(id, _)| *id)
            .collect();
        assert!(leaders.len() <= 1, "two leaders: {leaders:?}");
        leaders.first().copied()
    }

    fn elect(&mut self) -> u64 {
        self.settle();
        for _ in 0..10 * ELECTION_TICKS {
            if let Some(leader) = self.leader() {
                return leader;
            }
            self.tick();
        }
        panic!("no leader");
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    fn propose(&mut self, id: u64, requests: &[&'static str]) {
        let requests = requests.iter().map(|request| Bytes::from_static(request.as_bytes()));
        self.member(id).consensus.propose(requests).expect("a leader is known");
        self.settle();
    }
}

#[test]
fn the_only_voter_elects_itself_and_commits_only_durable_entries() {
    let mut cluster = Cluster::new(1);
    let member = cluster.member(1);
    assert_eq!(member.work(), [] as [raftpb::Message; 0]);
    member.consensus.campaign();
    member.work();
    assert!(member.consensus.status().is_leader());
    assert!(!member.consensus.status().has_committed_in_term);
    member.consensus.propose([Bytes::from_static(b"a")]).expect("leads");
    member.work();
    assert_eq!(member.requests(), [] as [String; 0]);
    assert_eq!(member.disk.len(), 2);
    member.sync();
    member.work();
    assert!(member.consensus.status().has_committed_in_term);
    assert_eq!(member.requests(), [] as [String; 0]);
    member.sync();
    member.work();
    assert_eq!(member.requests(), ["a"]);
}

/// Found by seed 300923 of the simulator: a learner knew of a term that the only voter forgot in a crash and started
/// again.
#[test]
fn the_only_voter_sends_nothing_before_its_vote_is_durable() {
    let entries: Vec<raftpb::Entry> = [
        (1, raftpb::ConfChangeType::ConfChangeAddNode),
        (2, raftpb::ConfChangeType::ConfChangeAddLearnerNode),
    ]
    .map(|(id, kind)| raftpb::Entry {
        r#type: raftpb::EntryType::EntryConfChange.into(),
        term: 1,
        index: id,
        data: conf_change(kind, id),
    })
    .into();
    let hard_state = raftpb::HardState { term: 1, vote: 0, commit: 2 };
    let mut voter = Member::start(1, hard_state, entries);
    let mut early = voter.work();
    voter.consensus.campaign();
    early.append(&mut voter.work());
    assert!(voter.consensus.status().is_leader());
    voter.consensus.propose([Bytes::from_static(b"request")]).expect("it leads");
    voter.consensus.tick();
    early.append(&mut voter.work());
    assert_eq!(early, []);
    let mut sent = voter.sync();
    assert!(sent.iter().any(|message| message.term == 2 && message.to == 2), "{sent:?}");
    while !voter.disk.is_empty() {
        sent.append(&mut voter.sync());
    }
    voter.consensus.propose([Bytes::from_static(b"another")]).expect("it leads");
    voter.consensus.tick();
    assert!(!voter.work().is_empty(), "from now on, messages do not wait for its disk");
}

#[test]
fn three_members_elect_a_leader_and_apply_equal_entries() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.propose(leader, &["a", "b"]);
    cluster.propose(follower, &["c"]);
    cluster.tick();
    let applied = cluster.member(leader).applied.clone();
    for member in cluster.members.values() {
        assert_eq!(member.requests(), ["a", "b", "c"]);
        assert_eq!(member.applied, applied);
        assert_eq!(member.durable.len(), applied.len());
    }
}

#[test]
fn the_commit_index_is_sent_immediately_to_followers_with_waiting_clients() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let (follower, other) = (1 + leader % 3, 1 + (leader + 1) % 3);
    // Returns the members that are sent the commit index when all have acknowledged the leader's entries.
    let replicate = |cluster: &mut Cluster| -> Vec<u64> {
        let entries = cluster.member(leader).work();
        cluster.member(leader).sync();
        cluster.deliver(entries);
        for id in [follower, other] {
            let mut answers = cluster.member(id).work();
            answers.extend(cluster.member(id).sync());
            cluster.deliver(answers);
        }
        let sent = cluster.member(leader).work();
        assert_eq!(
            cluster.member(leader).consensus.status().commit,
            cluster.member(leader).consensus.last()
        );
        sent.iter().map(|message| message.to).collect()
    };
    cluster.member(leader).consensus.propose([Bytes::from_static(b"a")]).expect("leads");
    assert_eq!(replicate(&mut cluster), [] as [u64; 0]);
    cluster.member(follower).consensus.propose([Bytes::from_static(b"b")]).expect("has a leader");
    let forwarded = cluster.member(follower).work();
    cluster.deliver(forwarded);
    assert_eq!(replicate(&mut cluster), [follower]);
    let consensus = &mut cluster.member(leader).consensus;
    assert!(consensus.has_unsent_commit());
    consensus.send_commit();
    assert!(!consensus.has_unsent_commit());
    let sent = cluster.member(leader).work();
    assert_eq!(sent.iter().map(|message| message.to).collect::<Vec<_>>(), [other]);
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = || {
        let mut cluster = Cluster::new(3);
        let first = cluster.elect();
        cluster.cut.insert(first);
        let second = cluster.elect();
        cluster.propose(second, &["x"]);
        (first, second, cluster.sent, cluster.member(second).consensus.status())
    };
    assert_eq!(run(), run());
}

#[test]
fn a_follower_acknowledges_only_what_is_durable() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    let member = cluster.member(leader);
    member.consensus.propose([Bytes::from_static(b"a")]).expect("leads");
    let messages = member.work();
    assert!(!messages.is_empty(), "a leader's entries leave before its own disk is done");
    assert_eq!(member.disk.len(), 1);
    let append = messages.into_iter().find(|message| message.to == follower).expect("sent to all");
    let member = cluster.member(follower);
    member.consensus.step(append, 1).expect("valid");
    assert_eq!(member.work(), []);
    let messages = member.sync();
    assert_eq!(messages.len(), 1);
    assert_eq!(messages[0].r#type(), raftpb::MessageType::MsgAppResp);
    assert_eq!(messages[0].index, u64::try_from(member.durable.len()).expect("small"));
}

#[test]
fn a_new_leader_keeps_committed_entries_and_replaces_others() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.propose(old, &["kept"]);
    cluster.cut.insert(old);
    cluster.propose(old, &["lost"]);
    let new = cluster.elect();
    assert_ne!(new, old);
    cluster.propose(new, &["after"]);
    cluster.cut.clear();
    for _ in 0..3 * ELECTION_TICKS {
        cluster.tick();
    }
    let leader = cluster.leader().expect("a leader");
    let durable = cluster.member(leader).durable.clone();
    for member in cluster.members.values() {
        assert_eq!(member.requests(), ["kept", "after"]);
        assert_eq!(member.durable, durable);
    }
}

/// Until then, followers forward no membership change.
fn let_leader_apply(cluster: &mut Cluster) {
    for _ in 0..SETTLED_TICKS {
        cluster.tick();
    }
}

/// Removes the leader, by a proposal of its own or one that a follower forwards.
fn remove_leader(cluster: &mut Cluster, leader: u64, proposer: u64) {
    let removal = conf_change(raftpb::ConfChangeType::ConfChangeRemoveNode, leader);
    let result = cluster.member(proposer).consensus.propose_conf_change(removal.clone());
    assert_eq!(result.is_err(), proposer == leader, "the leader transfers its leadership first");
    if proposer != leader {
        // A proposal that arrives during the transfer is not lost.
        let other = cluster.members.keys().copied().find(|id| ![leader, proposer].contains(id));
        let requests = [Bytes::from_static(b"during")];
        cluster.member(other.expect("three")).consensus.propose(requests).expect("a leader");
    }
    cluster.settle();
    let successor = cluster.leader().expect("a leader, without one tick");
    assert_ne!(successor, leader);
    let_leader_apply(cluster);
    if proposer == leader {
        cluster.member(leader).consensus.propose_conf_change(removal).expect("it is forwarded");
        cluster.settle();
    }
    assert_eq!(cluster.member(successor).consensus.conf_state().voters.len(), 2);
    assert!(!cluster.member(leader).consensus.has_unsent());
    assert!(!cluster.member(leader).consensus.is_stepping_down(), "it did not lead");
    cluster.propose(successor, &["after"]);
    let requests = cluster.member(successor).requests();
    assert_eq!(requests.contains(&"during".to_owned()), proposer != leader, "{requests:?}");
    assert_eq!(requests.last().map(String::as_str), Some("after"));
}

#[test]
fn a_leader_transfers_its_leadership_before_its_removal() {
    for own in [true, false] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        let_leader_apply(&mut cluster);
        let follower = cluster.members.keys().copied().find(|id| *id != leader).expect("three");
        remove_leader(&mut cluster, leader, if own { leader } else { follower });
    }
}

/// A replacement makes two changes in a row, and followers apply the first one without the leader's disk.
#[test]
fn a_change_waits_until_the_leader_has_applied_the_committed_one() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let_leader_apply(&mut cluster);
    let follower = leader % 3 + 1;
    for learner in [4, 5] {
        let change = conf_change(raftpb::ConfChangeType::ConfChangeAddLearnerNode, learner);
        cluster.member(follower).consensus.propose_conf_change(change).expect("it is forwarded");
        for id in [1, 2, 3].repeat(10) {
            let mut messages = cluster.member(id).work();
            if id != leader {
                messages.extend(cluster.member(id).sync());
            }
            cluster.deliver(messages);
        }
        assert_eq!(cluster.member(follower).consensus.conf_state().learners, [4]);
        assert_eq!(cluster.member(leader).consensus.conf_state().learners, [] as [u64; 0]);
    }
    cluster.settle();
    assert_eq!(cluster.member(follower).consensus.conf_state().learners.len(), 2);
}

#[test]
fn a_leader_without_followers_proposes_its_removal_after_a_timeout() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.cut.extend(cluster.members.keys().copied().filter(|id| *id != leader));
    let last = cluster.member(leader).consensus.last();
    let removal = conf_change(raftpb::ConfChangeType::ConfChangeRemoveNode, leader);
    assert!(cluster.member(leader).consensus.propose_conf_change(removal.clone()).is_err());
    let mut tries = 0;
    while cluster.member(leader).consensus.propose_conf_change(removal.clone()).is_err() {
        tries += 1;
        assert!(tries <= ELECTION_TICKS, "the transfer does not end");
        cluster.member(leader).consensus.tick();
    }
    assert_eq!(cluster.member(leader).consensus.last(), last + 1);
}

#[test]
fn leadership_is_not_transferred_to_an_unreachable_voter() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, &["equal logs"]);
    let mut others = (1..=3).filter(|id| *id != leader);
    let (alive, dead) = (others.next().expect("three"), others.next().expect("three"));
    let consensus = &mut cluster.member(leader).consensus;
    assert_eq!(consensus.successor(), Some(dead), "raft considers it active");
    consensus.ranks.insert(alive, Rank::default());
    assert_eq!(consensus.successor(), Some(alive));
}

#[test]
fn a_member_that_loses_its_leader_answers_the_last_vote_request() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let mut others = (1..=3).filter(|id| *id != leader);
    let (first, second) = (others.next().expect("three"), others.next().expect("three"));
    cluster.cut.insert(leader);
    cluster.member(first).consensus.forget_leader();
    cluster.member(first).consensus.campaign();
    cluster.settle();
    assert_eq!(cluster.leader(), None, "the other member still has a leader");
    cluster.member(second).consensus.forget_leader();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(first), "without one tick");
}

/// Pull request 557 of raft-rs: the next index of a follower fell to what the follower was known to have.
#[test]
fn a_late_rejection_does_not_lower_the_next_index() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.propose(leader, &["a", "b", "c"]);
    let member = cluster.member(leader);
    let last = member.consensus.last();
    // The leader probes a follower whose connection was lost.
    member.consensus.unreachable(follower);
    let late = raftpb::Message {
        r#type: raftpb::MessageType::MsgAppResp.into(),
        to: leader,
        from: follower,
        term: member.consensus.status().term,
        index: last,
        reject: true,
        reject_hint: 1,
        log_term: 1,
        ..Default::default()
    };
    member.consensus.step(late, 1).expect("a valid message");
    let progress = member.consensus.raw.raft.prs().get(follower).expect("a voter").clone();
    assert_eq!((progress.matched, progress.next_idx), (last, last + 1));
}

/// Forged terms may cause any number of elections, but each of them has to succeed.
#[test]
fn a_cluster_survives_forged_terms() {
    use raftpb::MessageType as Type;
    let free = 1 << 63;
    let terms = [1 << 62, free, free + (1 << 28), free + (1 << 28) + 1, u64::MAX - 1, u64::MAX];
    for kind in
        [Type::MsgHeartbeat, Type::MsgApp, Type::MsgVote, Type::MsgPreVote, Type::MsgAppResp]
    {
        for term in terms {
            let mut cluster = Cluster::new(3);
            let first = cluster.elect();
            cluster.propose(first, &["before"]);
            for (from, to) in [(2, 1), (3, 2), (99, 3), (1, 3), (99, 1)] {
                let forged =
                    raftpb::Message { r#type: kind.into(), from, to, term, ..Default::default() };
                // Terms above the bound raise the term again with each tick.
                for _ in 0..3 {
                    cluster.member(to).consensus.step(forged.clone(), 1).expect("it looks valid");
                    cluster.tick();
                }
                for _ in 0..5 * ELECTION_TICKS {
                    cluster.tick();
                }
                let leader = cluster.elect();
                cluster.propose(leader, &["after"]);
                cluster.tick();
                for member in cluster.members.values() {
                    let requests = member.requests();
                    assert_eq!(
                        requests.last().map(String::as_str),
                        Some("after"),
                        "{kind:?} {term}"
                    );
                    assert!(member.consensus.status().term < u64::MAX - (1 << 60));
                }
            }
        }
    }
}

/// The two others have a leader, and their terms may be raised to the third one's only gradually.
#[test]
fn a_member_slightly_above_the_highest_term_is_not_ignored() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let away = cluster.members.keys().copied().find(|&id| id != leader).expect("three members");
    let term = (1 << 63) + (1 << 28) + 1;
    cluster.member(away).consensus.raw.raft.become_follower(term, raft::INVALID_ID);
    for _ in 0..10 * ELECTION_TICKS {
        cluster.tick();
    }
    let leader = cluster.elect();
    cluster.propose(leader, &["to all"]);
    cluster.tick();
    assert_eq!(cluster.member(away).requests().last().map(String::as_str), Some("to all"));
}

#[test]
fn a_member_with_a_low_term_catches_up_gradually() {
    let mut cluster = Cluster::new(3);
    cluster.elect();
    cluster.cut.insert(3);
    // The result of years of forged messages to the two others.
    let step = 1 << 28;
    let term = (1 << 63) + 5 * step;
    for to in [1, 2] {
        cluster.member(to).consensus.raw.raft.become_follower(term, raft::INVALID_ID);
    }
    let leader = cluster.elect();
    assert!(cluster.member(leader).consensus.status().term > term);
    for _ in 0..3 * ELECTION_TICKS {
        cluster.tick();
    }
    cluster.cut.clear();
    for _ in 0..3 * ELECTION_TICKS {
        cluster.tick();
    }
    let leader = cluster.elect();
    cluster.propose(leader, &["to all"]);
    cluster.tick();
    assert_eq!(cluster.member(3).requests(), ["to all"]);
}

#[test]
fn forwarded_proposals_wait_for_a_leader_only_at_a_process_that_has_led() {
    let mut cluster = Cluster::new(3);
    let forward = |cluster: &mut Cluster, to: u64, data: &'static str| {
        let entries = vec![raftpb::Entry { data: data.into(), ..Default::default() }];
        let r#type = raftpb::MessageType::MsgProp.into();
        let message =
            raftpb::Message { r#type, to, from: 1 + to % 3, entries, ..Default::default() };
        cluster.member(to).consensus.step(message, 1).expect("a valid message");
    };
    cluster.settle();
    forward(&mut cluster, 1, "for an earlier process");
    let former = cluster.elect();
    let raft = &mut cluster.member(former).consensus.raw.raft;
    raft.become_follower(raft.term + 1, raft::INVALID_ID);
    forward(&mut cluster, former, "early");
    let leader = cluster.elect();
    assert_eq!(cluster.member(leader).requests(), ["early"]);
}

#[test]
fn a_restarted_member_continues_from_its_disk() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.propose(leader, &["a"]);
    let before = cluster.member(follower);
    let again = Member::start(follower, before.hard_state, before.durable.clone());
    cluster.members.insert(follower, again);
    cluster.propose(leader, &["b"]);
    cluster.tick();
    assert_eq!(cluster.member(follower).requests(), ["a", "b"]);
}

#[test]
fn update_node_does_not_change_the_configuration() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let update = conf_change(raftpb::ConfChangeType::ConfChangeUpdateNode, 2);
    cluster.member(leader).consensus.propose_conf_change(update.clone()).expect("leads");
    cluster.settle();
    cluster.tick();
    for member in cluster.members.values() {
        let last = member.applied.last().expect("applied");
        assert_eq!(last.payload, Payload::ConfChange(update.clone()));
        assert_eq!(member.durable.last().expect("durable").data, update);
        assert_eq!(member.consensus.conf_state().voters, [1, 2, 3]);
    }
    // The type of AddLearnerNode in raft-rs has the number of UpdateNode in etcd.
    let learner = conf_change(raftpb::ConfChangeType::ConfChangeAddLearnerNode, 4);
    cluster.member(leader).consensus.propose_conf_change(learner).expect("leads");
    cluster.settle();
    cluster.tick();
    assert_eq!(cluster.member(leader).consensus.conf_state().learners, [4]);
    let remove = conf_change(raftpb::ConfChangeType::ConfChangeRemoveNode, 4);
    cluster.member(leader).consensus.propose_conf_change(remove).expect("leads");
    cluster.settle();
    cluster.tick();
    for member in cluster.members.values() {
        assert_eq!(member.consensus.conf_state().voters, [1, 2, 3]);
        assert_eq!(member.consensus.conf_state().learners, [0; 0]);
    }
}

#[test]
fn a_learner_never_campaigns() {
    let mut cluster = Cluster::new(2);
    let leader = cluster.elect();
    let learner = conf_change(raftpb::ConfChangeType::ConfChangeAddLearnerNode, 3);
    cluster.member(leader).consensus.propose_conf_change(learner).expect("leads");
    cluster.settle();
    let durable = cluster.member(leader).durable.clone();
    let commit = durable.len() as u64;
    let mut member = Member::start(3, raftpb::HardState { term: 5, vote: 0, commit }, durable);
    member.work();
    assert_eq!(member.consensus.status().role, Role::Learner);
    member.consensus.campaign();
    for _ in 0..5 * ELECTION_TICKS {
        member.consensus.tick();
        assert_eq!(member.work(), []);
    }
}

#[test]
fn read_contexts_are_unique_even_if_followers_repeat_theirs() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.propose(leader, &["a"]);
    let repeated = 0xabcd;
    for round in 1..=3 {
        cluster.member(follower).consensus.read_index(repeated);
        cluster.settle();
        let commit = cluster.member(leader).consensus.status().commit;
        assert_eq!(cluster.member(follower).reads.len(), round);
        assert_eq!(cluster.member(follower).reads.last(), Some(&(repeated, commit)));
        cluster.propose(leader, &["b"]);
    }
    let context = cluster.member(leader).context();
    cluster.member(leader).consensus.read_index(context);
    cluster.settle();
    assert_eq!(cluster.member(leader).reads.len(), 1);
    let contexts: BTreeSet<Bytes> = cluster.contexts.iter().cloned().collect();
    assert_eq!(contexts.len(), 4, "one context for each of the four rounds");
    assert!(!contexts.contains(&Bytes::copy_from_slice(&u64::to_be_bytes(repeated))));
}

#[test]
fn a_former_leader_confirms_no_reads() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.cut.insert(old);
    let context = cluster.member(old).context();
    cluster.member(old).consensus.read_index(context);
    let new = cluster.elect();
    cluster.propose(new, &["newer"]);
    cluster.cut.clear();
    for _ in 0..2 * ELECTION_TICKS {
        cluster.tick();
    }
    assert_eq!(cluster.member(old).reads, []);
}

#[test]
fn reads_before_the_terms_first_commit_are_not_answered() {
    let mut cluster = Cluster::new(1);
    let member = cluster.member(1);
    member.work();
    member.consensus.campaign();
    member.consensus.read_index(5);
    member.work();
    assert_eq!(member.reads, []);
    member.sync();
    member.work();
    member.consensus.read_index(6);
    member.work();
    assert_eq!(member.reads, [(6, 2)]);
}

#[test]
fn a_commit_index_alone_causes_no_write() {
    let mut cluster = Cluster::new(1);
    let member = cluster.member(1);
    member.work();
    member.consensus.campaign();
    member.work();
    member.sync();
    member.work();
    assert!(member.disk.is_empty());
    assert_eq!(member.consensus.take_lazy_commit().map(|state| state.commit), Some(2));
    assert_eq!(member.consensus.take_lazy_commit(), None);
}

#[test]
fn entries_in_memory_are_trimmed_and_followers_still_catch_up() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.cut.insert(follower);
    for _ in 0..20 {
        cluster.propose(leader, &["x"]);
    }
    cluster.member(leader).consensus.trim(30, usize::MAX);
    cluster.cut.clear();
    for _ in 0..2 * ELECTION_TICKS {
        cluster.tick();
    }
    assert_eq!(cluster.member(follower).requests().len(), 20);
    cluster.member(leader).consensus.trim(3, usize::MAX);
    assert_eq!(cluster.member(leader).consensus.entries_in_memory(), 3);
}

#[test]
fn inconsistent_logs_are_refused_at_start() {
    let options = Options { id: 1, election_ticks: 10, pre_vote: true, seed: 1 };
    let durable = |applied, commit, index| RecoveredLog {
        hard_state: raftpb::HardState { term: 1, vote: 0, commit },
        conf_state: raftpb::ConfState { voters: vec![1], ..Default::default() },
        start: LogPosition { index: 0, term: 0 },
        entries: vec![raftpb::Entry { term: 1, index, ..Default::default() }],
        emptied: 0,
        applied,
    };
    assert!(Consensus::new(options, durable(1, 0, 1)).is_ok());
    assert!(Consensus::new(options, durable(2, 0, 1)).is_err());
    assert!(Consensus::new(options, durable(0, 2, 1)).is_err());
    assert!(Consensus::new(options, durable(0, 0, 2)).is_err());
}

#[test]
fn entries_without_data_are_read_back_for_followers() {
    let options = Options { id: 1, election_ticks: 10, pre_vote: true, seed: 1 };
    let entry = |index: u64| raftpb::Entry { term: index.div_ceil(3), index, ..Default::default() };
    let durable = RecoveredLog {
        hard_state: raftpb::HardState { term: 3, vote: 0, commit: 7 },
        conf_state: raftpb::ConfState { voters: vec![1], ..Default::default() },
        start: LogPosition { index: 0, term: 0 },
        entries: (1..=7).map(entry).collect(),
        emptied: 5,
        applied: 6,
    };
    let consensus = Consensus::new(options, durable).expect("a sound log");
    assert_eq!(consensus.entries_in_memory(), 2);
    let log = consensus.raw.store();
    assert_eq!(log.start(), LogPosition { index: 0, term: 0 }, "the WAL has the rest");
    let terms: Vec<_> = (1..=7).filter_map(|index| log.term_of(index)).collect();
    assert_eq!(terms, [1, 1, 1, 2, 2, 2, 3]);
}

#[test]
fn a_log_that_lacks_the_next_entry_is_not_one_without_unapplied_entries() {
    let options = Options { id: 1, election_ticks: 10, pre_vote: true, seed: 1 };
    let durable = RecoveredLog {
        conf_state: raftpb::ConfState { voters: vec![1], ..Default::default() },
        entries: vec![raftpb::Entry { term: 1, index: 1, ..Default::default() }],
        applied: 1,
        ..RecoveredLog::default()
    };
    let mut consensus = Consensus::new(options, durable).expect("a sound log");
    assert_eq!(consensus.unapplied(), Some(Vec::new()));
    // A snapshot has replaced the log, and its state is not installed yet.
    consensus.raw.mut_store().restart_at(LogPosition { index: 9, term: 1 });
    assert_eq!(consensus.unapplied(), None);
}

/// A pseudo-random sequence that is equal in every run.
struct Numbers(u64);

impl Numbers {
    fn next(&mut self) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Returns a number that is likely to be an edge case.
    fn index(&mut self, near: u64) -> u64 {
        match self.below(48) {
            0 => 0,
            1 => u64::MAX - self.below(3),
            2 => 1 << (self.below(64)),
            _ => near.saturating_add(self.below(6)).saturating_sub(3),
        }
    }

    fn message(&mut self, near: u64, term: u64) -> raftpb::Message {
        let index = self.index(near);
        let term =
            if self.below(500) == 0 { self.index(term) } else { term.wrapping_add(self.below(2)) };
        let count = self.below(4);
        let entries = (1..=count)
            .map(|step| {
                let index =
                    if self.below(8) == 0 { self.index(near) } else { index.wrapping_add(step) };
                let kind = if self.below(8) == 0 { self.below(4) } else { 0 };
                let r#type = i32::try_from(kind).expect("small");
                let data =
                    if self.below(2) == 0 { Bytes::from_static(b"12345678") } else { Bytes::new() };
                let term = if self.below(4) == 0 { term.saturating_sub(1) } else { term };
                raftpb::Entry { r#type, term, index, data }
            })
            .collect();
        raftpb::Message {
            r#type: i32::try_from(if self.below(8) == 0 {
                self.below(25)
            } else {
                2 + self.below(17)
            })
            .expect("small"),
            to: if self.below(16) == 0 { self.below(5) } else { 1 },
            from: if self.below(16) == 0 { self.below(5) } else { 2 + self.below(2) },
            term: if self.below(8) == 0 { 0 } else { term },
            log_term: if self.below(8) == 0 {
                self.index(term)
            } else {
                u64::from(index > 0) * term.saturating_sub(self.below(3))
            },
            index,
            entries,
            commit: self.index(near),
            reject: self.below(2) == 0,
            reject_hint: self.index(near),
            context: if self.below(2) == 0 {
                Bytes::new()
            } else {
                Bytes::from_static(b"context!")
            },
            ..Default::default()
        }
    }
}

#[test]
fn no_message_of_a_peer_causes_a_panic() {
    let mut taken = 0;
    for seed in 0..60 {
        let mut numbers = Numbers(seed);
        let mut cluster = Cluster::new(3);
        if seed % 2 == 0 {
            let leader = cluster.elect();
            cluster.propose(leader, &["a", "b", "c"]);
        }
        let member = cluster.member(1);
        for round in 0..1500 {
            let status = member.consensus.status();
            let near = if round % 2 == 0 { status.commit } else { member.consensus.last() };
            let message = numbers.message(near, status.term);
            let context = member.context();
            taken += u32::from(member.consensus.step(message, context).is_ok());
            match numbers.below(6) {
                0 => member.consensus.tick(),
                1 => drop(member.work()),
                2 => drop(member.sync()),
                3 => {
                    let context = member.context();
                    member.consensus.read_index(context);
                }
                _ => {}
            }
        }
    }
    assert!(taken > 60 * 200, "almost nothing passed validation: {taken}");
}

/// Returns a leader's message with a snapshot for member 2 of three.
fn snapshot(term: u64, index: u64) -> raftpb::Message {
    let conf_state = raftpb::ConfState { voters: vec![1, 2, 3], ..Default::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state, index, term };
    raftpb::Message {
        r#type: raftpb::MessageType::MsgSnap.into(),
        from: 1,
        to: 2,
        term,
        snapshot: Some(raftpb::Snapshot { data: Bytes::new(), metadata }),
        ..raftpb::Message::default()
    }
}

#[test]
fn no_election_starts_before_the_state_of_a_snapshot_is_installed() {
    let mut cluster = Cluster::new(3);
    cluster.settle();
    let member = cluster.member(2);
    member.consensus.step_snapshot(snapshot(5, 80)).expect("a sound snapshot");
    let output = member.consensus.advance(1);
    let restored = output.restored.expect("it is newer than the log");
    assert_eq!(restored, LogPosition { index: 80, term: 5 });
    let hard_state = output.persist.and_then(|persist| persist.hard_state).expect("it commits");
    assert_eq!((hard_state.term, hard_state.commit), (5, 80));
    assert!(output.messages.is_empty(), "no message is sent before it is durable");
    // Raft would look for the missing entries.
    member.consensus.campaign();
    for _ in 0..3 * ELECTION_TICKS {
        member.consensus.tick();
    }
    let now = raftpb::Message {
        r#type: raftpb::MessageType::MsgTimeoutNow.into(),
        from: 1,
        to: 2,
        term: 5,
        ..raftpb::Message::default()
    };
    assert_eq!(member.consensus.step(now, 1), Err(InvalidMessage::Early));
    let answers = member.consensus.persisted(1);
    assert_eq!(answers.iter().map(|answer| answer.index).collect::<Vec<_>>(), [80]);
    member.consensus.applied_to(80);
    member.consensus.campaign();
    assert!(!member.consensus.advance(2).messages.is_empty(), "now it may");
}

#[test]
fn a_snapshot_is_durable_even_if_later_entries_are_being_replaced() {
    let mut cluster = Cluster::new(3);
    cluster.settle();
    let member = cluster.member(2);
    let append = |term: u64, index: u64, log_term: u64, count: u64| raftpb::Message {
        r#type: raftpb::MessageType::MsgApp.into(),
        from: 1,
        to: 2,
        term,
        log_term,
        index,
        entries: (index + 1..=index + count)
            .map(|index| raftpb::Entry { r#type: 0, term, index, data: Bytes::new() })
            .collect(),
        ..raftpb::Message::default()
    };
    member.consensus.step(append(2, 3, 1, 97), 1).expect("entries 4 to 100");
    assert!(member.consensus.advance(1).persist.is_some());
    member.consensus.step_snapshot(snapshot(5, 80)).expect("a sound snapshot");
    assert!(member.consensus.advance(2).restored.is_some());
    member.consensus.step(append(5, 80, 5, 1), 1).expect("entry 81 of another history");
    assert!(member.consensus.advance(3).persist.is_some());
    // One report for the first two jobs, while the third is in progress.
    member.consensus.persisted(2);
    member.consensus.applied_to(80);
    member.consensus.persisted(3);
}

#[test]
fn entries_that_contradict_committed_ones_are_refused() {
    let mut cluster = Cluster::new(3);
    cluster.settle();
    let member = cluster.member(2);
    let message = raftpb::Message {
        r#type: raftpb::MessageType::MsgApp.into(),
        from: 1,
        to: 2,
        term: 9,
        log_term: 1,
        index: 1,
        entries: vec![raftpb::Entry { r#type: 0, term: 9, index: 2, data: Bytes::new() }],
        ..raftpb::Message::default()
    };
    let refused = Err(InvalidMessage::Contradiction);
    assert_eq!(member.consensus.step(message, 1), refused);
    for (term, index, voters) in [
        (5, 0, vec![1, 2]),
        (0, 80, vec![1, 2]),
        (5, 80, vec![]),
        (5, 80, vec![0, 2]),
        (5, 80, vec![2, 2]),
    ] {
        let mut message = snapshot(term, index);
        let conf_state = raftpb::ConfState { voters, ..Default::default() };
        message.term = 5;
        if let Some(snapshot) = &mut message.snapshot {
            snapshot.metadata.conf_state = conf_state;
        }
        assert!(member.consensus.step_snapshot(message.clone()).is_err(), "{message:?}");
    }
}
