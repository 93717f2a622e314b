//! Answers a range in pieces, for streams and for lists that are too large for one response.

use std::ops::ControlFlow;
use std::sync::Arc;

use proto::etcdserverpb::RangeRequest;

use super::range::{Item, Query, Room, Sorted, sorted};
use super::retention::Pin;
use super::shared::{CHUNK_KEYS, CurrentStore, SharedStore};
use super::view::{Caching, Chunk, Hidden, View, item};
use crate::fault::ReadError;
use crate::{Record, Refusal, Revision};

/// Size of records at which a piece ends at the latest, however few keys it has.
const PAGE_BYTES: usize = 1 << 20;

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
    /// Size of the records before the position.
    bytes: usize,
    /// The most that this has been: the size of the list, once it was measured.
    bytes_max: usize,
    /// The number of all keys, once they were counted.
    count: Option<i64>,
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

/// Says whether a list leaves out the keys that begin with a listed one, as a listing of a
/// directory does with the contents of its subdirectories. Such a key ends with a zero byte.
pub type Prunes = fn(&[u8]) -> bool;

/// The position in the index.
#[derive(Debug, Clone)]
struct Walk {
    /// The first key that is not collected yet; `None` at the end.
    from: Option<Vec<u8>>,
    /// Number of keys that may still be answered.
    left: usize,
    answered: i64,
    prunes: Option<Prunes>,
    /// Whether it has ended at a key beyond the limit.
    has_more: bool,
}

/// Sorted keys, and the position among them.
#[derive(Debug)]
struct Listing {
    sorted: Sorted,
    next: usize,
}

/// A position in a list.
#[derive(Debug)]
pub struct Bookmark {
    next: Next,
    bytes: usize,
}

/// Where a list continues, for each kind of [`Source`].
#[derive(Debug)]
enum Next {
    InIndex(Walk),
    InSorted(usize),
}

/// The keys of a piece.
#[derive(Debug)]
pub struct Collected {
    pub(crate) items: Vec<Item>,
    is_last: bool,
    is_resident: bool,
}

impl Collected {
    /// Returns whether the page can be made from memory, at once.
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
        Self { from, left: query.limit(), answered: 0, prunes: None, has_more: false }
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
        let (bytes, bytes_max, count, page_bytes) = (0, 0, None, PAGE_BYTES);
        Self {
            place,
            request,
            _pin: pin,
            header_revision,
            source,
            bytes,
            bytes_max,
            count,
            page_bytes,
        }
    }

    /// Lets later pieces end at `bytes`, if that is less than a mebibyte.
    pub fn shorten_pages(&mut self, bytes: usize) {
        self.page_bytes = bytes.clamp(1, PAGE_BYTES);
    }

    /// Skips keys in the index, until the list is reset. Only for lists in the order of the keys.
    pub fn prune(&mut self, prunes: Prunes) {
        let Source::Index(walk) = &mut self.source else { unreachable!("the list is sorted") };
        walk.prunes = Some(prunes);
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

    /// Returns the position, for [`Self::return_to`].
    pub fn bookmark(&self) -> Bookmark {
        let next = match &self.source {
            Source::Index(walk) => Next::InIndex(walk.clone()),
            Source::Sorted(listing) => Next::InSorted(listing.next),
            Source::Unsorted => unreachable!("a list is sorted before its first piece"),
        };
        Bookmark { next, bytes: self.bytes }
    }

    /// Continues at a position that this pager has had since it was last reset.
    pub fn return_to(&mut self, Bookmark { next, bytes }: Bookmark) {
        self.bytes = bytes;
        match (&mut self.source, next) {
            (Source::Sorted(listing), Next::InSorted(next)) => listing.next = next,
            (Source::Index(own), Next::InIndex(walk)) => *own = walk,
            _ => unreachable!("the bookmark is of this list"),
        }
    }

    /// Finds the keys of the next piece, up to `keys_max` of them, and their records if all are in
    /// memory. Looks at a few hundred more keys at most.
    pub fn collect(&mut self, keys_max: usize) -> Result<Collected, Refusal> {
        let mut collected = self.find(keys_max)?;
        collected.is_resident =
            Self::fill_from_cache(&self.place.store.load(), &mut collected.items);
        Ok(collected)
    }

    /// Like [`Self::collect`], for [`Self::measure`], which needs no records.
    pub fn find(&mut self, keys_max: usize) -> Result<Collected, Refusal> {
        let shared = self.place.store.load();
        let (view, query) = (self.place.view(&shared), Query::new(&self.request));
        let mut piece = Piece {
            items: Vec::new(),
            bytes: 0,
            keys_max: keys_max.max(1),
            bytes_max: self.page_bytes,
        };
        let is_last = match &mut self.source {
            Source::Index(walk) => walk.collect(&view, &query, &mut piece)?,
            Source::Sorted(listing) => listing.collect(&view, &mut piece),
            Source::Unsorted => unreachable!("a list is sorted before its first piece"),
        };
        self.bytes += piece.bytes;
        self.bytes_max = self.bytes_max.max(self.bytes);
        // Counting the keys beyond a limit can take as long as reading the disk.
        Ok(Collected { items: piece.items, is_last, is_resident: !is_last })
    }

    /// Adds the records of one piece if all are in memory, and otherwise none: thousands of lists may wait for the disk, and
    /// would keep what the cache has dropped meanwhile.
    fn fill_from_cache(shared: &SharedStore, items: &mut [Item]) -> bool {
        let mut records = Vec::with_capacity(items.len());
        for item in &*items {
            let record = item.record.clone().or_else(|| shared.cache.get(item.found.modified));
            let Some(record) = record else { return false };
            records.push(record);
        }
        items.iter_mut().zip(records).for_each(|(item, record)| item.record = Some(record));
        true
    }

    /// Reads the records of the collected keys.
    pub fn read(&mut self, collected: Collected) -> Result<Page, ReadError> {
        let shared = self.place.store.load();
        let keeps = self.bytes_max < CACHED_BYTES_MAX || shared.cache.has_room(PAGE_BYTES);
        let caching = if keeps { Caching::Keep } else { Caching::Bypass };
        let kvs = self.place.view(&shared).records(collected.items, caching)?;
        Ok(Page { kvs, end: collected.is_last.then(|| self.end()).transpose()? })
    }

    /// Like [`Self::read`], but returns only the length of each record, which the key index has.
    pub fn measure(&mut self, collected: Collected) -> Result<Page<usize>, ReadError> {
        let kvs = collected.items.into_iter().map(|item| item.len()).collect();
        Ok(Page { kvs, end: collected.is_last.then(|| self.end()).transpose()? })
    }

    /// Returns [`Page::end`] after the last piece.
    fn end(&mut self) -> Result<(bool, i64), Refusal> {
        let walk = match &self.source {
            Source::Index(walk) => walk,
            Source::Sorted(Listing { sorted, .. }) => return Ok((sorted.more, sorted.count)),
            Source::Unsorted => unreachable!("its keys were collected"),
        };
        let query = Query::new(&self.request);
        if !walk.has_more && !query.has_filters() && !query.is_count_only() {
            return Ok((false, walk.answered));
        }
        let count = || self.place.view(&self.place.store.load()).count(query.keys);
        let count = self.count.map_or_else(count, Ok)?;
        Ok((walk.has_more, *self.count.insert(count)))
    }
}

/// The keys of a piece while they are collected.
struct Piece {
    items: Vec<Item>,
    bytes: usize,
    keys_max: usize,
    bytes_max: usize,
}

impl Piece {
    fn is_full(&self) -> bool {
        self.items.len() >= self.keys_max || self.bytes >= self.bytes_max
    }

    fn push(&mut self, item: Item) {
        self.bytes += item.len();
        self.items.push(item);
    }
}

impl Listing {
    /// Fills `piece`; returns whether it is the last one.
    fn collect(&mut self, view: &View<'_>, piece: &mut Piece) -> bool {
        while !piece.is_full()
            && let Some(item) = self.sorted.items.get(self.next)
        {
            piece.push(item.clone());
            self.next += 1;
        }
        for items in piece.items.chunks_mut(CHUNK_KEYS) {
            view.fill_from_tail(items);
        }
        self.next == self.sorted.items.len()
    }
}

impl Walk {
    /// Adds keys to `piece`, a chunk for each lock; returns whether it is the last one.
    fn collect(
        &mut self,
        view: &View<'_>,
        query: &Query<'_>,
        piece: &mut Piece,
    ) -> Result<bool, Refusal> {
        let is_index_only = query.is_index_only();
        let mut visits = 0;
        while visits < piece.keys_max.max(CHUNK_KEYS)
            && let Some(from) = self.from.take()
        {
            let mut is_pruned = false;
            let chunk = view.scan_chunk(query.keys, &from, &mut |key, found, record| {
                if !query.admits(&found) {
                    return ControlFlow::Continue(());
                }
                self.has_more = self.left == 0;
                if self.has_more || piece.is_full() {
                    self.from = (!self.has_more).then(|| key.to_vec());
                    return ControlFlow::Break(());
                }
                piece.push(item(key, found, record, is_index_only));
                (self.left, self.answered) = (self.left - 1, self.answered + 1);
                is_pruned = self.prunes.is_some_and(|prunes| prunes(key));
                if is_pruned {
                    let name = key.strip_suffix(b"\0").expect("only such keys are pruned");
                    self.from = Some([name, b"\x01"].concat());
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })?;
            match chunk {
                Chunk::Next(next) => (self.from, visits) = (Some(next), visits + CHUNK_KEYS),
                Chunk::Stopped if is_pruned => visits += 1,
                Chunk::Stopped | Chunk::Done => break,
            }
        }
        Ok(self.from.is_none())
    }
}
