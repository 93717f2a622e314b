//! Visits all records of all tables, in steps. Each step may read another commit.

use std::ops::Bound;
use std::path::Path;

use redb::ReadTransaction;

use super::engine::{definition, fault};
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
        (transaction, path): (&ReadTransaction, &Path),
        tables: &[&str],
        bytes_max: u64,
        mut visit: impl FnMut(Visited<'_>) -> Result<usize, Fault>,
    ) -> Result<bool, Fault> {
        let mut bytes = 0;
        while let Some(name) = tables.get(self.table) {
            let table = transaction.open_table(definition(name)).map_err(fault("read", path))?;
            let start = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let pairs = table.range::<&[u8]>((start, Bound::Unbounded));
            for pair in pairs.map_err(fault("read", path))? {
                let (key, stored) = pair.map_err(fault("read", path))?;
                let (key, stored) = (key.value(), stored.value());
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
