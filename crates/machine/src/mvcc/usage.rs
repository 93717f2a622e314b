//! Reads how much space each key takes, with its history, in key order and in steps.
//!
//! The index knows revisions and no sizes, so every record is read, past the value cache. No view is held between steps: a
//! compaction may remove records meanwhile, which then do not count.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::shared::{CHUNK_KEYS, SharedStore};
use super::store::stored_bytes;
use crate::{Revision, schema};

/// Bytes of keys that are copied while the lock is held.
const CHUNK_BYTES: usize = 64 << 10;

/// The records of one key. Bytes are those that the quota counts.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct KeyUsage {
    /// The current version; 0 if the key is deleted.
    pub live_bytes: u64,
    /// The number of earlier versions and deletions.
    pub old_revisions: u64,
    /// Their size.
    pub old_bytes: u64,
}

/// A walk over the keys with a prefix, as of the revision at its beginning.
#[derive(Debug)]
pub struct UsageWalk {
    shared: Arc<SharedStore>,
    prefix: Vec<u8>,
    revision: i64,
    finished_compaction: i64,
    /// The last change that was counted, and the sums of its key so far.
    key: Vec<u8>,
    after: Revision,
    usage: KeyUsage,
}

struct Change {
    key: Vec<u8>,
    revision: Revision,
    is_tombstone: bool,
    /// Known if the record is in the tail.
    bytes: Option<u64>,
}

impl UsageWalk {
    pub(crate) fn new(shared: Arc<SharedStore>, prefix: &[u8]) -> Self {
        let (revision, finished_compaction) = (shared.current(), shared.finished_compaction());
        // The empty record of a revision bump is no key.
        let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
        let (after, usage) = Default::default();
        Self { shared, prefix: prefix.to_vec(), revision, finished_compaction, key, after, usage }
    }

    /// Returns the revision that the sums are of.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns whether a compaction has been at work since the walk began.
    pub fn is_partial(&self) -> bool {
        self.shared.compacted() > self.finished_compaction
    }

    /// Reads some records, and calls `visit` for each key that is complete. Returns whether the walk has ended.
    pub fn step(&mut self, visit: &mut dyn FnMut(&[u8], KeyUsage)) -> Result<bool, storage::Fault> {
        let changes = self.next_changes();
        if changes.is_empty() {
            self.end_key(visit);
            return Ok(true);
        }
        // After the look at the tail, so that it has all records that were not there.
        let engine = self.shared.backend.reader()?;
        for Change { key, revision, is_tombstone, mut bytes } in changes {
            if key != self.key {
                self.end_key(visit);
                self.key = key;
            }
            if revision.main > self.revision {
                // Skips the rest of a key that is written faster than it is read.
                self.after = Revision::end_of(i64::MAX);
                continue;
            }
            self.after = revision;
            if bytes.is_none() {
                let record =
                    engine.get(schema::KEY, &schema::record_key(revision, is_tombstone))?;
                bytes = record.map(|record| stored_bytes(record.len(), is_tombstone));
            }
            self.usage.add(bytes.unwrap_or(0), is_tombstone);
        }
        Ok(false)
    }

    fn next_changes(&self) -> Vec<Change> {
        let (mut changes, mut copied) = (Vec::with_capacity(CHUNK_KEYS), 0);
        let state = self.shared.state.read();
        state.index.changes((&self.key, self.after), &mut |key, revision, is_tombstone| {
            if changes.len() == CHUNK_KEYS || copied > CHUNK_BYTES || !key.starts_with(&self.prefix)
            {
                return ControlFlow::Break(());
            }
            let bytes =
                state.tail.record_len(key, revision).map(|it| stored_bytes(it, is_tombstone));
            changes.push(Change { key: key.to_vec(), revision, is_tombstone, bytes });
            copied += key.len();
            ControlFlow::Continue(())
        });
        changes
    }

    fn end_key(&mut self, visit: &mut dyn FnMut(&[u8], KeyUsage)) {
        let usage = std::mem::take(&mut self.usage);
        if usage != KeyUsage::default() {
            visit(&self.key, usage);
        }
    }
}

impl KeyUsage {
    /// Adds the key's next record.
    fn add(&mut self, bytes: u64, is_tombstone: bool) {
        let (live, dead) = if is_tombstone { (0, bytes) } else { (bytes, 0) };
        for old in [std::mem::replace(&mut self.live_bytes, live), dead] {
            self.old_revisions += u64::from(old > 0);
            self.old_bytes += old;
        }
    }
}
