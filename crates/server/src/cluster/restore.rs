//! `--restore-from-backup`: fills the data directory of a member that has neither log nor database.
//!
//! The result is a member of a new cluster. Its token contains the SHA-256 of the restored data, so members that restore
//! different data cannot join each other.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::ship::Settings;
use backup::{Backup, Scope, Target, Time};
use machine::Database;
use node::{Bootstrap, Purpose, Restore};
use storage::bolt::Bolt;
use storage::datadir::DataDir;
use storage::{Disk, OrFault as _};

use super::{block_on, join};
use crate::config::Config;
use crate::logging::PROGRESS;
use crate::peer::connect::Connector;

/// More than clients can have seen after the end of the backup.
pub const REVISION_BUMP: i64 = 1_000_000_000;

type Error = Box<dyn std::error::Error>;

/// Holds temporary files. While it exists, the member has never run on the files beside it.
fn scratch(config: &Config) -> PathBuf {
    config.data_dir.join("member/restore.tmp")
}

/// Removes what an interrupted restore has left.
pub(crate) fn clean_up(config: &Config, disk: &Arc<dyn Disk>) -> Result<(), Error> {
    let (scratch, wal_dir) = (scratch(config), config.wal_dir.as_deref());
    if !scratch.exists() {
        return Ok(());
    }
    let plan = node::inspect(disk, &config.data_dir, wal_dir, Purpose::Check).plan;
    let is_complete = plan.is_ok_and(|plan| plan.database.is_some() && plan.log.is_some());
    let data_dir = DataDir::open(&**disk, &config.data_dir, wal_dir)?;
    if !is_complete {
        if config.backup.as_ref().is_none_or(|backup| backup.restore.is_none()) {
            let root = config.data_dir.display();
            return Err(format!("a restore into {root} has not finished; start with --restore-from-backup again, or empty the directory").into());
        }
        tracing::warn!("the last restore from the backup has not finished; restoring again");
        for directory in [data_dir.wal(), data_dir.snap()] {
            let files =
                fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
            for file in files.filter(|path| path.is_file()) {
                fs::remove_file(&file).or_fault("remove", &file)?;
            }
        }
    }
    Ok(remove(&**disk, &scratch)?)
}

/// Restores `target` as the first state of `cluster`. Returns false if there is no backup yet.
pub(crate) fn restore(
    (config, connector): (&Config, &Connector),
    disk: &Arc<dyn Disk>,
    settings: &Settings,
    (scope, target): (Scope, Target),
    mut cluster: Bootstrap,
) -> Result<bool, Error> {
    if target == Target::Latest && cluster.members.len() > 1 {
        return Err("--restore-from-backup=latest needs a cluster of one member: several members could restore different data. \
            Give them all the same CHAIN@REVISION, which `quorate utl backup list` shows".into());
    }
    let mut backup = block_on(Backup::open(settings.store.clone(), settings.keys.clone(), scope))??;
    if let Err(error @ backup::Error::Unreachable(_)) = backup.check_exists() {
        tracing::warn!(%error, "there is nothing to restore; the member starts empty");
        return Ok(false);
    }
    if cluster.members.len() == 1 {
        // No other member has to derive the same ids, so two restores of one point can differ.
        cluster.cluster_token += &Time::now().to_string();
    }
    tracing::info!("restoring {target} from the backup");
    let (scratch, wal_dir) = (scratch(config), config.wal_dir.as_deref());
    let locked = DataDir::open(&**disk, &config.data_dir, wal_dir)?;
    disk.create_dir_all(&scratch).or_fault("create", &scratch)?;
    sync_parent(&**disk, &scratch)?;
    let (path, mut config) = (scratch.join("snapshot.db"), config.clone());
    let mut prepare = || -> Result<_, Error> {
        let rebuilt = block_on(backup.rebuild(target, &|_| true, &scratch, &mut progress))??;
        config.cluster.token =
            format!("{}-{}", cluster.cluster_token, rebuilt.write_snapshot(&path, &mut progress)?);
        join::check_is_new(&config, connector)?;
        Ok((rebuilt.chain, rebuilt.revision(), rebuilt.confirmed))
    };
    // The first error is the one to report.
    let (chain, revision, confirmed) =
        prepare().inspect_err(|_error| drop(remove(&**disk, &scratch)))?;
    cluster.cluster_token = config.cluster.token;
    // The restore takes the lock itself.
    drop(locked);
    let request = Restore {
        snapshot: &Database::Etcd(Bolt::open(&**disk, &path)?),
        data_dir: &config.data_dir,
        wal_dir,
        name: &config.name,
        cluster: &cluster,
        revision_bump: REVISION_BUMP,
    };
    node::restore(disk, &request, &mut |done, total| progress("installing", done, total))?;
    remove(&**disk, &scratch)?;
    tracing::info!(%chain, revision, %confirmed, "restored the member from the backup");
    Ok(true)
}

fn progress(step: &'static str, done: u64, total: u64) {
    tracing::info!(target: PROGRESS, step, percent = done * 100 / total.max(1), "restoring from the backup");
}

fn remove(disk: &dyn Disk, scratch: &Path) -> Result<(), storage::Fault> {
    fs::remove_dir_all(scratch).or_fault("remove", scratch)?;
    sync_parent(disk, scratch)
}

fn sync_parent(disk: &dyn Disk, scratch: &Path) -> Result<(), storage::Fault> {
    let member = scratch.parent().expect("it is below the data directory");
    disk.sync_dir(member).or_fault("sync", member)
}
