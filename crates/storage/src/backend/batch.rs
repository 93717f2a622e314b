//! The changes of a commit, and how they are applied to a table.

use std::ops::Bound;

use bytes::Bytes;
use redb::{CursorError, ReadableTable, Table};

use super::compression::Compressor;
use super::record;
use super::usage::Usage;
use crate::fault::Fault;

/// A run of at least this many ascending puts after a table's last key uses a cursor, which does
/// not pay off for shorter ones.
const APPEND_RUN_MIN: usize = 4;

/// The same for a run of ascending deletes in a batch that removes most records of a range.
const DELETE_RUN_MIN: usize = 4;

/// A table, by its position in the list with which the backend was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableId(pub u8);

/// A change of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets the key's value.
    Put(Bytes, Bytes),
    /// Removes the key, if it exists.
    Delete(Bytes),
}

impl Op {
    pub(super) fn key(&self) -> &Bytes {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }

    /// Returns the length of key and value.
    pub fn bytes(&self) -> u64 {
        let value = match self {
            Self::Put(_, value) => value.len(),
            Self::Delete(_) => 0,
        };
        (self.key().len() + value) as u64
    }
}

/// Changes that become durable together. Of several changes of a key the last one counts.
#[derive(Debug, Clone, Default)]
pub struct WriteBatch {
    /// The changes, in order.
    pub ops: Vec<(TableId, Op)>,
    /// Whether the deletes ascend and cover most records between the first and the last one, like
    /// those of a compaction. They are then applied in one pass over the range, at half the cost.
    pub is_thinning: bool,
}

impl WriteBatch {
    /// Makes a batch of any changes.
    pub fn new(ops: Vec<(TableId, Op)>) -> Self {
        Self { ops, is_thinning: false }
    }

    /// Makes a batch whose deletes cover most records of a range. Correct, but slow, for other
    /// deletes.
    pub fn thinning(ops: Vec<(TableId, Op)>) -> Self {
        Self { ops, is_thinning: true }
    }
}

/// Adds a batch to the commit in progress. Must not be called again after a fault.
pub type WritePart<'a> = dyn FnMut(&WriteBatch) -> Result<(), Fault> + 'a;

/// Removes the first changes from `ops`, up to the one with which `taken` reaches `bytes`.
pub(super) fn take_part<'a>(
    ops: &mut &'a [(TableId, Op)],
    taken: &mut u64,
    bytes: u64,
) -> &'a [(TableId, Op)] {
    let mut count = 0;
    while count < ops.len() && *taken < bytes.max(1) {
        *taken += ops[count].1.bytes();
        count += 1;
    }
    let (part, rest) = ops.split_at(count);
    *ops = rest;
    part
}

/// Groups changes by table, keeping their order.
pub(super) fn by_table(ops: &[(TableId, Op)], tables: usize) -> Vec<Vec<&Op>> {
    let mut sorted = vec![Vec::new(); tables];
    for (table, op) in ops {
        sorted[usize::from(table.0)].push(op);
    }
    sorted
}

/// Applies `ops` to `table`. For `is_thinning` see [`WriteBatch`].
pub(super) fn apply(
    table: &mut Table<'_, &'static [u8], &'static [u8]>,
    ops: &[&Op],
    is_thinning: bool,
    compressor: &mut Compressor,
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    let mut stored = Vec::new();
    // The greatest key in the table.
    let mut last = table.last()?.map(|(key, _)| Bytes::copy_from_slice(key.value()));
    let mut rest = ops;
    while let Some((op, after)) = rest.split_first() {
        let run = append_run(last.as_deref(), rest);
        if run >= APPEND_RUN_MIN {
            let (appended, after) = rest.split_at(run);
            append(table, appended, &mut stored, compressor, usage)?;
            if let Some(Op::Put(key, _)) = appended.last() {
                last = Some(key.clone());
            }
            rest = after;
            continue;
        }
        let run = if is_thinning { delete_run(rest) } else { 0 };
        if run >= DELETE_RUN_MIN {
            let (deleted, after) = rest.split_at(run);
            thin_out(table, deleted, usage)?;
            rest = after;
            continue;
        }
        match op {
            Op::Put(key, value) => {
                let dictionary = record::compress(key, value, compressor, &mut stored);
                usage.add(key, value.len(), &stored, dictionary);
                if let Some(old) = table.insert(&key[..], &stored[..])? {
                    usage.remove(key, old.value());
                }
                if last.as_ref().is_none_or(|last| last < key) {
                    last = Some(key.clone());
                }
            }
            Op::Delete(key) => {
                if let Some(old) = table.remove(&key[..])? {
                    usage.remove(key, old.value());
                }
            }
        }
        rest = after;
    }
    Ok(())
}

/// Counts the leading puts of `ops` whose keys ascend, beginning after `last`.
fn append_run(last: Option<&[u8]>, ops: &[&Op]) -> usize {
    ascending_run(last, ops, |op| matches!(op, Op::Put(..)))
}

/// Counts the leading deletes of `ops` whose keys ascend.
fn delete_run(ops: &[&Op]) -> usize {
    ascending_run(None, ops, |op| matches!(op, Op::Delete(_)))
}

fn ascending_run(last: Option<&[u8]>, ops: &[&Op], is_kind: impl Fn(&Op) -> bool) -> usize {
    let mut previous = last;
    let run = ops.iter().take_while(|op| {
        let key = &op.key()[..];
        is_kind(op) && previous.replace(key).is_none_or(|previous| previous < key)
    });
    run.count()
}

/// Applies a run of [`delete_run`] in one pass over the range between its first and last key: each
/// page is written once, not once per delete.
fn thin_out(
    table: &mut Table<'_, &'static [u8], &'static [u8]>,
    run: &[&Op],
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    let [first, .., last] = run else { return Ok(()) };
    let mut deleted = run.iter().map(|op| &op.key()[..]).peekable();
    table.retain_in(&first.key()[..]..=&last.key()[..], |key, stored| {
        while deleted.next_if(|deleted| *deleted < key).is_some() {}
        let is_deleted = deleted.next_if(|deleted| *deleted == key).is_some();
        if is_deleted {
            usage.remove(key, stored);
        }
        !is_deleted
    })?;
    Ok(())
}

/// Appends a run that [`append_run`] counted.
fn append(
    table: &mut Table<'_, &'static [u8], &'static [u8]>,
    run: &[&Op],
    stored: &mut Vec<u8>,
    compressor: &mut Compressor,
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    let mut cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for op in run {
        if let Op::Put(key, value) = op {
            let dictionary = record::compress(key, value, compressor, stored);
            usage.add(key, value.len(), stored, dictionary);
            cursor.insert_before(&key[..], &stored[..]).map_err(unordered)?;
        }
    }
    Ok(cursor.close()?)
}

/// The engine rejected a key that was compared with the table's last one: its pages are
/// inconsistent.
pub(super) fn unordered(error: CursorError) -> redb::Error {
    match error {
        CursorError::Storage(error) => error.into(),
        _ => redb::Error::Corrupted("keys are not in order".to_owned()),
    }
}
