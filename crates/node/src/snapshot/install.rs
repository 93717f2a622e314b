//! Replaces this member's state by a snapshot from the leader.
//!
//! The snapshot's database has already been converted to a backend, in a file next to the current one. The order is:
//! raft accepts the snapshot; its WAL record, the hard state and the `.snap` file become durable; the state is
//! replaced; the file is renamed. A crash before the record is durable leaves the old state. After a later crash, the
//! next start renames the file.

use std::collections::VecDeque;
use std::path::Path;

use machine::BackendJob;
use proto::raftpb;
use storage::Fault;
use storage::LogPosition;

use super::trigger::SnapshotRecord;
use super::v2_store::membership_document;
use crate::consensus::Consensus;
use crate::{Answer, Effects, Failure, PreparedState, Token};

/// The snapshot that is being installed, if there is one.
#[derive(Debug, Default)]
pub(crate) struct SnapshotInstall {
    /// Given to raft, which has not decided yet.
    offered: Option<PendingSnapshot>,
    /// Accepted by raft; its state replaces the current one when this WAL job is durable.
    accepted: Option<(u64, PendingSnapshot)>,
    /// Callers that wait for the backend thread to rename a file (true) or to remove it, in the order of its jobs.
    /// The next snapshot may use the same file name.
    finishing: VecDeque<(Token, bool)>,
}

/// A snapshot with its state.
#[derive(Debug)]
pub(crate) struct PendingSnapshot {
    pub(crate) token: Token,
    pub(crate) position: LogPosition,
    pub(crate) prepared: Box<PreparedState>,
}

impl SnapshotInstall {
    /// Returns whether raft has accepted a snapshot whose state is not in place yet.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.accepted.is_some()
    }

    /// Offers a snapshot to raft.
    pub(crate) fn offer(
        &mut self,
        token: Token,
        message: raftpb::Message,
        prepared: Box<PreparedState>,
        consensus: &mut Consensus,
        effects: &mut Effects,
    ) {
        let position = prepared.machine.applied();
        let LogPosition { index, term } = position;
        let metadata = message.snapshot.as_ref().map(|snapshot| &snapshot.metadata);
        let is_equal = metadata.is_some_and(|said| (said.index, said.term) == (index, term));
        #[cfg(feature = "planted-faults")]
        let (is_equal, position) = {
            use crate::fault_injection::{Planted, is_planted};
            let said = metadata.map_or(position, |said| LogPosition { index: said.index, term });
            let is_unchecked = is_planted(Planted::UncheckedSnapshot);
            (is_equal || is_unchecked, if is_unchecked { said } else { position })
        };
        let snapshot = PendingSnapshot { token, position, prepared };
        if !is_equal || self.offered.is_some() || self.is_in_progress() {
            tracing::warn!(index, term, "the database of a snapshot does not match its message");
            self.discard(snapshot, effects);
            return;
        }
        match consensus.step_snapshot(message) {
            Ok(()) => self.offered = Some(snapshot),
            Err(reason) => {
                tracing::warn!(%reason, "refused a snapshot of a peer");
                self.discard(snapshot, effects);
            }
        }
    }

    /// Handles raft's decision on the offered snapshot, which was accepted if it is `restored`. WAL job `job` has to
    /// write the returned record.
    pub(crate) fn decide(
        &mut self,
        restored: Option<LogPosition>,
        job: u64,
        consensus: &Consensus,
        effects: &mut Effects,
    ) -> Result<Option<SnapshotRecord>, machine::Fault> {
        match (restored, self.offered.take()) {
            (None, None) => Ok(None),
            (None, Some(offered)) => {
                self.discard(offered, effects);
                Ok(None)
            }
            (Some(position), Some(offered)) if offered.position == position => {
                let membership = offered.prepared.machine.membership();
                let data = membership_document(membership);
                self.accepted = Some((job, offered));
                Ok(Some(SnapshotRecord { position, conf_state: consensus.conf_state(), data }))
            }
            (Some(LogPosition { index, .. }), _) => {
                let what =
                    format!("raft has accepted a snapshot at {index} that it was not offered");
                Err(Fault::unusable(Path::new("log"), what, "start the member again").into())
            }
        }
    }

    /// Removes and returns the accepted snapshot if its record became durable with WAL job `durable`.
    pub(crate) fn ready(&mut self, durable: u64) -> Option<PendingSnapshot> {
        self.accepted.take_if(|(job, _)| *job <= durable).map(|(_, snapshot)| snapshot)
    }

    /// Renames the file of an installed snapshot.
    pub(crate) fn keep(
        &mut self,
        token: Token,
        backend: storage::backend::Backend,
        effects: &mut Effects,
    ) {
        self.finishing.push_back((token, true));
        effects.backend.push(BackendJob::InstallFile(backend));
    }

    /// Rejects a snapshot without showing it to raft.
    pub(crate) fn reject(
        &mut self,
        token: Token,
        prepared: Box<PreparedState>,
        effects: &mut Effects,
    ) {
        let position = prepared.machine.applied();
        self.discard(PendingSnapshot { token, position, prepared }, effects);
    }

    /// Removes the file of a snapshot that was not accepted.
    fn discard(&mut self, snapshot: PendingSnapshot, effects: &mut Effects) {
        let PendingSnapshot { token, prepared, .. } = snapshot;
        let PreparedState { machine, backend } = *prepared;
        drop(machine);
        self.finishing.push_back((token, false));
        effects.backend.push(BackendJob::RemoveFile(backend));
    }

    /// Answers the caller of the oldest file, which was renamed or removed.
    pub(crate) fn file_done(&mut self, effects: &mut Effects) {
        match self.finishing.pop_front() {
            Some((token, true)) => effects.complete([token], || Answer::SnapshotInstalled),
            Some((token, false)) => effects.fail([token], Failure::SnapshotRejected),
            None => {}
        }
    }

    /// Removes and returns all waiting callers.
    pub(crate) fn drain(&mut self) -> Vec<Token> {
        let accepted = self.accepted.take().map(|(_, snapshot)| snapshot);
        let snapshots = self.offered.take().into_iter().chain(accepted);
        let waiting = snapshots.map(|snapshot| snapshot.token);
        waiting.chain(self.finishing.drain(..).map(|(token, _)| token)).collect()
    }
}
