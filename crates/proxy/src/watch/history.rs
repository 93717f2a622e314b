//! The revisions that the proxy has in memory: the latest of the feed, and those that it has fetched for watchers that lag.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use machine::watch::{self, Event, EventBatch, EventKind, HistoryBounds, HistoryPiece, Hub};
use machine::{ReadError, Record, Revision};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

/// Chunks that a hub works on before other tasks of its thread run.
const VIEW_CHUNKS_MAX: usize = 1024;
/// Memory of a chunk beside its changes.
const CHUNK_BYTES: usize = 512;

/// An event as the member has sent it.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) revision: i64,
    pub(super) kind: EventType,
    pub(super) key: Bytes,
    pub(super) record: Record,
    pub(super) previous: Option<Record>,
}

impl Change {
    pub(super) fn bytes(&self) -> usize {
        // Shared bytes have a header, and vectors spare capacity.
        2 * size_of::<Self>()
            + self.key.len()
            + self.record.len()
            + self.previous.as_ref().map_or(0, Record::len)
    }
}

/// Consecutive whole revisions.
#[derive(Debug)]
pub(super) struct Chunk {
    /// An event's sub-revision is its position. As its previous revision it has its own, under which [`View`] finds the record.
    pub(super) batch: Arc<EventBatch>,
    previous: Vec<Option<Record>>,
    pub(super) bytes: usize,
    /// Whether it has keys that a member hides once authentication of v2 is enabled.
    pub(super) has_v2_keys: bool,
}

impl Chunk {
    pub(super) fn new(first: i64, last: i64, changes: Vec<Change>) -> Self {
        let bytes = CHUNK_BYTES + changes.iter().map(Change::bytes).sum::<usize>();
        let has_v2_keys = changes.iter().any(|change| change.key.starts_with(rpc::api::V2_PREFIX));
        let (mut batch, mut records) = (EventBatch::new(first), Vec::with_capacity(changes.len()));
        for (position, Change { revision, kind, key, record, previous }) in (0..).zip(changes) {
            let revision = Revision::new(revision, position);
            let kind = if kind == EventType::Delete { EventKind::Delete } else { EventKind::Put };
            batch.push(Event {
                kind,
                revision,
                key,
                record,
                previous: previous.as_ref().map(|_| revision),
            });
            records.push(previous);
        }
        batch.cover(last);
        Self { batch: Arc::new(batch), previous: records, bytes, has_v2_keys }
    }

    /// Returns whether authentication of v2 is switched in it. Members show that only when it is disabled.
    pub(super) fn switches_v2_auth(&self) -> bool {
        let value =
            |record: &Record| KeyValue::decode(record.clone()).map(|record| record.value).ok();
        // Each change of a user writes that key again, with the same value.
        let switches = |(event, previous): (&Event, &Option<Record>)| {
            event.key == rpc::api::V2_AUTH_KEY
                && previous.as_ref().is_some_and(|previous| value(previous) != value(&event.record))
        };
        self.has_v2_keys && self.batch.events().iter().zip(&self.previous).any(switches)
    }
}

/// Chunks up to a size. The one that was added first leaves first.
#[derive(Debug)]
pub(super) struct History {
    /// By their last revisions. Invariant: they do not overlap.
    chunks: BTreeMap<i64, Arc<Chunk>>,
    order: VecDeque<i64>,
    bytes: usize,
    bytes_max: usize,
    /// The member has compacted at least up to here.
    compacted: i64,
}

impl History {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { chunks: BTreeMap::new(), order: VecDeque::new(), bytes: 0, bytes_max, compacted: -1 }
    }

    pub(super) fn compacted(&self) -> i64 {
        self.compacted
    }

    pub(super) fn note_compaction(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Adds revisions that are missing. They stay at least until the next call, whatever their size.
    pub(super) fn add(&mut self, chunk: Arc<Chunk>) {
        self.bytes += chunk.bytes;
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.chunks.remove(&oldest).map_or(0, |chunk| chunk.bytes);
        }
        self.order.push_back(chunk.batch.last());
        self.chunks.insert(chunk.batch.last(), chunk);
    }

    /// Returns consecutive chunks, of which the first has revision `from`. If that is missing, returns the end of the gap, or
    /// `to` if that is lower.
    pub(super) fn find(&self, from: i64, to: i64) -> Result<Vec<Arc<Chunk>>, i64> {
        let (mut found, mut next) = (Vec::new(), from);
        for (last, chunk) in self.chunks.range(from..).take(VIEW_CHUNKS_MAX) {
            if chunk.batch.first() > next {
                return if found.is_empty() {
                    Err(to.min(chunk.batch.first() - 1))
                } else {
                    Ok(found)
                };
            }
            found.push(Arc::clone(chunk));
            next = last + 1;
        }
        if found.is_empty() { Err(to) } else { Ok(found) }
    }
}

/// Some consecutive chunks, as the store of a hub. A read outside of them finds no revision, so its watchers stay where they are.
#[derive(Debug)]
pub(super) struct View {
    pub(super) current: i64,
    pub(super) compacted: i64,
    pub(super) chunks: Vec<Arc<Chunk>>,
}

impl View {
    /// For what only needs the current revision.
    pub(super) fn at(current: i64) -> Self {
        Self { current, compacted: -1, chunks: Vec::new() }
    }

    /// Advances `hub` by what [`History::find`] has returned for its next revision. Watchers fetch a gap later.
    pub(super) fn publish(found: Result<Vec<Arc<Chunk>>, i64>, hub: &mut Hub) {
        match found {
            Ok(chunks) => {
                let view = Self { chunks, ..Self::at(hub.revision()) };
                view.chunks.iter().for_each(|chunk| hub.publish(&chunk.batch, &view));
            }
            Err(gap_end) => hub.restored(gap_end),
        }
    }

    fn chunks_from(&self, revision: i64) -> &[Arc<Chunk>] {
        let rest =
            &self.chunks[self.chunks.partition_point(|chunk| chunk.batch.last() < revision)..];
        if rest.first().is_some_and(|chunk| chunk.batch.first() <= revision) { rest } else { &[] }
    }
}

impl watch::History for View {
    fn current(&self) -> i64 {
        self.current
    }

    fn compacted(&self) -> i64 {
        self.compacted
    }

    fn read(
        &self,
        from: Revision,
        to: i64,
        bounds: HistoryBounds,
    ) -> Result<HistoryPiece, ReadError> {
        assert_eq!(from.sub, 0, "pieces of a view end with whole revisions");
        let (mut piece, mut bytes) = (HistoryPiece { events: Vec::new(), next: from }, 0);
        for chunk in self.chunks_from(from.main) {
            let is_wanted = |event: &&Event| (from.main..=to).contains(&event.revision.main);
            for event in chunk.batch.events().iter().filter(is_wanted) {
                bytes += event.record.len();
                piece.events.push(event.clone());
            }
            piece.next.main = to.min(chunk.batch.last()) + 1;
            if piece.next.main > to
                || bytes >= bounds.bytes_max
                || piece.events.len() >= bounds.events_max
            {
                break;
            }
        }
        Ok(piece)
    }

    fn before(&self, _key: &[u8], _main: i64) -> Result<Option<Record>, ReadError> {
        // Events that have a previous record name it.
        Ok(None)
    }

    fn resident(&self, revision: Revision) -> Option<Record> {
        let chunk =
            self.chunks_from(revision.main).first().filter(|_| revision.main > self.compacted)?;
        chunk.previous.get(usize::try_from(revision.sub).ok()?)?.clone()
    }
}
