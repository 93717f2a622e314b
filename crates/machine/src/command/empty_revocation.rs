//! The revocation of a lease on the condition that no key has it.
//!
//! etcd's log has no such entry, and all members must apply an entry alike. So the condition is
//! only for the leader that proposes it: an ordinary revocation that also has its request ID in the
//! old top-level field. If the lease has a key, or an earlier entry may give it one, the leader
//! appends the revocation of lease 0 instead. That changes nothing on any member.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, TxnRequest};

use super::{Command, decode};

/// The tag of the top-level request ID, which is encoded first.
const ID_TAG: u8 = 0x08;

/// Makes the request with the ID `id`.
pub fn empty_revocation(id: u64, lease: i64) -> InternalRaftRequest {
    let lease_revoke = Some(LeaseRevokeRequest { id: lease });
    InternalRaftRequest { id, lease_revoke, ..InternalRaftRequest::default() }
}

/// A proposal of [`empty_revocation`].
#[derive(Debug)]
pub struct EmptyRevocation {
    /// The lease to revoke.
    pub lease: i64,
    request: InternalRaftRequest,
}

impl EmptyRevocation {
    /// Returns `None` for other proposals, at once.
    pub fn of(data: &Bytes) -> Option<Self> {
        if data.first() != Some(&ID_TAG) {
            return None;
        }
        let request = InternalRaftRequest::decode(data.clone()).ok()?;
        Some(Self { lease: request.lease_revoke?.id, request })
    }

    /// Returns the entry that answers the caller, and revokes nothing.
    pub fn without_effect(self) -> Bytes {
        let lease_revoke = Some(LeaseRevokeRequest { id: 0 });
        InternalRaftRequest { lease_revoke, ..self.request }.encode_to_vec().into()
    }
}

/// The leases that some entries may grant, or attach a key to.
#[derive(Debug, Default)]
pub struct UsedLeases {
    named: BTreeSet<i64>,
    /// Whether a transaction is too deep to look into.
    has_unknown: bool,
}

impl UsedLeases {
    /// Adds those of an entry.
    pub fn add(&mut self, data: &Bytes) {
        match decode(data).map(|request| request.command) {
            Ok(Command::Put(put)) => self.named.extend([put.lease]),
            Ok(Command::LeaseGrant { id, .. }) => self.named.extend([id]),
            Ok(Command::Txn(txn)) => self.add_txn(&txn),
            Ok(Command::DeepTxn(_)) => self.has_unknown = true,
            // Among them are empty entries and membership changes.
            Ok(_) | Err(_) => {}
        }
    }

    /// Returns whether `lease` may be one of them.
    pub fn may_contain(&self, lease: i64) -> bool {
        self.has_unknown || self.named.contains(&lease)
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestPut(put)) => self.named.extend([put.lease]),
                Some(Op::RequestTxn(nested)) => self.add_txn(nested),
                Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => {}
            }
        }
    }
}
