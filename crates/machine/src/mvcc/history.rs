//! Reads changes in revision order, in bounded pieces, from engine and tail.
//!
//! The tail holds all changes from its first revision on, the engine the earlier ones. A record
//! leaves the tail only when it is durable, so an engine view opened after looking at the tail has
//! everything that the tail did not have.

use std::ops::{Bound, ControlFlow};

use storage::backend;

use super::outline::Outline;
use super::shared::{SharedStore, State, Values};
use super::tail::{Entry, Slot};
use crate::fault::{Fault, ReadError};
use crate::{Record, Revision, schema};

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

/// Takes the revision of a change in the engine, whether that is a tombstone, and its record.
pub(crate) type StoredVisitor<'a> = dyn FnMut(Revision, bool, &[u8]) + 'a;

/// Counts changes until a bound is reached. A piece holds at least one change.
#[derive(Debug)]
struct Collector {
    /// What is left of them.
    bounds: Bounds,
    /// The changes from the tail.
    entries: Vec<Entry>,
    last: Option<Revision>,
}

impl Collector {
    /// Adds a change; returns whether the piece is full.
    fn push(&mut self, entry: Entry) -> bool {
        let is_full = self.count(entry.revision, &entry.record);
        self.entries.push(entry);
        is_full
    }

    fn count(&mut self, revision: Revision, record: &[u8]) -> bool {
        let Bounds { records_max, bytes_max } = &mut self.bounds;
        *records_max = records_max.saturating_sub(1);
        *bytes_max = bytes_max.saturating_sub(record.len());
        self.last = Some(revision);
        *records_max == 0 || *bytes_max == 0
    }

    /// Returns the piece; if it is not full, the next one begins at `rest`.
    fn finish(self, is_full: bool, rest: Option<Revision>) -> Piece {
        let after = self.last.map(|last| last.next());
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
    let mut entries = Vec::new();
    let piece = lend_piece(shared, from, until, bounds, &mut |revision, is_tombstone, record| {
        let record = Record::copy_from_slice(record);
        entries.push(Entry { revision, is_tombstone, previous: None, record });
    })?;
    Ok(if entries.is_empty() { piece } else { Piece { entries, ..piece } })
}

/// Like [`piece`], but lends the changes in the engine to `visit`, and returns only those in the
/// tail. No piece has both.
pub(crate) fn lend_piece(
    shared: &SharedStore,
    from: Revision,
    until: i64,
    bounds: Bounds,
    visit: &mut StoredVisitor<'_>,
) -> Result<Piece, ReadError> {
    let mut collector = Collector { bounds, entries: Vec::new(), last: None };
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
        let read = read_engine(&retained.engine, from, until, boundary, &mut collector, visit);
        shared.retention.checked(&retained, read)?
    } else {
        read_engine(&engine, from, until, boundary, &mut collector, visit)?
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
    visit: &mut StoredVisitor<'_>,
) -> Result<bool, ReadError> {
    let start = schema::revision_bytes(from);
    let end = boundary.unwrap_or_else(|| Revision::new(until.saturating_add(1), 0));
    let end = schema::revision_bytes(end);
    let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
    let mut is_full = Ok(false);
    engine.scan(schema::KEY, range, |key, record| {
        is_full = decode_key(key).map(|(revision, is_tombstone)| {
            visit(revision, is_tombstone, record);
            collector.count(revision, record)
        });
        if matches!(is_full, Ok(false)) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(is_full?)
}

/// Decodes the key of a stored record.
pub(crate) fn decode_key(key: &[u8]) -> Result<(Revision, bool), Fault> {
    schema::decode_record_key(key)
        .ok_or_else(|| Fault::backend(schema::KEY, format!("key {key:02x?} is no revision")))
}
