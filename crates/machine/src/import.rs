//! Fills a backend beside the current one, from a database in etcd's format or from the copy of another backend. The key
//! index is built on the way, so that the records need not be read again.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::backend::{self, Backend, CheckedRecords, CopyWriter, Op, TableId, WriteBatch};
use storage::bolt::Bolt;
use storage::{Disk, LogPosition};

use crate::fault::Fault;
use crate::membership::Membership;
use crate::mvcc::history::decode_key;
use crate::mvcc::key_index::KeyIndex;
use crate::origin::OriginSum;
use crate::recover::recover;
use crate::recovery_pipeline::{Pipeline, Sink, change};
use crate::schema::{self, ConfState};
use crate::{Database, Label, Machine, Options, Revision};

/// Size of the records in one commit.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// A new backend, and the index of its records.
#[derive(Debug)]
pub struct Imported {
    /// Its records must not change before [`Self::recover`].
    pub backend: Backend,
    /// The [`Database::origin`] of a database in etcd's format; `None` for a copy.
    pub origin: Option<u32>,
    index: KeyIndex,
}

impl Imported {
    /// Like [`Machine::recover`].
    pub fn recover(self, options: Options) -> Result<Machine, Fault> {
        recover(self.backend, Some(self.index), options).map(Machine::new)
    }
}

/// Imports what [`crate::Snapshot::copy`] returns.
#[derive(Debug)]
pub struct CopyImport {
    writer: CopyWriter,
    index: KeyIndex,
}

impl CopyImport {
    /// Begins to fill a backend of [`Backend::create_beside`].
    pub fn new(backend: Backend) -> Self {
        Self { writer: CopyWriter::new(backend), index: KeyIndex::default() }
    }

    /// Checks and indexes the next part of the copy. The caller stores the results in their order.
    pub fn check(&mut self, piece: &[u8]) -> Result<CheckedRecords, Fault> {
        let mut indexed = Ok(());
        let checked = self.writer.check(piece, &mut indexer(&mut self.index, &mut indexed))?;
        indexed.map(|()| checked)
    }

    /// Fails unless the copy is complete. The backend is not durable yet.
    pub fn finish(mut self) -> Result<Imported, Fault> {
        let mut indexed = Ok(());
        let backend = self.writer.finish(&mut indexer(&mut self.index, &mut indexed))?;
        indexed.map(|()| Imported { backend, origin: None, index: self.index })
    }
}

/// Returns a function that adds pairs to `index`, and leaves its first fault in `result`.
fn indexer(
    index: &mut KeyIndex,
    result: &mut Result<(), Fault>,
) -> impl FnMut(TableId, &[u8], &[u8]) {
    |table, key, value| {
        if result.is_ok() {
            *result = add_to_index(index, table, key, value);
        }
    }
}

fn add_to_index(
    index: &mut KeyIndex,
    table: TableId,
    key: &[u8],
    value: &[u8],
) -> Result<(), Fault> {
    if table != schema::KEY {
        return Ok(());
    }
    let (revision, is_tombstone) = decode_key(key)?;
    let restored = index.restore(change(revision, is_tombstone, value)?);
    restored.map_err(|error| Fault::backend(schema::KEY, error.to_string()))
}

/// Copies the buckets of `image` to a new backend at `beside`, which can later
/// replace the one at `path`. Everything is durable on return. Takes time in proportion to the
/// file's size.
pub fn import(
    disk: &Arc<dyn Disk>,
    image: &Bolt,
    beside: &Path,
    path: &Path,
    options: backend::Options,
    pipeline: Pipeline<WriteBatch>,
) -> Result<Imported, Fault> {
    let mut origin = OriginSum::begin(&Database::Etcd(image.clone()))?;
    let buckets = schema::TABLES;
    let backend = Backend::create_beside(Arc::clone(disk), beside, path, buckets, options)?;
    let (mut index, mut read, mut stored) = (KeyIndex::default(), Ok(()), Ok(()));
    let mut read_all = |sink: &mut Sink<'_, WriteBatch>| {
        read = read_batches(image, &backend, &mut index, &mut origin, sink);
    };
    pipeline(&mut read_all, &mut |batch| {
        stored = backend.commit(&batch);
        if stored.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    stored?;
    read?;
    backend.make_durable()?;
    Ok(Imported { backend, origin: Some(origin.finish()), index })
}

/// Adds the pairs of `image` to `index` and `origin`, and passes them to `sink`, which stores them
/// in `backend`.
fn read_batches(
    image: &Bolt,
    backend: &Backend,
    index: &mut KeyIndex,
    origin: &mut OriginSum,
    sink: &mut Sink<'_, WriteBatch>,
) -> Result<(), Fault> {
    let (mut batch, mut copied) = (Batch::default(), 0);
    for (table, name) in schema::tables() {
        let Some(bucket) = image.bucket(name.as_bytes())? else { continue };
        for pair in bucket.pairs() {
            let (key, value) = pair?;
            add_to_index(index, table, &key, &value)?;
            origin.add(table, &key, &value);
            batch.bytes += key.len() + value.len();
            batch.ops.push((table, Op::Put(key, value)));
            if batch.bytes > BATCH_BYTES {
                copied += batch.bytes as u64;
                if sink(batch.take()).is_break() {
                    return Ok(());
                }
                backend.flush_pages()?;
                // The file also has pages that are free.
                let percent = copied * 100 / image.image_len().max(copied);
                let megabytes = image.image_len() / 1_000_000;
                tracing::info!(target: "progress", percent, megabytes, "copying a database");
            }
        }
    }
    let _is_last = sink(batch.take());
    Ok(())
}

/// Commits the members of `membership` and the `applied` entry to a backend that no machine uses yet.
pub fn set_members(
    backend: &Backend,
    membership: &Membership,
    applied: LogPosition,
) -> Result<(), storage::Fault> {
    backend.commit(&WriteBatch::new(member_ops(backend, membership, applied)?))
}

/// Like [`set_members`]. The same commit sets the label, drops the alarms of the old members, and raises the revision as
/// etcd's tools do: by an empty record.
pub fn begin_history(
    backend: &Backend,
    label: &Label,
    membership: &Membership,
    applied: LogPosition,
    revision: i64,
) -> Result<(), storage::Fault> {
    let mut ops = member_ops(backend, membership, applied)?;
    for pair in backend.reader()?.range(schema::ALARM, ..) {
        ops.push((schema::ALARM, Op::Delete(pair?.0)));
    }
    ops.push(empty_record(revision));
    ops.push((schema::LABEL, Op::Put(schema::LABEL_KEY.into(), label.encode())));
    backend.commit(&WriteBatch::new(ops))
}

/// Like [`set_members`]. The same commit raises the revision, and marks it as compacted.
pub fn raise_revision(
    backend: &Backend,
    membership: &Membership,
    applied: LogPosition,
    revision: i64,
) -> Result<(), storage::Fault> {
    let mut ops = member_ops(backend, membership, applied)?;
    let mark = schema::record_key(Revision::new(revision, 0), false);
    ops.push(empty_record(revision));
    ops.push((schema::META, Op::Put(schema::SCHEDULED_COMPACT.into(), mark)));
    backend.commit(&WriteBatch::new(ops))
}

fn empty_record(revision: i64) -> (TableId, Op) {
    (schema::KEY, Op::Put(schema::record_key(Revision::new(revision, 0), false), Bytes::new()))
}

fn member_ops(
    backend: &Backend,
    membership: &Membership,
    applied: LogPosition,
) -> Result<Vec<(TableId, Op)>, storage::Fault> {
    let mut ops = Vec::new();
    for table in [schema::MEMBERS, schema::MEMBERS_REMOVED] {
        for pair in backend.reader()?.range(table, ..) {
            ops.push((table, Op::Delete(pair?.0)));
        }
    }
    ops.extend(membership.members().map(|member| {
        (schema::MEMBERS, Op::Put(schema::member_key(member.id), schema::member_value(member)))
    }));
    ops.extend(membership.removed().map(|id| {
        (schema::MEMBERS_REMOVED, Op::Put(schema::member_key(id), schema::REMOVED.into()))
    }));
    let meta = [
        (schema::CONSISTENT_INDEX, schema::number_value(applied.index)),
        (schema::TERM, schema::number_value(applied.term)),
        (schema::CONF_STATE, schema::conf_state_value(&ConfState::of(membership))),
    ];
    ops.extend(meta.map(|(key, value)| (schema::META, Op::Put(key.into(), value))));
    Ok(ops)
}

/// Records for one commit.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<(TableId, Op)>,
    pub(crate) bytes: usize,
}

impl Batch {
    pub(crate) fn commit(&mut self, backend: &Backend) -> Result<(), storage::Fault> {
        backend.commit(&self.take())
    }

    fn take(&mut self) -> WriteBatch {
        WriteBatch::new(std::mem::take(self).ops)
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use storage::OpenMode;
    use storage::backend::Options;
    use storage::mem::MemDisk;

    use super::*;
    use crate::Options as MachineOptions;
    use crate::tests::lab::{self, Lab};

    fn put(lab: &mut Lab, key: String, value: String) {
        let (key, value) = (key.into(), value.into());
        lab.apply(lab::put(pb::PutRequest { key, value, ..Default::default() }));
    }

    /// Returns the image of everything durable.
    fn image(lab: &Lab) -> Vec<u8> {
        let snapshot = lab.machine.reader().snapshot().expect("a view");
        let mut image = snapshot.image().expect("a plan");
        let (mut file, mut piece) = (Vec::new(), Vec::new());
        while image.next_piece(&mut piece).expect("in memory") {
            file.extend_from_slice(&piece);
        }
        file
    }

    fn imported(file: &[u8]) -> Result<(MemDisk, Imported), Fault> {
        let memory = MemDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        let from = Path::new("from");
        disk.open(from, OpenMode::CreateNew).expect("new").write_all_at(0, file).expect("room");
        let (beside, path) = (Path::new("beside"), Path::new("db"));
        let image = Bolt::open(&*disk, from)?;
        import(&disk, &image, beside, path, Options::default(), crate::sequential)
            .map(|it| (memory, it))
    }

    #[test]
    fn what_one_member_sends_is_the_same_at_another() {
        let mut lab = Lab::new(MachineOptions::default());
        for number in 0..500 {
            put(&mut lab, format!("key {}", number % 100), "v".repeat(number));
        }
        lab.commit();
        let (disk, Imported { backend, .. }) = imported(&image(&lab)).expect("a whole file");
        let mut other =
            Machine::recover(backend.clone(), MachineOptions::default()).expect("whole");
        assert_eq!(other.applied(), lab.machine.applied());
        let hash = |machine: &Machine| machine.reader().hash_kv(0).expect("whole");
        assert_eq!(hash(&other), hash(&lab.machine));

        // Existing readers see the new state, and so does a restart after the file is installed.
        let mut behind =
            Machine::recover(lab::backend(), MachineOptions::default()).expect("empty");
        let reader = behind.reader();
        other.replace(&behind);
        behind = other;
        assert_eq!(reader.hash_kv(0).expect("whole"), hash(&lab.machine));
        backend.install_file().expect("in memory");
        drop((behind, reader, backend));
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let options = Options::default();
        let found = Backend::open(disk, Path::new("db"), schema::TABLES, options).expect("whole");
        let found = Machine::recover(found, MachineOptions::default()).expect("whole");
        assert_eq!(hash(&found), hash(&lab.machine));
    }

    #[test]
    fn an_import_finds_the_origin_that_a_separate_pass_finds() {
        let mut lab = Lab::new(MachineOptions::default());
        let write = || lab::put(pb::PutRequest { key: "key".into(), ..Default::default() });
        let lease_grant = Some(pb::LeaseGrantRequest { id: 1, ttl: 60 });
        let auth_role_add = Some(pb::AuthRoleAddRequest { name: "role".into() });
        let mut origins = vec![Some(crate::History::EMPTY_ORIGIN)];
        for request in [
            write(),
            write(),
            lab::compact(2),
            pb::InternalRaftRequest { lease_grant, ..Default::default() },
            pb::InternalRaftRequest { auth_role_add, ..Default::default() },
        ] {
            lab.apply(request);
            lab.commit();
            let (_, Imported { backend, origin, .. }) = imported(&image(&lab)).unwrap();
            assert_eq!(origin, Some(Database::Ours(backend).origin().unwrap()));
            assert!(!origins.contains(&origin), "each change counts");
            origins.push(origin);
        }
    }

    #[test]
    fn a_file_that_is_cut_short_is_refused() {
        let mut lab = Lab::new(MachineOptions::default());
        put(&mut lab, "key".to_owned(), "value".to_owned());
        lab.commit();
        let file = image(&lab);
        for length in [0, 100, 4096, file.len() - 4096] {
            assert!(imported(&file[..length]).is_err(), "{length}");
        }
    }
}
