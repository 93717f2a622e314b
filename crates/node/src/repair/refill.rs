//! Replaces the database by a peer's, and keeps the log: term and vote stay, and so does every entry after the copy's
//! position, because a leader may have counted it for a commit.

use std::sync::Arc;

use machine::{CopyImport, Database, EntrySum, Label, schema};
use proto::raftpb::HardState;
use storage::backend::Backend;
use storage::datadir::rename;
use storage::wal::Wal;
use storage::{Fault, LogPosition, OpenMode, snap};

use super::protocol::{CopyOffer, CopyRequest, Refusal};
use super::{Error, Progress, Repair, evidence, set_aside};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::open::log::{Log, append_record};
use crate::snapshot::incoming::{UnfinishedFile, free_bytes, reserve};
use crate::{Identity, Lineage};

/// The name of the copy until it is complete. A start removes it.
const TEMPORARY: &str = "tmp.refill";

/// A copy that is being received. Dropping it removes its file.
#[derive(Debug)]
pub struct IncomingCopy {
    import: CopyImport,
    file: UnfinishedFile,
    offer: CopyOffer,
}

impl IncomingCopy {
    /// Stores the next part.
    pub fn write(&mut self, piece: &[u8]) -> Result<(), machine::Fault> {
        Ok(self.import.check(piece)?.store()?)
    }
}

impl Repair {
    /// Returns the next request for a copy, and which of `peers` to ask.
    pub(crate) fn next_copy(&mut self, peers: Vec<String>) -> (String, CopyRequest) {
        if self.refusals.is_empty() {
            self.helpers = peers;
        }
        let Lineage { cluster, history } = self.evidence.lineage;
        let request = CopyRequest {
            identity: Identity { member: self.evidence.member.unwrap_or_default(), cluster },
            index_min: self.evidence.log_start,
            wants_follower: self.is_first_round,
            wants_confirmation: history.first_request == 0,
            history,
        };
        (self.peer(), request)
    }

    /// Creates the file for a copy that a peer offers.
    pub fn begin_copy(&mut self, offer: CopyOffer) -> Result<IncomingCopy, Error> {
        self.check_frequency()?;
        self.data_dir.prepare(&*self.disk)?;
        self.begin_set_aside()?;
        let (disk, dir) = (&self.disk, self.data_dir.snap());
        let free = free_bytes(&**disk, dir)?;
        // Pages are not full.
        let needed = offer.bytes.saturating_add(offer.bytes / 4 + reserve(free));
        if free < needed {
            let (needed, free) = (needed.div_ceil(1_000_000), free / 1_000_000);
            return Err(Error::GivenUp(format!(
                "a copy of the database needs {needed} MB beside the damaged one, and {} has {free} MB; free some space, or \
                 enlarge the disk",
                dir.display()
            )));
        }
        let file =
            UnfinishedFile { disk: Arc::clone(disk), path: dir.join(TEMPORARY), is_kept: false };
        let (database, options) = (self.data_dir.database(), self.config.backend.options);
        let backend = Backend::create_beside(
            Arc::clone(disk),
            &file.path,
            &database,
            schema::TABLES,
            options,
        )?;
        Ok(IncomingCopy { import: CopyImport::new(backend), file, offer })
    }

    /// Reports that a copy could not be stored. That is the peer's fault, unless it is the disk's.
    pub fn copy_failed(&mut self, fault: machine::Fault) -> Result<Progress, Error> {
        if fault.is_about_content() {
            self.refused(Refusal::Later(fault.to_string()))
        } else {
            Err(fault.into())
        }
    }

    /// Puts a copy that has arrived in the place of the database.
    pub fn install(&mut self, copy: IncomingCopy) -> Result<Progress, Error> {
        let IncomingCopy { import, mut file, offer } = copy;
        let imported = match import.finish() {
            Ok(imported) => imported,
            Err(fault) => return self.copy_failed(fault),
        };
        let log = evidence::read_log(
            &*self.disk,
            &self.data_dir,
            self.config.wal.segment_bytes,
            OpenMode::ReadWrite,
        )?;
        let log = log.ok_or_else(|| Error::GivenUp("the log is gone".to_owned()))?;
        let database = Database::Ours(imported.backend.clone());
        let (position, membership) = (database.applied()?, database.membership()?);
        let label =
            database.label()?.unwrap_or_else(|| Label::new(0, 0, machine::History::default()));
        if let Some(refusal) = self.check_copy(&log, position, &label, offer)? {
            return self.refused(refusal);
        }
        let (backend, own) = (imported.backend.clone(), log.identity);
        let mut machine = imported.recover(self.config.machine_options())?;
        machine.set_label(Label {
            member: own.member,
            cluster: own.cluster,
            has_lost_entries: false,
            differs: false,
            ..label
        });
        machine.commit()?;
        backend.make_durable()?;
        backend.finish();
        drop((machine, database, backend));

        let (is_in_log, before) = (log.contains(position), log.recovered.hard_state);
        #[cfg(feature = "planted-faults")]
        let last = log.entry(&*self.disk, self.data_dir.wal(), position.index)?;
        // First, because it cuts an incomplete record, which only the old database shows to be harmless.
        let mut wal = Wal::resume(Arc::clone(&self.disk), log.segments, self.config.wal)?;
        let [_, damaged] = self.data_dir.damaged();
        set_aside::move_files(&*self.disk, &damaged, set_aside::is_of_database)?;
        file.is_kept = true;
        if is_in_log {
            #[cfg(feature = "planted-faults")]
            plant(&mut wal, last, before)?;
            rename(&*self.disk, &file.path, &self.data_dir.database())?;
        } else {
            // As for a leader's snapshot: the start finds the file by the record.
            rename(
                &*self.disk,
                &file.path,
                &snap::import_path(self.data_dir.snap(), position.index),
            )?;
            let state = if position.term > before.term {
                HardState { term: position.term, vote: 0, ..before }
            } else {
                before
            };
            append_record(&*self.disk, &self.data_dir, &mut wal, position, &membership, state)?;
            wal.sync()?;
        }
        self.done(Progress::Refilled)
    }

    /// Refuses a copy that may not continue `log`. After a restore, members with equal ids have different histories.
    fn check_copy(
        &self,
        log: &Log,
        position: LogPosition,
        label: &Label,
        offer: CopyOffer,
    ) -> Result<Option<Refusal>, Fault> {
        if position.index < log.recovered.start.index {
            return Ok(Some(Refusal::Later(
                "its database is older than this member's log".to_owned(),
            )));
        }
        let mut is_same_entry = None;
        if let Some(request) = label.last_request.filter(|it| it.index > log.recovered.start.index)
        {
            let at = LogPosition { index: request.index, term: request.term };
            let entry = log
                .entry(&*self.disk, self.data_dir.wal(), at.index)?
                .filter(|entry| entry.term == at.term);
            is_same_entry = entry.map(|entry| EntrySum::of(at, &entry.data) == request);
        }
        let replaces_committed =
            position.index <= log.recovered.hard_state.commit && !log.contains(position);
        let history = self.evidence.lineage.history;
        if history.contradicts(label.history) || is_same_entry == Some(false) || replaces_committed
        {
            return Ok(Some(Refusal::Never(
                "its data belongs to another timeline than this member's log".to_owned(),
            )));
        }
        let is_same_history = history.first_request != 0 && label.history.first_request != 0;
        let is_proven = is_same_history || is_same_entry == Some(true) || offer.is_confirmed;
        Ok((!is_proven).then(|| {
            Refusal::Later(
                "no majority confirms that its data belongs to this member's timeline".to_owned(),
            )
        }))
    }
}

/// Writes the entry at the copy's position again, which drops all later ones, or a hard state without the vote.
#[cfg(feature = "planted-faults")]
fn plant(wal: &mut Wal, last: Option<proto::raftpb::Entry>, state: HardState) -> Result<(), Fault> {
    if let Some(last) = last.filter(|_| is_planted(Planted::RefillDropsTail)) {
        let commit = state.commit.min(last.index);
        wal.append(&[last], Some(&HardState { commit, ..state }))?;
    }
    if is_planted(Planted::RefillResetsVote) {
        wal.append(&[], Some(&HardState { vote: 0, ..state }))?;
    }
    wal.sync()
}
