//! How much a table holds.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};

use super::record::{self, SUM_BYTES, Value};

/// Bytes per record in the engine's leaf pages: the ends of key and value.
const LEAF_ENTRY_BYTES: u64 = 8;

/// The number and size of the records of a table.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Usage {
    /// The number of records.
    pub records: u64,
    /// The length of their keys and values.
    pub bytes: u64,
    /// The same after compression.
    stored_bytes: u64,
    /// The number of records that need each dictionary. Invariant: none is 0.
    by_dictionary: BTreeMap<u8, u64>,
    /// The largest footprint that the table has had in this file. `u64::MAX` if an earlier release has not saved it.
    footprint_max: u64,
}

impl Usage {
    /// Counts a record whose value of `len` bytes is `stored` with `dictionary`.
    pub(super) fn add(&mut self, key: &[u8], len: usize, stored: &[u8], dictionary: Option<u8>) {
        self.records += 1;
        self.bytes += (key.len() + len) as u64;
        self.stored_bytes += (key.len() + stored.len() - SUM_BYTES) as u64;
        if let Some(number) = dictionary {
            *self.by_dictionary.entry(number).or_default() += 1;
        }
        self.footprint_max = self.footprint_max.max(self.footprint());
    }

    /// Counts a record that was removed.
    pub(super) fn remove(&mut self, key: &[u8], stored: &[u8]) {
        let (stored_len, value) =
            (stored.len().saturating_sub(SUM_BYTES), record::decode(key, stored));
        let len = value.map_or(stored_len, |value| value.len());
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub((key.len() + len) as u64);
        self.stored_bytes = self.stored_bytes.saturating_sub((key.len() + stored_len) as u64);
        if let Some(number) = value.and_then(Value::dictionary)
            && let Some(count) = self.by_dictionary.remove(&number).filter(|count| *count > 1)
        {
            self.by_dictionary.insert(number, count - 1);
        }
    }

    /// Returns the dictionaries that the records need.
    pub(super) fn dictionaries(&self) -> impl Iterator<Item = u8> {
        self.by_dictionary.keys().copied()
    }

    /// Returns how many bytes of the file the records would need without compression, and without their share of branch
    /// pages and of free space in pages.
    pub(super) fn footprint(&self) -> u64 {
        self.bytes + self.records * (SUM_BYTES as u64 + LEAF_ENTRY_BYTES)
    }

    /// Returns the largest [`Self::footprint`] in this file, or `u64::MAX` if that is not known.
    pub(super) fn footprint_max(&self) -> u64 {
        self.footprint_max
    }

    /// Notes that the table may have been larger before its records were counted.
    pub(super) fn forget_footprint_max(&mut self) {
        self.footprint_max = u64::MAX;
    }

    /// Returns the length of the stored records if each has a head of `head_bytes`.
    pub(super) fn stored_with(&self, head_bytes: usize) -> u64 {
        self.stored_bytes + self.records * (head_bytes + SUM_BYTES) as u64
    }

    /// Returns what compression saves.
    pub(super) fn saved(&self) -> u64 {
        self.bytes.saturating_sub(self.stored_bytes)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        let dictionaries = self.by_dictionary.len() as u64;
        for number in [self.records, self.bytes, self.stored_bytes, dictionaries] {
            encoded.put_u64_le(number);
        }
        for (number, count) in &self.by_dictionary {
            encoded.put_u8(*number);
            encoded.put_u64_le(*count);
        }
        encoded.put_u64_le(self.footprint_max);
        encoded
    }

    /// Returns `None` for the shorter value of an earlier release. That one ignores the dictionaries here, and writes the
    /// value without them whenever it opens the file, so they are never out of date.
    pub(super) fn decode(mut encoded: &[u8]) -> Option<Self> {
        let mut next = || encoded.try_get_u64_le().ok();
        let (records, bytes, stored_bytes, dictionaries) = (next()?, next()?, next()?, next()?);
        let pair = |_| Some((encoded.try_get_u8().ok()?, encoded.try_get_u64_le().ok()?));
        let by_dictionary = (0..dictionaries).map(pair).collect::<Option<_>>()?;
        let footprint_max = encoded.try_get_u64_le().unwrap_or(u64::MAX);
        Some(Self { records, bytes, stored_bytes, by_dictionary, footprint_max })
    }
}
