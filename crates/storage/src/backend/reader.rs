//! A consistent view of all tables.

use std::ops::{ControlFlow, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};

use super::engine::{Engine, Raw, definition, fault};
use super::pages::Link;
use super::record::{self, Value};
use super::{CopyReader, Home, TableId, Usage, resident};
use crate::fault::Fault;

/// All tables at one commit.
///
/// Opened once per commit and shared by all readers until the next, so that creating a reader only
/// takes a reference.
pub(super) struct View {
    // Invariant: dropped before the engine; tables of a closed engine cannot be read.
    tables: Vec<ReadOnlyTable<Raw, Raw>>,
    transaction: ReadTransaction,
    usage: Vec<Usage>,
    /// The roots of the list of tables and of each table, for [`Reader::get_resident`].
    root: Option<Link>,
    table_roots: Vec<OnceLock<Link>>,
    path: PathBuf,
    engine: Arc<Engine>,
    /// Held only to be counted.
    _counted: Arc<()>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("path", &self.path).finish_non_exhaustive()
    }
}

impl View {
    pub(super) fn open(engine: Arc<Engine>, home: &Home) -> Result<Self, Fault> {
        let Home { path, tables: names, views, .. } = home;
        let transaction = engine.read(path)?;
        let tables = names
            .iter()
            .map(|name| transaction.open_table(definition(name)).map_err(fault("read", path)));
        let tables = tables.collect::<Result<_, _>>()?;
        let usage = engine.usage.lock().clone();
        Ok(Self {
            tables,
            transaction,
            usage,
            root: engine.resident_root(),
            table_roots: vec![OnceLock::new(); names.len()],
            path: path.clone(),
            engine,
            _counted: Arc::clone(views),
        })
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Returns how much each table holds.
    pub(super) fn usage(&self) -> &[Usage] {
        &self.usage
    }

    /// Returns what a [`super::walk::Walk`] reads.
    pub(super) fn source(&self) -> (&ReadTransaction, &Path) {
        (&self.transaction, &self.path)
    }

    pub(super) fn fault(&self, error: impl Into<redb::Error>) -> Fault {
        self.engine.damage(&self.path).unwrap_or_else(|| fault("read", &self.path)(error))
    }

    fn mismatch(&self, table: TableId, key: &[u8]) -> Fault {
        record::mismatch(&self.path, self.engine.tables[usize::from(table.0)], key)
    }

    /// Checks a stored value.
    fn check<'a>(&self, table: TableId, key: &[u8], stored: &'a [u8]) -> Result<Value<'a>, Fault> {
        record::decode(key, stored).ok_or_else(|| self.mismatch(table, key))
    }

    /// Checks a stored value, and returns a copy of its original bytes.
    pub(super) fn value(&self, table: TableId, key: &[u8], stored: &[u8]) -> Result<Bytes, Fault> {
        self.original(table, key, self.check(table, key, stored)?)
    }

    fn original(&self, table: TableId, key: &[u8], value: Value<'_>) -> Result<Bytes, Fault> {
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
/// Space that later commits free stays in use while the reader exists, so drop it soon.
#[derive(Debug, Clone)]
pub struct Reader {
    view: Arc<View>,
}

impl Reader {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self { view }
    }

    /// Returns a copy of the value of `key`.
    pub fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let found = self.table(table).get(key).map_err(|e| self.view.fault(e))?;
        let Some(stored) = found else { return Ok(None) };
        self.view.value(table, key, stored.value()).map(Some)
    }

    /// Like [`Self::get`], without waiting for the disk. `None` says nothing about the key.
    pub fn get_resident(&self, table: TableId, key: &[u8]) -> Option<Bytes> {
        let View { engine, root, table_roots, .. } = &*self.view;
        let number = usize::from(table.0);
        let table_root = table_roots[number].get().or_else(|| {
            let name = engine.tables[number].as_bytes();
            let found = engine.branches.find(engine.file(), (*root)?, name, Link::of_table)?;
            Some(table_roots[number].get_or_init(|| found))
        })?;
        engine.branches.find(engine.file(), *table_root, key, |stored| {
            let value = record::decode(key, stored).filter(|it| it.len() <= resident::BYTES_MAX)?;
            self.view.original(table, key, value).ok()
        })
    }

    /// Returns the pair with the least key.
    pub fn first(&self, table: TableId) -> Result<Option<(Bytes, Bytes)>, Fault> {
        self.range(table, ..).next().transpose()
    }

    /// Returns the pair with the greatest key.
    pub fn last(&self, table: TableId) -> Result<Option<(Bytes, Bytes)>, Fault> {
        let found = self.table(table).last().map_err(|e| self.view.fault(e))?;
        let Some((key, stored)) = found else { return Ok(None) };
        let value = self.view.value(table, key.value(), stored.value())?;
        Ok(Some((Bytes::copy_from_slice(key.value()), value)))
    }

    /// Iterates over copies of the pairs in `range`, in key order. Holds the view until it is
    /// dropped. Ends after a fault.
    pub fn range<'k>(&self, table: TableId, range: impl RangeBounds<&'k [u8]>) -> Range {
        let (state, fault) = match self.table(table).range::<&[u8]>(range) {
            Ok(state) => (Some(state), None),
            Err(error) => (None, Some(self.view.fault(error))),
        };
        Range { state, fault, table, view: Arc::clone(&self.view) }
    }

    /// Calls `visit` with each pair in `range`, in key order and without copying, until it breaks.
    pub fn scan<'k>(
        &self,
        table: TableId,
        range: impl RangeBounds<&'k [u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let mut buffer = Vec::new();
        let pairs = self.table(table).range::<&[u8]>(range).map_err(|e| self.view.fault(e))?;
        for pair in pairs {
            let (key, stored) = pair.map_err(|e| self.view.fault(e))?;
            let value = self.view.check(table, key.value(), stored.value())?;
            let value = value.original(&self.view.engine.dictionaries, &mut buffer);
            let value = value.ok_or_else(|| self.view.mismatch(table, key.value()))?;
            if visit(key.value(), value).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns how much a table holds.
    pub fn usage(&self, table: TableId) -> Usage {
        self.view.usage[usize::from(table.0)].clone()
    }

    /// Begins a copy of everything for a [`super::CopyWriter`].
    pub fn copy(&self) -> CopyReader {
        CopyReader::new(Arc::clone(&self.view))
    }

    fn table(&self, table: TableId) -> &ReadOnlyTable<Raw, Raw> {
        &self.view.tables[usize::from(table.0)]
    }
}

/// Pairs in key order; made by [`Reader::range`].
pub struct Range {
    // Invariant: dropped before the view.
    state: Option<redb::Range<'static, Raw, Raw>>,
    fault: Option<Fault>,
    table: TableId,
    view: Arc<View>,
}

impl std::fmt::Debug for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Range").field("table", &self.table).finish_non_exhaustive()
    }
}

impl Iterator for Range {
    type Item = Result<(Bytes, Bytes), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(fault) = self.fault.take() {
            return Some(Err(fault));
        }
        let pair = self.state.as_mut()?.next()?;
        let result = pair.map_err(|e| self.view.fault(e)).and_then(|(key, stored)| {
            let value = self.view.value(self.table, key.value(), stored.value())?;
            Ok((Bytes::copy_from_slice(key.value()), value))
        });
        if result.is_err() {
            self.state = None;
        }
        Some(result)
    }
}
