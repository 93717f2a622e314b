//! The backend's layout: names, keys and encodings of etcd's buckets. No other module knows them.
//!
//! They equal those of etcd 3.7 byte for byte, so that our snapshots are valid etcd databases.

mod buckets;
mod json;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use storage::backend::TableId;

use crate::{Fault, Revision};
pub use buckets::{Buckets, Pair, Pairs};
pub(crate) use buckets::{applied, conf_state, membership};
pub use json::{
    ConfState, conf_change_context, conf_state_value, decode_conf_change_context,
    decode_conf_state, decode_downgrade, decode_learners_max, decode_member, downgrade_value,
    go_json, member_value, with_learners_max,
};

/// The buckets, ordered by name as in a bbolt file and in the hash of the whole database.
pub const BUCKETS: &[&str] = TABLES.split_at(LABEL.0 as usize).0;

/// The tables of a backend: the buckets, and [`LABEL`].
pub const TABLES: &[&str] = &[
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
    "_label",
];

/// Bucket of alarms, which are keys with empty values.
pub const ALARM: TableId = TableId(0);
/// Bucket with the state of authentication and the auth revision.
pub const AUTH: TableId = TableId(1);
/// Bucket of roles by name.
pub const AUTH_ROLES: TableId = TableId(2);
/// Bucket of users by name.
pub const AUTH_USERS: TableId = TableId(3);
/// Bucket of the cluster version and downgrade info.
pub const CLUSTER: TableId = TableId(4);
/// Bucket of records by revision.
pub const KEY: TableId = TableId(5);
/// Bucket of leases by id.
pub const LEASE: TableId = TableId(6);
/// Bucket of members by hexadecimal id.
pub const MEMBERS: TableId = TableId(7);
/// Bucket of the ids of former members.
pub const MEMBERS_REMOVED: TableId = TableId(8);
/// Bucket of applied index and term, consensus group, and compactions.
pub const META: TableId = TableId(9);
/// Table of the [`crate::Label`], which is no bucket.
pub const LABEL: TableId = TableId(10);

/// Key in [`LABEL`]: the label, as JSON.
pub const LABEL_KEY: &[u8] = b"label";
/// Key in [`LABEL`]: the bytes below each prefix that a rule covers.
pub const USAGE_KEY: &[u8] = b"usage";
/// Key in [`META`]: the applied index, 8 bytes big-endian.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// Key in [`META`]: the applied term, 8 bytes big-endian.
pub const TERM: &[u8] = b"term";
/// Key in [`META`]: [`ConfState`] as JSON.
pub const CONF_STATE: &[u8] = b"confState";
/// Key in [`META`]: the version of this layout, as text.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// Key in [`META`]: the revision of the newest applied compaction.
pub const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
/// Key in [`META`]: the revision of the newest finished compaction.
pub const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
/// Key in [`META`], unknown to etcd: the lowest revision at which a restore of this file may begin.
pub const RESTORED_REVISION_MIN: &[u8] = b"quorateRestoredRevisionMin";
/// Key in [`CLUSTER`]: the cluster version, as text.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// Key in [`CLUSTER`]: [`crate::membership::Downgrade`] as JSON.
pub const DOWNGRADE: &[u8] = b"downgrade";
/// Key in [`AUTH`]: whether authentication is enabled, one byte.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
/// Key in [`AUTH`]: the auth revision, 8 bytes big-endian.
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// Value in [`MEMBERS_REMOVED`].
pub const REMOVED: &[u8] = b"removed";

/// Returns the name of a bucket.
pub fn name(table: TableId) -> &'static str {
    TABLES[usize::from(table.0)]
}

impl Fault {
    /// Makes the fault of a bucket with invalid data.
    pub(crate) fn backend(table: TableId, what: impl Into<String>) -> Self {
        Self::Backend { bucket: name(table), what: what.into() }
    }
}

/// Returns the buckets with their names, in order.
pub fn tables() -> impl Iterator<Item = (TableId, &'static str)> {
    (0..).map(TableId).zip(BUCKETS.iter().copied())
}

/// Returns whether a key of [`META`] may differ between members with equal state.
pub fn is_volatile(key: &[u8]) -> bool {
    [CONSISTENT_INDEX, TERM, STORAGE_VERSION].contains(&key)
}

/// Bytes of an encoded revision.
pub const REVISION_BYTES: usize = 17;
/// Bytes of a tombstone's key.
pub const TOMBSTONE_BYTES: usize = 18;
pub(crate) const TOMBSTONE_MARK: u8 = b't';

/// Encodes a revision: main and sub, big-endian, separated by an underscore.
///
/// | offset | bytes | content |
/// |---|---|---|
/// | 0 | 8 | main |
/// | 8 | 1 | `_` |
/// | 9 | 8 | sub |
/// | 17 | 1 | `t`, only of a tombstone |
pub fn revision_bytes(revision: Revision) -> [u8; REVISION_BYTES] {
    let mut out = [b'_'; REVISION_BYTES];
    out[..8].copy_from_slice(&revision.main.to_be_bytes());
    out[9..].copy_from_slice(&revision.sub.to_be_bytes());
    out
}

/// Encodes the key of a record in [`KEY`].
pub fn record_key(revision: Revision, is_tombstone: bool) -> Bytes {
    let bytes = revision_bytes(revision);
    if !is_tombstone {
        return Bytes::copy_from_slice(&bytes);
    }
    let mut out = BytesMut::with_capacity(TOMBSTONE_BYTES);
    out.put_slice(&bytes);
    out.put_u8(TOMBSTONE_MARK);
    out.freeze()
}

/// Decodes the key of a record; `None` if it is invalid.
pub fn decode_record_key(key: &[u8]) -> Option<(Revision, bool)> {
    let is_tombstone = match key {
        [_, .., TOMBSTONE_MARK] if key.len() == TOMBSTONE_BYTES => true,
        _ if key.len() == REVISION_BYTES => false,
        _ => return None,
    };
    let main = i64::from_be_bytes(key.get(..8)?.try_into().ok()?);
    let sub = i64::from_be_bytes(key.get(9..REVISION_BYTES)?.try_into().ok()?);
    (key[8] == b'_').then_some((Revision::new(main, sub), is_tombstone))
}

/// Encodes an unsigned number, as for the applied index.
pub fn number_value(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Decodes an unsigned number.
pub fn decode_number(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

/// Encodes the key of a lease in [`LEASE`].
pub fn lease_key(id: i64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Encodes a lease, a user, a role or an alarm. The name of a user or role is its key, too. An
/// alarm is itself the key. A lease with a remaining TTL of 0 has no checkpoint.
pub fn message_value(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a lease, a user, a role or an alarm.
pub fn decode_message<M: Message + Default>(value: Bytes) -> Option<M> {
    M::decode(value).ok()
}

/// Encodes whether authentication is enabled.
pub fn auth_enabled_value(is_enabled: bool) -> Bytes {
    Bytes::from_static(if is_enabled { &[1] } else { &[0] })
}

/// Encodes the key of a member in [`MEMBERS`] and [`MEMBERS_REMOVED`].
pub fn member_key(id: u64) -> Bytes {
    format!("{id:x}").into()
}

/// Decodes the key of a member.
pub fn decode_member_key(key: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_in_byte_order() {
        assert!(BUCKETS.is_sorted());
        assert_eq!(BUCKETS[KEY.0 as usize], "key");
        assert_eq!(BUCKETS[META.0 as usize], "meta");
        assert_eq!(BUCKETS[MEMBERS_REMOVED.0 as usize], "members_removed");
    }

    #[test]
    fn record_keys_survive_a_round_trip() {
        for tombstone in [false, true] {
            let revision = Revision::new(0x1122_3344, 7);
            let key = record_key(revision, tombstone);
            assert_eq!(decode_record_key(&key), Some((revision, tombstone)));
        }
        assert_eq!(decode_record_key(b"short"), None);
        assert_eq!(decode_record_key(&[0; 17]), None, "no underscore");
        assert_eq!(decode_record_key(b"12345678_12345678x"), None, "no tombstone mark");
    }
}
