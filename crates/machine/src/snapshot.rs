//! A snapshot: everything durable, as of one entry.

use std::ops::ControlFlow;

use bytes::Bytes;
use storage::backend::{self, Backend, Usage};
pub use storage::bolt::writer::Error as ImageError;
use storage::bolt::writer::PAGE_BYTES;
use storage::bolt::{Planner, Writer};

use crate::fault::{Fault, ReadError};
use crate::label::{History, Label};
use crate::membership::Membership;
use crate::schema::{self, ConfState};

/// Records of up to this size are read twice, for an image with pages like those of etcd.
pub(crate) const PLANNED_BYTES_MAX: u64 = 16 << 20;

/// A consistent view of all buckets. Space that is freed later stays in use while it exists, so
/// it expires before that fills the disk.
#[derive(Debug)]
pub struct Snapshot {
    engine: backend::Reader,
    index: u64,
    term: u64,
    conf_state: ConfState,
    storage_version: String,
}

impl Snapshot {
    /// Opens a view of the current durable state of `backend`.
    pub fn open(backend: &Backend) -> Result<Self, ReadError> {
        let engine = backend.reader()?;
        let storage::LogPosition { index, term } = schema::applied(&engine)?;
        let conf_state = schema::conf_state(&engine)?;
        let storage_version = engine
            .get(schema::META, schema::STORAGE_VERSION)?
            .map_or_default(|value| String::from_utf8_lossy(&value).into_owned());
        Ok(Self { engine, index, term, conf_state, storage_version })
    }

    /// Returns the index of the last entry that it includes.
    pub fn index(&self) -> u64 {
        #[cfg(feature = "planted-faults")]
        if crate::fault_hooks::is_planted(crate::fault_hooks::Planted::WrongSnapshotIndex) {
            return self.index + 1;
        }
        self.index
    }

    /// Returns that entry's term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Reads the main revision after that entry.
    pub fn revision(&self) -> Result<i64, storage::Fault> {
        let newest = self.engine.last(schema::KEY)?.map(|(key, _)| key);
        // A compaction may have removed the newest records.
        let compacted = self.engine.get(schema::META, schema::SCHEDULED_COMPACT)?;
        let revisions =
            newest.iter().chain(&compacted).filter_map(|key| schema::decode_record_key(key));
        Ok(revisions.fold(1, |highest, (revision, _)| highest.max(revision.main)))
    }

    /// Returns the consensus group after that entry.
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Returns the version of the layout; empty if it is unknown.
    pub fn storage_version(&self) -> &str {
        &self.storage_version
    }

    /// Reads the membership after that entry.
    pub fn membership(&self) -> Result<Membership, Fault> {
        schema::membership(&self.engine)
    }

    /// Reads the history that the member's label names.
    pub fn history(&self) -> Result<History, storage::Fault> {
        let label = self.engine.get(schema::LABEL, schema::LABEL_KEY)?;
        Ok(label.and_then(|label| Label::decode(&label)).map_or_default(|label| label.history))
    }

    /// Makes the database file. The image keeps the view alive.
    pub fn image(&self) -> Result<Image, ImageError> {
        let mut planner = Planner::new(PAGE_BYTES)?;
        for (table, name) in schema::tables() {
            let Usage { records, bytes, .. } = self.engine.usage(table);
            if table == schema::KEY && bytes > PLANNED_BYTES_MAX {
                planner.large_bucket(name.as_bytes(), records, bytes, schema::TOMBSTONE_BYTES)?;
                continue;
            }
            planner.bucket(name.as_bytes())?;
            let mut result = Ok(());
            self.engine.scan(table, .., |key, value| {
                result = planner.pair(key.len(), value.len());
                if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            result?;
        }
        let engine = self.engine.clone();
        let source: Source = Box::new(move |bucket| {
            let (table, _) = schema::tables()
                .find(|(_, name)| name.as_bytes() == bucket)
                .expect("the plan has our buckets");
            engine.range(table, ..)
        });
        Ok(Writer::new(planner.finish(), source))
    }

    /// Begins a copy in the backend's own format, which needs no plan and no decompression.
    pub fn copy(&self) -> backend::CopyReader {
        self.engine.copy()
    }

    /// Returns the names of the buckets in byte order.
    pub fn buckets(&self) -> impl Iterator<Item = &'static str> {
        schema::BUCKETS.iter().copied()
    }

    /// Iterates over a bucket's pairs in key order; none for an unknown name.
    pub fn pairs(
        &self,
        bucket: &str,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), storage::Fault>> + use<> {
        schema::tables()
            .find(|(_, name)| *name == bucket)
            .map(|(table, _)| self.engine.range(table, ..))
            .into_iter()
            .flatten()
    }
}

/// An etcd database file with the content of a snapshot, produced piece by piece.
pub type Image = Writer<Source, backend::Range>;

/// Returns the pairs of a bucket.
type Source = Box<dyn FnMut(&[u8]) -> backend::Range + Send>;
