//! The content of a file: changes of buckets, as length-prefixed protobuf messages.

use bytes::Bytes;
use machine::mvcc::record::KeyValue;
use machine::{Revision, schema};
use prost::Message as _;
use storage::backend::{Op, TableId};

use super::PAIR_BYTES_MAX;
use crate::{Error, Time};

/// One change of a bucket.
#[derive(Debug)]
pub struct Operation {
    pub(crate) change: Change,
    /// The revision from which on it is part of the state; 0 in a snapshot.
    pub(crate) revision: i64,
    pub(crate) stamp: Stamp,
}

/// When the writes of a commit were acknowledged. Both times are 0 in a snapshot.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Stamp {
    /// The last confirmation before the commit; 0 if its era has none, and in format 1.
    pub(crate) after: Time,
    /// When this member stored them.
    pub(crate) time: Time,
}

#[derive(Debug)]
pub(crate) enum Change {
    /// A put or deletion of a client's key. Compactions are not backed up, so records are only added.
    Record { key: Bytes, record: Record },
    /// A change of leases, users, roles, members or metadata.
    Other(TableId, Op),
}

/// The buckets beside the keys that a restored cluster takes over.
pub(crate) const CLIENT_TABLES: [TableId; 4] =
    [schema::AUTH, schema::AUTH_ROLES, schema::AUTH_USERS, schema::LEASE];

impl Change {
    /// Returns whether a client of a restored cluster could notice it.
    pub(crate) fn is_visible(&self) -> bool {
        !matches!(self, Self::Other(table, _) if !CLIENT_TABLES.contains(table))
    }
}

/// A pair of the key bucket.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) revision: Revision,
    pub(crate) is_tombstone: bool,
    /// An encoded `mvccpb.KeyValue`.
    pub(crate) bytes: Bytes,
}

#[derive(prost::Message)]
struct Message {
    #[prost(bytes = "bytes", tag = "1")]
    bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "3")]
    value: Option<Bytes>,
    #[prost(int64, tag = "4")]
    revision: i64,
    #[prost(int64, tag = "5")]
    time: i64,
    #[prost(int64, tag = "6")]
    after: i64,
}

/// Appends an operation to `content`. Leaves out what describes only the members of this cluster: labels and alarms.
pub(crate) fn encode(
    (table, op, revision): (TableId, Op, i64),
    stamp: Stamp,
    content: &mut Vec<u8>,
) -> Result<(), Error> {
    if table == schema::LABEL || table == schema::ALARM {
        return Ok(());
    }
    if op.bytes() > PAIR_BYTES_MAX as u64 {
        return Err(Error::Settings(format!(
            "a value has {} bytes, and a backup holds at most {PAIR_BYTES_MAX}; delete the key, and compact",
            op.bytes()
        )));
    }
    let (key, value) = match op {
        Op::Put(key, value) => (key, Some(value)),
        Op::Delete(key) => (key, None),
    };
    let message = Message {
        bucket: schema::name(table).into(),
        key,
        value,
        revision,
        time: stamp.time.0,
        after: stamp.after.0,
    };
    message.encode_length_delimited(content).expect("a vector grows");
    Ok(())
}

/// Takes the next operation from `content`; `None` if it is invalid.
pub fn decode(content: &mut Bytes) -> Option<Operation> {
    let Message { bucket, key, value, revision, time, after } =
        Message::decode_length_delimited(content).ok()?;
    let (table, _) = schema::tables().find(|(_, name)| *name == bucket)?;
    let change = match value {
        _ if table == schema::KEY => {
            let ((revision, is_tombstone), bytes) = (schema::decode_record_key(&key)?, value?);
            let key = bytes.slice_ref(KeyValue::decode(&bytes)?.key);
            Change::Record { key, record: Record { revision, is_tombstone, bytes } }
        }
        Some(value) => Change::Other(table, Op::Put(key, value)),
        None => Change::Other(table, Op::Delete(key)),
    };
    Some(Operation { change, revision, stamp: Stamp { after: Time(after), time: Time(time) } })
}
