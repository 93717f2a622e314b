//! Reads a data directory, writes nothing, and returns a plan or a refusal.
//!
//! The server and the offline tools change a directory only by a [`Plan`], whose files are locked
//! from here on. The order is: the log names its newest snapshot record; the database, or one that
//! waits to replace it, has the applied index; the log is read from the newest record at or below
//! that index; `belong.rs` compares the two.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::membership::{Membership, Version};
use machine::{Database, Fault, Label, Machine};
use proto::walpb;
use storage::backend::{self, is_missing};
use storage::datadir::DataDir;
use storage::{Disk, LogPosition, OpenMode, OrFault as _, remedy, snap, wal};

use super::killed_etcd::{self, Mismatch};
use super::log::Log;
use super::{belong, members, take_over};
use crate::consensus::{self, Consensus};
use crate::{Config, Identity, SnapshotConfig};

/// What a directory is inspected for.
#[derive(Debug, Clone, Copy)]
pub enum Purpose<'a> {
    /// To start a member on it.
    Start(&'a Config),
    /// To report whether a start would succeed. Files are opened for reading only.
    Check,
    /// To read its data. Files are opened for reading only, and the log may be absent.
    Read,
    /// To rewrite its database. The log may be absent.
    Rewrite,
}

/// The result of [`inspect`].
#[derive(Debug)]
pub struct Inspection {
    /// What was found, as far as it could be read.
    pub findings: Findings,
    /// What can be done with the directory, or why nothing can.
    pub plan: Result<Plan, Fault>,
}

/// The content of a data directory, for people.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Findings {
    /// Whether a process has locked the directory. Its database is not read then.
    pub is_in_use: bool,
    /// The database, unless it is absent or cannot be read.
    pub database: Option<DatabaseFindings>,
    /// The log, unless it is absent or cannot be read.
    pub log: Option<LogFindings>,
    /// The members that the directory knows.
    pub membership: Membership,
    /// The files that cannot be read.
    pub damage: Vec<Fault>,
    /// What a start would repair or convert.
    pub notes: Vec<String>,
    /// Whether the refusal is for data that is damaged or lost, or does not belong together.
    pub needs_recovery: bool,
    /// Whether all of the database could be read.
    pub is_database_intact: bool,
    /// Whether `--force-new-cluster` overrides the refusal.
    pub can_be_forced: bool,
}

/// What a database says of itself.
#[derive(Debug, Clone)]
pub struct DatabaseFindings {
    /// Its file.
    pub path: PathBuf,
    /// Whether it has etcd's format.
    pub is_etcds: bool,
    /// The version of its layout; none before etcd 3.6.
    pub storage_version: Option<Version>,
    /// The last entry that it contains.
    pub applied: LogPosition,
    /// Its label.
    pub label: Option<Label>,
}

/// What a log says of itself.
#[derive(Debug, Clone, Copy)]
pub struct LogFindings {
    /// Whose it is.
    pub identity: Identity,
    /// The index of the snapshot record from which it is read.
    pub start: u64,
    /// The index of its last entry.
    pub last: u64,
    /// The last index that is known to be committed.
    pub commit: u64,
    /// The member's term.
    pub term: u64,
}

/// A directory whose parts belong together, with its files open and locked.
#[derive(Debug)]
pub struct Plan {
    /// The directory.
    pub data_dir: DataDir,
    /// The database and its present path; none if it is to be created.
    pub database: Option<(Database, PathBuf)>,
    /// The log, unless there is none.
    pub log: Option<Log>,
    /// The state in a database of ours, if the purpose is a start or a check.
    pub(crate) machine: Option<Machine>,
    /// The membership as of the applied entry, under the same condition.
    pub(super) membership: Membership,
}

/// Inspects the data directory `root`, whose log is in `wal_dir` if given.
pub fn inspect(
    disk: &Arc<dyn Disk>,
    root: &Path,
    wal_dir: Option<&Path>,
    purpose: Purpose<'_>,
) -> Inspection {
    let mut inspector =
        Inspector { disk, purpose, findings: Findings::default(), is_take_over_refused: false };
    let plan = inspector.plan(DataDir::locate(root, wal_dir));
    inspector.findings.needs_recovery =
        !inspector.is_take_over_refused && plan.as_ref().is_err_and(Fault::is_about_content);
    Inspection { findings: inspector.findings, plan }
}

struct Inspector<'a> {
    disk: &'a Arc<dyn Disk>,
    purpose: Purpose<'a>,
    findings: Findings,
    is_take_over_refused: bool,
}

impl Inspector<'_> {
    fn plan(&mut self, mut data_dir: DataDir) -> Result<Plan, Fault> {
        let locked = data_dir.lock(&**self.disk, self.mode());
        let newest = newest_record(&**self.disk, data_dir.wal()).map_err(Fault::from);
        let database = locked.map_err(Fault::from).and_then(|()| {
            self.open_database(&data_dir, newest.as_ref().ok().and_then(Option::as_ref))
        });
        self.findings.is_in_use =
            matches!(database, Err(Fault::Storage(storage::Fault::Locked { .. })));
        let log = newest.and_then(|newest| match (newest, &database) {
            (None, _) => Ok(None),
            // Only a report needs the log of a database that cannot be used.
            (Some(_), Err(_)) if !matches!(self.purpose, Purpose::Check) => Ok(None),
            (Some(newest), _) => self.read_log(&data_dir, newest).map(Some),
        });
        // The log of a running member may end with a record that is being written. A check
        // tells that from damage by reading again.
        if !self.findings.is_in_use || matches!(self.purpose, Purpose::Check) {
            use storage::Fault::{Denied, Locked};
            let faults = [database.as_ref().err(), log.as_ref().err()];
            let is_damage =
                |it: &&Fault| !matches!(it, Fault::Storage(Denied { .. } | Locked { .. }));
            self.findings.damage =
                faults.into_iter().flatten().filter(is_damage).cloned().collect();
        }
        let (database, log) = (database?, log?);
        let mut plan =
            Plan { data_dir, database, log, machine: None, membership: Membership::default() };
        self.compare(&mut plan)?;
        if self.is_for_start() {
            self.check_take_over(&plan).inspect_err(|_fault| self.is_take_over_refused = true)?;
            self.prepare_start(&mut plan)?;
            for path in plan.data_dir.written_paths(&**self.disk)? {
                self.disk.check_writable(&path).or_fault("write to", &path)?;
            }
        }
        Ok(plan)
    }

    fn config(&self) -> Option<&Config> {
        if let Purpose::Start(config) = self.purpose { Some(config) } else { None }
    }

    fn is_for_start(&self) -> bool {
        matches!(self.purpose, Purpose::Start(_) | Purpose::Check)
    }

    fn mode(&self) -> OpenMode {
        match self.purpose {
            Purpose::Start(_) | Purpose::Rewrite => OpenMode::ReadWrite,
            Purpose::Check | Purpose::Read => OpenMode::Read,
        }
    }

    fn open(&self, data_dir: &DataDir, from: &Path) -> Result<Option<Database>, Fault> {
        if is_missing(&**self.disk, from)? {
            return Ok(None);
        }
        let options = self.config().map_or_else(backend::Options::default, |it| it.backend.options);
        Ok(Some(Database::open(self.disk, (from, &data_dir.database()), self.mode(), options)?))
    }

    /// Opens the database, or the file that would have replaced it if the process had not ended.
    fn open_database(
        &mut self,
        data_dir: &DataDir,
        newest: Option<&walpb::Snapshot>,
    ) -> Result<Option<(Database, PathBuf)>, Fault> {
        let mut path = data_dir.database();
        if !self.disk.exists(&path).or_fault("look for", &path)? {
            path = take_over::converted_path(data_dir);
        }
        let mut database = self.open(data_dir, &path)?;
        let applied = database.as_ref().map(Database::applied).transpose()?.unwrap_or_default();
        if let Some(record) = newest.filter(|record| record.index > applied.index) {
            let received = match database {
                Some(Database::Etcd(_)) => snap::database_path(data_dir.snap(), record.index),
                Some(Database::Ours(_)) | None => snap::import_path(data_dir.snap(), record.index),
            };
            // The file may be the remainder of an installation that failed.
            if let Some(found) = self.open(data_dir, &received)?
                && found.applied()?.index >= record.index
            {
                let note = "Recovering from snapshot backend: \
                            installing the database that a leader has sent";
                self.findings.notes.push(note.to_owned());
                (database, path) = (Some(found), received);
            }
        }
        let Some(database) = database else { return Ok(None) };
        if let (Database::Etcd(image), Purpose::Check) = (&database, self.purpose) {
            // A start finds damage while it converts the file.
            image.check()?;
        }
        self.findings.membership = database.membership()?;
        self.findings.is_database_intact = true;
        self.findings.database = Some(DatabaseFindings {
            path: path.clone(),
            is_etcds: matches!(database, Database::Etcd(_)),
            storage_version: database.storage_version()?,
            applied: database.applied()?,
            label: database.label()?,
        });
        Ok(Some((database, path)))
    }

    /// Reads the log from the record that fits the database, or from `newest` if none does.
    fn read_log(&mut self, data_dir: &DataDir, newest: walpb::Snapshot) -> Result<Log, Fault> {
        let applied = self.findings.database.as_ref().map(|database| database.applied.index);
        let bytes_max = self.config().map_or_else(SnapshotConfig::default, |it| it.snapshots);
        // Without a database, a start applies all entries and needs their data. The tools apply none.
        let without_database = if self.config().is_some() { 0 } else { u64::MAX };
        let known = wal::AppliedEntries {
            index: applied.unwrap_or(without_database),
            bytes_max: bytes_max.log_bytes_max,
        };
        let read = |record| Log::read(&**self.disk, data_dir.wal(), record, known, self.mode());
        let mut older = None;
        if let Some(applied) = applied.filter(|applied| *applied < newest.index) {
            let record = belong::older_record(&**self.disk, data_dir.wal(), applied)?;
            older = match record.map(read).transpose() {
                // Entries are missing where a snapshot has replaced them.
                Err(fault) if fault.is_about_content() => None,
                read => read?.filter(|log| log.term(newest.index) == Some(newest.term)),
            };
        }
        let log = older.map_or_else(|| read(newest), Ok)?;
        self.findings.log = Some(log.findings());
        if self.findings.database.is_none() && matches!(self.purpose, Purpose::Check) {
            let found = members::as_far_as_known(&**self.disk, data_dir, &log);
            self.findings.membership = found.unwrap_or_default();
        }
        Ok(log)
    }

    /// Refuses a database and a log that do not belong together.
    fn compare(&mut self, plan: &mut Plan) -> Result<(), Fault> {
        let (disk, data_dir) = (&**self.disk, &plan.data_dir);
        let database = plan.database.as_ref().map(|(database, _)| database);
        let database = database.zip(self.findings.database.as_ref());
        let Some(log) = &mut plan.log else {
            return if self.is_for_start() {
                belong::check_new(disk, data_dir, database)
            } else {
                Ok(())
            };
        };
        let Some((database, found)) = database else {
            belong::check_rebuild(data_dir, log)?;
            log.recovered.applied = 0;
            self.findings
                .notes
                .push("there is no database; it is made again from the log".to_owned());
            return Ok(());
        };
        belong::check_pair(disk, data_dir, (database, found), log)?;
        let segment_bytes = self.config().map_or(wal::SEGMENT_BYTES, |it| it.wal.segment_bytes);
        let is_forced = self.config().is_some_and(|config| config.forces_new_cluster);
        let mut checked = match killed_etcd::explain(found, &self.findings.membership, log) {
            Some(Mismatch::AdjacentTerm) => Ok(()),
            Some(Mismatch::DatabaseAhead) if !is_forced => {
                log.segments.check_end(disk, segment_bytes)
            }
            _ => belong::check_complete(disk, data_dir, found, log, segment_bytes)
                .and_then(|()| belong::check_no_hole(found, &self.findings.membership, log)),
        };
        if self.config().is_none_or(|config| config.repair.decided.catch_up.is_none()) {
            checked = belong::check_acknowledged(data_dir, found).and(checked);
        }
        // The tools may still read the data.
        if self.is_for_start() {
            checked = belong::check_not_different(found).and(checked);
        }
        match checked {
            Ok(()) => {}
            Err(fault) if fault.is_about_content() => {
                if !is_forced {
                    self.findings.can_be_forced = true;
                    return Err(fault.into());
                }
                tracing::warn!(%fault, "forcing a new cluster: continuing with the entries that \
                    are left");
                log.skip_to(found.applied);
            }
            Err(fault) => return Err(fault.into()),
        }
        if let Some(repair) = &log.repair {
            let (path, offset) = (repair.path.display(), repair.offset);
            self.findings
                .notes
                .push(format!("removing an incomplete record of {path} at offset {offset}"));
        }
        Ok(())
    }

    /// Refuses what etcd has left and a start would lose, or could not convert.
    fn check_take_over(&mut self, plan: &Plan) -> Result<(), Fault> {
        let (disk, data_dir) = (&**self.disk, &plan.data_dir);
        let found = self.findings.database.as_ref();
        if let Some(((Database::Etcd(image), _), found)) = plan.database.as_ref().zip(found) {
            take_over::check_convertible(disk, data_dir, image, found)?;
            self.findings.notes.push("converting etcd's database".to_owned());
        }
        match &plan.log {
            Some(log) if found.is_none_or(|it| it.is_etcds && it.storage_version.is_none()) => {
                Ok(take_over::check_no_v2_keys(disk, data_dir, log)?)
            }
            _ => Ok(()),
        }
    }

    /// Recovers in memory what a start needs.
    fn prepare_start(&mut self, plan: &mut Plan) -> Result<(), Fault> {
        let (disk, data_dir) = (&**self.disk, &plan.data_dir);
        let found = self.findings.database.as_ref();
        plan.membership = self.findings.membership.clone();
        if let Some(log) = &mut plan.log {
            let mismatch = found.and_then(|it| killed_etcd::explain(it, &plan.membership, log));
            plan.membership = match found {
                None => Membership::default(),
                Some(found) if mismatch == Some(Mismatch::DatabaseAhead) => {
                    let note = "continuing from etcd's database, which is ahead of its log";
                    self.findings.notes.push(note.to_owned());
                    killed_etcd::skip_missing_entries(disk, data_dir, found, &plan.membership, log)?
                }
                // A member of ours has derived the membership from this very log.
                Some(found) if found.label.is_some() || log.needs_record => plan.membership.clone(),
                Some(found) => members::checked(disk, data_dir, found, &plan.membership, log)?,
            };
        }
        if found.is_some() {
            self.findings.membership = plan.membership.clone();
        }
        if let Some((Database::Ours(backend), _)) = &plan.database {
            let options =
                self.config().map_or_else(machine::Options::default, Config::machine_options);
            let recovered = Machine::recover(backend.clone(), options).inspect_err(|fault| {
                self.findings.damage.push(fault.clone());
                self.findings.is_database_intact = false;
            });
            plan.machine = Some(recovered?);
        }
        let Some(log) = &mut plan.log else { return Ok(()) };
        log.recovered.conf_state = machine::schema::ConfState::of(&plan.membership).into();
        if matches!(self.purpose, Purpose::Check) {
            let options = consensus::Options {
                id: log.identity.member,
                election_ticks: 10,
                pre_vote: true,
                seed: 0,
            };
            start_consensus(options, log.recovered.clone(), data_dir)?;
        }
        Ok(())
    }
}

/// Returns the newest snapshot record of the log in `dir`; `None` if there is no log.
pub(crate) fn newest_record(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<walpb::Snapshot>, storage::Fault> {
    if !wal::exists(disk, dir)? {
        return Ok(None);
    }
    Ok(Some(wal::newest_snapshot_record(disk, dir)?.unwrap_or_default()))
}

/// Starts consensus in memory, which checks the entries and the hard state.
pub(super) fn start_consensus(
    options: consensus::Options,
    log: consensus::RecoveredLog,
    data_dir: &DataDir,
) -> Result<Consensus, Fault> {
    Consensus::new(options, log).map_err(|error| {
        storage::Fault::unusable(data_dir.wal(), error.to_string(), remedy::LOG).into()
    })
}
