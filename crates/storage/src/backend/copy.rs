//! Copies a backend to another process as a stream of its stored records, which stay compressed. Layout:
//! `docs/formats/backend.md`.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::batch::unordered;
use super::engine::fault;
use super::expiry::ViewHandle;
use super::reader::View;
use super::walk::Walk;
use super::{Backend, TableId, Usage, record};
use crate::fault::Fault;
use crate::length;

/// The version of the stream. It changes with the form of records, and with the list of tables.
pub const COPY_VERSION: &str = "1";

/// The number of the table, and the lengths of key and value.
const HEAD_BYTES: usize = 9;
/// Stands for the table in the last head, which has a checksum of all others instead of lengths.
const END: u8 = u8::MAX;
/// The longest message between members.
const RECORD_BYTES_MAX: usize = 512 << 20;

const REMEDY: &str = "the leader sends it again; if that fails too, check the network";

/// The sending side; made by [`super::Reader::copy`].
#[derive(Debug)]
pub struct CopyReader {
    view: Arc<ViewHandle>,
    total_bytes: u64,
    /// `None` after the end.
    walk: Option<Walk>,
    heads_sum: u32,
}

impl CopyReader {
    pub(super) fn new(view: Arc<ViewHandle>, usage: &[Usage]) -> Self {
        let total_bytes = usage.iter().map(|usage| usage.stored_with(HEAD_BYTES)).sum();
        Self { view, total_bytes, walk: Some(Walk::default()), heads_sum: 0 }
    }

    /// Returns the length of the whole stream, without its dictionaries.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns about the next `bytes` of the stream; nothing after its end.
    pub fn read(&mut self, bytes: usize) -> Result<Vec<u8>, Fault> {
        Arc::clone(&self.view).with(|view| self.read_from(view, bytes))
    }

    fn read_from(&mut self, view: &View, bytes: usize) -> Result<Vec<u8>, Fault> {
        let Self { walk: Some(walk), heads_sum, .. } = self else { return Ok(Vec::new()) };
        let mut piece = Vec::with_capacity(bytes + bytes / 8);
        // The dictionaries come first, so that the receiver can read each value at once.
        let mut tables = view.engine().tables.clone();
        tables.rotate_right(1);
        let has_ended = walk.step(view.source(), &tables, bytes as u64, |record| {
            piece.put_uint_le(record.table as u64, 1);
            piece.put_uint_le(record.key.len() as u64, 4);
            piece.put_uint_le(record.stored.len() as u64, 4);
            *heads_sum = crc32c::crc32c_append(*heads_sum, &piece[piece.len() - HEAD_BYTES..]);
            piece.put_slice(record.key);
            piece.put_slice(record.stored);
            Ok(HEAD_BYTES + record.stored_bytes())
        })?;
        if has_ended {
            piece.put_u8(END);
            piece.put_u64_le(u64::from(*heads_sum));
            self.walk = None;
        }
        Ok(piece)
    }
}

/// The receiving side. It trusts nothing in the stream.
#[derive(Debug)]
pub struct CopyWriter {
    backend: Backend,
    /// The part of the stream that is not checked yet.
    rest: Vec<u8>,
    heads_sum: u32,
    /// How many records are checked.
    records: u64,
}

/// Sees the original bytes of each received record.
pub type CopyVisitor<'a> = dyn FnMut(TableId, &[u8], &[u8]) + 'a;

/// A record of the stream.
struct Received<'a> {
    head: &'a [u8],
    /// `None` for a dictionary.
    table: Option<TableId>,
    key: &'a [u8],
    stored: &'a [u8],
}

impl CopyWriter {
    /// Begins to fill a backend of [`Backend::create_beside`].
    pub fn new(backend: Backend) -> Self {
        Self { backend, rest: Vec::new(), heads_sum: 0, records: 0 }
    }

    /// Checks the next part of the stream, of any length. The caller stores the results in their order, and may check the
    /// next part meanwhile.
    pub fn check(
        &mut self,
        piece: &[u8],
        visit: &mut CopyVisitor<'_>,
    ) -> Result<CheckedRecords, Fault> {
        let commit_bytes = length(self.backend.shared.home.options.transaction_bytes());
        let mut commits = Vec::new();
        for part in piece.chunks(commit_bytes) {
            self.rest.extend_from_slice(part);
            if self.rest.len() >= commit_bytes {
                commits.extend(self.check_complete(visit)?);
            }
        }
        self.backend.flush_pages()?;
        Ok(CheckedRecords { commits })
    }

    /// Returns the backend if the stream is complete, and all checked records are stored.
    pub fn finish(mut self, visit: &mut CopyVisitor<'_>) -> Result<Backend, Fault> {
        self.check_complete(visit)?.map_or(Ok(()), Commit::store)?;
        let engine = self.backend.engine();
        let stored: u64 = engine.usage.lock().iter().map(|usage| usage.records).sum();
        let sum = u64::from(self.heads_sum).to_le_bytes();
        if stored != self.records || self.rest.split_first() != Some((&END, &sum)) {
            return Err(invalid(&self.backend, "is incomplete or damaged"));
        }
        Ok(self.backend)
    }

    /// Checks the records that are complete, and removes them from `self.rest`.
    fn check_complete(&mut self, visit: &mut CopyVisitor<'_>) -> Result<Option<Commit>, Fault> {
        let (engine, home) = (self.backend.engine(), &self.backend.shared.home);
        let damaged = || invalid(&self.backend, "is damaged");
        let (mut rest, mut records, mut buffer) = (&self.rest[..], Vec::new(), Vec::new());
        while let Some(received) = self.next(&mut rest, engine.tables.len())? {
            let Received { head, table, key, stored } = received;
            self.heads_sum = crc32c::crc32c_append(self.heads_sum, head);
            let value = record::decode(key, stored).ok_or_else(damaged)?;
            if let Some(table) = table {
                let original = value.original(&engine.dictionaries, &mut buffer);
                visit(table, key, original.ok_or_else(damaged)?);
            } else {
                engine.use_dictionary(key, value, &home.path).map_err(|_invalid| damaged())?;
            }
            records.push(Checked {
                table: table.map_or(home.tables.len(), |id| id.0.into()),
                key_len: key.len(),
                stored_len: stored.len(),
                original_len: value.len(),
                dictionary: value.dictionary(),
            });
        }
        if records.is_empty() {
            return Ok(None);
        }
        self.records += records.len() as u64;
        let rest = rest.to_vec();
        let stream = std::mem::replace(&mut self.rest, rest);
        Ok(Some(Commit { backend: self.backend.clone(), stream, records }))
    }

    /// Takes a record from the beginning of `rest`, if all of it is there.
    fn next<'a>(&self, rest: &mut &'a [u8], tables: usize) -> Result<Option<Received<'a>>, Fault> {
        let Some((mut head, body)) = rest.split_at_checked(HEAD_BYTES) else { return Ok(None) };
        if head[0] == END && body.is_empty() {
            return Ok(None);
        }
        let number = head.get_u8();
        let (key_len, stored_len) = (head.get_u32_le() as usize, head.get_u32_le() as usize);
        if usize::from(number) >= tables || key_len + stored_len > RECORD_BYTES_MAX {
            return Err(invalid(&self.backend, "is damaged"));
        }
        let Some((record, after)) = body.split_at_checked(key_len + stored_len) else {
            return Ok(None);
        };
        let head = &std::mem::replace(rest, after)[..HEAD_BYTES];
        let (key, stored) = record.split_at(key_len);
        Ok(Some(Received { head, table: number.checked_sub(1).map(TableId), key, stored }))
    }
}

/// Records that [`CopyWriter::check`] has accepted. The default has none.
#[derive(Debug, Default)]
#[must_use = "the copy is incomplete unless they are stored"]
pub struct CheckedRecords {
    commits: Vec<Commit>,
}

/// The records of one commit.
#[derive(Debug)]
struct Commit {
    backend: Backend,
    /// Begins with the records, each after its head.
    stream: Vec<u8>,
    records: Vec<Checked>,
}

/// What the check has learned about a record.
#[derive(Debug)]
struct Checked {
    /// The engine's number of the table.
    table: usize,
    key_len: usize,
    stored_len: usize,
    original_len: usize,
    dictionary: Option<u8>,
}

impl CheckedRecords {
    /// Adds them to the writer's backend, on any thread.
    pub fn store(self) -> Result<(), Fault> {
        self.commits.into_iter().try_for_each(Commit::store)
    }
}

impl Commit {
    fn store(self) -> Result<(), Fault> {
        let (engine, home) = (self.backend.engine(), &self.backend.shared.home);
        let failed = fault::<redb::Error>("write", &home.path);
        let (mut write, mut rest) = (engine.begin(&home.path)?, &self.stream[..]);
        for run in self.records.chunk_by(|left, right| left.table == right.table) {
            let (mut table, usage) = write.table(run[0].table)?;
            let cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded);
            let mut cursor = cursor.map_err(|error| failed(error.into()))?;
            for record in run {
                let (key, after_key) = rest[HEAD_BYTES..].split_at(record.key_len);
                let (stored, after_value) = after_key.split_at(record.stored_len);
                rest = after_value;
                usage.add(key, record.original_len, stored, record.dictionary);
                cursor.insert_before(key, stored).map_err(|error| match unordered(error) {
                    redb::Error::Corrupted(_) => invalid(&self.backend, "is out of order"),
                    error => failed(error),
                })?;
            }
            cursor.close().map_err(|error| failed(error.into()))?;
        }
        write.commit()?;
        // An older view would keep the pages that each commit frees.
        self.backend
            .replace(View::open(engine, home)?, &mut self.backend.shared.writer.lock().old_views);
        Ok(())
    }
}

fn invalid(backend: &Backend, what: &str) -> Fault {
    let (shared, what) = (&backend.shared, format!("the received database {what}"));
    let beside = shared.writer.lock().beside.clone();
    Fault::unusable(beside.as_ref().unwrap_or(&shared.home.path), what, REMEDY)
}
