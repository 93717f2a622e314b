//! The history of one key: its changes since the last compaction, packed.
//!
//! A *generation* is a run of puts that ends with a tombstone. A change after a tombstone begins
//! the next generation. So only the first change needs a stored create revision and version,
//! because its predecessors may have been compacted; those of all others are computed.
//!
//! Most keys have a few changes, which are stored in the leaf (inline). A history longer than
//! [`INLINE_BYTES_MAX`] is moved to a [`Spilled`] history, where appending takes O(1) and a look-up
//! O(log n). The leaf then holds its number.
//!
//! | inline history       | bytes  | present                                             |
//! |----------------------|--------|-----------------------------------------------------|
//! | create revision      | varint | `CARRIED`: the first change is not the first put    |
//! | version              | varint | `CARRIED`                                           |
//! | first change         | token  | always; main relative to the create revision or 0   |
//! | further changes      | tokens | main relative to the change before                  |
//!
//! A token is a flagged varint (main difference; bit 0 tombstone, bit 1 more follows) and, if so flagged, a varint
//! (sub × 2, and 1 if the record has a lease). The lease follows in 8 bytes, little-endian.
//! A put ends with the length of its record, as a varint of the difference from the change before
//! (bit 0: it is negative). That is one byte for most updates.

use std::ops::ControlFlow;

use bytes::Buf as _;
use slab::Slab;

use super::{Found, varint};
use crate::revision::Revision;

/// The history is in [`Histories`]; the leaf holds its number.
pub(super) const SPILLED: u8 = 1;
/// Create revision and version of the first change are stored.
pub(super) const CARRIED: u8 = 2;
/// The last change is a put.
pub(super) const ALIVE: u8 = 4;

/// Longest history in a leaf, about 12 changes. Beyond that, each update of a key would move too
/// many bytes.
const INLINE_BYTES_MAX: usize = 64;
/// A spilled history returns to the leaf when it has this few bytes. Less than the maximum, so that
/// a history of about that size does not move back and forth.
const RETURN_BYTES_MAX: usize = 32;
/// Changes between two index marks of a spilled history.
const MARK_EVERY: usize = 64;

const TOMBSTONE: u8 = 1;
const HAS_MORE: u8 = 2;

/// A put or a tombstone of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) revision: Revision,
    /// Main revision of the generation's first put.
    pub(super) created: i64,
    /// Number of changes in the generation up to this one.
    pub(super) version: i64,
    pub(super) kind: Kind,
}

/// The effect of a change on its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Put { lease: i64, len: usize },
    Tombstone,
}

impl Change {
    /// The first change of a key that has no history.
    pub(super) fn first(revision: Revision, kind: Kind) -> Self {
        Self { revision, created: revision.main, version: 1, kind }
    }

    /// The next change of the same key.
    pub(super) fn then(&self, revision: Revision, kind: Kind) -> Self {
        if self.is_tombstone() {
            return Self::first(revision, kind);
        }
        // Wraps because the first version of a history comes unchecked from the disk.
        Self { revision, created: self.created, version: self.version.wrapping_add(1), kind }
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.kind == Kind::Tombstone
    }

    /// Returns the lease that the key has after it, or 0.
    pub(super) fn lease(&self) -> i64 {
        self.found().map_or(0, |found| found.lease)
    }

    /// Returns what the token of the next change is relative to.
    fn base(&self) -> Base {
        Base { main: self.revision.main, len: self.found().map_or(0, |found| found.len) }
    }

    /// What a reader sees if this is the last change visible to it.
    pub(super) fn found(&self) -> Option<Found> {
        let Self { revision: modified, created, version, kind } = *self;
        match kind {
            Kind::Put { lease, len } => Some(Found { modified, created, version, lease, len }),
            Kind::Tombstone => None,
        }
    }
}

/// The numbers from which a token counts.
#[derive(Debug, Default, Clone, Copy)]
struct Base {
    main: i64,
    len: usize,
}

/// A history in the form in which a leaf stores it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) flags: u8,
    pub(super) bytes: &'a [u8],
}

/// A history with one change, or the result of [`Histories::append`], to store in a leaf.
#[derive(Debug, Default)]
pub(super) struct Packed {
    pub(super) flags: u8,
    pub(super) bytes: Vec<u8>,
}

impl Packed {
    /// Makes an empty one that need not grow for an inline history and one more change.
    pub(super) fn with_room() -> Self {
        Self { flags: 0, bytes: Vec::with_capacity(2 * INLINE_BYTES_MAX) }
    }

    /// Becomes the history with only the change `first`.
    pub(super) fn start(&mut self, first: &Change) {
        self.bytes.clear();
        self.flags = write_first(&mut self.bytes, first);
    }
}

/// The effect of a compaction at a revision on a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Survey {
    /// The newest change at or below the revision, in the selected generation.
    pub(super) selected: Option<Change>,
    /// Changes at the same revision after a selected tombstone: a transaction may delete a key and
    /// put it again.
    pub(super) also: Vec<Change>,
    /// The part of the history that remains.
    pub(super) rest: Rest,
}

/// The part of a history that a compaction keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    /// Everything.
    All,
    /// This change, which is not the first, and all later ones; their tokens begin at the offset.
    From(Change, usize),
    /// Nothing: the key is removed from the index.
    Nothing,
}

/// The spilled histories of an index.
#[derive(Debug, Default)]
pub(super) struct Histories {
    spilled: Slab<Box<Spilled>>,
}

impl Histories {
    /// The newest change of a history.
    pub(super) fn last(&self, stored: Stored<'_>) -> Change {
        if let Some(spilled) = self.spilled(stored) {
            return spilled.last;
        }
        let mut walk = Walk::inline(stored);
        while walk.advance() {}
        walk.change
    }

    /// What a reader at `at` sees.
    #[inline]
    pub(super) fn found(&self, stored: Stored<'_>, at: Revision) -> Option<Found> {
        let mut walk = match self.spilled(stored) {
            None => Walk::inline(stored),
            Some(spilled) if spilled.last.revision <= at => return spilled.last.found(),
            Some(spilled) => spilled.walk_from(at),
        };
        let mut newest = None;
        while walk.change.revision <= at {
            newest = Some(walk.change);
            if !walk.advance() {
                break;
            }
        }
        newest?.found()
    }

    /// Visits the changes after `after`.
    pub(super) fn changes(
        &self,
        stored: Stored<'_>,
        after: Revision,
        mut visit: impl FnMut(Change) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut walk = self
            .spilled(stored)
            .map_or_else(|| Walk::inline(stored), |spilled| spilled.walk_from(after));
        loop {
            if walk.change.revision > after {
                visit(walk.change)?;
            }
            if !walk.advance() {
                return ControlFlow::Continue(());
            }
        }
    }

    /// Returns a main revision below which no compaction changes the history.
    pub(super) fn due(&self, stored: Stored<'_>) -> i64 {
        let mut walk = self.walk(stored);
        if walk.change.is_tombstone() || walk.advance() {
            walk.change.revision.main
        } else {
            i64::MAX
        }
    }

    /// Visits the changes that are not part of `rest`.
    pub(super) fn removed(&self, stored: Stored<'_>, rest: Rest, mut visit: impl FnMut(Change)) {
        let first_kept = match rest {
            Rest::All => return,
            Rest::From(first, _) => Some(first.revision),
            Rest::Nothing => None,
        };
        let mut walk = self.walk(stored);
        while Some(walk.change.revision) != first_kept {
            visit(walk.change);
            if !walk.advance() {
                break;
            }
        }
    }

    fn walk<'a>(&'a self, stored: Stored<'a>) -> Walk<'a> {
        self.spilled(stored)
            .map_or_else(|| Walk::inline(stored), |spilled| Walk::spilled(spilled, 0))
    }

    /// Appends `next` to the history. `out` receives what the leaf has to store from now on.
    pub(super) fn append(
        &mut self,
        stored: Stored<'_>,
        last: &Change,
        next: &Change,
        out: &mut Packed,
    ) {
        out.bytes.clear();
        out.bytes.extend_from_slice(stored.bytes);
        out.flags = stored.flags & !ALIVE | alive(next);
        if stored.flags & SPILLED != 0 {
            self.spilled[number(stored)].push(*next);
            return;
        }
        write_token(&mut out.bytes, last.base(), next);
        if out.bytes.len() > INLINE_BYTES_MAX {
            let mut spilled = Spilled::copy_of(Walk::inline(stored));
            spilled.push(*next);
            self.spill(spilled, out);
        }
    }

    /// Returns what a compaction at main revision `at` keeps. It selects the first generation that
    /// ends at or after `at`, otherwise the last one, which is open. In it, everything before the
    /// newest change at or below `at` is removed. Later changes at `at` itself are kept; etcd
    /// deletes their records, live ones included.
    pub(super) fn survey(&self, stored: Stored<'_>, at: i64) -> Survey {
        let (mut walk, skipped) = match self.spilled(stored) {
            None => (Walk::inline(stored), false),
            // Changes before a mark strictly below `at` can be neither selected nor kept.
            Some(spilled) => {
                let mark = spilled.mark_before(Revision::end_of(at.saturating_sub(1)));
                (Walk::spilled(spilled, mark), mark > 0)
            }
        };
        let mut is_first = !skipped;
        let mut opens_generation = true;
        let nothing = Survey { selected: None, also: Vec::new(), rest: Rest::Nothing };
        let mut survey = nothing.clone();
        loop {
            let change = walk.change;
            let is_old = change.revision.main <= at;
            if opens_generation || is_old {
                survey.rest = if is_first { Rest::All } else { Rest::From(change, walk.next) };
                survey.selected = is_old.then_some(change);
            }
            let is_closed_at_or_after = change.is_tombstone() && change.revision.main >= at;
            if !is_old {
                return survey;
            }
            if is_closed_at_or_after {
                while walk.advance() && walk.change.revision.main == at {
                    survey.also.push(walk.change);
                }
                return survey;
            }
            opens_generation = change.is_tombstone();
            if opens_generation {
                survey = nothing.clone();
            }
            is_first = false;
            if !walk.advance() {
                return survey;
            }
        }
    }

    /// Removes everything except `rest`. `out` receives what the leaf has to store from now on.
    pub(super) fn trim(
        &mut self,
        stored: Stored<'_>,
        first: Change,
        next: usize,
        out: &mut Packed,
    ) {
        if stored.flags & SPILLED == 0 {
            out.start(&first);
            out.bytes.extend_from_slice(&stored.bytes[next..]);
            out.flags = out.flags & !ALIVE | stored.flags & ALIVE;
            return;
        }
        let number = number(stored);
        let spilled = &mut self.spilled[number];
        spilled.trim(first, next);
        if spilled.tokens.len() > RETURN_BYTES_MAX {
            out.bytes.clear();
            out.bytes.extend_from_slice(stored.bytes);
            out.flags = stored.flags;
        } else {
            let spilled = self.spilled.remove(number);
            out.start(&first);
            out.bytes.extend_from_slice(&spilled.tokens);
            out.flags = out.flags & !ALIVE | stored.flags & ALIVE;
        }
    }

    /// Returns a spilled history in the form of an inline one.
    pub(super) fn inline(&self, stored: Stored<'_>) -> Option<Packed> {
        let spilled = self.spilled(stored)?;
        let mut packed = Packed::default();
        packed.start(&spilled.marks[0].change);
        packed.bytes.extend_from_slice(&spilled.tokens);
        packed.flags = packed.flags & !ALIVE | stored.flags & ALIVE;
        Some(packed)
    }

    /// Moves a history out of its leaf if it is too long. `out` receives what the leaf then has to
    /// store.
    pub(super) fn spill_long(&mut self, stored: Stored<'_>, out: &mut Packed) -> bool {
        let is_long = stored.bytes.len() > INLINE_BYTES_MAX;
        if is_long {
            self.spill(Spilled::copy_of(Walk::inline(stored)), out);
        }
        is_long
    }

    /// Forgets a history.
    pub(super) fn remove(&mut self, stored: Stored<'_>) {
        if stored.flags & SPILLED != 0 {
            self.spilled.remove(number(stored));
        }
    }

    /// Frees the memory of removed histories.
    pub(super) fn shrink(&mut self) {
        self.spilled.shrink_to_fit();
    }

    /// Approximate size on the heap.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        let table = self.spilled.capacity() * (size_of::<Box<Spilled>>() + size_of::<usize>());
        table + self.spilled.iter().map(|(_, spilled)| spilled.memory_bytes()).sum::<usize>()
    }

    fn spilled(&self, stored: Stored<'_>) -> Option<&Spilled> {
        (stored.flags & SPILLED != 0).then(|| &*self.spilled[number(stored)])
    }

    fn spill(&mut self, spilled: Spilled, out: &mut Packed) {
        out.flags = SPILLED | alive(&spilled.last);
        out.bytes.clear();
        varint::write_len(&mut out.bytes, self.spilled.insert(Box::new(spilled)));
    }
}

/// A long history.
#[derive(Debug)]
struct Spilled {
    /// Invariant: not empty; the first mark is the first change, the others are about
    /// [`MARK_EVERY`] changes apart.
    marks: Vec<Mark>,
    /// All changes but the first.
    tokens: Vec<u8>,
    last: Change,
    /// Changes after the last mark.
    unmarked: usize,
}

/// A change, and the offset of the tokens of its successors.
#[derive(Debug, Clone, Copy)]
struct Mark {
    change: Change,
    next: usize,
}

impl Spilled {
    fn copy_of(mut walk: Walk<'_>) -> Self {
        let first = walk.change;
        let mut spilled = Self {
            marks: vec![Mark { change: first, next: 0 }],
            tokens: Vec::new(),
            last: first,
            unmarked: 0,
        };
        while walk.advance() {
            spilled.push(walk.change);
        }
        spilled
    }

    fn push(&mut self, next: Change) {
        write_token(&mut self.tokens, self.last.base(), &next);
        self.last = next;
        self.unmarked += 1;
        if self.unmarked == MARK_EVERY {
            self.marks.push(Mark { change: next, next: self.tokens.len() });
            self.unmarked = 0;
        }
    }

    fn trim(&mut self, first: Change, next: usize) {
        self.tokens.drain(..next);
        self.tokens.shrink_to_fit();
        self.marks.retain(|mark| mark.next > next);
        for mark in &mut self.marks {
            mark.next -= next;
        }
        self.marks.insert(0, Mark { change: first, next: 0 });
        self.marks.shrink_to_fit();
    }

    /// The last mark at or below `at`, else the first.
    fn mark_before(&self, at: Revision) -> usize {
        self.marks.partition_point(|mark| mark.change.revision <= at).saturating_sub(1)
    }

    fn walk_from(&self, at: Revision) -> Walk<'_> {
        Walk::spilled(self, self.mark_before(at))
    }

    #[cfg(test)]
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.tokens.capacity() + self.marks.capacity() * size_of::<Mark>()
    }
}

/// Iterates over the changes of a history, oldest first.
#[derive(Debug)]
struct Walk<'a> {
    change: Change,
    bytes: &'a [u8],
    /// Offset of the tokens after `change`.
    next: usize,
}

impl<'a> Walk<'a> {
    #[inline]
    fn inline(stored: Stored<'a>) -> Self {
        let bytes = stored.bytes;
        let mut next = 0;
        let carried = (stored.flags & CARRIED != 0).then(|| {
            let created = varint::read(bytes, &mut next).cast_signed();
            (created, varint::read(bytes, &mut next).cast_signed())
        });
        let base = Base { main: carried.map_or(0, |(created, _)| created), len: 0 };
        let (revision, kind) = read_token(bytes, &mut next, base);
        let (created, version) = carried.unwrap_or((revision.main, 1));
        Self { change: Change { revision, created, version, kind }, bytes, next }
    }

    fn spilled(spilled: &'a Spilled, mark: usize) -> Self {
        let Mark { change, next } = spilled.marks[mark];
        Self { change, bytes: &spilled.tokens, next }
    }

    #[inline]
    fn advance(&mut self) -> bool {
        if self.next == self.bytes.len() {
            return false;
        }
        let (revision, kind) = read_token(self.bytes, &mut self.next, self.change.base());
        self.change = self.change.then(revision, kind);
        true
    }
}

fn number(stored: Stored<'_>) -> usize {
    varint::read_len(stored.bytes, &mut 0)
}

fn alive(change: &Change) -> u8 {
    if change.is_tombstone() { 0 } else { ALIVE }
}

/// Returns the flags of a history with only this change. A tombstone needs neither create revision
/// nor version: readers do not see it, and later changes are a new generation.
fn write_first(out: &mut Vec<u8>, first: &Change) -> u8 {
    let is_fresh = first.created == first.revision.main && first.version == 1;
    if is_fresh || first.is_tombstone() {
        write_token(out, Base::default(), first);
        return alive(first);
    }
    varint::write(out, first.created.cast_unsigned());
    varint::write(out, first.version.cast_unsigned());
    write_token(out, Base { main: first.created, len: 0 }, first);
    CARRIED | ALIVE
}

fn write_token(out: &mut Vec<u8>, base: Base, change: &Change) {
    let Revision { main, sub } = change.revision;
    let (tombstone, lease) = match change.kind {
        Kind::Put { lease, .. } => (0, lease),
        Kind::Tombstone => (TOMBSTONE, 0),
    };
    // A sub revision is never negative, also not one from the disk: see `KeyIndex::restore`.
    let more = sub.cast_unsigned() << 1 | u64::from(lease != 0);
    let flags = tombstone | if more == 0 { 0 } else { HAS_MORE };
    // Wraps because the create revision comes unchecked from the disk.
    varint::write_flagged(out, flags, main.wrapping_sub(base.main).cast_unsigned());
    if more != 0 {
        varint::write(out, more);
    }
    if lease != 0 {
        out.extend(lease.to_le_bytes());
    }
    if let Kind::Put { len, .. } = change.kind {
        varint::write_difference(out, base.len, len);
    }
}

#[inline]
fn read_token(bytes: &[u8], at: &mut usize, base: Base) -> (Revision, Kind) {
    let (flags, main) = varint::read_flagged(bytes, at);
    let more = if flags & HAS_MORE == 0 { 0 } else { varint::read(bytes, at) };
    let revision =
        Revision::new(base.main.wrapping_add(main.cast_signed()), (more >> 1).cast_signed());
    let mut lease = 0;
    if more & 1 != 0 {
        lease = (&bytes[*at..]).get_i64_le();
        *at += size_of::<i64>();
    }
    if flags & TOMBSTONE != 0 {
        return (revision, Kind::Tombstone);
    }
    (revision, Kind::Put { lease, len: varint::read_difference(bytes, at, base.len) })
}
