//! Reads changes in revision order, in bounded pieces, from engine and tail.
//!
//! The tail holds all changes from its first revision on, the engine the earlier ones. A record
//! leaves the tail only when it is durable, so an engine view opened after looking at the tail has
//! everything that the tail did not have.

use std::ops::Bound;

use storage::backend;

use super::outline::Outline;
use super::shared::{SharedStore, State, Values};
use super::tail::{Entry, Slot};
use crate::fault::{Fault, ReadError};
use crate::{Revision, schema};

/// Outlines of deletions that are read while the lock is held once.
const OUTLINES_MAX: usize = 4;

/// The bounds of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) records_max: usize,
    pub(crate) bytes_max: usize,
}

/// Some changes.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) entries: Vec<Entry>,
    /// The beginning of the next piece; `None` if there are no more changes up to the requested
    /// revision.
    pub(crate) next: Option<Revision>,
}

/// Collects until a bound is reached. A piece holds at least one change.
#[derive(Debug)]
struct Collector {
    bounds: Bounds,
    entries: Vec<Entry>,
    bytes: usize,
}

impl Collector {
    /// Adds a change; returns whether the piece is full.
    fn push(&mut self, entry: Entry) -> bool {
        self.bytes += entry.record.len();
        self.entries.push(entry);
        self.entries.len() >= self.bounds.records_max || self.bytes >= self.bounds.bytes_max
    }

    /// Returns the piece; if it is not full, the next one begins at `rest`.
    fn finish(self, is_full: bool, rest: Option<Revision>) -> Piece {
        let after = self.entries.last().map(|last| last.revision.next());
        Piece { entries: self.entries, next: if is_full { after } else { rest } }
    }
}

/// Reads changes from `from` up to and including main revision `until`. Records below the oldest
/// retained revision, as of after the call, may be missing.
pub(crate) fn piece(
    shared: &SharedStore,
    from: Revision,
    until: i64,
    bounds: Bounds,
) -> Result<Piece, ReadError> {
    let mut collector = Collector { bounds, entries: Vec::new(), bytes: 0 };
    let mut boundary = {
        let state = shared.state.read();
        match state.tail.first() {
            Some(first) if first <= from => match read_tail(&state, from, until, &mut collector) {
                Stop::End => return Ok(collector.finish(false, None)),
                Stop::Full => return Ok(collector.finish(true, None)),
                Stop::KeptValue { revision, previous } => {
                    drop(state);
                    let record = Values::new(shared)
                        .fetch_once(revision, Revision::end_of(revision.main))?;
                    let previous = Some(previous);
                    collector.push(Entry { revision, is_tombstone: false, previous, record });
                    return Ok(collector.finish(true, None));
                }
            },
            first => first.filter(|first| first.main <= until),
        }
    };
    let engine = shared.backend.reader()?;
    let is_full = if let Some(retained) = shared.retention.view_after(from) {
        // The view may lack the changes after its compaction.
        if retained.revision < until {
            boundary = Some(Revision::new(retained.revision + 1, 0));
        }
        let read = read_engine(&retained.engine, from, until, boundary, &mut collector);
        shared.retention.checked(&retained, read)?
    } else {
        read_engine(&engine, from, until, boundary, &mut collector)?
    };
    Ok(collector.finish(is_full, boundary))
}

/// Why [`read_tail`] has stopped.
enum Stop {
    End,
    Full,
    /// The next record needs a value from the disk, which must not be read under the lock.
    KeptValue {
        revision: Revision,
        previous: Revision,
    },
}

fn read_tail(state: &State, from: Revision, until: i64, collector: &mut Collector) -> Stop {
    let mut outlines = 0;
    for slot in state.tail.iter_from(from).take_while(|slot| slot.last().main <= until) {
        let is_full = match slot {
            Slot::Whole(entry) => collector.push(entry.clone()),
            Slot::Outlined(outline) => match &**outline {
                Outline::KeptValue(kept) => {
                    return Stop::KeptValue { revision: kept.revision, previous: kept.previous };
                }
                Outline::Deletions(deletions) => {
                    let mut entries = deletions.entries(&state.index).into_iter();
                    outlines += 1;
                    entries.any(|entry| entry.revision >= from && collector.push(entry))
                        || outlines == OUTLINES_MAX
                }
            },
        };
        if is_full {
            return Stop::Full;
        }
    }
    Stop::End
}

fn read_engine(
    engine: &backend::Reader,
    from: Revision,
    until: i64,
    boundary: Option<Revision>,
    collector: &mut Collector,
) -> Result<bool, ReadError> {
    let start = schema::revision_bytes(from);
    let end = boundary.unwrap_or_else(|| Revision::new(until.saturating_add(1), 0));
    let end = schema::revision_bytes(end);
    let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
    for pair in engine.range(schema::KEY, range) {
        let (key, value) = pair?;
        let (revision, is_tombstone) = decode_key(&key)?;
        let record = value;
        if collector.push(Entry { revision, is_tombstone, previous: None, record }) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Decodes the key of a stored record.
pub(crate) fn decode_key(key: &[u8]) -> Result<(Revision, bool), Fault> {
    schema::decode_record_key(key)
        .ok_or_else(|| Fault::backend(schema::KEY, format!("key {key:02x?} is no revision")))
}
