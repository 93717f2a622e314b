//! The interface for reading history.

use super::Event;
use crate::{Pin, ReadError, Record, Revision};

/// Bounds of one read. At least one event is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryBounds {
    /// Number of events.
    pub events_max: usize,
    /// Approximate size of the records.
    pub bytes_max: usize,
}

/// The result of one read, which may end within a main revision.
#[derive(Debug)]
pub struct HistoryPiece {
    /// All events from the requested position up to `next`.
    pub events: Vec<Event>,
    /// Where the next read begins.
    pub next: Revision,
}

/// The store as the watch hub uses it. Implemented by [`crate::Reader`], by the proxy, and in tests
/// by a simple model.
pub trait History {
    /// Returns the current revision.
    fn current(&self) -> i64;

    /// Returns the compacted revision; −1 before the first compaction.
    fn compacted(&self) -> i64;

    /// Pins `revision`; `None` if this history retains nothing beyond a compaction.
    fn pin(&self, _revision: i64) -> Option<Pin> {
        None
    }

    /// Returns the oldest revision that the holder of a pin can read.
    fn retained(&self) -> i64 {
        self.compacted()
    }

    /// Reads events from `from` up to main revision `to`, within `bounds`. May read the disk.
    /// Refused as compacted if `from` is below [`Self::retained`], which the caller has to check
    /// again after the read.
    fn read(
        &self,
        from: Revision,
        to: i64,
        bounds: HistoryBounds,
    ) -> Result<HistoryPiece, ReadError>;

    /// Returns a main revision, at least `from`, before which `key` has no change from `from` on.
    /// It may be beyond the current one, and then holds up to that.
    fn next_change(&self, _key: &[u8], from: i64) -> i64 {
        from
    }

    /// Visits the changes of the keys from `start` on, by key, while `visit` returns true. Returns
    /// false if this history has no index, or that may lack a change from `from` on.
    fn changes(
        &self,
        _start: &[u8],
        _from: Revision,
        _visit: &mut dyn FnMut(&[u8], Revision) -> bool,
    ) -> bool {
        false
    }

    /// Reads the record that `key` had at main revision `main − 1`; `None` if it did not exist or
    /// is not retained. May read the disk.
    fn before(&self, key: &[u8], main: i64) -> Result<Option<Record>, ReadError>;

    /// Returns the record at `revision` if it is in memory.
    fn resident(&self, revision: Revision) -> Option<Record>;

    /// Returns the record at `revision` if it can be read without waiting for the disk.
    fn in_page_cache(&self, _revision: Revision) -> Option<Record> {
        None
    }
}
