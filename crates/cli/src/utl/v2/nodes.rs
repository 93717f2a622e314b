//! Writes the nodes of an etcd 2 as keys.
//!
//! Each gets its old index as revision, so that clients find the indexes that they know. All of that is marked as compacted: a client that waits
//! from an old index on has to read again, since the events are not there.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use machine::{Revision, schema};
use prost::Message as _;
use proto::etcdserverpb::PutRequest;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use service::v2::{self, Path};
use storage::backend::{Backend, Op, TableId, WriteBatch};

use super::Error;
use super::store::{ACCOUNTS, KEYS, Node, Store};

/// Size of the records in one commit.
const BATCH_BYTES: usize = 16 << 20;

/// Writes all nodes but expired ones beside keys up to `revision`. Returns their number, and the store's new revision.
pub(super) fn write(
    mut store: Store,
    backend: &Backend,
    revision: i64,
) -> Result<(usize, i64), Error> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    store.expire(i64::try_from(now.as_nanos())?);
    let last = revision.max(i64::try_from(store.index)?);
    let mut nodes: Vec<(&str, &Node)> = store.below(KEYS).chain(store.below(ACCOUNTS)).collect();
    nodes.sort_by_key(|(_, node)| node.created.max(node.modified));
    let mut keys = Keys { backend, next: Revision::default(), ops: Vec::new(), bytes: 0 };
    for (number, (path, node)) in (1..).zip(&nodes) {
        let index = node.created.max(node.modified);
        if node.created == 0 || node.modified == 0 || index > store.index {
            let (last, Node { created, modified, .. }) = (store.index, node);
            return Err(format!(
                "{path} has the indexes {created} and {modified}, but the last one is {last}"
            )
            .into());
        }
        let records = if let Some(path) = path.strip_prefix(KEYS) {
            let lease = keys.grant(node, now, number);
            v2::node_records(converted(path, node)?, lease)
        } else {
            let path = path.trim_start_matches(ACCOUNTS).trim_start_matches('/');
            let document = node.value.as_deref();
            document.and_then(|text| v2::account_record(path, text)).into_iter().collect()
        };
        for record in records {
            keys.put(record, node)?;
        }
    }
    if last > 0 {
        let key = Bytes::from_static(schema::SCHEDULED_COMPACT);
        let compacted = schema::revision_bytes(Revision::new(last, 0));
        keys.add(schema::META, key, Bytes::copy_from_slice(&compacted))?;
    }
    keys.commit()?;
    Ok((nodes.len(), last))
}

fn converted(path: &str, node: &Node) -> Result<v2::Node, Error> {
    let Node { value, created, modified, expiration } = node;
    let clean = Path::new(path).map_err(|error| format!("{path:?}: {}", error.cause))?;
    Ok(v2::Node {
        path: clean,
        is_directory: value.is_none(),
        value: value.clone().map(Bytes::from),
        expiration: u64::try_from(*expiration)
            .ok()
            .filter(|end| *end > 0)
            .map(Duration::from_nanos),
        modified_index: i64::try_from(*modified)?,
        created_index: i64::try_from(*created)?,
    })
}

/// The records that are being written.
struct Keys<'a> {
    backend: &'a Backend,
    next: Revision,
    ops: Vec<(TableId, Op)>,
    bytes: usize,
}

impl Keys<'_> {
    /// Writes the lease of a node that expires, and returns its ID. Others have none.
    fn grant(&mut self, node: &Node, now: Duration, number: i64) -> i64 {
        let Some(end) = u64::try_from(node.expiration).ok().filter(|end| *end > 0) else {
            return 0;
        };
        let left = Duration::from_nanos(end).saturating_sub(now);
        let ttl = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        let id = v2::lease_id(number.cast_unsigned());
        let lease = Lease { id, ttl: ttl.max(1).cast_signed(), ..Lease::default() };
        self.ops
            .push((schema::LEASE, Op::Put(schema::lease_key(id), lease.encode_to_vec().into())));
        id
    }

    /// Writes a record at the index of its node, behind those of etcd 3 with the same revision.
    fn put(&mut self, record: PutRequest, node: &Node) -> Result<(), Error> {
        let main = i64::try_from(node.created.max(node.modified))?;
        if self.next.main != main {
            self.next = self.first_free(main)?;
        }
        let PutRequest { key, value, lease, .. } = record;
        let create_revision = i64::try_from(node.created)?;
        let record =
            KeyValue { key, value, lease, create_revision, mod_revision: main, version: 1 };
        let key = schema::record_key(self.next, false);
        self.next.sub += 1;
        self.add(schema::KEY, key, record.encode_to_vec().into())
    }

    fn first_free(&self, main: i64) -> Result<Revision, Error> {
        let start = schema::revision_bytes(Revision::new(main, 0));
        let end = schema::revision_bytes(Revision::new(main + 1, 0));
        let mut free = Revision::new(main, 0);
        for pair in self.backend.reader()?.range(schema::KEY, &start[..]..&end[..]) {
            let taken = schema::decode_record_key(&pair?.0);
            free.sub = taken.map_or(free.sub, |(revision, _)| revision.sub + 1);
        }
        Ok(free)
    }

    fn add(&mut self, table: TableId, key: Bytes, value: Bytes) -> Result<(), Error> {
        self.bytes += key.len() + value.len();
        self.ops.push((table, Op::Put(key, value)));
        if self.bytes > BATCH_BYTES { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        Ok(self.backend.commit(&WriteBatch::new(std::mem::take(&mut self.ops)))?)
    }
}
