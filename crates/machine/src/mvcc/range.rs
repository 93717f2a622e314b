//! Range requests: which keys they select, and their answers.
//!
//! Filters and all sort targets except VALUE need only the key index, so records are read only for
//! the keys that are answered.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::key_index::{End, Found};
use super::record::KeyValue;
use super::view::{Caching, View, item};
use crate::fault::{Fault, ReadError};
use crate::outcome::RangeReply;
use crate::{Record, schema};

/// Called before a read uses more memory, with the number of bytes; returns whether it may.
pub type Room<'a> = dyn FnMut(usize) -> bool + 'a;

/// The [`Room`] of reads whose memory is bounded elsewhere.
pub(crate) fn unbounded(_bytes: usize) -> bool {
    true
}

fn hold(room: &mut Room<'_>, bytes: usize) -> Result<(), ReadError> {
    if room(bytes) { Ok(()) } else { Err(ReadError::NoRoom) }
}

/// The keys that a request selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys<'a> {
    /// One key.
    One(&'a [u8]),
    /// All keys from this one on.
    From(&'a [u8]),
    /// The keys from the first one up to, but not including, the second; none if that is not
    /// greater.
    Between(&'a [u8], &'a [u8]),
}

impl<'a> Keys<'a> {
    /// Interprets `key` and `range_end` as etcd does.
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Between(key, range_end),
        }
    }

    /// Returns whether `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => key == *one,
            Self::From(start) => key >= *start,
            Self::Between(start, end) => key >= *start && key < *end,
        }
    }

    pub(crate) fn start(&self) -> &'a [u8] {
        match self {
            Self::One(start) | Self::From(start) | Self::Between(start, _) => start,
        }
    }

    /// Returns the end of a range of several keys.
    pub(crate) fn end(&self) -> End<'a> {
        match self {
            Self::One(_) | Self::From(_) => End::Unbounded,
            Self::Between(_, end) => End::Before(end),
        }
    }
}

/// Returns the next possible key after `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// A range request with decoded enums.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) keys: Keys<'a>,
    request: &'a RangeRequest,
    order: Order,
    target: SortTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// The order of the index.
    Natural,
    Ascending,
    Descending,
}

impl<'a> Query<'a> {
    pub(crate) fn new(request: &'a RangeRequest) -> Self {
        // A client cannot send unknown values; in a log entry they mean the default, as for a
        // proto3 decoder.
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let order = match (order, target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => Order::Natural,
            (SortOrder::None | SortOrder::Ascend, _) => Order::Ascending,
            (SortOrder::Descend, _) => Order::Descending,
        };
        Self { keys: Keys::new(&request.key, &request.range_end), request, order, target }
    }

    /// Returns the maximum number of keys to answer.
    pub(crate) fn limit(&self) -> usize {
        match usize::try_from(self.request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        }
    }

    /// Returns how many matching keys to visit. In the order of the index, one key beyond the limit
    /// shows whether there are more; in any other order, the last key may be the first one
    /// answered.
    fn scan_limit(&self) -> usize {
        #[cfg(feature = "planted-faults")]
        if crate::fault_hooks::is_planted(crate::fault_hooks::Planted::CutBeforeSort)
            && self.request.sort_order() == SortOrder::None
            && !self.has_filters()
        {
            return self.limit().saturating_add(1);
        }
        if self.is_natural() { self.limit().saturating_add(1) } else { usize::MAX }
    }

    /// Returns how many of the visited keys must be kept to find the first ones.
    fn kept_limit(&self) -> usize {
        let is_by_index = self.order != Order::Natural && self.target != SortTarget::Value;
        let limit = self.limit();
        // One key beyond the limit shows whether there are more.
        if is_by_index && limit <= KEPT_LIMIT_MAX { limit + 1 } else { usize::MAX }
    }

    pub(crate) fn has_filters(&self) -> bool {
        let request = self.request;
        [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ]
        .iter()
        .any(|&bound| bound != 0)
    }

    pub(crate) fn admits(&self, found: &Found) -> bool {
        let within = |revision: i64, min: i64, max: i64| {
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        let request = self.request;
        within(found.modified.main, request.min_mod_revision, request.max_mod_revision)
            && within(found.created, request.min_create_revision, request.max_create_revision)
    }

    /// Returns whether the answered records are made from the index.
    pub(crate) fn is_index_only(&self) -> bool {
        self.request.keys_only
    }

    pub(crate) fn is_count_only(&self) -> bool {
        self.request.count_only
    }

    /// Returns whether keys are answered in the order of the index, so that a range can be answered
    /// in pieces.
    pub(crate) fn is_natural(&self) -> bool {
        self.order == Order::Natural
    }

    fn is_by_value(&self) -> bool {
        self.target == SortTarget::Value
    }

    fn compare(&self, a: &Item, b: &Item) -> Ordering {
        let (a, b) = (a.found, b.found);
        match self.target {
            // Items are in key order, and values are compared elsewhere.
            SortTarget::Key | SortTarget::Value => Ordering::Equal,
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.created.cmp(&b.created),
            SortTarget::Mod => a.modified.main.cmp(&b.modified.main),
        }
    }
}

/// A key found by a scan.
#[derive(Debug, Clone)]
pub(crate) struct Item {
    pub(crate) found: Found,
    /// The record, if it was in memory.
    pub(crate) record: Option<Record>,
}

impl Item {
    /// Returns the length of the record that is answered.
    pub(crate) fn len(&self) -> usize {
        self.record.as_ref().map_or(self.found.len, Record::len)
    }

    /// Returns the size of an item while it is kept. A record that it does not own is counted
    /// elsewhere.
    pub(crate) fn bytes_held(&self, owns_record: bool) -> usize {
        let record = self.record.as_ref().filter(|_| owns_record);
        size_of::<Self>() + record.map_or(0, Record::len)
    }
}

/// Returns the record of one key.
pub(crate) fn get(
    view: &mut View<'_>,
    key: &[u8],
    room: &mut Room<'_>,
) -> Result<Option<Record>, ReadError> {
    let record = view.get(key)?;
    hold(room, record.as_ref().map_or(0, Record::len))?;
    Ok(record)
}

/// Answers a range at the view's revision.
pub(crate) fn range(
    view: &mut View<'_>,
    request: &RangeRequest,
    room: &mut Room<'_>,
) -> Result<RangeReply, ReadError> {
    let query = Query::new(request);
    if query.is_count_only() {
        return Ok(RangeReply { kvs: vec![], more: false, count: view.count(query.keys)? });
    }
    let Sorted { items, more, count } = sorted(view, &query, room)?;
    hold(room, items.iter().map(Item::len).sum())?;
    Ok(RangeReply { kvs: view.records(items, Caching::Keep)?, more, count })
}

/// The keys to answer, in order, and the rest of the answer.
#[derive(Debug)]
pub(crate) struct Sorted {
    pub(crate) items: Vec<Item>,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

/// Finds and sorts the keys to answer.
pub(crate) fn sorted(
    view: &mut View<'_>,
    query: &Query<'_>,
    room: &mut Room<'_>,
) -> Result<Sorted, ReadError> {
    let (mut items, visited) = scan(view, query, room)?;
    let count = match visited {
        Some(visited) => visited,
        None => view.count(query.keys)?,
    };
    let more = items.len() > query.limit();
    if query.is_by_value() {
        items = sort_by_value(view, query, &items)?;
    } else {
        sort(query, &mut items);
    }
    items.truncate(query.limit());
    Ok(Sorted { items, more, count })
}

/// Limit up to which a scan keeps only the keys that may be answered. Sorting more keys would take
/// too long under the lock.
const KEPT_LIMIT_MAX: usize = 1000;

/// Size of the records that are sorted by value at once.
const RUN_BYTES: usize = if cfg!(test) { 256 } else { 8 << 20 };
/// Runs that are merged at once, with one record of each in memory.
const MERGED_RUNS: usize = if cfg!(test) { 2 } else { 16 };

/// Collects the keys that pass the filters; also returns the number of keys if all were visited.
fn scan(
    view: &mut View<'_>,
    query: &Query<'_>,
    room: &mut Room<'_>,
) -> Result<(Vec<Item>, Option<i64>), ReadError> {
    let scan_max = query.scan_limit();
    let kept_max = query.kept_limit();
    let mut items = Vec::new();
    let mut held_max = 0;
    let mut visited: i64 = 0;
    let mut has_room = true;
    let is_index_only = query.is_index_only();
    let is_stopped = view.scan(query.keys, &mut |key, found, record| {
        visited += 1;
        if query.admits(&found) {
            let item = item(key, found, record, is_index_only);
            // The memory of dropped items is reused.
            has_room = items.len() < held_max || room(item.bytes_held(is_index_only));
            items.push(item);
            held_max = held_max.max(items.len());
            if items.len() / 2 >= kept_max {
                keep_first(query, &mut items, kept_max);
            }
        }
        if has_room && items.len() < scan_max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    if !has_room {
        return Err(ReadError::NoRoom);
    }
    Ok((items, (!is_stopped).then_some(visited)))
}

/// Keeps the first `kept` items in the order of the answer. The order of equal items does not
/// change.
fn keep_first(query: &Query<'_>, items: &mut Vec<Item>, kept: usize) {
    match query.order {
        Order::Descending if query.target == SortTarget::Key => {
            drop(items.drain(..items.len() - kept))
        }
        Order::Natural | Order::Ascending | Order::Descending => {
            sort(query, items);
            items.truncate(kept);
        }
    }
}

fn sort(query: &Query<'_>, items: &mut [Item]) {
    match query.order {
        Order::Natural => {}
        Order::Ascending => items.sort_by(|a, b| query.compare(a, b)),
        Order::Descending if query.target == SortTarget::Key => items.reverse(),
        Order::Descending => items.sort_by(|a, b| query.compare(b, a)),
    }
}

/// Sorts without having all values in memory: runs of a few megabytes are sorted, and then merged.
fn sort_by_value(
    view: &mut View<'_>,
    query: &Query<'_>,
    items: &[Item],
) -> Result<Vec<Item>, ReadError> {
    let (mut rest, mut runs) = (items, Vec::new());
    while !rest.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        while bytes < RUN_BYTES && count < rest.len() {
            bytes += size_of::<Valued<'_>>() + rest[count].found.len;
            count += 1;
        }
        let part = rest.split_off(..count).expect("they were counted");
        let mut run = Valued::read(view, part)?;
        run.sort_by(|a, b| a.compare(b, query));
        runs.push(run.iter().take(query.limit()).map(|it| it.item).collect::<Vec<_>>());
    }
    while runs.len() > 1 {
        let merged = runs.chunks(MERGED_RUNS).map(|runs| merge(view, query, runs));
        runs = merged.collect::<Result<_, _>>()?;
    }
    Ok(runs.into_iter().flatten().cloned().collect())
}

/// Merges sorted runs up to the limit. Of equal values, that of the earlier run comes first.
fn merge<'a>(
    view: &mut View<'_>,
    query: &Query<'_>,
    runs: &[Vec<&'a Item>],
) -> Result<Vec<&'a Item>, ReadError> {
    let mut next_of = |run: &mut std::slice::Iter<'_, &'a Item>| {
        let next = run.next().map_or(&[][..], |item| std::slice::from_ref(*item));
        Valued::read(view, next).map(|mut one| one.pop())
    };
    let mut runs: Vec<_> = runs.iter().map(|run| run.iter()).collect();
    let mut heads = runs.iter_mut().map(&mut next_of).collect::<Result<Vec<_>, _>>()?;
    let mut merged = Vec::new();
    while merged.len() < query.limit() {
        let left = heads.iter().enumerate().filter_map(|(run, head)| Some((run, head.as_ref()?)));
        let Some((run, least)) = left.min_by(|a, b| a.1.compare(b.1, query)) else { break };
        merged.push(least.item);
        heads[run] = next_of(&mut runs[run])?;
    }
    Ok(merged)
}

/// A key with its value.
struct Valued<'a> {
    item: &'a Item,
    value: Record,
}

impl<'a> Valued<'a> {
    fn read(view: &mut View<'_>, items: &'a [Item]) -> Result<Vec<Self>, ReadError> {
        // The record of an item lacks its value if only keys are answered.
        let stored = items.iter().map(|item| view.item_of(item.found)).collect();
        let mut valued = Vec::with_capacity(items.len());
        for (item, record) in items.iter().zip(view.records(stored, Caching::Keep)?) {
            valued.push(Self { item, value: record.slice_ref(decode(&record)?.value) });
        }
        Ok(valued)
    }

    fn compare(&self, other: &Self, query: &Query<'_>) -> Ordering {
        let ascending = self.value.cmp(&other.value);
        if query.order == Order::Descending { ascending.reverse() } else { ascending }
    }
}

/// Decodes a stored record.
pub(crate) fn decode(record: &[u8]) -> Result<KeyValue<'_>, Fault> {
    KeyValue::decode(record).ok_or_else(|| Fault::backend(schema::KEY, "a record is no KeyValue"))
}
