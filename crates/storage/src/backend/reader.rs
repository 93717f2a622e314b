//! A consistent view of all tables.

use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use redb::ReadTransaction;

use super::cursor::{Cursor, Source, Stored};
use super::engine::{Engine, fault};
use super::expiry::ViewHandle;
use super::pages::Link;
use super::record::{self, Value};
use super::{CopyReader, Home, TableId, Usage, resident};
use crate::fault::Fault;

/// All tables at one commit.
///
/// Opened once per commit and shared by all readers until the next, so that creating a reader only
/// takes a reference.
pub(super) struct View {
    /// Keeps the engine from reusing these pages. Invariant: dropped before the engine.
    _transaction: ReadTransaction,
    /// The root of the list of tables.
    root: Link,
    /// The root of each table, once it was needed; `None` for an empty table.
    table_roots: Vec<OnceLock<Option<Link>>>,
    path: PathBuf,
    engine: Arc<Engine>,
    /// What was written to the file before this commit's end.
    written_bytes: u64,
    /// Held only to be counted.
    _counted: Arc<()>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("path", &self.path).finish_non_exhaustive()
    }
}

impl View {
    /// Opens the last commit. No commit may run meanwhile.
    pub(super) fn open(engine: Arc<Engine>, home: &Home) -> Result<Self, Fault> {
        let Home { path, tables, views, .. } = home;
        Ok(Self {
            _transaction: engine.read(path)?,
            root: engine.tables_root(path)?,
            table_roots: vec![OnceLock::new(); tables.len()],
            path: path.clone(),
            written_bytes: engine.file().written_bytes(),
            engine,
            _counted: Arc::clone(views),
        })
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Returns at most by how much the file has grown because of this view. A file that a
    /// defragmentation has replaced grows no more.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.engine.file().written_bytes() - self.written_bytes
    }

    /// Returns what a [`super::walk::Walk`] reads.
    pub(super) fn source(&self) -> (Source<'_>, &Path) {
        (self.pages(), &self.path)
    }

    fn pages(&self) -> Source<'_> {
        self.engine.source(self.root)
    }

    fn cursor(&self, table: TableId) -> Result<Cursor, Fault> {
        self.engine.damage(&self.path).map_or(Ok(()), Err)?;
        let known = &self.table_roots[usize::from(table.0)];
        if let Some(root) = known.get() {
            return Ok(Cursor::new(*root));
        }
        let root = self.pages().root_of(self.name(table)).map_err(|error| self.fault(error))?;
        Ok(Cursor::new(*known.get_or_init(|| root)))
    }

    fn name(&self, table: TableId) -> &'static str {
        self.engine.tables[usize::from(table.0)]
    }

    fn fault(&self, error: io::Error) -> Fault {
        self.engine.damage(&self.path).unwrap_or_else(|| fault("read", &self.path)(error))
    }

    fn mismatch(&self, table: TableId, key: &[u8]) -> Fault {
        record::mismatch(&self.path, self.name(table), key)
    }

    fn get_resident(&self, table: TableId, key: &[u8]) -> Option<Bytes> {
        let Self { engine, root, table_roots, .. } = self;
        let known = &table_roots[usize::from(table.0)];
        let table_root = known.get().or_else(|| {
            let name = self.name(table).as_bytes();
            let found = engine.branches.find(engine.file(), *root, name, Link::of_table)?;
            Some(known.get_or_init(|| Some(found)))
        })?;
        engine.branches.find(engine.file(), (*table_root)?, key, |stored| {
            let value = record::decode(key, stored).filter(|it| it.len() <= resident::BYTES_MAX)?;
            self.original(table, key, value).ok()
        })
    }

    /// Checks a stored value.
    fn check<'a>(&self, table: TableId, key: &[u8], stored: &'a [u8]) -> Result<Value<'a>, Fault> {
        record::decode(key, stored).ok_or_else(|| self.mismatch(table, key))
    }

    /// Checks a stored record, and returns a copy of its key and its original value.
    fn pair(&self, table: TableId, record: Stored<'_>) -> Result<(Bytes, Bytes), Fault> {
        let value = self.original(table, record.key, self.check(table, record.key, record.stored)?);
        Ok((Bytes::copy_from_slice(record.key), value?))
    }

    /// Returns a copy of the original bytes of a checked value.
    pub(super) fn original(
        &self,
        table: TableId,
        key: &[u8],
        value: Value<'_>,
    ) -> Result<Bytes, Fault> {
        let mut buffer = Vec::new();
        if let Value::Plain(value) = value {
            return Ok(Bytes::copy_from_slice(value));
        }
        value
            .original(&self.engine.dictionaries, &mut buffer)
            .ok_or_else(|| self.mismatch(table, key))?;
        Ok(buffer.into())
    }
}

/// A consistent view of all tables at one commit. Any number of threads may use it.
///
/// Space that later commits free stays in use while the reader exists. If that threatens to fill
/// the disk, its reads fail with [`Fault::Expired`].
#[derive(Debug, Clone)]
pub struct Reader {
    view: Arc<ViewHandle>,
    usage: Arc<[Usage]>,
}

impl Reader {
    pub(super) fn new(view: Arc<ViewHandle>, usage: Arc<[Usage]>) -> Self {
        Self { view, usage }
    }

    /// Returns whether all reads fail with [`Fault::Expired`].
    pub fn has_expired(&self) -> bool {
        self.view.has_expired()
    }

    /// Returns a copy of the value of `key`.
    pub fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.finder(table)?.get(key)
    }

    /// Returns a faster way to get many values of a table.
    pub fn finder(&self, table: TableId) -> Result<Finder, Fault> {
        let cursor = self.view.with(|view| view.cursor(table))?;
        Ok(Finder { cursor, table, view: Arc::clone(&self.view) })
    }

    /// Like [`Self::get`], without waiting for the disk. `None` says nothing about the key.
    pub fn get_resident(&self, table: TableId, key: &[u8]) -> Option<Bytes> {
        self.view.with(|view| Ok(view.get_resident(table, key))).ok()?
    }

    /// Returns the pair with the least key.
    pub fn first(&self, table: TableId) -> Result<Option<(Bytes, Bytes)>, Fault> {
        self.range(table, ..).next().transpose()
    }

    /// Returns the pair with the greatest key.
    pub fn last(&self, table: TableId) -> Result<Option<(Bytes, Bytes)>, Fault> {
        self.view.with(|view| {
            let mut cursor = view.cursor(table)?;
            let found = cursor.last(view.pages()).map_err(|error| view.fault(error))?;
            found.map(|record| view.pair(table, record)).transpose()
        })
    }

    /// Iterates over copies of the pairs in `range`, in key order. Holds the view until it is
    /// dropped. Ends after a fault.
    pub fn range<'k>(&self, table: TableId, range: impl RangeBounds<&'k [u8]>) -> Range {
        let span = self.view.with(|view| Span::new(view, table, range));
        Range { state: Some(span), table, view: Arc::clone(&self.view) }
    }

    /// Calls `visit` with each pair in `range`, in key order and without copying, until it breaks.
    /// The view cannot expire meanwhile.
    pub fn scan<'k>(
        &self,
        table: TableId,
        range: impl RangeBounds<&'k [u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        self.view.with(|view| {
            let (mut span, mut buffer) = (Span::new(view, table, range)?, Vec::new());
            while let Some(Stored { key, stored }) = span.next(view)? {
                let value = view.check(table, key, stored)?;
                let value = value.original(&view.engine.dictionaries, &mut buffer);
                if visit(key, value.ok_or_else(|| view.mismatch(table, key))?).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Returns how much a table holds.
    pub fn usage(&self, table: TableId) -> Usage {
        self.usage[usize::from(table.0)].clone()
    }

    /// Begins a copy of everything for a [`super::CopyWriter`].
    pub fn copy(&self) -> CopyReader {
        CopyReader::new(Arc::clone(&self.view), &self.usage)
    }
}

/// Gets values of one table; made by [`Reader::finder`]. Ascending keys are fastest.
#[derive(Debug)]
pub struct Finder {
    cursor: Cursor,
    table: TableId,
    view: Arc<ViewHandle>,
}

impl Finder {
    /// Returns a copy of the value of `key`.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let Self { cursor, table, view } = self;
        view.with(|view| {
            let stored = cursor.find(view.pages(), key).map_err(|error| view.fault(error))?;
            let original = |stored| view.original(*table, key, view.check(*table, key, stored)?);
            stored.map(original).transpose()
        })
    }
}

/// The stored records between two bounds.
#[derive(Debug)]
struct Span {
    cursor: Cursor,
    end: Bound<Vec<u8>>,
}

impl Span {
    fn new<'k>(
        view: &View,
        table: TableId,
        range: impl RangeBounds<&'k [u8]>,
    ) -> Result<Self, Fault> {
        let mut cursor = view.cursor(table)?;
        let start = range.start_bound().cloned();
        cursor.seek(view.pages(), start).map_err(|error| view.fault(error))?;
        Ok(Self { cursor, end: range.end_bound().map(|end| end.to_vec()) })
    }

    fn next(&mut self, view: &View) -> Result<Option<Stored<'_>>, Fault> {
        let record = self.cursor.next(view.pages()).map_err(|error| view.fault(error))?;
        Ok(record.filter(|record| match &self.end {
            Bound::Included(end) => record.key <= &end[..],
            Bound::Excluded(end) => record.key < &end[..],
            Bound::Unbounded => true,
        }))
    }
}

/// Pairs in key order; made by [`Reader::range`].
#[derive(Debug)]
pub struct Range {
    /// `None` after the end.
    state: Option<Result<Span, Fault>>,
    table: TableId,
    view: Arc<ViewHandle>,
}

impl Iterator for Range {
    type Item = Result<(Bytes, Bytes), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        let pair = match self.state.as_mut()? {
            Ok(span) => {
                let next =
                    |view: &View| span.next(view)?.map(|it| view.pair(self.table, it)).transpose();
                self.view.with(next).transpose()
            }
            Err(fault) => Some(Err(fault.clone())),
        };
        if !matches!(pair, Some(Ok(_))) {
            self.state = None;
        }
        pair
    }
}
