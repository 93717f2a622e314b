//! Reads the keys of a snapshot file at one revision, for `ctl export` and `ctl revert`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use machine::mvcc::range::Keys;
use machine::mvcc::record;
use machine::schema::{self, Buckets as _};
use machine::{Database, Revision};
use prost::Message as _;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use storage::backend::Options;
use storage::{Disk, OpenMode, OsDisk};
use tools::exit::{ERROR, Failure};
use tools::progress::progress;

use super::digest::DigestCheck;
use super::packed::with_unpacked;
use super::status::check_exists;

/// Some keys of a snapshot. Their values stay in the file.
pub(crate) struct SnapshotKeys {
    database: Database,
    pub(crate) revision: i64,
    found: BTreeMap<Bytes, Revision>,
}

impl SnapshotKeys {
    /// Finds the keys that `range` selects at its revision, where 0 is the snapshot's last one.
    /// Refuses a file whose checksum is wrong: a key that it lacks might be deleted for that.
    pub(crate) fn open(path: &Path, range: &RangeRequest) -> Result<Self, Failure> {
        check_exists("stat", path)?;
        with_unpacked(path, |unpacked| {
            let check = DigestCheck::begin(unpacked, path).map_err(|_missing| {
                failed(format!(
                    "{} does not end with a checksum: it is incomplete, or no snapshot. `utl \
                     snapshot restore --skip-hash-check` reads a copy of a member's database",
                    path.display()
                ))
            })?;
            let disk: Arc<dyn Disk> = Arc::new(OsDisk);
            let opened =
                Database::open(&disk, (unpacked, unpacked), OpenMode::Read, Options::default());
            let found = opened.map_err(failed).and_then(|database| Self::find(database, range));
            check.finish().and(found)
        })
    }

    fn find(database: Database, range: &RangeRequest) -> Result<Self, Failure> {
        let compacted = database.get(schema::META, schema::SCHEDULED_COMPACT).map_err(failed)?;
        let compacted = compacted.and_then(|value| schema::decode_record_key(&value));
        let compacted = compacted.map_or(1, |(revision, _)| revision.main);
        let last = database.last_revision().map_err(failed)?.max(compacted);
        let revision = if range.revision == 0 { last } else { range.revision };
        if !(compacted..=last).contains(&revision) {
            let text =
                format!("the snapshot has the revisions {compacted} to {last}, not {revision}");
            return Err(failed(text));
        }
        let wanted = Keys::new(&range.key, &range.range_end);
        let (mut found, mut progress, mut read) = (BTreeMap::new(), progress("reading"), 0);
        let total = database.bytes();
        for pair in database.pairs(schema::KEY) {
            let (name, value) = pair.map_err(failed)?;
            let decoded = schema::decode_record_key(&name).zip(record::KeyValue::decode(&value));
            let ((at, is_tombstone), record) = decoded.ok_or_else(damaged)?;
            if at.main > revision {
                break;
            }
            // A revision bump leaves an empty record.
            if is_tombstone {
                found.remove(record.key);
            } else if !record.key.is_empty() && wanted.contains(record.key) {
                found.insert(Bytes::copy_from_slice(record.key), at);
            }
            read += value.len() as u64;
            progress(read, total);
        }
        Ok(Self { database, revision, found })
    }

    /// Reads the records, in the order of their keys.
    pub(crate) fn records(&self) -> impl Iterator<Item = Result<KeyValue, Failure>> {
        self.found.values().map(|at| {
            let value = self.database.get(schema::KEY, &schema::revision_bytes(*at));
            KeyValue::decode(value.map_err(failed)?.ok_or_else(damaged)?).map_err(failed)
        })
    }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(ERROR, error)
}

fn damaged() -> Failure {
    failed("a record of the snapshot is damaged; use another snapshot")
}
