//! The store at one position in its history.
//!
//! A view serves one request. Index and tail are read in chunks of about [`CHUNK_KEYS`] keys per
//! lock, whether these exist at the revision or not. Values that are not in the tail are read
//! afterwards, without a lock.

use std::ops::{ControlFlow, Range};

use super::key_index::{End, Found};
use super::range::{Item, Keys, successor};
use super::record::KeyValue;
use super::shared::{CHUNK_KEYS, SharedStore, Values, position};
use crate::fault::{Fault, ReadError};
use crate::{Record, Refusal, Revision, schema};

/// How a chunk of a scan has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Chunk {
    /// There are no more keys.
    Done,
    /// The visitor stopped it.
    Stopped,
    /// The beginning of the next chunk.
    Next(Vec<u8>),
}

/// What a read of many records does with the value cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    Keep,
    /// For a list that exceeds the cache, which has little of it.
    Bypass,
}

/// Called for each key of a scan, under the lock, with the record if it is in the tail.
pub(crate) type Visitor<'a> = dyn FnMut(&[u8], Found, Option<&Record>) -> ControlFlow<()> + 'a;

/// Like [`Visitor`], for all keys of a piece.
pub(crate) type Collector<'a> = dyn FnMut(&[u8], Found, Option<&Record>) + 'a;

/// Keys that a read leaves out, as if they did not exist, in ascending order.
pub(crate) type Hidden = &'static [Range<&'static [u8]>];

/// The store at one position in its history.
#[derive(Debug)]
pub(crate) struct View<'a> {
    shared: &'a SharedStore,
    at: Revision,
    values: Values<'a>,
    hidden: Hidden,
}

impl<'a> View<'a> {
    pub(crate) fn new(shared: &'a SharedStore, at: Revision) -> Self {
        Self { shared, at, values: Values::new(shared), hidden: &[] }
    }

    /// Leaves out keys.
    pub(crate) fn hiding(self, hidden: Hidden) -> Self {
        Self { hidden, ..self }
    }

    fn hides(&self, key: &[u8]) -> bool {
        self.hidden.iter().any(|hidden| hidden.contains(&key))
    }

    /// Returns the part of a range up to the next hidden keys, and where it continues after them.
    fn visible<'k>(
        &self,
        mut from: &'k [u8],
        end: End<'k>,
    ) -> (&'k [u8], End<'k>, Option<Vec<u8>>) {
        for hidden in self.hidden {
            if hidden.contains(&from) {
                from = hidden.end;
            } else if from < hidden.start && !matches!(end, End::Before(end) if end <= hidden.start)
            {
                return (from, End::Before(hidden.start), Some(hidden.end.to_vec()));
            }
        }
        (from, end, None)
    }

    /// Opens the view for a range at main revision `revision`; 0 or less means `current`. The
    /// caller refuses a new read at a compacted revision.
    pub(crate) fn of_request(
        shared: &'a SharedStore,
        current: i64,
        revision: i64,
    ) -> Result<Self, Refusal> {
        let at = position(Revision::end_of(current), revision)?;
        shared.check_retained(at)?;
        Ok(Self::new(shared, at))
    }

    /// Returns the position.
    pub(crate) fn position(&self) -> Revision {
        self.at
    }

    /// Returns what the index has for a key, and the record if it is in the tail.
    pub(crate) fn lookup(&self, key: &[u8]) -> Result<Option<Item>, Refusal> {
        let state = self.shared.state.read();
        self.shared.check_retained(self.at)?;
        let found = state.index.get(key, self.at).filter(|_| !self.hides(key));
        Ok(found.map(|found| Item { found, record: state.tail.get(found.modified).cloned() }))
    }

    /// Like [`Self::lookup`], without the search in the tail.
    pub(crate) fn find(&self, key: &[u8]) -> Result<Option<Found>, Refusal> {
        let state = self.shared.state.read();
        self.shared.check_retained(self.at)?;
        Ok(state.index.get(key, self.at).filter(|_| !self.hides(key)))
    }

    /// Returns the record of a key.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Record>, ReadError> {
        match self.lookup(key)? {
            None => Ok(None),
            Some(item) => self.record_of(item).map(Some),
        }
    }

    /// Returns the record of a key found before.
    pub(crate) fn record_of(&mut self, item: Item) -> Result<Record, ReadError> {
        match item.record {
            Some(record) => Ok(record),
            None => self.values.fetch(item.found.modified, self.at),
        }
    }

    /// Returns a key found before, with its record if that is in the tail.
    pub(crate) fn item_of(&self, found: Found) -> Item {
        Item { found, record: self.shared.state.read().tail.get(found.modified).cloned() }
    }

    /// Adds the records that are in the tail to items found before.
    pub(crate) fn fill_from_tail(&self, items: &mut [Item]) {
        let state = self.shared.state.read();
        for item in items.iter_mut().filter(|item| item.record.is_none()) {
            item.record = state.tail.get(item.found.modified).cloned();
        }
    }

    /// Like [`Self::record_of`], but without the cache.
    pub(crate) fn record_once(&mut self, item: Item) -> Result<Record, ReadError> {
        match item.record {
            Some(record) => Ok(record),
            None => self.values.fetch_once(item.found.modified, self.at),
        }
    }

    /// Returns the records of keys found before, in the order of `items`.
    ///
    /// The records are read in the order of their revisions, which is that of the file. So
    /// neighbors there share a search and a system call, however far apart their keys are.
    pub(crate) fn records(
        &mut self,
        mut items: Vec<Item>,
        caching: Caching,
    ) -> Result<Vec<Record>, ReadError> {
        let mut missing: Vec<_> = items.iter_mut().filter(|item| item.record.is_none()).collect();
        missing.sort_unstable_by_key(|item| item.found.modified);
        for item in missing {
            let Found { modified, len, .. } = item.found;
            let record = match caching {
                Caching::Keep => self.values.fetch(modified, self.at)?,
                Caching::Bypass => self.values.fetch_once(modified, self.at)?,
            };
            // A response has announced its length by now.
            if record.len() != len {
                let Revision { main, sub } = modified;
                let what =
                    format!("revision {main}.{sub} has another length than in the key index");
                return Err(Fault::backend(schema::KEY, what).into());
            }
            item.record = Some(record);
        }
        Ok(items.into_iter().map(|item| item.record.expect("all were read")).collect())
    }

    /// Counts the selected keys.
    pub(crate) fn count(&self, keys: Keys<'_>) -> Result<i64, Refusal> {
        let mut from = keys.start().to_vec();
        let mut total = 0;
        loop {
            let (count, next) = self.count_chunk(keys, &from)?;
            total += count;
            let Some(next) = next else { return Ok(total) };
            from = next;
        }
    }

    /// Counts keys from `from` on in one chunk; also returns the beginning of the next chunk.
    pub(crate) fn count_chunk(
        &self,
        keys: Keys<'_>,
        from: &[u8],
    ) -> Result<(i64, Option<Vec<u8>>), Refusal> {
        let state = self.shared.state.read();
        self.shared.check_retained(self.at)?;
        let (count, next) = match keys {
            Keys::One(key) if self.hides(key) => (0, None),
            Keys::One(key) => (usize::from(state.index.get(key, self.at).is_some()), None),
            Keys::From(_) | Keys::Between(..) => {
                let (from, end, rest) = self.visible(from, keys.end());
                let (count, next) = state.index.count(from, end, self.at, CHUNK_KEYS);
                (count, next.or(rest))
            }
        };
        Ok((i64::try_from(count).unwrap_or(i64::MAX), next))
    }

    /// Visits keys in order until `visit` breaks; returns whether it did.
    pub(crate) fn scan(&self, keys: Keys<'_>, visit: &mut Visitor<'_>) -> Result<bool, Refusal> {
        let mut from = keys.start().to_vec();
        loop {
            match self.scan_chunk(keys, &from, visit)? {
                Chunk::Done => return Ok(false),
                Chunk::Stopped => return Ok(true),
                Chunk::Next(next) => from = next,
            }
        }
    }

    /// Visits up to `keys_max` keys in order from `from` on; returns where to continue, or `None` at the end.
    pub(crate) fn scan_some(
        &self,
        keys: Keys<'_>,
        from: &[u8],
        keys_max: usize,
        visit: &mut Collector<'_>,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let mut visited = 0;
        let mut next = Vec::new();
        let chunk = self.scan_chunk(keys, from, &mut |key, found, record| {
            visit(key, found, record);
            visited += 1;
            if visited < keys_max {
                return ControlFlow::Continue(());
            }
            next = successor(key);
            ControlFlow::Break(())
        })?;
        Ok(match chunk {
            Chunk::Done => None,
            Chunk::Stopped => Some(next),
            Chunk::Next(next) => Some(next),
        })
    }

    /// Visits keys in order from `from` on until `visit` breaks or the chunk is full.
    pub(crate) fn scan_chunk(
        &self,
        keys: Keys<'_>,
        from: &[u8],
        visit: &mut Visitor<'_>,
    ) -> Result<Chunk, Refusal> {
        let state = self.shared.state.read();
        self.shared.check_retained(self.at)?;
        let mut is_stopped = false;
        let mut visit_one = |key: &[u8], found: Found| {
            let flow = visit(key, found, state.tail.get(found.modified));
            is_stopped = flow.is_break();
            flow
        };
        let next = match keys {
            Keys::One(key) => {
                if let Some(found) = state.index.get(key, self.at).filter(|_| !self.hides(key)) {
                    let _is_last = visit_one(key, found);
                }
                None
            }
            Keys::From(_) | Keys::Between(..) => {
                let (from, end, rest) = self.visible(from, keys.end());
                state.index.range(from, end, self.at, CHUNK_KEYS, visit_one).or(rest)
            }
        };
        Ok(match next {
            _ if is_stopped => Chunk::Stopped,
            Some(next) => Chunk::Next(next),
            None => Chunk::Done,
        })
    }
}

/// Makes the record that a keys-only range returns for a key.
pub(crate) fn index_record(key: &[u8], found: &Found) -> Record {
    KeyValue {
        key,
        create_revision: found.created,
        mod_revision: found.modified.main,
        version: found.version,
        lease: found.lease,
        ..KeyValue::default()
    }
    .encode()
}

/// Makes an item from the arguments of a visitor. With `is_index_only`, no record has to be read.
pub(crate) fn item(key: &[u8], found: Found, record: Option<&Record>, is_index_only: bool) -> Item {
    let record = if is_index_only { Some(index_record(key, &found)) } else { record.cloned() };
    Item { found, record }
}
