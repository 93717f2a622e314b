//! The rules of this state, and the usage of each prefix that they cover.
//!
//! A record's bytes are added when the record is applied, and subtracted when a compaction removes
//! it. Records that are older than a rule are added by a scan ([`super::recount`]). Until then they
//! are *uncounted*, and their removal subtracts nothing. Example: a rule comes at revision 90, and
//! the scan has reached 40. A compaction subtracts the records of 30 and 95, but not that of 60,
//! which the scan will not find.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use proto::quoratepb::PrefixUsage;

use super::key_index::{End, KeyIndex};
use crate::Revision;
use crate::rules::{LimitTable, Limits, Pattern, Reached, Rule, Subject};

/// Rules and usage. They share the lock of the key index, with which they change.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) table: Arc<LimitTable>,
    /// One for each rule of the table, in the same order.
    pub(super) tallies: Vec<Tally>,
    pub(crate) suspended: BTreeSet<Bytes>,
}

/// The usage of the prefixes of one pattern.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) counters: BTreeMap<Bytes, Counter>,
    pub(super) uncounted: Range<Revision>,
    /// False if the scan has ended, or if only a compaction will meet an uncounted record.
    pub(super) is_counting: bool,
}

#[derive(Debug, Default)]
pub(super) struct Counter {
    pub(super) bytes: u64,
    keys: u64,
    refusals: AtomicU64,
}

/// What a record does to the number of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyEffect {
    Created,
    Updated,
    Deleted,
}

/// A record of the engine, as far as the ledger needs it.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) key: Box<[u8]>,
    pub(crate) revision: Revision,
    pub(crate) bytes: u64,
}

/// A put or a deletion of a rule's key.
#[derive(Debug)]
pub(crate) struct RuleChange {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
}

/// A prefix that refuses a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FullPrefix {
    /// The prefix.
    pub prefix: Bytes,
    /// Why it refuses.
    pub reached: Reached,
}

impl Ledger {
    pub(crate) fn has_patterns(&self) -> bool {
        !self.tallies.is_empty()
    }

    /// Takes the changes of rules up to main revision `revision`, which the index has.
    pub(crate) fn install(&mut self, changes: Vec<RuleChange>, revision: i64, index: &KeyIndex) {
        let mut all = BTreeMap::new();
        for (rule, tally) in self.table.rules().iter().zip(self.tallies.drain(..)) {
            all.insert(rule.pattern.clone(), (rule.limits, tally));
        }
        for RuleChange { key, value } in changes {
            // An etcd member accepts any key and value.
            let ignore = |error| {
                let key = key.escape_ascii().to_string();
                tracing::warn!(key, %error, "ignoring a rule");
            };
            match (Subject::of_key(&key), value) {
                (Ok(Subject::User(user)), Some(_)) => drop(self.suspended.insert(user)),
                (Ok(Subject::User(user)), None) => drop(self.suspended.remove(&user)),
                (Ok(Subject::Prefixes(pattern)), value) => {
                    let former = all.remove(&pattern).map(|(_, tally)| tally);
                    let limits = value.and_then(|it| Limits::decode(&it).map_err(ignore).ok());
                    if let Some(limits) = limits {
                        let tally = former.unwrap_or_else(|| Tally::new(&pattern, revision, index));
                        all.insert(pattern, (limits, tally));
                    }
                }
                (Err(error), Some(_)) => ignore(error),
                (Err(_), None) => {}
            }
        }
        let mut rules = Vec::with_capacity(all.len());
        for (pattern, (limits, tally)) in all {
            rules.push(Rule { pattern, limits });
            self.tallies.push(tally);
        }
        self.table = Arc::new(LimitTable::new(rules));
    }

    /// Adds a record that was just applied to `index`.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64, effect: KeyEffect, index: &KeyIndex) {
        self.table.each_match(key, &mut |position, prefix| {
            let tally = &mut self.tallies[position];
            let Some(counter) = tally.counters.get_mut(prefix) else {
                return tally.insert(prefix, bytes, index);
            };
            counter.bytes += bytes;
            match effect {
                KeyEffect::Created => counter.keys += 1,
                KeyEffect::Updated => {}
                KeyEffect::Deleted => counter.keys -= 1,
            }
        });
    }

    /// Adds `records`, which are all that the engine has in `scanned`. A rule that is newer than
    /// the scan takes none of them, because the rule lacks earlier ones.
    pub(super) fn add_scanned(
        &mut self,
        records: &[Stored],
        scanned: &Range<Revision>,
        index: &KeyIndex,
    ) {
        for record in records {
            self.table.each_match(&record.key, &mut |position, prefix| {
                let tally = &mut self.tallies[position];
                if tally.continues_in(scanned) && tally.uncounted.contains(&record.revision) {
                    match tally.counters.get_mut(prefix) {
                        Some(counter) => counter.bytes += record.bytes,
                        None => tally.insert(prefix, record.bytes, index),
                    }
                }
            });
        }
        for tally in self.tallies.iter_mut().filter(|tally| tally.continues_in(scanned)) {
            tally.uncounted.start = scanned.end;
            tally.is_counting = !tally.uncounted.is_empty();
        }
    }

    /// Subtracts a record that a compaction has removed.
    pub(crate) fn subtract(&mut self, record: &Stored) {
        self.table.each_match(&record.key, &mut |position, prefix| {
            let tally = &mut self.tallies[position];
            if tally.uncounted.contains(&record.revision) {
                return;
            }
            let counter = tally.counters.get_mut(prefix);
            debug_assert!(counter.as_ref().is_some_and(|it| it.bytes >= record.bytes));
            // A wrong figure for one tenant must not stop the member of all.
            let Some(counter) = counter else { return };
            counter.bytes = counter.bytes.saturating_sub(record.bytes);
            if counter.bytes == 0 && counter.keys == 0 {
                tally.counters.remove(prefix);
            }
        });
    }

    /// Returns a prefix that refuses a put of `key` now.
    pub(crate) fn full_prefix(&self, key: &[u8], index: &KeyIndex) -> Option<FullPrefix> {
        let mut full = None;
        self.table.each_match(key, &mut |position, prefix| {
            let (counters, limits) =
                (&self.tallies[position].counters, self.table.limits_of(prefix));
            let reached = match counters.get(prefix) {
                Some(counter) => limits.reached(counter.bytes, counter.keys),
                None => limits.reached(0, 0),
            };
            if let Some(reached) = reached.filter(|_| full.is_none())
                && (reached.refuses_updates() || index.get(key, index.newest()).is_none())
            {
                full = Some(FullPrefix { prefix: Bytes::copy_from_slice(prefix), reached });
            }
        });
        full
    }

    /// Counts a request that `prefix` has refused, at one of its patterns.
    pub(crate) fn count_refusal(&self, prefix: &[u8]) {
        let mut counter = None;
        self.table.each_match(prefix, &mut |position, _| {
            counter = counter.or_else(|| self.tallies[position].counters.get(prefix));
        });
        if let Some(counter) = counter {
            counter.refusals.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Copies the counters, so that the rest of a report needs no lock.
    pub(crate) fn copy_counters(&self) -> Vec<PrefixUsage> {
        let mut all = Vec::new();
        for Tally { counters, is_counting, .. } in &self.tallies {
            all.extend(counters.iter().map(|(prefix, counter)| PrefixUsage {
                prefix: prefix.clone(),
                bytes: counter.bytes,
                keys: counter.keys,
                refusals: counter.refusals.load(Ordering::Relaxed),
                is_counting: *is_counting,
                ..PrefixUsage::default()
            }));
        }
        all
    }

    /// Returns the first record that a scan has to read, if there is one.
    pub(crate) fn scan_start(&self) -> Option<Revision> {
        self.tallies.iter().filter(|it| it.is_counting).map(|it| it.uncounted.start).min()
    }
}

/// Makes one row of the counters of each prefix, and adds the prefix's limits.
pub(crate) fn merged(mut counters: Vec<PrefixUsage>, table: &LimitTable) -> Vec<PrefixUsage> {
    counters.sort_by(|one, other| one.prefix.cmp(&other.prefix));
    counters.dedup_by(|other, kept| {
        let is_same = other.prefix == kept.prefix;
        if is_same {
            kept.bytes = kept.bytes.max(other.bytes);
            kept.refusals += other.refusals;
            kept.is_counting &= other.is_counting;
        }
        is_same
    });
    for usage in &mut counters {
        Limits { bytes: usage.bytes_limit, keys: usage.keys_limit } =
            table.limits_of(&usage.prefix);
    }
    counters
}

impl Tally {
    fn new(pattern: &Pattern, revision: i64, index: &KeyIndex) -> Self {
        // The rule for a new tenant needs no scan.
        let mut is_counting = false;
        index.changes((pattern.fixed_part(), Revision::default()), &mut |key, _, _| {
            is_counting = key.starts_with(pattern.fixed_part());
            ControlFlow::Break(())
        });
        let uncounted = Revision::default()..Revision::new(revision + 1, 0);
        Self { counters: BTreeMap::new(), uncounted, is_counting }
    }

    fn continues_in(&self, scanned: &Range<Revision>) -> bool {
        self.is_counting && scanned.contains(&self.uncounted.start)
    }

    /// Adds a prefix, with the keys that `index` has below it.
    pub(super) fn insert(&mut self, prefix: &[u8], bytes: u64, index: &KeyIndex) {
        // The byte after the slash.
        let end = [&prefix[..prefix.len() - 1], b"0"].concat();
        let (keys, _) = index.count(prefix, End::Before(&end), index.newest(), usize::MAX);
        let counter = Counter { bytes, keys: keys as u64, ..Counter::default() };
        self.counters.insert(Bytes::copy_from_slice(prefix), counter);
    }
}
