//! Answers a range in pieces, for streams and for lists that are too large for one response.

use std::ops::ControlFlow;
use std::sync::Arc;

use proto::etcdserverpb::RangeRequest;

use super::range::{Item, Query, Room, Sorted, sorted};
use super::retention::Pin;
use super::shared::{CHUNK_KEYS, CurrentStore, SharedStore};
use super::view::{Chunk, Hidden, View, item};
use crate::fault::ReadError;
use crate::{Record, Refusal, Revision};

/// Size of records at which a piece ends at the latest, however few keys it has.
const PAGE_BYTES: usize = 1 << 20;

/// Maximum number of chunks in a piece. With small records, the switch to another thread takes longer than reading one chunk.
const CHUNKS_MAX: usize = 4;

/// Size of a list from which on its records are cached only if there is room: otherwise it would
/// replace what others read.
const CACHED_BYTES_MAX: usize = 12 << 20;

/// Answers a range piece by piece, at the revision at which it was opened. It pins that
/// revision; if the pin expires after a compaction, the next piece is refused.
///
/// A piece takes two steps: [`RangePager::collect`] finds keys, and the records that are in memory;
/// [`RangePager::read`] reads the others. Only the first one takes the lock that applying needs,
/// too, so call it on a thread that is not descheduled for long.
#[derive(Debug)]
pub struct RangePager {
    place: Place,
    request: RangeRequest,
    _pin: Pin,
    header_revision: i64,
    source: Source,
    /// Size of the records answered so far.
    bytes: usize,
    /// Chunks of keys in the next piece.
    chunks: usize,
    /// Size of records at which a piece ends.
    page_bytes: usize,
}

/// The state that a pager reads.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) store: Arc<CurrentStore>,
    pub(crate) at: Revision,
    pub(crate) hidden: Hidden,
}

impl Place {
    fn view<'a>(&self, shared: &'a SharedStore) -> View<'a> {
        View::new(shared, self.at).hiding(self.hidden)
    }
}

/// The source of the keys.
#[derive(Debug)]
enum Source {
    /// The key index, in its order.
    Index(Walk),
    /// A list in another order, before [`RangePager::sort`].
    Unsorted,
    /// That list afterwards.
    Sorted(Listing),
}

/// The position in the index.
#[derive(Debug)]
struct Walk {
    /// Keys that were collected, and for which their piece had no room. They begin the next one.
    deferred: Vec<Item>,
    /// The first key that is not collected yet; `None` at the end.
    from: Option<Vec<u8>>,
    /// Number of keys that may still be answered.
    left: usize,
    answered: i64,
}

/// Sorted keys, and the position among them.
#[derive(Debug)]
struct Listing {
    sorted: Sorted,
    next: usize,
}

/// The keys of a piece.
#[derive(Debug)]
pub struct Collected {
    pub(crate) items: Vec<Item>,
    /// The next key in the index, with which the next piece begins.
    is_cut: bool,
    is_resident: bool,
}

impl Collected {
    /// Returns whether all records are in memory, so that [`RangePager::read`] reads no disk.
    pub fn is_resident(&self) -> bool {
        self.is_resident
    }
}

/// A piece of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T = Record> {
    /// Records in the requested order, or their lengths. May be empty although more follow.
    pub kvs: Vec<T>,
    /// Set in the last piece: whether there are keys beyond the limit, and the number of all keys.
    pub end: Option<(bool, i64)>,
}

impl Walk {
    fn new(request: &RangeRequest) -> Self {
        let query = Query::new(request);
        let from = (!query.is_count_only()).then(|| request.key.to_vec());
        Self { deferred: Vec::new(), from, left: query.limit(), answered: 0 }
    }
}

impl Source {
    fn new(request: &RangeRequest) -> Self {
        let query = Query::new(request);
        let is_walked = query.is_natural() || query.is_count_only();
        if is_walked { Self::Index(Walk::new(request)) } else { Self::Unsorted }
    }
}

impl RangePager {
    pub(crate) fn new(place: Place, pin: Pin, request: RangeRequest, header_revision: i64) -> Self {
        let source = Source::new(&request);
        let (bytes, chunks, page_bytes) = (0, 1, PAGE_BYTES);
        Self { place, request, _pin: pin, header_revision, source, bytes, chunks, page_bytes }
    }

    /// Lets later pieces end at `bytes`, if that is less than a mebibyte.
    pub fn shorten_pages(&mut self, bytes: usize) {
        self.page_bytes = bytes.clamp(1, PAGE_BYTES);
    }

    /// Returns whether [`Self::sort`] has to precede the first piece.
    pub fn is_unsorted(&self) -> bool {
        matches!(self.source, Source::Unsorted)
    }

    /// Sorts the keys if the request has another order than the index. They are then held, without
    /// their records; `room` is asked for that memory. May read the disk.
    pub fn sort(&mut self, room: &mut Room<'_>) -> Result<(), ReadError> {
        if !self.is_unsorted() {
            return Ok(());
        }
        let (shared, query) = (self.place.store.load(), Query::new(&self.request));
        let mut sorted = sorted(&mut self.place.view(&shared), &query, room)?;
        if !query.is_index_only() {
            // Records are read again when they are answered.
            sorted.items.iter_mut().for_each(|item| item.record = None);
        }
        self.source = Source::Sorted(Listing { sorted, next: 0 });
        Ok(())
    }

    /// Returns to the first piece.
    pub fn rewind(&mut self) {
        self.bytes = 0;
        match &mut self.source {
            Source::Sorted(listing) => listing.next = 0,
            Source::Index(_) | Source::Unsorted => self.reset(),
        }
    }

    /// Returns to the first piece, and frees the sorted keys.
    pub fn reset(&mut self) {
        (self.source, self.bytes) = (Source::new(&self.request), 0);
    }

    /// Returns the size of the sorted keys, which the pager holds.
    pub fn bytes_held(&self) -> usize {
        let Source::Sorted(listing) = &self.source else { return 0 };
        listing.sorted.items.iter().map(|item| item.bytes_held(true)).sum()
    }

    /// Returns the current revision at the time the pager was opened, for `header.revision`.
    pub fn header_revision(&self) -> i64 {
        self.header_revision
    }

    /// Finds up to `keys_max` next keys, and looks at a few hundred at most. A long list gets several such chunks at once.
    pub fn collect(&mut self, keys_max: usize) -> Result<Collected, Refusal> {
        let shared = self.place.store.load();
        let view = self.place.view(&shared);
        let keys_max = keys_max.clamp(1, CHUNK_KEYS);
        let mut collected = match &mut self.source {
            Source::Index(walk) => {
                let (query, mut is_cut) = (Query::new(&self.request), false);
                let mut items = std::mem::take(&mut walk.deferred);
                if !items.is_empty() {
                    view.fill_from_tail(&mut items);
                }
                for chunk in 1..=self.chunks {
                    let room = (chunk * keys_max).saturating_sub(items.len()).min(keys_max);
                    is_cut = walk.collect(&view, &query, room, &mut items)?;
                }
                Collected { items, is_cut, is_resident: false }
            }
            Source::Sorted(listing) => listing.collect(&view, keys_max),
            Source::Unsorted => unreachable!("a list is sorted before its first piece"),
        };
        collected.is_resident = Self::fill_from_cache(&shared, &mut collected.items);
        Ok(collected)
    }

    /// Adds the records of one piece if all are in memory, and otherwise none: thousands of lists may wait for the disk, and
    /// would keep what the cache has dropped meanwhile.
    fn fill_from_cache(shared: &SharedStore, items: &mut [Item]) -> bool {
        let (mut records, mut bytes) = (Vec::with_capacity(items.len()), 0);
        for item in &*items {
            if bytes >= PAGE_BYTES {
                break;
            }
            let record = item.record.clone().or_else(|| shared.cache.get(item.found.modified));
            let Some(record) = record else { return false };
            bytes += record.len();
            records.push(record);
        }
        items.iter_mut().zip(records).for_each(|(item, record)| item.record = Some(record));
        true
    }

    /// Reads the records of the collected keys, up to about a mebibyte. Keys beyond that
    /// begin the next piece.
    pub fn read(&mut self, collected: Collected) -> Result<Page, ReadError> {
        let keeps =
            self.bytes < CACHED_BYTES_MAX || self.place.store.load().cache.has_room(PAGE_BYTES);
        self.page(collected, |view, query, item| {
            let record = if keeps { view.record_of(item)? } else { view.record_once(item)? };
            Ok((record.len(), query.answered(record)?))
        })
    }

    /// Like [`Self::read`], but returns only the length of each record, which takes neither a copy
    /// nor decompression.
    pub fn measure(&mut self, collected: Collected) -> Result<Page<usize>, ReadError> {
        let keys_only = self.request.keys_only;
        self.page(collected, |view, query, item| {
            if keys_only {
                let record = view.record_once(item)?;
                return Ok((record.len(), query.answered(record)?.len()));
            }
            view.len_of(&item).map(|len| (len, len))
        })
    }

    /// Makes a page with `answer`, which also returns the length of the stored record.
    fn page<T>(
        &mut self,
        collected: Collected,
        answer: impl Fn(&mut View<'_>, &Query<'_>, Item) -> Result<(usize, T), ReadError>,
    ) -> Result<Page<T>, ReadError> {
        let shared = self.place.store.load();
        let mut view = self.place.view(&shared);
        let query = Query::new(&self.request);
        let Collected { items, is_cut, is_resident } = collected;
        let mut items = items.into_iter();
        let mut kvs = Vec::with_capacity(items.len());
        let mut bytes = 0;
        while bytes < self.page_bytes
            && let Some(item) = items.next()
        {
            let (len, answered) = answer(&mut view, &query, item)?;
            bytes += len;
            kvs.push(answered);
        }
        self.bytes += bytes;
        self.chunks = if is_resident || self.bytes < CACHED_BYTES_MAX {
            1
        } else {
            (kvs.len() * self.page_bytes / bytes.max(1) / CHUNK_KEYS).clamp(1, CHUNKS_MAX)
        };
        let end = match &mut self.source {
            Source::Index(walk) => {
                // The list may wait for long, and must not keep records that others have dropped.
                walk.deferred = items.map(|item| Item { record: None, ..item }).collect();
                walk.advance(kvs.len(), is_cut, &view, &query)?
            }
            Source::Sorted(listing) => listing.advance(kvs.len()),
            Source::Unsorted => unreachable!("its keys were collected"),
        };
        Ok(Page { kvs, end })
    }
}

impl Listing {
    fn collect(&self, view: &View<'_>, keys_max: usize) -> Collected {
        let rest = &self.sorted.items[self.next..];
        let mut items = rest[..keys_max.min(rest.len())].to_vec();
        view.fill_from_tail(&mut items);
        Collected { items, is_cut: false, is_resident: false }
    }

    fn advance(&mut self, answered: usize) -> Option<(bool, i64)> {
        self.next += answered;
        let is_last = self.next == self.sorted.items.len();
        is_last.then_some((self.sorted.more, self.sorted.count))
    }
}

impl Walk {
    /// Adds keys while the lock is held once. Returns whether it has stopped at a further key.
    fn collect(
        &mut self,
        view: &View<'_>,
        query: &Query<'_>,
        keys_max: usize,
        items: &mut Vec<Item>,
    ) -> Result<bool, Refusal> {
        let Some(from) = self.from.take() else {
            return Ok(false);
        };
        let is_index_only = query.is_index_only();
        // 0 if only the question is left whether there are more keys.
        let items_max = (items.len() + keys_max).min(self.left);
        // A keys-only record is a copy of its key, so long keys would take much memory.
        let made_bytes =
            |item: &Item| item.record.as_ref().filter(|_| is_index_only).map_or(0, Record::len);
        let mut bytes: usize = items.iter().map(made_bytes).sum();
        let mut next = None;
        let chunk = view.scan_chunk(query.keys, &from, &mut |key, found, record| {
            if !query.admits(&found) {
                return ControlFlow::Continue(());
            }
            if items.len() == items_max || bytes >= PAGE_BYTES {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            let item = item(key, found, record, is_index_only);
            bytes += made_bytes(&item);
            items.push(item);
            ControlFlow::Continue(())
        })?;
        let is_cut = match chunk {
            Chunk::Done => false,
            Chunk::Stopped => true,
            Chunk::Next(following) => {
                next = Some(following);
                false
            }
        };
        self.from = next;
        Ok(is_cut)
    }

    /// Counts the `answered` records; returns the end of the range if this was the last piece.
    fn advance(
        &mut self,
        answered: usize,
        is_cut: bool,
        view: &View<'_>,
        query: &Query<'_>,
    ) -> Result<Option<(bool, i64)>, ReadError> {
        self.left -= answered;
        self.answered += i64::try_from(answered).expect("a page's length fits");
        if !self.deferred.is_empty() {
            return Ok(None);
        }
        let more = is_cut && self.left == 0;
        if self.from.is_some() && !more {
            return Ok(None);
        }
        self.from = None;
        let is_counted = !more && !query.has_filters() && !query.is_count_only();
        let count = if is_counted { self.answered } else { view.count(query.keys)? };
        Ok(Some((more, count)))
    }
}
