//! How much a table holds.

use bytes::{Buf as _, BufMut as _};

use super::record::{self, SUM_BYTES};

/// Bytes per record in the engine's leaf pages: the ends of key and value.
const LEAF_ENTRY_BYTES: u64 = 8;

/// The number and size of the records of a table.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The number of records.
    pub records: u64,
    /// The length of their keys and values.
    pub bytes: u64,
    /// The same after compression.
    stored_bytes: u64,
}

impl Usage {
    /// Counts a record whose value of `len` bytes is `stored`.
    pub(super) fn add(&mut self, key: &[u8], len: usize, stored: &[u8]) {
        self.records += 1;
        self.bytes += (key.len() + len) as u64;
        self.stored_bytes += (key.len() + stored.len() - SUM_BYTES) as u64;
    }

    /// Counts a record that was removed.
    pub(super) fn remove(&mut self, key: &[u8], stored: &[u8]) {
        let stored_len = stored.len().saturating_sub(SUM_BYTES);
        let len = record::decode(key, stored).map_or(stored_len, |value| value.len());
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub((key.len() + len) as u64);
        self.stored_bytes = self.stored_bytes.saturating_sub((key.len() + stored_len) as u64);
    }

    /// Returns how many bytes of the file the records would need without compression, and without their share of branch
    /// pages and of free space in pages.
    pub(super) fn footprint(&self) -> u64 {
        self.bytes + self.records * (SUM_BYTES as u64 + LEAF_ENTRY_BYTES)
    }

    /// Returns what compression saves.
    pub(super) fn saved(&self) -> u64 {
        self.bytes.saturating_sub(self.stored_bytes)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        for number in [self.records, self.bytes, self.stored_bytes] {
            encoded.put_u64_le(number);
        }
        encoded
    }

    pub(super) fn decode(mut encoded: &[u8]) -> Option<Self> {
        let mut next = || encoded.try_get_u64_le().ok();
        Some(Self { records: next()?, bytes: next()?, stored_bytes: next()? })
    }
}
