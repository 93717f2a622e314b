//! The log of a stopped member, as it was read.

use std::path::Path;
use std::sync::Arc;

use machine::membership::Membership;
use machine::schema::ConfState;
use proto::{raftpb, walpb};
use storage::datadir::DataDir;
use storage::wal::{self, Wal};
use storage::{Disk, Fault, LogPosition, OpenMode, remedy, snap};

use super::inspect::{DatabaseFindings, LogFindings};
use super::new_cluster::BOOTSTRAP_TERM;
use crate::Identity;
use crate::consensus::RecoveredLog;
use crate::snapshot::trigger::SnapshotRecord;
use crate::snapshot::v2_store::membership_document;

/// Bytes of entries that are read back at a time.
const PIECE_BYTES: usize = 16 << 20;

/// The entries after a snapshot record, and the open segments that hold them.
#[derive(Debug)]
pub struct Log {
    pub(crate) segments: wal::Inspected,
    pub(crate) identity: Identity,
    /// The record after which `recovered` begins.
    pub(super) record: walpb::Snapshot,
    pub(crate) recovered: RecoveredLog,
    pub(crate) repair: Option<wal::Repair>,
    /// Whether the beginning of `recovered` has no record yet: see [`Log::skip_to`].
    pub(super) needs_record: bool,
}

impl Log {
    /// Reads the log in `dir` from `record` on.
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        record: walpb::Snapshot,
        applied: wal::AppliedEntries,
        mode: OpenMode,
    ) -> Result<Self, Fault> {
        let start = LogPosition::from(&record);
        let (segments, read) = wal::inspect(disk, dir, start, applied, mode)?;
        let wal::Recovered { node_id, cluster_id, hard_state, entries, emptied, repaired } = read;
        let recovered = RecoveredLog {
            hard_state: hard_state.unwrap_or_default(),
            start,
            entries,
            emptied,
            applied: applied.index,
            ..RecoveredLog::default()
        };
        let identity = Identity { member: node_id, cluster: cluster_id };
        Ok(Self { segments, identity, record, recovered, repair: repaired, needs_record: false })
    }

    /// Summarizes the log.
    pub fn findings(&self) -> LogFindings {
        let raftpb::HardState { term, commit, .. } = self.recovered.hard_state;
        let (identity, start) = (self.identity, self.recovered.start.index);
        LogFindings { identity, start, last: self.last(), commit, term }
    }

    pub(crate) fn last(&self) -> u64 {
        self.recovered.start.index + self.recovered.entries.len() as u64
    }

    /// Returns the position of the entry at `index` in `recovered.entries`.
    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.recovered.start.index + 1)?).ok()
    }

    /// Returns the term at `index`, if the log knows it.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.recovered.start.index {
            return Some(self.recovered.start.term);
        }
        Some(self.recovered.entries.get(self.position(index)?)?.term)
    }

    /// Returns whether the log contains the entry `at`, whose term is 0 if it is not known.
    pub(crate) fn contains(&self, at: LogPosition) -> bool {
        self.term(at.index).is_some_and(|term| at.term == 0 || at.term == term)
    }

    /// Returns whether the first start ended before it had written a hard state.
    pub(crate) fn is_unused(&self) -> bool {
        self.recovered.hard_state == raftpb::HardState::default()
    }

    /// Returns whether the log is as a restore has written it: any election would have begun a later term.
    pub(super) fn is_just_restored(&self) -> bool {
        is_of_restore(&self.record)
            && self.recovered.entries.is_empty()
            && self.recovered.hard_state.term == BOOTSTRAP_TERM
    }

    /// Returns whether `database` is as the restore that wrote this log has left it. Up to 3.4, etcd's tool sets only its
    /// applied index, and leaves the term, the members and the storage version of the snapshot.
    pub(super) fn has_restored(&self, database: &DatabaseFindings) -> bool {
        database.is_etcds
            && is_of_restore(&self.record)
            && database.applied.index == self.record.index
    }

    /// Makes the log begin at `applied` unless it contains that entry. What it has instead is older.
    pub(super) fn skip_to(&mut self, applied: LogPosition) {
        if self.contains(applied) {
            return;
        }
        let log = &mut self.recovered;
        let term = if applied.term == 0 { log.hard_state.term } else { applied.term };
        log.start = LogPosition { index: applied.index, term: term.max(BOOTSTRAP_TERM) };
        if log.hard_state.term < log.start.term {
            (log.hard_state.term, log.hard_state.vote) = (log.start.term, 0);
        }
        log.hard_state.commit = applied.index;
        log.entries.clear();
        log.emptied = 0;
        self.needs_record = true;
    }

    /// Returns the entry at `index` with its data, unless its segment is gone.
    pub(crate) fn entry(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        index: u64,
    ) -> Result<Option<raftpb::Entry>, Fault> {
        match self.position(index).filter(|position| *position >= self.recovered.emptied) {
            Some(position) => Ok(self.recovered.entries.get(position).cloned()),
            None => Ok(wal::read_entries(disk, dir, index..index + 1, PIECE_BYTES)?.pop()),
        }
    }

    /// Calls `visit` with all entries and their data, in bounded memory.
    pub(super) fn for_each(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        mut visit: impl FnMut(&raftpb::Entry),
    ) -> Result<(), Fault> {
        let RecoveredLog { start, entries, emptied, .. } = &self.recovered;
        let mut missing = start.index + 1..start.index + 1 + *emptied as u64;
        while !missing.is_empty() {
            let read = wal::read_entries(disk, dir, missing.clone(), PIECE_BYTES)?;
            if read.is_empty() {
                let what = format!("entry {} cannot be read again", missing.start);
                return Err(Fault::unusable(dir, what, remedy::LOG));
            }
            missing.start += read.len() as u64;
            read.iter().for_each(&mut visit);
        }
        entries[*emptied..].iter().for_each(visit);
        Ok(())
    }

    /// Writes a snapshot record for the applied entries, so that etcd does not read them. Some may come from a
    /// release that the next one cannot decode.
    pub fn record_applied(
        self,
        disk: &Arc<dyn Disk>,
        data_dir: &DataDir,
        applied: LogPosition,
        membership: &Membership,
    ) -> Result<(), Fault> {
        let RecoveredLog { start, hard_state, .. } = self.recovered;
        if start.index >= applied.index {
            return Ok(());
        }
        let options = wal::Options { segments_max: 0, ..wal::Options::default() };
        let mut wal = Wal::resume(Arc::clone(disk), self.segments, options)?;
        append_record(&**disk, data_dir, &mut wal, applied, membership, hard_state)?;
        wal.sync()
    }
}

/// Returns whether `record` stands for data that came from a restore, and not from the entries before it.
pub(super) fn is_of_restore(record: &walpb::Snapshot) -> bool {
    record.index > 0 && record.term == BOOTSTRAP_TERM
}

/// Appends the record of a snapshot at `position` and a hard state that commits it, after writing the snapshot file
/// from which older releases of etcd start.
pub(crate) fn append_record(
    disk: &dyn Disk,
    data_dir: &DataDir,
    wal: &mut Wal,
    position: LogPosition,
    membership: &Membership,
    hard_state: raftpb::HardState,
) -> Result<(), Fault> {
    let (conf_state, data) = (ConfState::of(membership).into(), membership_document(membership));
    let (file, record) = SnapshotRecord { position, conf_state, data }.into_files();
    snap::save(disk, data_dir.snap(), &file)?;
    wal.append_snapshot_record(&record)?;
    let commit = hard_state.commit.max(position.index);
    wal.append(&[], Some(&raftpb::HardState { commit, ..hard_state }))
}
