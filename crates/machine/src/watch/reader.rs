//! Implements the history of watchers with the store.

use std::ops::ControlFlow;

use super::{Event, EventKind, History, HistoryBounds, HistoryPiece};
use crate::fault::ReadError;
use crate::mvcc::history::{self, Bounds};
use crate::mvcc::range::decode;
use crate::mvcc::shared::CHUNK_KEYS;
use crate::mvcc::tail::Entry;
use crate::mvcc::view::View;
use crate::reader::Reader;
use crate::{Pin, Record, Refusal, Revision};

impl History for Reader {
    fn current(&self) -> i64 {
        self.revision()
    }

    fn compacted(&self) -> i64 {
        self.compact_revision()
    }

    fn pin(&self, revision: i64) -> Option<Pin> {
        Some(self.shared().retention.pin(revision))
    }

    fn retained(&self) -> i64 {
        self.shared().retention.oldest()
    }

    fn read(
        &self,
        from: Revision,
        to: i64,
        bounds: HistoryBounds,
    ) -> Result<HistoryPiece, ReadError> {
        let shared = self.shared();
        if from.main < shared.retention.oldest() {
            return Err(Refusal::Compacted.into());
        }
        let to = to.min(shared.current());
        let bounds = Bounds { records_max: bounds.events_max, bytes_max: bounds.bytes_max };
        let piece = history::piece(&shared, from, to, bounds)?;
        let events = piece.entries.iter().map(event).collect::<Result<_, _>>()?;
        Ok(HistoryPiece {
            events,
            next: piece.next.unwrap_or_else(|| from.max(Revision::new(to + 1, 0))),
        })
    }

    fn next_change(&self, key: &[u8], from: i64) -> i64 {
        let shared = self.shared();
        let state = shared.state.read();
        // The index may lack a deletion of the oldest revision itself.
        if from <= shared.retention.oldest() {
            return from;
        }
        let mut next = i64::MAX;
        state.index.changes((key, Revision::end_of(from - 1)), &mut |changed, revision, _| {
            if changed == key {
                next = revision.main;
            }
            ControlFlow::Break(())
        });
        next
    }

    fn changes(
        &self,
        start: &[u8],
        from: Revision,
        visit: &mut dyn FnMut(&[u8], Revision) -> bool,
    ) -> bool {
        let shared = self.shared();
        let mut next = Some((start.to_vec(), Revision::end_of(from.main - 1)));
        while let Some((key, after)) = next.take() {
            let mut visits = 0;
            shared.state.read().index.changes((&key, after), &mut |key, revision, _| {
                if !visit(key, revision) {
                    return ControlFlow::Break(());
                }
                visits += 1;
                if visits == CHUNK_KEYS {
                    next = Some((key.to_vec(), revision));
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            });
        }
        // The index may lack a deletion of the oldest revision itself.
        from.main > shared.retention.oldest()
    }

    fn before(&self, key: &[u8], main: i64) -> Result<Option<Record>, ReadError> {
        let shared = self.shared();
        let mut view = View::new(&shared, Revision::end_of(main - 1));
        // The record is not added to the cache: it is superseded, so no later write would remove it.
        let mut read = || {
            let Some(mut item) = view.lookup(key)? else { return Ok(None) };
            item.record = item.record.or_else(|| shared.cache.get(item.found.modified));
            view.record_once(item).map(Some)
        };
        match read() {
            Err(ReadError::Refused(Refusal::Compacted)) => Ok(None),
            result => result,
        }
    }

    fn resident(&self, revision: Revision) -> Option<Record> {
        self.shared().resident(revision)
    }

    fn in_page_cache(&self, revision: Revision) -> Option<Record> {
        self.shared().in_page_cache(revision)
    }
}

fn event(entry: &Entry) -> Result<Event, ReadError> {
    let fields = decode(&entry.record)?;
    let revision = entry.revision;
    if entry.is_tombstone {
        return Ok(Event::deletion(fields.key, revision, None));
    }
    let is_new = fields.create_revision == fields.mod_revision;
    let kind = if is_new { EventKind::Create } else { EventKind::Put };
    let key = entry.record.slice_ref(fields.key);
    Ok(Event { kind, revision, key, record: entry.record.clone(), previous: None })
}
