//! `--force-new-cluster`: continues with this member alone, for a cluster whose majority is permanently lost.
//!
//! The member may lack writes that clients have seen. So before it serves, it raises its revision and marks it as
//! compacted. No entry can do that, so the log then begins again, and a member that joins gets a snapshot.
//!
//! | step | after a crash |
//! |---|---|
//! | the log gets the removals, and [`raise_request`] | any start does the next steps |
//! | the entries before that request are applied | the same |
//! | one commit raises the revision, and moves the database beyond the log | a start needs the flag again |
//! | the log gets a snapshot record at that place | |

use std::collections::BTreeSet;

use bytes::Bytes;
use machine::membership::Member;
use machine::{Machine, Progress, schema};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use proto::raftpb;
use storage::LogPosition;
use storage::backend::Backend;

use super::new_cluster::change_entry;
use super::restore::raised_revision;
use crate::ApplyObserver;
use crate::consensus::RecoveredLog;
use crate::internal::encode;

/// Appends entries to the log that remove all other members, and commits the whole log. Returns these entries.
/// They ask for a higher revision if another voter may have had more writes, or if the log `has_lost_entries`.
///
/// Etcd drops the entries after the commit index on the disk instead. But that index is written late, so such entries
/// may be acknowledged, and no other member is left that could have committed different ones.
///
/// The term goes back to that of the last entry: no other member remembers a later one, and after a forged one there
/// may be too few terms left for elections.
pub(super) fn force_new_cluster(
    log: &mut RecoveredLog,
    own: u64,
    has_lost_entries: bool,
) -> Vec<raftpb::Entry> {
    let RecoveredLog { hard_state, conf_state, start, entries, applied, .. } = log;
    let term = entries.last().map_or(start.term, |entry| entry.term);
    if term < hard_state.term {
        tracing::warn!(
            from = hard_state.term,
            to = term,
            "forcing a new cluster: the term goes back"
        );
        hard_state.term = term;
        hard_state.vote = 0;
    }
    let unapplied = entries.iter().filter(|entry| entry.index > *applied);
    let (mut others, learners) = members(conf_state, unapplied);
    others.remove(&own);
    // A learner is promoted first, since the last voter cannot be removed.
    let promoted = Member { id: own, ..Default::default() };
    let promotion = learners.contains(&own).then(|| {
        let kind = raftpb::ConfChangeType::ConfChangeAddNode;
        (kind, own, schema::conf_change_context(&promoted, true))
    });
    let removals = others
        .iter()
        .map(|other| (raftpb::ConfChangeType::ConfChangeRemoveNode, *other, Bytes::new()));
    let first = entries.last().map_or(start.index, |entry| entry.index) + 1;
    let mut changes: Vec<_> = (first..)
        .zip(promotion.into_iter().chain(removals))
        .map(|(index, (kind, node, context))| {
            change_entry(kind, LogPosition { index, term: hard_state.term }, node, context)
        })
        .collect();
    // A removal that is not applied may not have been committed.
    let mut voters = others.difference(&learners).chain(&conf_state.voters);
    if has_lost_entries || voters.any(|voter| *voter != own) {
        let (index, data) = (first + changes.len() as u64, raise_request(own));
        changes.push(raftpb::Entry { index, term: hard_state.term, data, ..Default::default() });
    }
    tracing::warn!(
        removed = others.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(","),
        "forcing a new cluster: all other members are removed"
    );
    hard_state.commit = first + changes.len() as u64 - 1;
    entries.extend_from_slice(&changes);
    changes
}

/// Notes in the log that the member `own` has yet to raise its revision. To any release, and to etcd, it is a compaction
/// that fails.
pub(super) fn raise_request(own: u64) -> Bytes {
    let header = Some(RequestHeader { id: own, ..Default::default() });
    InternalRaftRequest { header, ..encode::compaction(i64::MAX) }.encode_to_vec().into()
}

/// A raise of the revision that a forced start has asked for.
pub(super) struct Raise {
    /// The entries to apply first.
    entries: Vec<raftpb::Entry>,
    /// Where the log begins afterwards. No entry has this index, so none leads an older database there.
    pub(super) start: LogPosition,
    pub(super) hard_state: raftpb::HardState,
}

impl Raise {
    /// Returns the raise that `log` ends with.
    pub(super) fn pending(log: &RecoveredLog, own: u64) -> Option<Self> {
        let RecoveredLog { entries, hard_state, applied, .. } = log;
        let (last, before) = entries.split_last()?;
        (last.index == hard_state.commit && last.data == raise_request(own)).then(|| Self {
            entries: before.iter().filter(|entry| entry.index > *applied).cloned().collect(),
            start: LogPosition { index: last.index + 1, term: last.term },
            hard_state: *hard_state,
        })
    }

    /// Changes the database. `machine` does not see the raise, and has to be recovered again.
    pub(super) fn run(
        &self,
        backend: &Backend,
        machine: &mut Machine,
        observer: &mut Option<Box<dyn ApplyObserver>>,
        unix_ms: u64,
    ) -> Result<(), machine::Fault> {
        for entry in &self.entries {
            apply(machine, entry, observer)?;
            if machine.tail_is_full() {
                machine.commit()?;
            }
        }
        machine.commit()?;
        let from = machine.reader().revision();
        let to = raised_revision(from, unix_ms);
        machine::raise_revision(backend, machine.membership(), self.start, to)?;
        tracing::warn!(from, to, "forcing a new cluster: the revision is raised and compacted");
        Ok(())
    }
}

fn apply(
    machine: &mut Machine,
    entry: &raftpb::Entry,
    observer: &mut Option<Box<dyn ApplyObserver>>,
) -> Result<(), machine::Fault> {
    let raftpb::Entry { index, term, ref data, .. } = *entry;
    let at = LogPosition { index, term };
    if let Some(observer) = observer {
        observer.apply_started(index, term, data);
    }
    if entry.r#type() != raftpb::EntryType::EntryNormal {
        let change = raftpb::ConfChange::decode(data.clone()).map_err(|error| {
            machine::Fault::Entry { index, reason: machine::EntryFault::no_conf_change(error) }
        })?;
        let verdict = machine.check_conf_change(index, &change)?;
        // The raise derives the consensus group from the membership.
        let conf_state = machine.conf_state().clone();
        return machine.apply_conf_change(at, change.id, verdict, &conf_state).map(drop);
    }
    let applied = loop {
        if let Progress::Applied(applied) = machine.apply(at, data, &mut machine.new_slice())? {
            break applied;
        }
    };
    drop(machine.take_events());
    if let Some(observer) = observer {
        observer.applied(applied.kind, data, &applied.outcome);
    }
    Ok(())
}

/// Returns all members, and the learners among them, after the membership changes in `entries`.
fn members<'a>(
    conf_state: &raftpb::ConfState,
    entries: impl Iterator<Item = &'a raftpb::Entry>,
) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let mut learners: BTreeSet<u64> = conf_state.learners.iter().copied().collect();
    let mut members: BTreeSet<u64> = conf_state.voters.iter().copied().collect();
    members.extend(&learners);
    for entry in entries.filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange) {
        let Ok(change) = raftpb::ConfChange::decode(entry.data.clone()) else { continue };
        let id = change.node_id;
        match change.r#type() {
            raftpb::ConfChangeType::ConfChangeRemoveNode => {
                members.remove(&id);
                learners.remove(&id);
            }
            raftpb::ConfChangeType::ConfChangeAddNode => {
                members.insert(id);
                learners.remove(&id);
            }
            raftpb::ConfChangeType::ConfChangeAddLearnerNode => {
                members.insert(id);
                learners.insert(id);
            }
            raftpb::ConfChangeType::ConfChangeUpdateNode => {}
        }
    }
    (members, learners)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Consensus, Options};

    #[test]
    fn a_forced_cluster_continues_in_the_term_of_the_last_entry() {
        // From a forged message.
        let hard_state = raftpb::HardState { term: u64::MAX - 1, vote: 7, commit: 1 };
        let first = raftpb::Entry { index: 1, term: 5, ..Default::default() };
        let mut durable = RecoveredLog {
            hard_state,
            conf_state: raftpb::ConfState { voters: vec![1, 7], ..Default::default() },
            start: LogPosition { index: 0, term: 0 },
            entries: vec![first],
            emptied: 0,
            applied: 1,
        };
        let options = Options { id: 1, election_ticks: 10, pre_vote: true, seed: 1 };
        let refused =
            Consensus::new(options, durable.clone()).expect_err("no terms are left").to_string();
        assert!(refused.contains("--force-new-cluster"), "{refused}");
        assert_eq!(force_new_cluster(&mut durable, 1, false), durable.entries[1..]);
        assert_eq!(durable.hard_state, raftpb::HardState { term: 5, vote: 0, commit: 3 });
        assert_eq!(durable.entries.last().map(|entry| (entry.index, entry.term)), Some((3, 5)));
        Consensus::new(options, durable).expect("a sound log");
    }
}
