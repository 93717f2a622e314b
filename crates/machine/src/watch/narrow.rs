//! Takes the revisions of narrow watchers from the key index, so that no other record is read.
//!
//! For example, a watcher of 50 keys resumes 30,000 revisions ago, of which 300 concern it. A scan
//! would decompress all 30,000 records, only to learn their keys.

use super::span::Span;
use super::{History, HistoryBounds, HistoryPiece};
use crate::{ReadError, Revision};

/// Changes in the key index that one piece may look at. That takes a twentieth of a piece's scan.
const VISITS_MAX: usize = 32 << 10;
/// One read. Its rest is dropped if the piece ends within it.
const READ: HistoryBounds = HistoryBounds { events_max: 250, bytes_max: 256 << 10 };
const ONE: HistoryBounds = HistoryBounds { events_max: 1, bytes_max: 0 };

/// The changes that some watchers need, newest first.
#[derive(Debug)]
pub(super) struct Listed(Vec<Revision>);

impl Listed {
    /// Lists the changes of each span from its position on, up to main revision `to`. Returns
    /// `None` if the spans have too many.
    pub(super) fn new<'a>(
        spans: impl Iterator<Item = (&'a Span, Revision)>,
        to: i64,
        history: &impl History,
    ) -> Option<Self> {
        let (mut revisions, mut visits) = (Vec::new(), 0);
        for (span, from) in spans {
            let mut is_whole = true;
            let is_listed = history.changes(span.start(), from, &mut |key, revision| {
                let is_inside = span.contains(key);
                if is_inside && from <= revision && revision.main <= to {
                    revisions.push(revision);
                }
                visits += 1;
                is_whole = visits <= VISITS_MAX;
                is_inside && is_whole
            });
            if !is_listed || !is_whole {
                return None;
            }
        }
        revisions.sort_unstable_by(|a, b| b.cmp(a));
        revisions.dedup();
        Some(Self(revisions))
    }

    /// Like [`History::read`], but leaves out the events that are not listed.
    pub(super) fn read(
        &mut self,
        to: i64,
        history: &impl History,
    ) -> Result<HistoryPiece, ReadError> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while events.len() < READ.events_max
            && bytes < READ.bytes_max
            && let Some(revision) = self.0.pop()
        {
            // Another event comes only after a compaction, which the caller notices.
            let found = history.read(revision, revision.main, ONE)?.events.pop();
            if let Some(event) = found.filter(|event| event.revision == revision) {
                bytes += event.record.len();
                events.push(event);
            }
        }
        let next = self.0.last().copied().unwrap_or_else(|| Revision::new(to + 1, 0));
        Ok(HistoryPiece { events, next })
    }
}
