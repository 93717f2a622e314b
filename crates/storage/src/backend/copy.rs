//! Copies a backend to another process as a stream of its stored records, which stay compressed. Layout:
//! `docs/formats/backend.md`.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::batch::unordered;
use super::engine::fault;
use super::reader::View;
use super::walk::Walk;
use super::{Backend, Options, TableId, record};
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
/// The engine's cache divided by this is the size of a commit. If dirty pages exceed half of the cache, the engine writes
/// them twice. A commit can reach twice its intended size, and pages can be twice as large as their records.
const CACHE_PARTS: u64 = 8;
/// Keeps a very small cache from causing a commit for every few records.
const COMMIT_BYTES_MIN: u64 = 256 << 10;
const REMEDY: &str = "the leader sends it again; if that fails too, check the network";

/// The sending side; made by [`super::Reader::copy`].
#[derive(Debug)]
pub struct CopyReader {
    view: Arc<View>,
    /// `None` after the end.
    walk: Option<Walk>,
    heads_sum: u32,
}

impl CopyReader {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self { view, walk: Some(Walk::default()), heads_sum: 0 }
    }

    /// Returns the length of the whole stream, without its dictionaries.
    pub fn total_bytes(&self) -> u64 {
        self.view.usage().iter().map(|usage| usage.stored_with(HEAD_BYTES)).sum()
    }

    /// Returns about the next `bytes` of the stream; nothing after its end.
    pub fn read(&mut self, bytes: usize) -> Result<Vec<u8>, Fault> {
        let Self { view, walk: Some(walk), heads_sum } = self else { return Ok(Vec::new()) };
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
    /// The part of the stream that is not stored yet.
    rest: Vec<u8>,
    heads_sum: u32,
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
        Self { backend, rest: Vec::new(), heads_sum: 0 }
    }

    /// Takes the next part of the stream, of any length.
    pub fn write(&mut self, piece: &[u8], visit: &mut CopyVisitor<'_>) -> Result<(), Fault> {
        let Options { cache_bytes, step_bytes, .. } = self.backend.shared.home.options;
        let commit_bytes =
            length((cache_bytes / CACHE_PARTS).max(COMMIT_BYTES_MIN).min(step_bytes));
        for part in piece.chunks(commit_bytes) {
            self.rest.extend_from_slice(part);
            if self.rest.len() >= commit_bytes {
                self.store(visit)?;
            }
        }
        Ok(())
    }

    /// Returns the backend if the stream is complete.
    pub fn finish(mut self, visit: &mut CopyVisitor<'_>) -> Result<Backend, Fault> {
        self.store(visit)?;
        if self.rest.split_first() != Some((&END, &u64::from(self.heads_sum).to_le_bytes())) {
            return Err(self.invalid("is incomplete or damaged"));
        }
        let (engine, home) = (self.backend.engine(), &self.backend.shared.home);
        // This empty commit saves the allocator's state, which the earlier ones omit.
        engine.begin(&home.path)?.commit()?;
        self.backend.replace(View::open(engine, home)?);
        Ok(self.backend)
    }

    /// Commits the records that are complete.
    fn store(&mut self, visit: &mut CopyVisitor<'_>) -> Result<(), Fault> {
        let (engine, home) = (self.backend.engine(), &self.backend.shared.home);
        let (mut rest, mut received) = (&self.rest[..], Vec::new());
        while let Some(record) = self.next(&mut rest, engine.tables.len())? {
            self.heads_sum = crc32c::crc32c_append(self.heads_sum, record.head);
            received.push(record);
        }
        if received.is_empty() {
            return Ok(());
        }
        let (mut write, mut buffer) =
            (engine.begin(&home.path)?.without_quick_repair(), Vec::new());
        let damaged = || self.invalid("is damaged");
        for run in received.chunk_by(|left, right| left.table == right.table) {
            let (mut table, usage) =
                write.table(run[0].table.map_or(home.tables.len(), |id| id.0.into()))?;
            let failed = fault::<redb::Error>("write", &home.path);
            let cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded);
            let mut cursor = cursor.map_err(|error| failed(error.into()))?;
            for &Received { key, stored, .. } in run {
                let value = record::decode(key, stored).ok_or_else(damaged)?;
                match run[0].table {
                    Some(table) => visit(
                        table,
                        key,
                        value.original(&engine.dictionaries, &mut buffer).ok_or_else(damaged)?,
                    ),
                    None => engine
                        .use_dictionary(key, value, &home.path)
                        .map_err(|_invalid| damaged())?,
                }
                usage.add(key, value.len(), stored, value.dictionary());
                cursor.insert_before(key, stored).map_err(|error| match unordered(error) {
                    redb::Error::Corrupted(_) => self.invalid("is out of order"),
                    error => failed(error),
                })?;
            }
            cursor.close().map_err(|error| failed(error.into()))?;
        }
        write.commit()?;
        // An older view would keep the pages that each commit frees.
        self.backend.replace(View::open(engine, home)?);
        self.rest.drain(..self.rest.len() - rest.len());
        Ok(())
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
            return Err(self.invalid("is damaged"));
        }
        let Some((record, after)) = body.split_at_checked(key_len + stored_len) else {
            return Ok(None);
        };
        let head = &std::mem::replace(rest, after)[..HEAD_BYTES];
        let (key, stored) = record.split_at(key_len);
        Ok(Some(Received { head, table: number.checked_sub(1).map(TableId), key, stored }))
    }

    fn invalid(&self, what: &str) -> Fault {
        let (shared, what) = (&self.backend.shared, format!("the received database {what}"));
        let beside = shared.writer.lock().beside.clone();
        Fault::unusable(beside.as_ref().unwrap_or(&shared.home.path), what, REMEDY)
    }
}
