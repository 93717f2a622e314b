//! A start on the data directory of an etcd: its database becomes one of ours, once. The log stays as it is.
//!
//! | step | after a crash |
//! |---|---|
//! | etcd's database is copied into `db.converted` | the next start begins again: etcd may have run since |
//! | a database that etcd has received and not installed takes the place of `db`, as when etcd starts | the same |
//! | `db` is renamed to `db.etcd`, where it stays until a scrub has found the new one intact | the next start does the last step |
//! | `db.converted` is renamed to `db` | |
//!
//! What a restore has made and no etcd has served is not kept: the last step replaces it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::Machine;
use machine::membership::Membership;
use proto::raftpb;
use storage::backend::Backend;
use storage::bolt::Bolt;
use storage::datadir::{DataDir, remove_if_exists, rename};
use storage::{Disk, Fault, LogPosition, OpenMode, OrFault as _, snap};

use super::inspect::DatabaseFindings;
use super::log::Log;
use crate::Config;
use crate::internal::cluster_version::CURRENT;
use crate::snapshot::v2_store::has_keys;

/// The converted database takes at most this many times the space of etcd's.
const SPACE_FACTOR: u64 = 2;

const NEWER_REMEDY: &str =
    "downgrade the cluster first (etcdctl downgrade enable), and start this when that is done";
const V2_REMEDY: &str = "take them over into a new data directory with `quorate utl convert --from v2`; if they are \
                         no longer needed, run `etcdctl snapshot save` and restore that";

/// Returns the path of the converted database before it replaces etcd's.
pub(super) fn converted_path(data_dir: &DataDir) -> PathBuf {
    data_dir.snap().join("db.converted")
}

/// Refuses a database whose layout may have what is not known here, or whose copy may not fit on the disk.
pub(super) fn check_convertible(
    disk: &dyn Disk,
    data_dir: &DataDir,
    image: &Bolt,
    found: &DatabaseFindings,
) -> Result<(), Fault> {
    if let Some(version) = found.storage_version.filter(|it| it.series() > CURRENT.series()) {
        let what = format!("its storage version is {version}, and this is {CURRENT}");
        return Err(Fault::unusable(&found.path, what, NEWER_REMEDY));
    }
    let needed = image.image_len().saturating_mul(SPACE_FACTOR);
    let dir = data_dir.snap();
    // The copy of an interrupted conversion is replaced.
    let copy = disk.open(&converted_path(data_dir), OpenMode::Read).and_then(|file| file.len());
    let available = disk.available_bytes(dir).or_fault("measure", dir)? + copy.unwrap_or(0);
    if available < needed {
        let what = format!(
            "it is a database of etcd, whose conversion may take {} MB, and {} MB are free",
            needed.div_ceil(1_000_000),
            available / 1_000_000
        );
        return Err(Fault::unusable(&found.path, what, "free some space, then start again"));
    }
    Ok(())
}

/// Refuses keys of the v2 API, which etcd 3.5 keeps in its snapshot files and its log only: they would be lost.
pub(super) fn check_no_v2_keys(
    disk: &dyn Disk,
    data_dir: &DataDir,
    log: &Log,
) -> Result<(), Fault> {
    let path = snap::path(data_dir.snap(), log.record.term, log.record.index);
    // Without the file, etcd 3.7 starts, too.
    if snap::load_if_intact(disk, &path)?.is_some_and(|snapshot| has_keys(&snapshot.data)) {
        let what = "it holds keys of the v2 API, which would be lost";
        return Err(Fault::unusable(&path, what, V2_REMEDY));
    }
    let mut key = None;
    log.for_each(disk, data_dir.wal(), |entry| {
        if key.is_none() && entry.r#type() == raftpb::EntryType::EntryNormal {
            key = machine::legacy_path(&entry.data);
        }
    })?;
    let Some(key) = key else { return Ok(()) };
    let what = format!("it holds keys of the v2 API ({key}), which would be lost");
    Err(Fault::unusable(data_dir.wal(), what, V2_REMEDY))
}

/// The state in a converted database.
pub(super) struct Converted {
    pub(super) backend: Backend,
    pub(super) machine: Machine,
    /// The origin of a cluster that begins with this data.
    pub(super) origin: u32,
}

/// Copies etcd's database into one of ours with `membership`, and recovers the state from it. Leaves no file behind
/// if that fails.
pub(super) fn convert(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    image: &Bolt,
    applied: LogPosition,
    membership: &Membership,
    config: &Config,
) -> Result<Converted, machine::Fault> {
    let (converted, database) = (converted_path(data_dir), data_dir.database());
    let (options, pipeline) = (config.backend.options, config.machine.import_pipeline);
    let imported = machine::import(disk, image, &converted, &database, options, pipeline);
    let recovered = imported.and_then(|imported| {
        machine::set_members(&imported.backend, membership, applied)?;
        Ok(Converted {
            backend: imported.backend.clone(),
            origin: imported.origin.expect("the source has etcd's format"),
            machine: imported.recover(config.machine_options())?,
        })
    });
    // The first fault is the one to report.
    recovered.inspect_err(|_fault| drop(disk.remove_file(&converted)))
}

/// Makes room for the converted database. etcd's is at `source`, and stays as `db.etcd` if it `is_kept`.
pub(super) fn set_aside(
    disk: &dyn Disk,
    data_dir: &DataDir,
    source: &Path,
    is_kept: bool,
) -> Result<(), Fault> {
    let database = data_dir.database();
    // These checkpoints describe the database from before a conversion to etcd.
    for extension in ["sums", "index"] {
        remove_if_exists(disk, &database.with_added_extension(extension))?;
    }
    if source != database {
        rename(disk, source, &database)?;
    }
    if is_kept {
        // From the next step on, the name of the copy has to survive a crash.
        disk.sync_dir(data_dir.snap()).or_fault("sync", data_dir.snap())?;
        let kept = data_dir.snap().join("db.etcd");
        rename(disk, &database, &kept)?;
        tracing::info!(kept = %kept.display(), "converted etcd's database; the file of etcd is kept until the first scrub");
    }
    Ok(())
}
