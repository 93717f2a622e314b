//! `snapshot status`: verifies a snapshot and summarizes its content.

use std::collections::HashSet;
use std::path::Path;

use machine::{Database, Revision, schema};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use storage::{Fault, remedy};
use tools::command::{Command, Invocation};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::printer::si_bytes;

use super::files::open_file;
use super::packed::with_unpacked;
use super::report::{self, Column};

pub(crate) const STATUS: Command = Command {
    usage: "status <filename>",
    short: "Gets backend snapshot status of a given file",
    long: Some(
        "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.\n\
         The items in the lists are hash, revision, total keys, total size.\n",
    ),
    run: Some(|invocation| Box::pin(async move { run(&invocation) })),
    ..Command::NONE
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Failure::bad_arguments("snapshot status requires exactly one argument"));
    };
    let path = Path::new(path);
    check_exists("stat", path)?;
    let format = report::format(invocation)?;
    let status = with_unpacked(path, |path| {
        Status::read(&open_file(invocation, path)?, path)
            .map_err(|fault| Failure::new(ERROR, fault))
    })?;
    let column = |heading, field, json, value: serde_json::Value, cell| Column {
        heading,
        field,
        json,
        value,
        cell,
    };
    let Status { hash, revision, keys, bytes, version } = status;
    report::print(
        format,
        vec![
            column("HASH", "Hash", "hash", hash.into(), format!("{hash:x}")),
            column("REVISION", "Revision", "revision", revision.into(), revision.to_string()),
            column("TOTAL KEYS", "Keys", "totalKey", keys.into(), keys.to_string()),
            column("TOTAL SIZE", "Size", "totalSize", bytes.into(), si_bytes(bytes)),
            column("VERSION", "Version", "version", version.clone().into(), version),
        ],
    )
}

/// Fails like etcdutl if the file does not exist.
pub(super) fn check_exists(what: &str, path: &Path) -> Result<(), Failure> {
    let found = std::fs::metadata(path).map(drop);
    found.map_err(|error| Failure::new(ERROR, go::system_text(what, path, &error)))
}

struct Status {
    /// CRC-32C of everything in the file.
    hash: u32,
    revision: i64,
    keys: usize,
    bytes: u64,
    /// The storage version; empty before etcd 3.6.
    version: String,
}

impl Status {
    fn read(database: &Database, path: &Path) -> Result<Self, Fault> {
        // One of ours is verified when it is opened.
        if let Database::Etcd(image) = database {
            image.check()?;
        }
        let (mut hash, mut revision) = (0, 0);
        let mut keys: HashSet<Box<[u8]>> = HashSet::new();
        let mut version = String::new();
        for (name, pairs) in database.buckets()? {
            hash = crc32c::crc32c_append(hash, &name);
            for pair in pairs {
                let (key, value) = pair?;
                hash = crc32c::crc32c_append(hash, &key);
                hash = crc32c::crc32c_append(hash, &value);
                if name == "meta" && key == schema::STORAGE_VERSION {
                    version = String::from_utf8_lossy(&value).into_owned();
                }
                if name != "key" {
                    continue;
                }
                let unreadable = |what: String| Fault::damaged(path, 0, what, remedy::FILE);
                let (Revision { main, .. }, is_tombstone) = schema::decode_record_key(&key)
                    .ok_or_else(|| unreadable("a record has no revision".to_owned()))?;
                let record = KeyValue::decode(value)
                    .map_err(|error| unreadable(format!("a record cannot be read: {error}")))?;
                revision = main;
                if is_tombstone {
                    keys.remove(&record.key[..]);
                } else if !keys.contains(&record.key[..]) {
                    keys.insert(record.key[..].into());
                }
            }
        }
        Ok(Self { hash, revision, keys: keys.len(), bytes: database.bytes(), version })
    }
}
