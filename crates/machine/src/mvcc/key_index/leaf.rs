//! Leaves: up to [`KEYS_MAX`] keys in order with their histories, as one block of bytes.
//!
//! | entry           | bytes  | meaning                                                              |
//! |-----------------|--------|----------------------------------------------------------------------|
//! | shared          | varint | leading bytes in common with the key before, as many as there are
//! |
//! | suffix length   | varint |                                                                      |
//! | header          | varint | history length × 8 + flags (`SPILLED`, `CARRIED`, `ALIVE`)           |
//! | suffix          | bytes  | the rest of the key                                                  |
//! | history         | bytes  | see `history.rs`                                                     |
//!
//! Because `shared` is exact, a search compares few bytes: see [`Leaf::search`].
//!
//! Larger leaves save about a byte per key (96 keys, 3 KiB) and make look-ups a fifth slower.

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};

use prost::encoding::{encode_varint, encoded_len_varint};

use super::history::{ALIVE, Change, Histories, Kind, Packed, Rest, SPILLED, Stored};
use super::sweep::Sweep;
use super::varint;
use super::{ChangeVisitor, Count, Found, LeasedKeys, Visit};
use crate::mvcc::record::KeyValue;
use crate::revision::Revision;

/// Maximum size of a leaf, without its first key (which may be long, and is then the prefix of the
/// others).
const BYTES_MAX: usize = 2048;
/// Maximum number of keys in a leaf.
const KEYS_MAX: usize = 64;
/// Adjacent leaves are merged if they fill at most this part of a leaf together.
const MERGE_NUMERATOR: usize = 3;
const MERGE_DENOMINATOR: usize = 4;
const FLAG_BITS: u32 = 3;
const FLAGS: u64 = (1 << FLAG_BITS) - 1;

/// A block of keys.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    bytes: Vec<u8>,
    keys: usize,
}

/// What is saved with a leaf, so that loading most leaves only copies them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    pub(super) keys: usize,
    /// The number of existing keys.
    pub(super) live: usize,
    /// Whether no key has a lease or a spilled history.
    pub(super) is_plain: bool,
}

/// Offsets of the parts of an entry.
#[derive(Debug, Clone)]
struct Entry {
    start: usize,
    shared: usize,
    header: Range<usize>,
    suffix: usize,
    history: usize,
    end: usize,
    flags: u8,
}

/// The result of a search.
#[derive(Debug)]
enum Slot {
    Present(Entry),
    Absent(Gap),
}

/// The position of a missing key: before the entry at `at`, or at the end of the leaf.
#[derive(Debug, Clone, Copy)]
struct Gap {
    at: usize,
    /// Bytes in common with the keys before and after.
    before: usize,
    after: usize,
}

/// A change to make to a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Write<'a> {
    /// A put of the store. The index knows the create revision and the version of the record.
    Put(&'a KeyValue<'a>),
    /// A tombstone of the store, which is written only for an existing key.
    Tombstone,
    /// A change read back from the backend: the first one of a key may be anything.
    Restored { first: Change },
}

impl Write<'_> {
    /// Returns the change at `revision` that follows `last`.
    fn after(self, last: Option<&Change>, revision: Revision) -> Change {
        let next =
            |kind| last.map_or_else(|| Change::first(revision, kind), |it| it.then(revision, kind));
        match self {
            Self::Put(record) => {
                let (numbered, lease) = (next(Kind::Tombstone), record.lease);
                let Change { created: create_revision, version, .. } = numbered;
                let len = KeyValue { create_revision, version, ..*record }.encoded_len();
                Change { kind: Kind::Put { lease, len }, ..numbered }
            }
            Self::Tombstone => next(Kind::Tombstone),
            Self::Restored { first } => last.map_or(first, |last| last.then(revision, first.kind)),
        }
    }
}

/// The result of a write.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    /// The last change of the key before and after the write, if there is one.
    pub(super) before: Option<Change>,
    pub(super) after: Option<Change>,
    /// The position of the key, if it is new in the leaf.
    pub(super) inserted: Option<Place>,
}

/// The position of a new key in its leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    First,
    Between,
    Last,
}

impl Leaf {
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns what a reader at `at` sees of `key`.
    pub(super) fn get(&self, key: &[u8], at: Revision, histories: &Histories) -> Option<Found> {
        match self.search(key) {
            Slot::Present(entry) => histories.found(self.stored(&entry), at),
            Slot::Absent(_) => None,
        }
    }

    /// Changes `key`.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        revision: Revision,
        write: Write<'_>,
        histories: &mut Histories,
    ) -> Written {
        let mut packed = Packed::with_room();
        match self.search(key) {
            Slot::Present(entry) => {
                let stored = self.stored(&entry);
                let last = histories.last(stored);
                let next = write.after(Some(&last), revision);
                let mut written = Written { before: Some(last), after: Some(last), inserted: None };
                let is_known = revision <= last.revision;
                if !(is_known || next.is_tombstone() && last.is_tombstone()) {
                    histories.append(stored, &last, &next, &mut packed);
                    self.set_history(&entry, &packed);
                    written.after = Some(next);
                }
                written
            }
            Slot::Absent(gap) => {
                if matches!(write, Write::Tombstone) {
                    return Written { before: None, after: None, inserted: None };
                }
                let first = write.after(None, revision);
                packed.start(&first);
                let place = self.insert(key, gap, &packed);
                Written { before: None, after: Some(first), inserted: Some(place) }
            }
        }
    }

    /// Returns what [`Leaf::load`] has to know beside the bytes.
    pub(super) fn summary(&self, histories: &Histories) -> Summary {
        let mut summary = Summary { keys: self.keys, live: 0, is_plain: true };
        for entry in self.entries(0) {
            summary.live += usize::from(entry.flags & ALIVE != 0);
            // A history with a lease is longer than the lease's id.
            let has_lease = entry.end - entry.history > size_of::<i64>()
                && histories.last(self.stored(&entry)).lease() != 0;
            summary.is_plain &= entry.flags & SPILLED == 0 && !has_lease;
        }
        summary
    }

    /// Appends all entries as stored, but with long histories inline.
    pub(super) fn save(&self, summary: Summary, histories: &Histories, out: &mut Vec<u8>) {
        if summary.is_plain {
            return out.extend_from_slice(&self.bytes);
        }
        for entry in self.entries(0) {
            let stored = self.stored(&entry);
            match histories.inline(stored) {
                None => out.extend_from_slice(&self.bytes[entry.start..entry.end]),
                Some(Packed { flags, bytes }) => {
                    let stored = Stored { flags, bytes: &bytes };
                    write_entry(out, entry.shared, self.suffix(&entry), stored);
                }
            }
        }
    }

    /// Makes a leaf from the output of [`Leaf::save`], and adds its keys with a lease to `leased`.
    pub(super) fn load(
        bytes: &[u8],
        summary: Summary,
        histories: &mut Histories,
        leased: &mut LeasedKeys,
    ) -> Self {
        let mut leaf =
            Self { bytes: Vec::with_capacity(size_class(bytes.len())), keys: summary.keys };
        leaf.bytes.extend_from_slice(bytes);
        let (mut next, mut key, mut packed) = (0, Vec::new(), Packed::default());
        while !summary.is_plain && next < leaf.bytes.len() {
            let mut entry = leaf.entry(next);
            if histories.spill_long(leaf.stored(&entry), &mut packed) {
                leaf.set_history(&entry, &packed);
                entry = leaf.entry(next);
            }
            key.truncate(entry.shared);
            key.extend_from_slice(leaf.suffix(&entry));
            let lease = histories.last(leaf.stored(&entry)).lease();
            leased.extend((lease != 0).then(|| (key.as_slice().into(), lease)));
            next = entry.end;
        }
        leaf.fit();
        leaf
    }

    /// Visits the keys from `start` on and before `end` that exist at `at`.
    pub(super) fn visit(
        &self,
        (start, end): (Option<&[u8]>, Option<&[u8]>),
        visit: &mut Visit<'_>,
    ) -> ControlFlow<()> {
        let mut key = std::mem::take(&mut visit.key);
        let mut at = self.seek(start, &mut key);
        let mut flow = ControlFlow::Continue(());
        while at < self.bytes.len() && flow.is_continue() {
            let entry = self.entry(at);
            at = entry.end;
            visit.walk.look_at(1);
            key.truncate(entry.shared);
            key.extend_from_slice(self.suffix(&entry));
            let found_at = |at| visit.histories.found(self.stored(&entry), at);
            if end.is_some_and(|end| *key >= *end) {
                flow = ControlFlow::Break(());
            } else if let Some(found) = found_at(visit.at)
                && visit.deleted_by.and_then(found_at).is_none()
            {
                flow = (visit.visitor)(&key, found);
            }
        }
        visit.key = key;
        flow
    }

    /// Visits the changes of `start` after `after`, and all changes of later keys.
    pub(super) fn changes(
        &self,
        (start, after): (&[u8], Revision),
        histories: &Histories,
        visitor: &mut ChangeVisitor<'_>,
    ) -> ControlFlow<()> {
        let mut key = Vec::new();
        for entry in self.entries(self.seek(Some(start), &mut key)) {
            key.truncate(entry.shared);
            key.extend_from_slice(self.suffix(&entry));
            let after = if key == start { after } else { Revision::default() };
            histories.changes(self.stored(&entry), after, |change| {
                visitor(&key, change.revision, change.is_tombstone())
            })?;
        }
        ControlFlow::Continue(())
    }

    /// Counts the keys from `start` on and before `end` that exist at `count.at`.
    pub(super) fn count(
        &self,
        (start, end): (Option<&[u8]>, Option<&[u8]>),
        count: &mut Count<'_>,
    ) {
        let from = start.map_or(0, |key| self.position(key));
        let to = end.map_or(self.bytes.len(), |key| self.position(key));
        let mut next = from;
        while next < to {
            let entry = self.entry(next);
            next = entry.end;
            count.walk.look_at(1);
            let found = count.histories.found(self.stored(&entry), count.at);
            count.keys += usize::from(found.is_some());
        }
    }

    /// Returns the number of existing keys.
    pub(super) fn live(&self) -> usize {
        self.entries(0).filter(|entry| entry.flags & ALIVE != 0).count()
    }

    /// Returns a main revision below which no compaction changes the leaf.
    pub(super) fn due(&self, histories: &Histories) -> i64 {
        self.entries(0).map(|entry| histories.due(self.stored(&entry))).min().unwrap_or(i64::MAX)
    }

    /// Adds to `sweep` what a compaction keeps or removes of the keys from `start` on. Returns whether it
    /// would change anything.
    pub(super) fn survey(&self, start: &[u8], sweep: &mut Sweep, histories: &Histories) -> bool {
        let mut changes = false;
        for entry in self.entries(self.position(start)) {
            let survey = histories.survey(self.stored(&entry), sweep.at());
            if sweep.is_for_removal() {
                collect_removed(self.stored(&entry), survey.rest, sweep, histories);
            } else if let Some(selected) = survey.selected {
                sweep.keep(selected);
                sweep.keep_behind(&survey.also);
            }
            changes |= survey.rest != Rest::All;
        }
        changes
    }

    /// Removes what a compaction at main revision `at` removes of the keys from `start` on. Returns
    /// how many keys were removed.
    pub(super) fn compact(&mut self, start: &[u8], at: i64, histories: &mut Histories) -> usize {
        let from = self.position(start);
        let mut rest = Self { bytes: Vec::with_capacity(self.bytes.len()), keys: 0 };
        let (mut key, mut last) = (Vec::new(), Vec::new());
        let mut packed = Packed::default();
        for entry in self.entries(0) {
            key.truncate(entry.shared);
            key.extend_from_slice(self.suffix(&entry));
            let stored = self.stored(&entry);
            let what =
                if entry.start < from { Rest::All } else { histories.survey(stored, at).rest };
            let stored = match what {
                Rest::All => stored,
                Rest::From(first, offset) => {
                    histories.trim(stored, first, offset, &mut packed);
                    Stored { flags: packed.flags, bytes: &packed.bytes }
                }
                Rest::Nothing => {
                    histories.remove(stored);
                    continue;
                }
            };
            let shared = common_prefix(&last, &key);
            write_entry(&mut rest.bytes, shared, &key[shared..], stored);
            rest.keys += 1;
            last.truncate(shared);
            last.extend_from_slice(&key[shared..]);
        }
        let removed = self.keys - rest.keys;
        rest.fit();
        *self = rest;
        removed
    }

    /// Returns whether the leaf must be split.
    pub(super) fn is_overfull(&self) -> bool {
        self.keys > 1 && (self.keys > KEYS_MAX || self.weight() > BYTES_MAX)
    }

    /// Returns whether `right`, the next leaf, should be merged into this one.
    pub(super) fn should_absorb(&self, right: &Self) -> bool {
        const KEYS: usize = KEYS_MAX * MERGE_NUMERATOR / MERGE_DENOMINATOR;
        const BYTES: usize = BYTES_MAX * MERGE_NUMERATOR / MERGE_DENOMINATOR;
        self.keys == 0
            || right.keys == 0
            || self.keys + right.keys <= KEYS && self.weight() + right.bytes.len() <= BYTES
    }

    /// Splits off the later entries: half of the bytes, or only the entry just written if that is
    /// at an end, because ascending keys would otherwise leave every leaf half empty. Returns the
    /// right leaf, and the shortest bytes above the left keys and not above the right ones.
    pub(super) fn split(&mut self, newest: Place) -> (Box<[u8]>, Self) {
        let (mut key, mut at, mut left) = (Vec::new(), 0, 0);
        let entry = loop {
            let entry = self.entry(at);
            at = entry.end;
            key.truncate(entry.shared);
            key.extend_from_slice(self.suffix(&entry));
            let is_last = left + 1 == self.keys;
            let is_here = match newest {
                Place::First => true,
                Place::Between => entry.end > self.bytes.len() / 2,
                Place::Last => is_last,
            };
            if left > 0 && (is_here || is_last) {
                break entry;
            }
            left += 1;
        };
        let low = key[..=entry.shared].into();
        let mut right = Self { bytes: Vec::new(), keys: self.keys - left };
        write_entry(&mut right.bytes, 0, &key, self.stored(&entry));
        right.bytes.extend_from_slice(&self.bytes[entry.end..]);
        right.fit();
        self.bytes.truncate(entry.start);
        self.keys = left;
        self.fit();
        (low, right)
    }

    /// Appends the next leaf.
    pub(super) fn absorb(&mut self, right: &Self) {
        if right.keys == 0 {
            return;
        }
        let mut last = Vec::new();
        for entry in self.entries(0) {
            last.truncate(entry.shared);
            last.extend_from_slice(self.suffix(&entry));
        }
        let first = right.entry(0);
        let key = right.suffix(&first);
        let shared = common_prefix(&last, key);
        write_entry(&mut self.bytes, shared, &key[shared..], right.stored(&first));
        self.bytes.extend_from_slice(&right.bytes[first.end..]);
        self.keys += right.keys;
        self.fit();
    }

    /// Finds `key`, using the number of bytes that each entry shares with the one before.
    ///
    /// Let `matched` be the number of bytes that `key` shares with the last visited entry, which is
    /// smaller. An entry that shares more with that one is also smaller; one that shares less is
    /// greater; only one that shares exactly as much must be compared.
    #[inline]
    fn search(&self, key: &[u8]) -> Slot {
        let bytes = self.bytes.as_slice();
        let mut at = 0;
        let mut matched = 0;
        while at < bytes.len() {
            // Most entries are skipped here: their three numbers have one byte each.
            if let &[shared, suffix_len, header, ..] = &bytes[at..]
                && (shared | suffix_len | header) < 0x80
                && usize::from(shared) > matched
            {
                at += 3 + usize::from(suffix_len) + usize::from(header >> FLAG_BITS);
                continue;
            }
            let entry = self.entry(at);
            match entry.shared.cmp(&matched) {
                Ordering::Greater => {}
                Ordering::Less => {
                    return Slot::Absent(Gap { at, before: matched, after: entry.shared });
                }
                Ordering::Equal => {
                    let (suffix, rest) = (self.suffix(&entry), &key[matched..]);
                    let common = common_prefix(suffix, rest);
                    let (theirs, ours) = (suffix.get(common), rest.get(common));
                    if theirs.is_none() && ours.is_none() {
                        return Slot::Present(entry);
                    }
                    if theirs > ours {
                        let after = matched + common;
                        return Slot::Absent(Gap { at, before: matched, after });
                    }
                    matched += common;
                }
            }
            at = entry.end;
        }
        Slot::Absent(Gap { at, before: matched, after: 0 })
    }

    /// Returns the offset of the first entry at or after `key`.
    fn position(&self, key: &[u8]) -> usize {
        match self.search(key) {
            Slot::Present(entry) => entry.start,
            Slot::Absent(gap) => gap.at,
        }
    }

    /// Returns the offset of the first entry at or after `start`; `key` becomes the part shared
    /// with the entry before.
    fn seek(&self, start: Option<&[u8]>, key: &mut Vec<u8>) -> usize {
        key.clear();
        let Some(start) = start else { return 0 };
        let at = self.position(start);
        if at < self.bytes.len() {
            // The entries before and after `start` share no more with each other than with `start`.
            key.extend_from_slice(&start[..self.entry(at).shared]);
        }
        at
    }

    fn insert(&mut self, key: &[u8], gap: Gap, packed: &Packed) -> Place {
        let stored = Stored { flags: packed.flags, bytes: &packed.bytes };
        let mut bytes = Vec::with_capacity(key.len() - gap.before + packed.bytes.len() + 16);
        write_entry(&mut bytes, gap.before, &key[gap.before..], stored);
        self.keys += 1;
        if gap.at == self.bytes.len() {
            self.splice(gap.at..gap.at, &bytes);
            return Place::Last;
        }
        // The next entry shares at least as much with the new one as it did with the one before.
        let next = self.entry(gap.at);
        let suffix = next.suffix + (gap.after - next.shared);
        varint::write_len(&mut bytes, gap.after);
        varint::write_len(&mut bytes, next.history - suffix);
        bytes.extend_from_slice(&self.bytes[next.header]);
        self.splice(gap.at..suffix, &bytes);
        if gap.at == 0 { Place::First } else { Place::Between }
    }

    fn set_history(&mut self, entry: &Entry, packed: &Packed) {
        self.splice(entry.history..entry.end, &packed.bytes);
        let (fields, mut header) = (header_fields(packed.flags, packed.bytes.len()), [0; 10]);
        encode_varint(fields, &mut header.as_mut_slice());
        self.splice(entry.header.clone(), &header[..encoded_len_varint(fields)]);
    }

    /// Replaces `range` by `with`.
    fn splice(&mut self, range: Range<usize>, with: &[u8]) {
        let old = self.bytes.len();
        let new = old - range.len() + with.len();
        let end = range.start + with.len();
        if new > self.bytes.capacity() {
            self.bytes.reserve_exact(size_class(new) - old);
        }
        if new > old {
            self.bytes.resize(new, 0);
        }
        if end != range.end {
            self.bytes.copy_within(range.end..old, end);
        }
        self.bytes.truncate(new);
        self.bytes[range.start..end].copy_from_slice(with);
    }

    /// Frees memory beyond the next size class.
    fn fit(&mut self) {
        let capacity = size_class(self.bytes.len());
        self.bytes.reserve_exact(capacity - self.bytes.len());
        self.bytes.shrink_to(capacity);
    }

    /// Returns the size without the first key.
    fn weight(&self) -> usize {
        if self.keys == 0 { 0 } else { self.bytes.len() - self.suffix(&self.entry(0)).len() }
    }

    /// Iterates over the entries from the offset `next` on.
    fn entries(&self, mut next: usize) -> impl Iterator<Item = Entry> {
        std::iter::from_fn(move || {
            let entry = (next < self.bytes.len()).then(|| self.entry(next))?;
            next = entry.end;
            Some(entry)
        })
    }

    #[inline]
    fn entry(&self, start: usize) -> Entry {
        let bytes = self.bytes.as_slice();
        let mut at = start;
        let shared = varint::read_len(bytes, &mut at);
        let suffix_len = varint::read_len(bytes, &mut at);
        let header = at;
        let fields = varint::read(bytes, &mut at);
        let history = at + suffix_len;
        let history_len = usize::try_from(fields >> FLAG_BITS).unwrap_or(usize::MAX);
        let flags = (fields & FLAGS).to_le_bytes()[0];
        Entry {
            start,
            shared,
            header: header..at,
            suffix: at,
            history,
            end: history + history_len,
            flags,
        }
    }

    #[inline]
    fn suffix(&self, entry: &Entry) -> &[u8] {
        &self.bytes[entry.suffix..entry.history]
    }

    #[inline]
    fn stored(&self, entry: &Entry) -> Stored<'_> {
        Stored { flags: entry.flags, bytes: &self.bytes[entry.history..entry.end] }
    }
}

/// Adds a key's changes before `rest` to `sweep`, unless an earlier compaction has deleted them.
fn collect_removed(stored: Stored<'_>, rest: Rest, sweep: &mut Sweep, histories: &Histories) {
    let first = match sweep.untrimmed.map_or(Rest::All, |at| histories.survey(stored, at).rest) {
        Rest::All => Revision::default(),
        Rest::From(first, _) => first.revision,
        Rest::Nothing => return,
    };
    histories.removed(stored, rest, |change| {
        if change.revision >= first {
            sweep.remove(change);
        }
    });
}

fn write_entry(out: &mut Vec<u8>, shared: usize, suffix: &[u8], stored: Stored<'_>) {
    varint::write_len(out, shared);
    varint::write_len(out, suffix.len());
    varint::write(out, header_fields(stored.flags, stored.bytes.len()));
    out.extend_from_slice(suffix);
    out.extend_from_slice(stored.bytes);
}

fn header_fields(flags: u8, history_len: usize) -> u64 {
    (history_len as u64) << FLAG_BITS | u64::from(flags)
}

#[inline]
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let (a_words, _) = a.as_chunks::<8>();
    let (b_words, _) = b.as_chunks::<8>();
    let words = a_words.iter().zip(b_words).take_while(|(a, b)| a == b).count();
    let (a, b) = (&a[8 * words..], &b[8 * words..]);
    8 * words + a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the smallest size of the allocator (jemalloc) that is at least `len`: there are four
/// sizes per doubling. Requesting exactly these wastes nothing, and a leaf that must grow grows by
/// a sixth on average.
fn size_class(len: usize) -> usize {
    let step = (len.next_power_of_two() / 8).max(16);
    len.next_multiple_of(step)
}

#[cfg(test)]
impl Leaf {
    /// Checks the invariants of this file, and that all keys are within `bounds`. Returns the
    /// newest main revision.
    pub(super) fn assert_sound(
        &self,
        (low, upper): (Option<&[u8]>, Option<&[u8]>),
        histories: &Histories,
    ) -> i64 {
        let (mut key, mut last) = (Vec::new(), None::<Vec<u8>>);
        let (mut at, mut keys, mut newest) = (0, 0, 0);
        while at < self.bytes.len() {
            let entry = self.entry(at);
            at = entry.end;
            key.truncate(entry.shared);
            key.extend_from_slice(self.suffix(&entry));
            if let Some(last) = &last {
                assert!(*last < key, "keys ascend");
                assert_eq!(entry.shared, common_prefix(last, &key), "shared is exact");
            } else {
                assert_eq!(entry.shared, 0);
            }
            assert!(low.is_none_or(|low| low <= key.as_slice()), "no key below the low");
            assert!(upper.is_none_or(|upper| key.as_slice() < upper), "no key at the next low");
            let stored = self.stored(&entry);
            let change = histories.last(stored);
            assert_eq!(stored.flags & ALIVE != 0, !change.is_tombstone(), "the flag is right");
            newest = newest.max(change.revision.main);
            keys += 1;
            last = Some(key.clone());
        }
        assert_eq!(keys, self.keys);
        assert!(self.bytes.capacity() <= size_class(self.bytes.len()).max(256) * 2);
        newest
    }
}
