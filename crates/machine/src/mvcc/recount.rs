//! Brings the [`Ledger`](super::ledger::Ledger) up to date with the records that are older than its
//! rules: from saved sums where they still hold, and otherwise by a scan on the backend thread.
//!
//! Saved sums hold for as long as no compaction removes a record, whichever release has run
//! meanwhile. A start then scans only the records after them, and none after an orderly stop.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;
use storage::backend::{Op, TableId};

use super::history::decode_key;
use super::ledger::{RuleChange, Stored};
use super::range::{Keys, decode};
use super::shared::{CHUNK_KEYS, SharedStore, State};
use super::store::checked;
use super::view::View;
use crate::fault::Fault;
use crate::{Revision, rules, schema};

/// Bytes of records after which a step of a scan ends.
const STEP_BYTES_MAX: usize = 16 << 20;
/// A step of a scan only reads, so it takes this many times the records of a compaction's step.
const READS_PER_REMOVAL: usize = 8;

/// The sums of all records up to `revision` that the compaction to `compacted` has left.
#[derive(Clone, PartialEq, Eq, Message)]
struct Saved {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(int64, tag = "2")]
    compacted: i64,
    #[prost(message, repeated, tag = "3")]
    patterns: Vec<SavedPattern>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct SavedPattern {
    #[prost(bytes = "bytes", tag = "1")]
    pattern: Bytes,
    #[prost(message, repeated, tag = "2")]
    prefixes: Vec<SavedPrefix>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct SavedPrefix {
    #[prost(bytes = "bytes", tag = "1")]
    prefix: Bytes,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

/// The state for which the sums were last saved.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    revision: i64,
    compacted: i64,
    rules_version: i64,
}

/// Reads the rules and the saved sums at a start.
pub(crate) fn load(shared: &SharedStore) -> Result<(), Fault> {
    let current = shared.current();
    let mut view = View::new(shared, Revision::end_of(current));
    let mut found = Vec::new();
    let keys = Keys::Between(rules::KEYS.start, rules::KEYS.end);
    let scanned = view.scan(keys, &mut |key, _, _| {
        found.push(Bytes::copy_from_slice(key));
        ControlFlow::Continue(())
    });
    scanned.map_err(checked)?;
    if found.is_empty() {
        return Ok(());
    }
    let mut changes = Vec::new();
    for key in found {
        let record = view.get(&key).map_err(checked)?.expect("nothing writes during a start");
        changes.push(RuleChange { key, value: Some(record.slice_ref(decode(&record)?.value)) });
    }
    shared.install_rules(changes, current);

    let saved = shared.backend.reader()?.get(schema::LABEL, schema::USAGE_KEY)?;
    let saved = saved.and_then(|value| Saved::decode(value).ok());
    let holds = |saved: &Saved| saved.compacted == shared.compacted() && saved.revision <= current;
    if let Some(saved) = saved.filter(holds) {
        restore(&mut shared.state.write(), saved);
    }
    Ok(())
}

fn restore(State { ledger, index, .. }: &mut State, saved: Saved) {
    let mut patterns: BTreeMap<_, _> =
        saved.patterns.into_iter().map(|it| (it.pattern, it.prefixes)).collect();
    for (rule, tally) in ledger.table.rules().iter().zip(&mut ledger.tallies) {
        let Some(prefixes) = patterns.remove(rule.pattern.as_bytes()) else { continue };
        for SavedPrefix { prefix, bytes } in prefixes {
            tally.insert(&prefix, bytes, index);
        }
        tally.uncounted.start = Revision::new(saved.revision + 1, 0);
        tally.is_counting &= !tally.uncounted.is_empty();
    }
}

/// Returns the change that saves the sums, if they are complete, and if `last` is for other rules,
/// another compaction, or at least `revisions_min` revisions old. No entry and no compaction may be
/// unfinished.
pub(crate) fn save(
    shared: &SharedStore,
    last: &mut Stamp,
    revisions_min: i64,
) -> Option<(TableId, Op)> {
    let (revision, compacted) = (shared.current(), shared.compacted());
    let stamp = Stamp { revision, compacted, rules_version: shared.rules_version() };
    let is_recent =
        Stamp { revision, ..*last } == stamp && revision - last.revision < revisions_min;
    if stamp.rules_version == 0 || is_recent {
        return None;
    }
    let ledger = &shared.state.read().ledger;
    if ledger.scan_start().is_some() {
        return None;
    }
    let mut patterns = Vec::new();
    for (rule, tally) in ledger.table.rules().iter().zip(&ledger.tallies) {
        let counters = tally.counters.iter();
        let prefixes =
            counters.map(|(prefix, it)| SavedPrefix { prefix: prefix.clone(), bytes: it.bytes });
        let pattern = rule.pattern.as_bytes().clone();
        patterns.push(SavedPattern { pattern, prefixes: prefixes.collect() });
    }
    *last = stamp;
    let value = Saved { revision, compacted, patterns }.encode_to_vec();
    Some((schema::LABEL, Op::Put(schema::USAGE_KEY.into(), value.into())))
}

/// Counts the next uncounted records. The engine has all records up to main revision `committed`.
pub(crate) fn step(shared: &SharedStore, committed: i64, batch: usize) -> Result<(), Fault> {
    let Some(mut from) = shared.state.read().ledger.scan_start() else { return Ok(()) };
    let mut next = Revision::new(committed + 1, 0).max(from);
    let (start, end) = (schema::revision_bytes(from), schema::revision_bytes(next));
    let (mut records, mut bytes, mut result) = (Vec::new(), 0, Ok(()));
    shared.backend.reader()?.scan(schema::KEY, &start[..]..&end[..], |key, record| {
        match Stored::of(key, record) {
            Ok(stored) if records.len() >= batch * READS_PER_REMOVAL || bytes >= STEP_BYTES_MAX => {
                next = stored.revision;
            }
            Ok(stored) => {
                bytes += record.len();
                records.push(stored);
                return ControlFlow::Continue(());
            }
            Err(fault) => result = Err(fault),
        }
        ControlFlow::Break(())
    })?;
    result?;
    let mut rest = &records[..];
    loop {
        let chunk = rest.split_off(..rest.len().min(CHUNK_KEYS)).expect("it is within the rest");
        let until = rest.first().map_or(next, |record| record.revision);
        let State { ledger, index, .. } = &mut *shared.state.write();
        ledger.add_scanned(chunk, &(from..until), index);
        if rest.is_empty() {
            return Ok(());
        }
        from = until;
    }
}

impl Stored {
    /// Reads a pair of the key bucket.
    pub(crate) fn of(key: &[u8], record: &[u8]) -> Result<Self, Fault> {
        let (revision, _) = decode_key(key)?;
        let bytes = (key.len() + record.len()) as u64;
        Ok(Self { key: decode(record)?.key.into(), revision, bytes })
    }
}
