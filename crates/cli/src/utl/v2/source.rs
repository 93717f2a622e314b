//! Reads the data of an etcd: the last snapshot, the log after it, and from etcd 3 on the database.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use machine::{Database, Machine, Progress, schema};
use node::{Purpose, StartError};
use proto::raftpb::{Entry, EntryType};
use storage::backend::{Backend, Options, is_missing};
use storage::bolt::Bolt;
use storage::datadir::{DataDir, open_locked};
use storage::{Disk, File, Lock, LogPosition, OpenMode, OrFault as _, snap, wal};

use super::Error;
use super::store::Store;

/// Bytes of the log in memory at a time.
const LOG_BYTES: usize = 16 << 20;

const REMEDY: &str = "use the directory of another member, or a backup";

/// A data directory, or a snapshot alone.
#[derive(Debug)]
pub(crate) struct Source {
    disk: Arc<dyn Disk>,
    /// The keys of the v2 API as of the snapshot.
    store: Store,
    /// The last entry in the snapshot.
    index: u64,
    log: Option<PathBuf>,
    database: Option<Bolt>,
    /// A running etcd would hold one of them. A log without locks is that of a running etcd.
    locks: Vec<Box<dyn File>>,
}

impl Source {
    /// Opens what is at `path`. The log is in `wal` if given.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        wal: Option<&Path>,
    ) -> Result<Self, Error> {
        let disk = Arc::clone(disk);
        if path.is_file() {
            let snapshot = snap::load(&*disk, path)?;
            let store = decode(&snapshot.data, path)?;
            let index = snapshot.metadata.index;
            return Ok(Self { disk, store, index, log: None, database: None, locks: Vec::new() });
        }
        let data_dir = DataDir::locate(path, wal);
        let locks = lock(&*disk, data_dir.wal())?;
        let database = database(&disk, path, wal)?;
        let (store, index) = newest_snapshot(&*disk, data_dir.snap(), data_dir.wal())?;
        Ok(Self { disk, store, index, log: Some(data_dir.wal().to_owned()), database, locks })
    }

    /// Opens the snapshot and the log of a running etcd. They have the keys of the v2 API.
    pub(crate) fn open_running(disk: &Arc<dyn Disk>, data_dir: &DataDir) -> Result<Self, Error> {
        let (store, index) = newest_snapshot(&**disk, data_dir.snap(), data_dir.wal())?;
        let log = Some(data_dir.wal().to_owned());
        Ok(Self { disk: Arc::clone(disk), store, index, log, database: None, locks: Vec::new() })
    }

    fn is_running(&self) -> bool {
        self.log.is_some() && self.locks.is_empty()
    }

    /// Returns the keys of the v2 API, and a new database in `data_dir` with the others, with its revision.
    pub(super) fn read(mut self, data_dir: &DataDir) -> Result<(Store, Backend, i64), Error> {
        let (beside, path) = (data_dir.snap().join("db.tmp.v2"), data_dir.database());
        let options = Options::default();
        let Some(database) = &self.database else {
            let (disk, buckets) = (Arc::clone(&self.disk), schema::TABLES);
            let backend = Backend::create_beside(disk, &beside, &path, buckets, options)?;
            self.replay(|_entry| Ok(()))?;
            if !self.is_running()
                && let Some(log) = self.log
                && (self.store.is_of_etcd_3() || has_records_of_etcd_3(&*self.disk, &log)?)
            {
                let log = log.display();
                return Err(format!(
                    "{log} is the log of an etcd 3, but its database is missing, so the keys of the v3 API would be lost; \
                     use the directory of another member, or name a snapshot file to take only the keys of the v2 API"
                )
                .into());
            }
            return Ok((self.store, backend, 0));
        };
        let imported =
            machine::import(&self.disk, database, &beside, &path, options, machine::sequential)?;
        let backend = imported.backend.clone();
        let mut machine = imported.recover(machine::Options::default())?;
        self.replay(|entry| apply(&mut machine, entry))?;
        machine.commit()?;
        let revision = machine.reader().revision();
        Ok((self.store, backend, revision))
    }

    /// Applies all entries after the snapshot. etcd writes its commit index late, so those beyond it may have been acknowledged.
    fn replay(&mut self, mut also: impl FnMut(&Entry) -> Result<(), Error>) -> Result<(), Error> {
        let Some(log) = &self.log else { return Ok(()) };
        let committed = wal::commit_index(&*self.disk, log)?;
        let mut next = self.index + 1;
        loop {
            let entries = wal::read_entries(&*self.disk, log, next..u64::MAX, LOG_BYTES)?;
            for entry in &entries {
                self.store.apply(entry).map_err(|error| {
                    format!("{}: entry {} cannot be read: {error}", log.display(), entry.index)
                })?;
                also(entry)?;
                next = entry.index + 1;
            }
            // The log of a running etcd may grow as fast as it is read.
            let is_enough = self.is_running() && next > committed;
            if !entries.is_empty() && !is_enough {
                continue;
            }
            if next <= committed {
                let log = log.display();
                return Err(format!(
                    "{log}: the entries {next} to {committed} are missing; {REMEDY}"
                )
                .into());
            }
            let entries = next - 1 - committed;
            if entries > 0 && self.store.members() > 1 {
                tracing::warn!(
                    entries,
                    "kept the last entries of the log, which are not known to be committed"
                );
            }
            return Ok(());
        }
    }
}

fn decode(data: &[u8], path: &Path) -> Result<Store, Error> {
    let store = Store::decode(data);
    store.map_err(|error| format!("{} holds no keys of the v2 API: {error}", path.display()).into())
}

/// Opens the database of an etcd 3, which has to belong to the log.
fn database(disk: &Arc<dyn Disk>, path: &Path, wal: Option<&Path>) -> Result<Option<Bolt>, Error> {
    if is_missing(&**disk, &DataDir::locate(path, wal).database())? {
        return Ok(None);
    }
    let plan = node::inspect(disk, path, wal, Purpose::Read).plan;
    match plan.map_err(|fault| StartError::refused(fault, path, wal))?.database {
        Some((Database::Etcd(image), _)) => Ok(Some(image)),
        Some((Database::Ours(_), _)) => Err(format!(
            "{} is converted already; start quorate on it with --enable-v2",
            path.display()
        )
        .into()),
        None => Ok(None),
    }
}

/// Returns whether a snapshot record names the voters, as those of etcd 3.5 and later do.
fn has_records_of_etcd_3(disk: &dyn Disk, log: &Path) -> Result<bool, storage::Fault> {
    let records = wal::snapshot_records(disk, log)?;
    Ok(records.iter().any(|record| record.index > 0 && record.conf_state.is_some()))
}

/// Keeps an etcd from writing to the last segment of a log. Its kind of lock depends on its release.
pub(crate) fn lock(disk: &dyn Disk, log: &Path) -> Result<Vec<Box<dyn File>>, Error> {
    let Some(path) = wal::last_segment(disk, log)? else {
        return Err(format!(
            "{} holds no log of an etcd; if the log has its own directory, name it with --wal-dir",
            log.display()
        )
        .into());
    };
    let locks =
        [Lock::Flock, Lock::Fcntl].map(|kind| open_locked(disk, &path, OpenMode::Read, kind));
    Ok(locks.into_iter().collect::<Result<_, _>>()?)
}

/// Reads the newest snapshot that the log knows. Without one, the log begins with the first entry.
fn newest_snapshot(disk: &dyn Disk, dir: &Path, log: &Path) -> Result<(Store, u64), Error> {
    let committed = wal::commit_index(disk, log)?;
    let files = if dir.exists() { disk.list(dir).or_fault("list", dir)? } else { Vec::new() };
    let indexes = files.iter().filter_map(|name| name.strip_suffix(".snap")?.split_once('-'));
    let newest = indexes.filter_map(|(_, index)| u64::from_str_radix(index, 16).ok()).max();
    if let Some(newest) = newest.filter(|newest| *newest > committed) {
        let log = log.display();
        return Err(format!(
            "{log} ends at {committed}, but there is a snapshot at {newest}; {REMEDY}"
        )
        .into());
    }
    for mark in wal::snapshot_records(disk, log)?.iter().rev() {
        let path = snap::path(dir, mark.term, mark.index);
        if mark.index == 0 || !path.exists() {
            continue;
        }
        match snap::load(disk, &path) {
            Ok(snapshot) => return Ok((decode(&snapshot.data, &path)?, mark.index)),
            Err(fault) => tracing::warn!(%fault, "using an older snapshot, and more of the log"),
        }
    }
    Ok((Store::default(), 0))
}

/// Applies an entry to the keys of etcd 3, unless they contain it.
fn apply(machine: &mut Machine, entry: &Entry) -> Result<(), Error> {
    let at = LogPosition { index: entry.index, term: entry.term };
    if at.index <= machine.applied().index {
        return Ok(());
    }
    let is_other =
        entry.r#type() != EntryType::EntryNormal || machine::legacy_path(&entry.data).is_some();
    let data = if is_other { Bytes::new() } else { entry.data.clone() };
    while machine.apply(at, &data, &mut machine.new_slice())? == Progress::Unfinished {}
    if machine.tail_is_full() {
        machine.commit()?;
    }
    Ok(())
}
