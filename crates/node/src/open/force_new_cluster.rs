//! `--force-new-cluster`: continues with this member alone, for a cluster whose majority is permanently lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use machine::membership::Member;
use machine::schema;
use prost::Message as _;
use proto::raftpb;
use storage::LogPosition;

use super::new_cluster::change_entry;
use crate::consensus::RecoveredLog;

/// Appends entries to the log that remove all other members, and commits the whole log. Returns these entries.
///
/// Etcd drops the entries after the commit index on the disk instead. But that index is written late, so such entries
/// may be acknowledged, and no other member is left that could have committed different ones.
///
/// The term goes back to that of the last entry: no other member remembers a later one, and after a forged one there
/// may be too few terms left for elections.
pub(super) fn force_new_cluster(log: &mut RecoveredLog, own: u64) -> Vec<raftpb::Entry> {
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
    let changes: Vec<_> = (first..)
        .zip(promotion.into_iter().chain(removals))
        .map(|(index, (kind, node, context))| {
            change_entry(kind, LogPosition { index, term: hard_state.term }, node, context)
        })
        .collect();
    tracing::warn!(
        removed = others.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(","),
        "forcing a new cluster: all other members are removed"
    );
    hard_state.commit = first + changes.len() as u64 - 1;
    entries.extend_from_slice(&changes);
    changes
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
        assert_eq!(force_new_cluster(&mut durable, 1), durable.entries[1..]);
        assert_eq!(durable.hard_state, raftpb::HardState { term: 5, vote: 0, commit: 2 });
        assert_eq!(durable.entries.last().map(|entry| (entry.index, entry.term)), Some((2, 5)));
        Consensus::new(options, durable).expect("a sound log");
    }
}
