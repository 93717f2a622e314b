//! Outlines: the changes of a long revision, without their records.
//!
//! A request of a few bytes can delete millions of keys, or write gigabytes again with
//! `ignore_value`. Such changes follow from what the store already has, so the tail keeps only a
//! description, from which their records are made when they are read.
//!
//! For example, `del /app/ --prefix` deletes a million keys at revision 9. The first few thousand
//! tombstones are ordinary entries. Each further 256 become one outline: "the next 256 keys from
//! `/app/0815` on that revision 9 has deleted". The key index knows which keys these are.
//!
//! No compaction can remove what an outline needs. One below the outline's revision keeps the state
//! before that revision, and a later one waits until the outline is committed and out of the tail.

use super::key_index::KeyIndex;
use super::range::decode;
use super::record::KeyValue;
use super::tail::Entry;
use crate::fault::Fault;
use crate::{Record, Revision};

/// Changes whose records are not in memory.
#[derive(Debug, Clone)]
pub(crate) enum Outline {
    Deletions(Deletions),
    KeptValue(KeptValue),
}

/// Deletions of ascending keys, with consecutive sub revisions.
#[derive(Debug, Clone)]
pub(crate) struct Deletions {
    pub(crate) first: Revision,
    pub(crate) last: Revision,
    pub(crate) first_key: Box<[u8]>,
}

/// A put that has kept the key's value.
#[derive(Debug, Clone)]
pub(crate) struct KeptValue {
    pub(crate) revision: Revision,
    /// The record that has the value.
    pub(crate) previous: Revision,
    pub(crate) created: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
    pub(crate) record_len: usize,
}

impl Deletions {
    /// Makes the tombstones.
    pub(crate) fn entries(&self, index: &KeyIndex) -> Vec<Entry> {
        let mut entries = Vec::new();
        index.deleted(&self.first_key, self.first..=self.last, |key, revision, previous| {
            let record = KeyValue::tombstone(key).encode();
            entries.push(Entry { revision, is_tombstone: true, previous: Some(previous), record });
        });
        let last = entries.last().map(|entry| entry.revision);
        assert_eq!(last, Some(self.last), "the index has all deletions that are in the tail");
        entries
    }
}

impl KeptValue {
    /// Makes the record from that of [`Self::previous`].
    pub(crate) fn record(&self, previous: &Record) -> Result<Record, Fault> {
        let KeyValue { key, value, .. } = decode(previous)?;
        let Self { revision, created: create_revision, version, lease, .. } = *self;
        let mod_revision = revision.main;
        Ok(KeyValue { key, create_revision, mod_revision, version, value, lease }.encode())
    }
}
