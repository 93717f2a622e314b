//! `--check-settings`: runs the code of a start until it would change something or ask a peer.
//!
//! The check may run beside a member or an etcd that has the ports and the data. So it listens on
//! no port, holds no lock, and gives the start a [disk that cannot be written](disk).

mod disk;
mod warnings;

use std::sync::Arc;

use process::logging::{self, Logger, Output};
use storage::datadir::{DataDir, open_locked};
use storage::{Disk, Fault, Lock, OpenMode, OrFault as _, OsDisk, backend, remedy, wal};

use self::disk::ReadOnlyDisk;
use crate::config::{Config, Environment, Exit};
use crate::dry_run::{Missing, Run, check_file, check_writable};
use crate::node_options;
use crate::start::prepared::Prepared;
use crate::start::{self, start_failed};

/// A running etcd may replace a page or a file while the check reads it. Such an error passes.
const ATTEMPTS_BESIDE_ETCD: usize = 4;

/// Returns `report` with the warnings of a start, or the first error of that start.
pub(crate) fn run(config: &Config, environment: &Environment, mut report: Exit) -> Exit {
    let (checked, warnings) = warnings::collect(|| check(config, environment));
    if let Err(exit) = checked {
        return exit.without_log();
    }
    report.stderr.insert_str(0, &warnings);
    report
}

fn check(config: &Config, environment: &Environment) -> Result<(), Exit> {
    check_outputs(config).map_err(Exit::invalid)?;
    let prepared = Prepared::new(config, environment, Run::Dry)?;
    let data_dir = DataDir::locate(&config.data_dir, config.wal_dir.as_deref());
    for directory in [data_dir.snap(), data_dir.wal()] {
        check_writable(directory, Missing::Created).map_err(start_failed)?;
    }
    let holder = Holder::of(&data_dir).map_err(start_failed)?;
    for address in prepared.endpoints.try_bind(config)? {
        if holder == Holder::Nobody {
            tracing::warn!(%address, "another process has this address, and has to stop first");
        }
    }
    node_options::services(config, node_options::connections(config).responses)
        .map_err(start_failed)?;
    if config.cluster.force_new {
        tracing::warn!(
            "--force-new-cluster acts at a start, unless the previous start had it too; this check \
             removes no member"
        );
    }
    match holder {
        Holder::Nobody => rehearse(config, ReadOnlyDisk { has_writer: false }),
        Holder::Etcd => rehearse_beside_etcd(config),
        Holder::Quorate => check_beside_member(&data_dir).map_err(start_failed),
    }
}

/// The running process that has a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    Nobody,
    Etcd,
    Quorate,
}

impl Holder {
    fn of(data_dir: &DataDir) -> Result<Self, Fault> {
        let database = data_dir.database();
        match open_locked(&OsDisk, &database, OpenMode::Read, Lock::Flock) {
            Err(Fault::Locked { .. }) if backend::is_database(&OsDisk, &database)? => {
                Ok(Self::Quorate)
            }
            Err(Fault::Locked { .. }) => Ok(Self::Etcd),
            // The start reports the other faults.
            Ok(_) | Err(_) => Ok(Self::Nobody),
        }
    }
}

fn rehearse(config: &Config, disk: ReadOnlyDisk) -> Result<(), Exit> {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    start::rehearse(config, &disk)
}

fn rehearse_beside_etcd(config: &Config) -> Result<(), Exit> {
    let disk = ReadOnlyDisk { has_writer: true };
    for _ in 1..ATTEMPTS_BESIDE_ETCD {
        if rehearse(config, disk).is_ok() {
            return Ok(());
        }
    }
    rehearse(config, disk)
}

/// The running member shows that the content is usable. A second key index could also exceed the
/// memory limit of the member's container.
fn check_beside_member(data_dir: &DataDir) -> Result<(), Fault> {
    if !wal::exists(&OsDisk, data_dir.wal())? {
        let what = "there is no log, but a member runs on the data directory";
        return Err(Fault::unusable(data_dir.wal(), what, remedy::NO_LOG));
    }
    for path in data_dir.written_paths(&OsDisk)? {
        OsDisk.check_writable(&path).or_fault("write to", &path)?;
    }
    Ok(())
}

/// Opening a log file is a change already, so only the access to the file is checked.
fn check_outputs(config: &Config) -> Result<(), String> {
    let audit = config.monitoring.audit.as_ref().map(|audit| &audit.output);
    for output in config.logging.outputs.iter().chain(audit) {
        match output {
            Output::File(path) => check_file(path, Missing::Refused)?,
            Output::Rotated(path, _) => check_file(path, Missing::Created)?,
            Output::Stderr | Output::Stdout | Output::Journal => {
                let outputs = vec![output.clone()];
                Logger::start(&logging::Options { outputs, ..config.logging.clone() })
                    .map_err(|error| error.to_string())?;
            }
        }
    }
    audit.map_or(Ok(()), crate::audit::check_rotation)
}
