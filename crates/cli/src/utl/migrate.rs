//! `migrate`: sets the storage version of a database.

use std::path::Path;

use machine::membership::Version;
use machine::{Database, Rewrite, schema};
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::{self, EntryType};
use storage::backend::{Op, WriteBatch};
use storage::datadir::DataDir;
use storage::{Disk, wal};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::progress::progress;

use super::files::Offline;

const DATA_DIR: Flag = Flag::text("data-dir", "Path to the etcd data dir");
const TARGET_VERSION: Flag = Flag::text(
    "target-version",
    "Target etcd version to migrate contents of data dir. Minimal value 3.5. Format \"X.Y\" for example 3.6.",
);
const FORCE: Flag = Flag::switch(
    "force",
    "Ignore migration failure and forcefully override storage version. Not recommended.",
);

/// The first release that stores its version in the database.
const FIRST_STORED: Version = Version::new(3, 6, 0);
const OLDEST: Version = Version::new(3, 5, 0);
const NEWEST: Version = Version::new(3, 7, 0);
const LOG_BYTES: usize = 16 << 20;

pub(super) const MIGRATE: Command = Command {
    usage: "migrate",
    short: "Migrates schema of etcd data dir files to make them compatible with different etcd version",
    flags: &[DATA_DIR, FORCE, TARGET_VERSION],
    required: &["data-dir", "target-version"],
    run: Some(|invocation| Box::pin(async move { run(&invocation) })),
    ..Command::NONE
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let target = target(values.text(&TARGET_VERSION)).map_err(Failure::bad_arguments)?;
    let path = Path::new(values.text(&DATA_DIR));
    migrate(path, target, values.bool(&FORCE)).map_err(|error| Failure::new(ERROR, error))
}

fn target(text: &str) -> Result<Version, String> {
    let (major, minor) = text
        .split_once('.')
        .filter(|(_, minor)| !minor.contains('.'))
        .ok_or_else(|| format!("wrong target version format, expected \"X.Y\", got {text:?}"))?;
    let number = |text| match go::parse_int(text) {
        Ok(number) => Ok(number.max(0).cast_unsigned()),
        Err(error) => Err(format!("failed to parse target version: {error}")),
    };
    let version = Version::new(number(major)?, number(minor)?, 0);
    if version < OLDEST {
        return Err(format!("target version {text:?} not supported. Minimal \"3.5\""));
    }
    Ok(version)
}

fn migrate(
    path: &Path,
    target: Version,
    is_forced: bool,
) -> Result<(), Box<dyn std::error::Error>> {
    let offline = Offline::open(path, None)?;
    let current = offline.database.storage_version()?.unwrap_or(OLDEST);
    if current.series() == target.series() {
        let (major, minor) = current.series();
        tracing::info!(
            "storage-version" = format!("{major}.{minor}"),
            "storage version up-to-date"
        );
        return Ok(());
    }
    let mut refusal = unsupported(current, target);
    if refusal.is_none() && target < FIRST_STORED {
        refusal = newer_entries(&*offline.disk, &offline.data_dir, target)?;
    }
    match refusal {
        Some(error) if is_forced => {
            tracing::info!(error, "normal migrate failed, trying with force");
        }
        Some(error) => return Err(error.into()),
        None => {}
    }
    let stored = (target >= FIRST_STORED).then(|| target.to_string());
    match &offline.database {
        Database::Ours(backend) => {
            let key = schema::STORAGE_VERSION.into();
            let op = stored.map_or(Op::Delete(key), |version| {
                Op::Put(schema::STORAGE_VERSION.into(), version.into())
            });
            offline.finish_install()?;
            backend.allow_writes()?;
            backend.commit(&WriteBatch::new(vec![(schema::META, op)]))?;
            backend.finish();
        }
        Database::Etcd(_) => {
            let mut rewrite = Rewrite::new(offline.database.clone());
            let mut meta = rewrite.pairs(schema::META)?;
            meta.retain(|(key, _)| key != schema::STORAGE_VERSION);
            meta.extend(stored.map(|version| (schema::STORAGE_VERSION.into(), version.into())));
            rewrite.replace(schema::META, meta);
            offline
                .replace(|path| rewrite.write(&*offline.disk, path, &mut progress("writing")))?;
        }
    }
    Ok(())
}

/// Returns why one layout cannot be converted to the other, in etcdutl's words.
fn unsupported(current: Version, target: Version) -> Option<String> {
    let ((major, from), (target_major, to), (_, newest)) =
        (current.series(), target.series(), NEWEST.series());
    let why = if major != target_major {
        "changing major storage version is not supported".to_owned()
    } else if from.max(to) > newest {
        let first = if to > from { from.max(newest) + 1 } else { from };
        format!("version \"{major}.{first}.0\" is not supported")
    } else {
        return None;
    };
    Some(format!("cannot create migration plan: {why}"))
}

/// Returns an error text if the log contains, after the newest snapshot, entries that `target` does not support.
fn newer_entries(
    disk: &dyn Disk,
    data_dir: &DataDir,
    target: Version,
) -> Result<Option<String>, storage::Fault> {
    let mut from =
        wal::newest_snapshot_record(disk, data_dir.wal())?.map_or(1, |mark| mark.index + 1);
    loop {
        let entries = wal::read_entries(disk, data_dir.wal(), from..u64::MAX, LOG_BYTES)?;
        let Some(last) = entries.last() else { return Ok(None) };
        from = last.index + 1;
        let version = |entry: raftpb::Entry| -> Option<Version> {
            let request = InternalRaftRequest::decode(entry.data).ok()?;
            request.downgrade_version_test?.ver.parse().ok()
        };
        let normal = entries.into_iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
        if let Some(found) = normal.filter_map(version).max().filter(|found| *found > target) {
            return Ok(Some(format!(
                "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than the \
                 version ({found}) detected from WAL logs"
            )));
        }
    }
}
