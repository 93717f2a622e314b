//! The write side of the store, owned by the thread that applies entries.
//!
//! A [`WriteTxn`] makes changes under one main revision. They are in index and tail at once, but
//! readers do not use that revision before [`WriteTxn::end`] makes it the current one.
//!
//! A revision is *long* once its deletions and kept values take a few megabytes. Its further changes
//! get no events, and the tail has only their [`Outline`]s.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::event::{Event, EventBatch, EventKind};
use super::key_index::Put;
use super::ledger::{KeyEffect, RuleChange};
use super::outline::{Deletions, KeptValue, Outline};
use super::range::Keys;
use super::record::{self, KeyValue};
use super::shared::SharedStore;
use super::tail::{Entry, Slot};
use super::view::{Chunk, View};
use crate::fault::{Fault, ReadError};
use crate::lease::Lessor;
use crate::outcome::KeyChanges;
use crate::slice::Slice;
use crate::stats::Operations;
use crate::{Refusal, Revision, rules, schema};

/// The memory of a change beside its key and value: event, tail entry, and their allocations.
const CHANGE_BYTES: usize = 256;
/// Bytes of keys that a deletion copies from the index at a time.
const KEY_BYTES_MAX: usize = 256 << 10;
/// So many keys are passed over in the time that one deletion takes.
const PASSED_KEYS: usize = 16;

/// The write side.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) shared: Arc<SharedStore>,
    /// Events since the last [`Store::take_events`].
    events: EventBatch,
    /// The changes of the last transaction, until they are taken for the outcome of its entry.
    pub(crate) finished: KeyChanges,
    /// The size beyond which a revision is long.
    revision_bytes_max: usize,
    /// The newest long revision, or 0.
    pub(crate) last_long: i64,
    /// What the current transaction does to rules.
    rule_changes: Vec<RuleChange>,
}

impl Store {
    pub(crate) fn new(shared: Arc<SharedStore>, revision_bytes_max: usize) -> Self {
        let events = EventBatch::new(shared.current() + 1);
        let (finished, rule_changes) = Default::default();
        Self { shared, events, finished, revision_bytes_max, last_long: 0, rule_changes }
    }

    /// Begins a write transaction, or continues the one that has made `changes`.
    pub(crate) fn write<'a>(
        &'a mut self,
        lessor: &'a mut Lessor,
        changes: Option<Changes>,
    ) -> WriteTxn<'a> {
        let changes = changes.unwrap_or_else(|| Changes {
            begin: self.shared.current(),
            count: 0,
            bytes: 0,
            done: Operations::default(),
        });
        assert_eq!(changes.begin, self.shared.current(), "no revision comes between two slices");
        WriteTxn { store: self, lessor, changes }
    }

    /// Takes the events of finished transactions since the last call; `None` if there were none.
    pub(crate) fn take_events(&mut self) -> Option<EventBatch> {
        let current = self.shared.current();
        let is_finished = |event: &Event| event.revision.main <= current;
        if !self.events.events().first().is_some_and(is_finished) {
            return None;
        }
        let next = self.events.split_after(current);
        Some(std::mem::replace(&mut self.events, next))
    }
}

/// Returns the size of a record in the store.
pub(crate) fn stored_bytes(record_len: usize, is_tombstone: bool) -> u64 {
    let key = if is_tombstone { schema::TOMBSTONE_BYTES } else { schema::REVISION_BYTES };
    (key + record_len) as u64
}

fn tombstone_bytes(key: &[u8]) -> u64 {
    stored_bytes(KeyValue::tombstone(key).encoded_len(), true)
}

/// What a write transaction has done so far.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Changes {
    /// The current revision before it.
    begin: i64,
    count: i64,
    /// The memory of the changes whose size the request does not bound.
    bytes: usize,
    pub(crate) done: Operations,
}

/// Changes under one main revision.
#[derive(Debug)]
pub(crate) struct WriteTxn<'a> {
    store: &'a mut Store,
    pub(crate) lessor: &'a mut Lessor,
    pub(crate) changes: Changes,
}

/// What a put writes as the value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'a> {
    /// The one in the request.
    Given(&'a [u8]),
    /// The one that the key has.
    Kept(&'a [u8]),
}

/// How far the deletion of a range has come.
#[derive(Debug)]
pub(crate) struct DeletionCursor {
    /// The next key.
    pub(crate) from: Vec<u8>,
    pub(crate) deleted: i64,
}

impl WriteTxn<'_> {
    /// Returns the revision of reads in the transaction: its own, once it has changed something.
    pub(crate) fn revision(&self) -> i64 {
        self.changes.begin + i64::from(self.changes.count > 0)
    }

    /// Returns the position after the changes made so far.
    pub(crate) fn position(&self) -> Revision {
        match self.changes.count {
            0 => Revision::end_of(self.changes.begin),
            count => Revision::new(self.changes.begin + 1, count - 1),
        }
    }

    /// Returns the position that a range in the transaction reads; 0 or less means the current one.
    pub(crate) fn position_of(&self, revision: i64) -> Result<Revision, Refusal> {
        self.store.shared.position_of(self.position(), revision)
    }

    /// Opens a view that sees the changes made so far.
    pub(crate) fn view(&self) -> View<'_> {
        View::new(&self.store.shared, self.position())
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.changes.begin + 1, self.changes.count)
    }

    fn is_long(&self) -> bool {
        self.changes.bytes > self.store.revision_bytes_max
    }

    /// Puts `value` under `key` and attaches it to `lease` if that is not 0.
    pub(crate) fn put(&mut self, key: &Bytes, value: Value<'_>, lease: i64) {
        let (revision, is_long) = (self.next_revision(), self.is_long());
        let (Value::Given(bytes) | Value::Kept(bytes)) = value;
        let mut state = self.store.shared.state.write();
        let mod_revision = revision.main;
        let given = KeyValue { key, mod_revision, value: bytes, lease, ..KeyValue::default() };
        let Put { created, version, previous } = state.index.put(&given, revision);
        let fields = KeyValue { create_revision: created, version, ..given };
        let record_len = fields.encoded_len();
        let effect = if previous.is_some() { KeyEffect::Updated } else { KeyEffect::Created };
        state.count(key, stored_bytes(record_len, false), effect);
        let record = if is_long && matches!(value, Value::Kept(_)) {
            let previous = previous.expect("a put that keeps a missing value is refused before");
            let kept = KeptValue { revision, previous, created, version, lease, record_len };
            state.tail.push(Slot::Outlined(Box::new(Outline::KeptValue(kept))));
            None
        } else {
            let record = fields.encode();
            let entry = Entry { revision, is_tombstone: false, previous, record: record.clone() };
            state.tail.push(Slot::Whole(entry));
            Some(record)
        };
        drop(state);
        if let Some(record) = record.filter(|_| !is_long) {
            let kind = if previous.is_some() { EventKind::Put } else { EventKind::Create };
            let previous = self.before(key, previous);
            let key = record.slice(record::key_span(key));
            self.store.events.push(Event { kind, revision, key, record, previous });
        } else {
            self.store.events.omit(revision, key, key);
        }
        if matches!(value, Value::Kept(_)) {
            self.changes.bytes += CHANGE_BYTES + record_len;
        }
        self.note_rule(key, Some(bytes));
        self.changes.done.puts += 1;
        self.changes.done.put_bytes += (key.len() + bytes.len()) as u64;
        self.changed(stored_bytes(record_len, false));
        if lease != 0 {
            self.lessor.attach(lease, key).expect("a put whose lease is missing is refused before");
        } else if self.lessor.attached() > 0 {
            self.lessor.detach(key);
        }
    }

    /// Deletes the selected keys from the cursor on; returns false if the slice is over before all
    /// are deleted.
    pub(crate) fn delete_range(
        &mut self,
        keys: Keys<'_>,
        cursor: &mut DeletionCursor,
        slice: &mut Slice,
    ) -> Result<bool, Refusal> {
        while self.delete_chunk(keys, None, cursor, slice)? {
            if slice.is_over() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Self::delete_range`], for the keys of `lease`, in ascending order.
    pub(crate) fn delete_leased(
        &mut self,
        lease: i64,
        cursor: &mut DeletionCursor,
        slice: &mut Slice,
    ) -> Result<bool, Refusal> {
        let mut bytes = 0;
        let is_long = |key: &[u8]| {
            bytes += deletion_bytes(key);
            bytes > self.store.revision_bytes_max
        };
        if cursor.from.is_empty() && !self.lessor.keys(lease).any(is_long) {
            let (view, mut keys) = (self.view(), Vec::new());
            for key in self.lessor.keys(lease) {
                keys.extend(view.find(key)?.map(|_exists| key.to_vec()));
            }
            keys.sort_unstable();
            slice.take(keys.len());
            self.delete_all(&keys, cursor);
            return Ok(true);
        }
        // Sorting so many keys would take memory for each, and the key index has them in order.
        while self.lessor.keys(lease).next().is_some()
            && self.delete_chunk(Keys::From(b""), Some(lease), cursor, slice)?
        {
            if slice.is_over() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the next few selected keys, or those of them that are attached to `lease`. Returns
    /// whether keys are left to look at.
    fn delete_chunk(
        &mut self,
        keys: Keys<'_>,
        lease: Option<i64>,
        cursor: &mut DeletionCursor,
        slice: &mut Slice,
    ) -> Result<bool, Refusal> {
        let (mut names, mut bytes, mut passed, mut next) = (Vec::new(), 0, 0, Vec::new());
        let chunk = self.view().scan_chunk(keys, &cursor.from, &mut |key, found, _| {
            if names.len() == slice.keys() || bytes >= KEY_BYTES_MAX {
                next = key.to_vec();
                return ControlFlow::Break(());
            }
            // A salvaged record can name a lease that was lost, and whose ID is in use again.
            if lease.is_none() || Some(found.lease) == lease && self.lessor.lease_of(key) == lease {
                bytes += key.len();
                names.push(key.to_vec());
            } else {
                passed += 1;
            }
            ControlFlow::Continue(())
        })?;
        slice.take((names.len() + passed / PASSED_KEYS).max(1));
        self.delete_all(&names, cursor);
        cursor.from = match chunk {
            Chunk::Done => return Ok(false),
            Chunk::Stopped => next,
            Chunk::Next(next) => next,
        };
        Ok(true)
    }

    /// Deletes ascending keys that exist. Those of a long revision must be close to each other in
    /// the index, which is read under the lock to find them again.
    fn delete_all(&mut self, keys: &[Vec<u8>], cursor: &mut DeletionCursor) {
        debug_assert!(keys.is_sorted(), "an outline finds its keys again by their order");
        let mut outlined = keys;
        while !self.is_long()
            && let Some(key) = outlined.split_off_first()
        {
            self.delete(key);
        }
        if let (Some(first_key), Some(last_key)) = (outlined.first(), outlined.last()) {
            let first = self.next_revision();
            let mut state = self.store.shared.state.write();
            let mut last = first;
            for (key, sub) in outlined.iter().zip(first.sub..) {
                last.sub = sub;
                state.index.tombstone(key, last).expect("the key exists");
                state.count(key, tombstone_bytes(key), KeyEffect::Deleted);
            }
            let deletions = Deletions { first, last, first_key: first_key[..].into() };
            state.tail.push(Slot::Outlined(Box::new(Outline::Deletions(deletions))));
            drop(state);
            self.store.events.omit(first, first_key, last_key);
            for key in outlined {
                self.deleted(key);
            }
        }
        cursor.deleted += i64::try_from(keys.len()).expect("they are in memory");
    }

    /// Deletes a key that exists, with an event.
    fn delete(&mut self, key: &[u8]) {
        let revision = self.next_revision();
        let record = KeyValue::tombstone(key).encode();
        let mut state = self.store.shared.state.write();
        let previous = Some(state.index.tombstone(key, revision).expect("the key exists"));
        state.count(key, tombstone_bytes(key), KeyEffect::Deleted);
        state.tail.push(Slot::Whole(Entry { revision, is_tombstone: true, previous, record }));
        drop(state);
        let previous = self.before(key, previous);
        self.store.events.push(Event::deletion(key, revision, previous));
        self.deleted(key);
    }

    fn deleted(&mut self, key: &[u8]) {
        self.changes.bytes += deletion_bytes(key);
        self.changed(tombstone_bytes(key));
        self.note_rule(key, None);
        if self.lessor.attached() > 0 {
            self.lessor.detach(key);
        }
    }

    fn note_rule(&mut self, key: &[u8], value: Option<&[u8]>) {
        if rules::is_rule(key) {
            let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
            self.store.rule_changes.push(RuleChange { key, value });
        }
    }

    fn changed(&mut self, record_bytes: u64) {
        self.changes.count += 1;
        self.changes.done.events += 1;
        self.store.shared.add_live_bytes(record_bytes);
    }

    /// Returns the revision of the key's record before this transaction; `previous` is that of its
    /// last change.
    fn before(&self, key: &[u8], previous: Option<Revision>) -> Option<Revision> {
        match previous {
            // The transaction has changed the key before.
            Some(previous) if previous.main > self.changes.begin => {
                let state = self.store.shared.state.read();
                state
                    .index
                    .get(key, Revision::end_of(self.changes.begin))
                    .map(|found| found.modified)
            }
            previous => previous,
        }
    }

    /// Makes the changes visible; returns the revision for the response.
    pub(crate) fn end(self) -> i64 {
        let revision = self.revision();
        self.store.shared.counters.transaction(self.changes.done);
        if self.is_long() {
            self.store.last_long = revision;
        }
        if self.changes.count > 0 {
            assert_eq!(revision, self.store.shared.current() + 1, "revisions have no gap");
            if !self.store.rule_changes.is_empty() {
                let changes = std::mem::take(&mut self.store.rule_changes);
                self.store.shared.install_rules(changes, revision);
            }
            self.store.shared.set_current(revision);
            let Operations { puts, events, .. } = self.changes.done;
            self.store.finished = KeyChanges { put: puts, deleted: events - puts };
        }
        revision
    }
}

/// Returns the memory of a deletion with an event, which has the key twice.
fn deletion_bytes(key: &[u8]) -> usize {
    CHANGE_BYTES + 3 * key.len()
}

/// Converts the error of a read whose refusal an earlier check has excluded.
pub(crate) fn checked(error: impl Into<ReadError>) -> Fault {
    match error.into() {
        ReadError::Fault(fault) => fault,
        ReadError::Refused(refusal) => {
            Fault::backend(schema::KEY, format!("a checked read was refused: {refusal}"))
        }
        ReadError::NoRoom => unreachable!("only what is read for a reply needs room"),
    }
}
