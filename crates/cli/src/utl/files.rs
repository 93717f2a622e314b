//! Opens a database file or a data directory that no server uses, in our format or etcd's.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use machine::{Database, ImageError};
use node::{Log, Plan, Purpose, StartError};
use storage::backend::Options;
use storage::datadir::{DataDir, remove_if_exists, rename};
use storage::{Disk, Fault, OpenMode, OsDisk};
use tools::command::Invocation;
use tools::exit::{ERROR, Failure};

use super::TIMEOUT;
use super::owner::Owner;

/// The time between two attempts to lock a file.
const LOCK_POLL: Duration = Duration::from_millis(50);

/// Opens a database file for reading. Waits for `--timeout` while a member uses it, as etcdutl does.
pub(super) fn open_file(invocation: &Invocation, path: &Path) -> Result<Database, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let (timeout, started) = (invocation.values.duration(&TIMEOUT), Instant::now());
    let mut has_waited = false;
    loop {
        match Database::open(&disk, (path, path), OpenMode::Read, Options::default()) {
            Err(Fault::Locked { .. }) if timeout.is_zero() || started.elapsed() < timeout => {}
            Err(Fault::Locked { .. }) => {
                let text = format!(
                    "{} is locked: a running member uses it; stop the member, or ask it with `quorate ctl endpoint \
                     hashkv` or `quorate ctl snapshot save`",
                    path.display()
                );
                return Err(Failure::new(ERROR, text));
            }
            opened => return opened.map_err(|fault| Failure::new(ERROR, fault)),
        }
        if !std::mem::replace(&mut has_waited, true) {
            tracing::info!(path = %path.display(), "waiting for the process that uses the file to stop");
        }
        std::thread::sleep(LOCK_POLL);
    }
}

/// A data directory whose parts belong together, locked.
#[derive(Debug)]
pub(super) struct Offline {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) data_dir: DataDir,
    pub(super) database: Database,
    /// The present path of the database.
    source: PathBuf,
    log: Option<Log>,
    /// Gets the new files when this is dropped.
    _owner: Owner,
}

impl Offline {
    /// Inspects and locks the directory at `path`, and changes nothing.
    pub(super) fn open(
        path: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let refused = |fault| StartError::refused(fault, path, wal_dir);
        let Plan { data_dir, database, log, .. } =
            node::inspect(&disk, path, wal_dir, Purpose::Rewrite).plan.map_err(refused)?;
        let Some((database, source)) = database else {
            let database = data_dir.database();
            let remedy = "start the member once, which rebuilds it from the log";
            return Err(match std::fs::metadata(&database) {
                Err(error) if log.is_none() => {
                    tools::go::system_text("stat", &database, &error).into()
                }
                _ => refused(Fault::unusable(&database, "it is missing or empty", remedy).into())
                    .into(),
            });
        };
        let owner = Owner::of(&source, &[data_dir.snap(), data_dir.wal()]);
        Ok(Self { disk, data_dir, database, source, log, _owner: owner })
    }

    /// Takes the log, for a command that cannot do without it.
    pub(super) fn take_log(&mut self) -> Result<Log, Fault> {
        let remedy = "if the log has its own directory, name it with --wal-dir";
        self.log
            .take()
            .ok_or_else(|| Fault::unusable(self.data_dir.wal(), "it holds no log", remedy))
    }

    /// Gives the database its final name, if a crash has prevented that.
    pub(super) fn finish_install(&self) -> Result<(), Fault> {
        match &self.database {
            Database::Ours(backend) => backend.install_file(),
            Database::Etcd(_) if self.source == self.data_dir.database() => Ok(()),
            Database::Etcd(_) => rename(&*self.disk, &self.source, &self.data_dir.database()),
        }
    }

    /// Lets `write` make a file, which then replaces the database. The next start removes one that a crash has left.
    pub(super) fn replace(
        &self,
        write: impl FnOnce(&Path) -> Result<(), ImageError>,
    ) -> Result<(), ImageError> {
        let temporary = self.data_dir.snap().join("db.tmp.utl");
        remove_if_exists(&*self.disk, &temporary)?;
        // The first error is the one to report.
        write(&temporary).inspect_err(|_| drop(remove_if_exists(&*self.disk, &temporary)))?;
        self.finish_install()?;
        Ok(rename(&*self.disk, &temporary, &self.data_dir.database())?)
    }
}
