//! Merges operations into the state that they lead to, and writes it as an etcd snapshot.
//!
//! Nothing is executed: a bucket is what was last put into it. The result has no history, so it fits the quota that the
//! cluster had.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use bytes::Bytes;
use machine::{Revision, schema};
use storage::backend::{Op, TableId};
use storage::bolt::writer::PAGE_BYTES;
use storage::bolt::{Planner, Writer};

use super::files::Content;
use super::newest::{Newest, Spool};
use super::{Progress, output};
use crate::format::names::Kind;
use crate::format::operation::{Change, Record};
use crate::{Error, HistoryId, Parent};

/// Memory for leases, users and roles: about ten million leases.
const SMALL_BYTES_MAX: usize = 1 << 30;
/// What a pair costs in a map, beside its bytes.
const PAIR_OVERHEAD_BYTES: usize = 80;
const PIECE_BYTES: usize = 1 << 20;

type Bucket = BTreeMap<Box<[u8]>, Box<[u8]>>;
type Pairs<'a> = Box<dyn Iterator<Item = Result<schema::Pair, storage::Fault>> + 'a>;

/// A state that is being merged.
#[derive(Debug)]
pub(super) struct Merge {
    scratch: PathBuf,
    spool: Spool,
    /// All buckets but that of records.
    small: BTreeMap<TableId, Bucket>,
    small_bytes: usize,
    revision: i64,
    last_record: Revision,
}

/// The state at one revision.
#[derive(Debug)]
pub(crate) struct State {
    scratch: PathBuf,
    newest: Newest,
    small: BTreeMap<TableId, Bucket>,
    pub(super) revision: i64,
}

impl Merge {
    /// Begins with a snapshot of `revision`. Temporary files go to `scratch`.
    pub(super) fn new(scratch: &Path, revision: i64) -> Result<Self, Error> {
        Ok(Self {
            scratch: scratch.to_owned(),
            spool: Spool::new(scratch).map_err(Error::local(scratch))?,
            small: BTreeMap::new(),
            small_bytes: 0,
            revision,
            last_record: Revision::default(),
        })
    }

    /// Adds a change of the file `from`. A record is only checked unless its key `is_wanted`.
    pub(super) fn add(
        &mut self,
        from: &Content,
        change: &Change,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        match change {
            Change::Record { key, record } => {
                let step = i64::from(from.file.name.batch.kind == Kind::Changes);
                if record.revision <= self.last_record
                    || record.revision.main - step > self.revision
                {
                    return Err(from.damaged("its revisions do not follow those before"));
                }
                self.last_record = record.revision;
                self.revision = self.revision.max(record.revision.main);
                if is_wanted(key) {
                    self.spool.push(key, record).map_err(Error::local(&self.scratch))?;
                }
            }
            Change::Other(table, op) => {
                self.change(*table, op);
                if self.small_bytes > SMALL_BYTES_MAX {
                    return Err(from.damaged("it has more than 1 GiB of leases, users and roles"));
                }
            }
        }
        Ok(())
    }

    /// Checks, at the end of a file, that the state has the revision that its name or `revision_max` says.
    pub(super) fn check_end(&self, of: &Content, revision_max: i64) -> Result<(), Error> {
        if of.file.name.is_last && self.revision != of.file.name.batch.revision.min(revision_max) {
            return Err(of.damaged("it ends at another revision than its name says"));
        }
        Ok(())
    }

    fn change(&mut self, table: TableId, op: &Op) {
        let bucket = self.small.entry(table).or_default();
        let (key, former) = match op {
            Op::Put(key, value) => {
                self.small_bytes += PAIR_OVERHEAD_BYTES + key.len() + value.len();
                // Copies, so that the file's content can be freed.
                (key, bucket.insert(key[..].into(), value[..].into()))
            }
            Op::Delete(key) => (key, bucket.remove(&key[..])),
        };
        self.small_bytes -= former.map_or(0, |value| PAIR_OVERHEAD_BYTES + key.len() + value.len());
    }

    /// Records in the state that it comes from `history`. The chains of a cluster that is made of it then name their parent.
    pub(super) fn set_parent(&mut self, history: HistoryId) {
        let parent = Parent { history, revision: self.revision };
        self.change(schema::META, &Op::Put(Parent::KEY.into(), parent.encode().into()));
    }

    pub(super) fn finish(mut self) -> Result<State, Error> {
        let mark = schema::record_key(Revision::new(self.revision, 0), false);
        for key in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
            self.change(schema::META, &Op::Put(key.into(), mark.clone()));
        }
        let Self { scratch, spool, small, revision, .. } = self;
        let newest = spool.finish().map_err(Error::local(&scratch))?;
        Ok(State { scratch, newest, small, revision })
    }
}

impl State {
    /// Reads the newest record of each key, tombstones included.
    pub(super) fn records(&self) -> Box<dyn Iterator<Item = Result<Record, storage::Fault>> + '_> {
        match self.newest.records() {
            Ok(records) => {
                Box::new(records.map(|record| record.map_err(|error| self.fault(error))))
            }
            Err(error) => Box::new(std::iter::once(Err(self.fault(error)))),
        }
    }

    pub(super) fn set_restored_revision_min(&mut self, revision: i64) {
        let value = schema::record_key(Revision::new(revision, 0), false);
        let meta = self.small.entry(schema::META).or_default();
        meta.insert(schema::RESTORED_REVISION_MIN.into(), value[..].into());
    }

    pub(crate) fn bucket(&self, table: TableId) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.small.get(&table).into_iter().flatten().map(|(key, value)| (&**key, &**value))
    }

    /// Writes a database file with its SHA-256 to `out`, which is at `path`, and returns the SHA-256.
    pub(super) fn write(
        mut self,
        out: &fs::File,
        path: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<Digest, Error> {
        self.newest.is_draining = true;
        let mut image = Writer::new(self.plan()?.finish(), |name: &[u8]| self.pairs(name));
        let (mut written, mut digest, mut is_complete) = (0, Context::new(&SHA256), false);
        output::write(out, path, |piece| {
            if image.fill_piece(piece, PIECE_BYTES)? {
                digest.update(piece);
                written += piece.len() as u64;
                progress("writing", written, image.image_len());
                return Ok(true);
            }
            piece.extend(digest.clone().finish().as_ref());
            Ok(!std::mem::replace(&mut is_complete, true))
        })?;
        Ok(digest.finish())
    }

    fn plan(&self) -> Result<Planner, Error> {
        let mut planner = Planner::new(PAGE_BYTES)?;
        for (table, name) in schema::tables() {
            planner.bucket(name.as_bytes())?;
            self.bucket(table).try_for_each(|(key, value)| planner.pair(key.len(), value.len()))?;
            if table != schema::KEY {
                continue;
            }
            for header in self.newest.headers().map_err(|error| self.fault(error))? {
                let header = header.map_err(|error| self.fault(error))?;
                if self.keeps(header.revision, header.is_tombstone) {
                    let key = schema::REVISION_BYTES + usize::from(header.is_tombstone);
                    planner.pair(key, header.length)?;
                }
            }
        }
        Ok(planner)
    }

    fn pairs(&self, name: &[u8]) -> Pairs<'_> {
        let table = schema::tables().find(|(_, bucket)| bucket.as_bytes() == name);
        let (table, _) = table.expect("the plan has our buckets");
        if table != schema::KEY {
            let copy = Bytes::copy_from_slice;
            return Box::new(
                self.bucket(table).map(move |(key, value)| Ok((copy(key), copy(value)))),
            );
        }
        let pair = |Record { revision, is_tombstone, bytes }| {
            self.keeps(revision, is_tombstone)
                .then(|| (schema::record_key(revision, is_tombstone), bytes))
        };
        Box::new(self.records().filter_map(move |record| record.map(pair).transpose()))
    }

    /// As after a compaction, the deletions of the last revision stay: tools read the revision from the last record.
    fn keeps(&self, revision: Revision, is_tombstone: bool) -> bool {
        !is_tombstone || revision.main == self.revision
    }

    fn fault(&self, error: io::Error) -> storage::Fault {
        storage::Fault::io("read a temporary file in", &self.scratch, error)
    }
}
