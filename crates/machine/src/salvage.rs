//! What is left of a damaged database: its state as far as it can be read, and a list of what is missing.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use proto::raftpb;
use storage::backend::{Backend, Gap, Op, Salvage, TableId};
use storage::{Disk, LogPosition};

use crate::import::{BATCH_BYTES, Batch};
use crate::membership::Membership;
use crate::mvcc::key_index::KeyIndex;
use crate::schema::{self, Buckets, Pairs};
use crate::{Fault, Label, Machine, Progress, Revision, checkpoint};

/// What a database says of its member, as far as its pages are intact.
#[derive(Debug, Default, Clone)]
pub struct Remains {
    /// The last entry that it contains.
    pub applied: Option<LogPosition>,
    /// Its label.
    pub label: Option<Label>,
    /// The members that it knows.
    pub membership: Membership,
}

/// Small tables in memory.
#[derive(Debug, Default)]
struct Tables(BTreeMap<TableId, BTreeMap<Bytes, Bytes>>);

impl Buckets for Tables {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, storage::Fault> {
        Ok(self.0.get(&table).and_then(|pairs| pairs.get(key)).cloned())
    }

    fn pairs(&self, table: TableId) -> Pairs {
        Box::new(self.0.get(&table).cloned().unwrap_or_default().into_iter().map(Ok))
    }
}

impl Remains {
    /// Reads the few pages that it needs.
    pub fn read(file: &mut Salvage) -> Result<Self, Fault> {
        let mut tables = Tables::default();
        for table in [schema::MEMBERS, schema::META, schema::LABEL] {
            let mut pairs = BTreeMap::new();
            let gaps = file.read(schema::name(table), &mut |key, value| {
                pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                Ok(())
            })?;
            if gaps.is_empty() {
                tables.0.insert(table, pairs);
            }
        }
        Ok(Self {
            applied: tables.0.contains_key(&schema::META).then_some(schema::applied(&tables)?),
            label: tables.get(schema::LABEL, schema::LABEL_KEY)?.and_then(|it| Label::decode(&it)),
            membership: schema::membership(&tables)?,
        })
    }
}

/// Copies the intact records of `file` to `backend`, and returns where records may be missing. `progress` gets their bytes.
pub fn copy(
    file: &mut Salvage,
    backend: &Backend,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<(TableId, Gap)>, storage::Fault> {
    let (mut batch, mut gaps) = (Batch::default(), Vec::new());
    for (table, name) in schema::tables() {
        let read = file.read(name, &mut |key, value| {
            // A damaged branch may lead to a page of another table.
            if table == schema::KEY && schema::decode_record_key(key).is_none() {
                return Ok(());
            }
            batch.bytes += key.len() + value.len();
            batch
                .ops
                .push((table, Op::Put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
            if batch.bytes > BATCH_BYTES {
                progress(batch.bytes as u64);
                batch.commit(backend)?;
            }
            Ok(())
        });
        gaps.extend(read?.into_iter().map(|gap| (table, gap)));
    }
    batch.commit(backend)?;
    Ok(gaps)
}

/// Applies `entries`, which follow the applied one, and commits them. Changes of the membership have no effect: the result
/// is for a new cluster.
pub fn replay(machine: &mut Machine, entries: &[raftpb::Entry]) -> Result<(), Fault> {
    for entry in entries {
        let is_request = entry.r#type() == raftpb::EntryType::EntryNormal;
        let data = if is_request { entry.data.clone() } else { Bytes::new() };
        let at = LogPosition { index: entry.index, term: entry.term };
        while !matches!(machine.apply(at, &data, &mut machine.new_slice())?, Progress::Applied(_)) {
        }
        drop(machine.take_events());
        if machine.tail_is_full() {
            machine.commit()?;
        }
    }
    machine.commit()
}

/// A key whose last change is missing: it has an older value, or none, or exists although it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostKey {
    /// The key.
    pub key: Vec<u8>,
    /// The main revision of that change.
    pub revision: i64,
}

/// Finds the keys whose last change was in one of the `gaps` of the key bucket, by the checkpoint beside the damaged
/// database at `path`. Also returns the revision up to which that knows the changes; `None` if there is no checkpoint.
pub fn lost_keys(
    (disk, path): (&dyn Disk, &Path),
    gaps: &[Gap],
    salvaged: &Machine,
) -> Option<(Vec<LostKey>, i64)> {
    let (saved, known_up_to) = checkpoint::load_unconfirmed(disk, path)?;
    let state = salvaged.shared().state.read();
    let mut lost = Vec::new();
    saved.changes((b"", Revision::default()), &mut |key, revision, is_tombstone| {
        let record = schema::record_key(revision, is_tombstone);
        let before = Revision::new(revision.main, revision.sub - 1);
        if gaps.iter().any(|gap| gap.contains(&record))
            && !has_change_after(&saved, key, revision)
            && !has_change_after(&state.index, key, before)
        {
            lost.push(LostKey { key: key.to_vec(), revision: revision.main });
        }
        ControlFlow::Continue(())
    });
    Some((lost, known_up_to))
}

fn has_change_after(index: &KeyIndex, key: &[u8], revision: Revision) -> bool {
    let mut has_change = false;
    index.changes((key, revision), &mut |next, _, _| {
        has_change = next == key;
        ControlFlow::Break(())
    });
    has_change
}
