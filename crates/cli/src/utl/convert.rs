//! `convert`: converts a data directory back to etcd's format, or the keys of an etcd 2. A data directory of etcd 3 is converted by the
//! server when it starts.

use std::path::{Path, PathBuf};

use machine::{Database, Snapshot};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::progress::progress;

use super::files::Offline;
use super::restore::{ADVERTISED, NAME, TOKEN, WAL_DIR};
use super::v2::{self, OUTPUT_DIR};

const DATA_DIR: Flag = Flag::text("data-dir", "Path to the data directory of a stopped member");
const FROM: Flag =
    Flag::text("from", "Source format: v2, for the keys of etcd 2 or of the v2 API of etcd 3");
const TO: Flag = Flag::text("to", "Target format: etcd");

pub(super) const CONVERT: Command = Command {
    usage: "convert",
    short: "Converts a data directory back to etcd's format, or converts the keys of etcd's v2 \
        API",
    flags: &[DATA_DIR, FROM, ADVERTISED, TOKEN, NAME, OUTPUT_DIR, TO, WAL_DIR],
    required: &["data-dir"],
    run: Some(|invocation| Box::pin(async move { run(invocation) })),
    ..Command::NONE
};

fn run(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let path = PathBuf::from(values.text(&DATA_DIR));
    let wal_dir = Some(values.text(&WAL_DIR)).filter(|path| !path.is_empty()).map(PathBuf::from);
    match (values.text(&FROM), values.text(&TO)) {
        ("v2", "") => v2::convert(invocation, &path, wal_dir.as_deref()),
        ("", "etcd") => {
            convert(&path, wal_dir.as_deref()).map_err(|error| Failure::new(ERROR, error))
        }
        _ => Err(Failure::bad_arguments(
            "convert needs either --to etcd or --from v2; to convert a data directory of etcd 3, start quorate on it",
        )),
    }
}

fn convert(path: &Path, wal_dir: Option<&Path>) -> Result<(), Box<dyn std::error::Error>> {
    let mut offline = Offline::open(path, wal_dir)?;
    let Database::Ours(backend) = offline.database.clone() else {
        tracing::info!(path = %path.display(), "the database has etcd's format already");
        return Ok(());
    };
    let log = offline.take_log()?;
    let (applied, membership) = (offline.database.applied()?, offline.database.membership()?);
    let mut image = Snapshot::open(&backend)?.image()?;
    offline.replace(|temporary| {
        // First what may fail for lack of space.
        image.write_to(&*offline.disk, temporary, &mut progress("converting"))?;
        Ok(log.record_applied(&offline.disk, &offline.data_dir, applied, &membership)?)
    })?;
    tracing::info!(path = %path.display(), bytes = image.image_len(), "etcd can start on this data directory");
    Ok(())
}
