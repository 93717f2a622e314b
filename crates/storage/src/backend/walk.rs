//! Visits all records of all tables, in steps. Each step may read another commit.

use std::ops::Bound;
use std::path::Path;

use super::cursor::{Cursor, Source, Stored};
use super::engine::fault;
use super::record::{self, Value};
use crate::fault::Fault;

/// A position in the sequence of all records of some tables.
#[derive(Debug, Default)]
pub(super) struct Walk {
    table: usize,
    /// The last key passed in this table.
    after: Option<Vec<u8>>,
}

/// A record whose checksum is right.
#[derive(Debug, Clone, Copy)]
pub(super) struct Visited<'a> {
    pub(super) table: usize,
    pub(super) key: &'a [u8],
    pub(super) stored: &'a [u8],
    pub(super) value: Value<'a>,
}

impl Walk {
    /// Returns whether the position is after `key`.
    pub(super) fn has_passed(&self, table: usize, key: &[u8]) -> bool {
        (table, Some(key)) <= (self.table, self.after.as_deref())
    }

    /// Passes the next records to `visit`, until the bytes that it returns add up to `bytes_max`. Returns whether the walk
    /// has ended.
    pub(super) fn step(
        &mut self,
        (source, path): (Source<'_>, &Path),
        tables: &[&str],
        bytes_max: u64,
        mut visit: impl FnMut(Visited<'_>) -> Result<usize, Fault>,
    ) -> Result<bool, Fault> {
        let (mut bytes, failed) = (0, fault::<std::io::Error>("read", path));
        while let Some(name) = tables.get(self.table) {
            let mut cursor = Cursor::new(source.root_of(name).map_err(&failed)?);
            let start = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            cursor.seek(source, start).map_err(&failed)?;
            while let Some(Stored { key, stored }) = cursor.next(source).map_err(&failed)? {
                let value =
                    record::decode(key, stored).ok_or_else(|| record::mismatch(path, name, key))?;
                bytes += visit(Visited { table: self.table, key, stored, value })? as u64;
                if bytes >= bytes_max {
                    self.after = Some(key.to_vec());
                    return Ok(false);
                }
            }
            *self = Self { table: self.table + 1, after: None };
        }
        Ok(true)
    }
}

impl Visited<'_> {
    /// Returns how many bytes were read for it.
    pub(super) fn stored_bytes(&self) -> usize {
        self.key.len() + self.stored.len()
    }
}
