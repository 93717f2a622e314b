//! `hashkv`: computes the hash of a file by which members are compared.

use std::path::Path;
use std::sync::Arc;

use machine::{Database, KeyValueHash, Machine};
use storage::backend::Options;
use storage::{Disk, OsDisk};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};

use super::files::open_file;
use super::packed::with_unpacked;
use super::report::{self, Column};
use super::status::check_exists;

const REV: Flag = Flag::int("rev", "maximum revision to hash (default: latest revision)");

pub(super) const HASHKV: Command = Command {
    usage: "hashkv <filename>",
    short: "Prints the KV history hash of a given file",
    flags: &[REV],
    run: Some(|invocation| Box::pin(async move { run(&invocation) })),
    ..Command::NONE
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        let count = invocation.arguments.len();
        return Err(Failure::new(ERROR, format!("accepts 1 arg(s), received {count}")));
    };
    let path = Path::new(path);
    check_exists("stat", path)?;
    let format = report::format(invocation)?;
    let KeyValueHash { hash, revision, compact_revision } = with_unpacked(path, |path| {
        hash(open_file(invocation, path)?, invocation.values.int(&REV))
            .map_err(|error| Failure::new(ERROR, error))
    })?;
    let column = |heading, field, json, value: serde_json::Value| {
        let cell = value.to_string();
        Column { heading, field, json, value, cell }
    };
    report::print(
        format,
        vec![
            column("HASH", "Hash", "hash", hash.into()),
            column("HASH REVISION", "Hash revision", "hashRevision", revision.into()),
            column(
                "COMPACT REVISION",
                "Compact revision",
                "compactRevision",
                compact_revision.into(),
            ),
        ],
    )
}

/// Reads our own database in place. One of etcd is converted to a temporary file first, because the hash depends on
/// what a compaction keeps, which needs an index of all keys.
fn hash(database: Database, revision: i64) -> Result<KeyValueHash, Box<dyn std::error::Error>> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let temporary = std::env::temp_dir().join(format!("quorate-hashkv-{}", std::process::id()));
    let options = machine::Options::default();
    let (backend, machine) = match database {
        Database::Ours(backend) => (backend.clone(), Machine::recover(backend, options)),
        Database::Etcd(image) => {
            let imported = machine::import(
                &disk,
                &image,
                &temporary,
                &temporary,
                Options::default(),
                machine::sequential,
            )
            // Removes an incomplete copy. The error of the conversion is the one to report.
            .inspect_err(|_fault| drop(disk.remove_file(&temporary)))?;
            (imported.backend.clone(), imported.recover(options))
        }
    };
    let hash = machine.map(|machine| machine.reader().hash_kv(revision));
    backend.remove_file()?;
    Ok(hash??.0)
}
