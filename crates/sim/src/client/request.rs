//! The requests of clients, as RPCs.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rpc::api::method::Method;

/// A request of a client.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// Writes a key.
    Put(pb::PutRequest),
    /// Deletes keys.
    Delete(pb::DeleteRangeRequest),
    /// A transaction.
    Txn(pb::TxnRequest),
    /// Reads keys.
    Range(pb::RangeRequest),
    /// Reads keys in several messages.
    RangeStream(pb::RangeRequest),
    /// Removes history.
    Compact(pb::CompactionRequest),
    /// Grants a lease.
    Grant(pb::LeaseGrantRequest),
    /// Revokes a lease.
    Revoke(pb::LeaseRevokeRequest),
    /// Renews a lease.
    KeepAlive(pb::LeaseKeepAliveRequest),
    /// Asks for a lease's times.
    TimeToLive(pb::LeaseTimeToLiveRequest),
    /// Lists the leases.
    Leases(pb::LeaseLeasesRequest),
    /// Hashes the store at a revision.
    Hash(pb::HashKvRequest),
    /// Rewrites the backend's file.
    Defragment(pb::DefragmentRequest),
    /// Ends an alarm.
    Alarm(pb::AlarmRequest),
    /// Transfers leadership.
    MoveLeader(pb::MoveLeaderRequest),
    /// Waits for a lock.
    Lock(LockRequest),
    /// Gives a lock back.
    Unlock(UnlockRequest),
    /// Waits to be elected.
    Campaign(CampaignRequest),
    /// Changes the value of a leader.
    Proclaim(ProclaimRequest),
    /// Asks for the leader.
    Leader(LeaderRequest),
    /// Gives leadership back.
    Resign(ResignRequest),
    /// Adds a member.
    AddMember(pb::MemberAddRequest),
    /// Removes a member.
    RemoveMember(pb::MemberRemoveRequest),
    /// Changes a member's URLs.
    UpdateMember(pb::MemberUpdateRequest),
    /// Gives a learner a vote.
    PromoteMember(pb::MemberPromoteRequest),
}

impl Request {
    /// Returns the method and the encoded message.
    pub fn encode(&self) -> (Method, Bytes) {
        let (method, message): (Method, &dyn Encode) = match self {
            Self::Put(request) => (Method::Put, request),
            Self::Delete(request) => (Method::DeleteRange, request),
            Self::Txn(request) => (Method::Txn, request),
            Self::Range(request) => (Method::Range, request),
            Self::RangeStream(request) => (Method::RangeStream, request),
            Self::Compact(request) => (Method::Compact, request),
            Self::Grant(request) => (Method::LeaseGrant, request),
            Self::Revoke(request) => (Method::LeaseRevoke, request),
            Self::KeepAlive(request) => (Method::LeaseKeepAlive, request),
            Self::TimeToLive(request) => (Method::LeaseTimeToLive, request),
            Self::Leases(request) => (Method::LeaseLeases, request),
            Self::Hash(request) => (Method::HashKv, request),
            Self::Defragment(request) => (Method::Defragment, request),
            Self::Alarm(request) => (Method::Alarm, request),
            Self::MoveLeader(request) => (Method::MoveLeader, request),
            Self::Lock(request) => (Method::Lock, request),
            Self::Unlock(request) => (Method::Unlock, request),
            Self::Campaign(request) => (Method::Campaign, request),
            Self::Proclaim(request) => (Method::Proclaim, request),
            Self::Leader(request) => (Method::Leader, request),
            Self::Resign(request) => (Method::Resign, request),
            Self::AddMember(request) => (Method::MemberAdd, request),
            Self::RemoveMember(request) => (Method::MemberRemove, request),
            Self::UpdateMember(request) => (Method::MemberUpdate, request),
            Self::PromoteMember(request) => (Method::MemberPromote, request),
        };
        (method, message.encode())
    }

    /// Returns whether the request may make the store larger, and is refused while there is no space.
    pub fn takes_space(&self) -> bool {
        match self {
            Self::Put(_) | Self::Grant(_) => true,
            Self::Txn(txn) => has_put(txn),
            _ => false,
        }
    }

    /// Returns whether the response has the outcome of a log entry.
    pub fn has_reply(&self) -> bool {
        matches!(
            self,
            Self::Put(_)
                | Self::Delete(_)
                | Self::Txn(_)
                | Self::Compact(_)
                | Self::Grant(_)
                | Self::Revoke(_)
        )
    }

    /// Returns whether the request is one of the Lock or the Election service.
    pub fn is_recipe(&self) -> bool {
        matches!(
            self,
            Self::Lock(_)
                | Self::Unlock(_)
                | Self::Campaign(_)
                | Self::Proclaim(_)
                | Self::Leader(_)
                | Self::Resign(_)
        )
    }

    /// Returns whether the call waits in a queue.
    pub fn is_queued(&self) -> bool {
        matches!(self, Self::Lock(_) | Self::Campaign(_))
    }

    /// Returns the key with which a call waits in a queue. A session without a lease gets one whose
    /// id is not known.
    pub fn queue_key(&self) -> Option<Bytes> {
        let (name, lease) = match self {
            Self::Lock(request) => (&request.name, request.lease),
            Self::Campaign(request) => (&request.name, request.lease),
            _ => return None,
        };
        let sign = if lease < 0 { "-" } else { "" };
        let session = format!("/{sign}{:x}", lease.unsigned_abs());
        (lease != 0).then(|| [name, session.as_bytes()].concat().into())
    }

    /// Returns whether the request changes the membership.
    pub fn changes_members(&self) -> bool {
        matches!(
            self,
            Self::AddMember(_)
                | Self::RemoveMember(_)
                | Self::UpdateMember(_)
                | Self::PromoteMember(_)
        )
    }
}

/// Returns whether a transaction may write a key.
pub fn has_put(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestPut(_)) => true,
        Some(Op::RequestTxn(nested)) => has_put(nested),
        Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => false,
    })
}

/// [`Message`] for messages whose type is not known.
trait Encode {
    fn encode(&self) -> Bytes;
}

impl<M: Message> Encode for M {
    fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}
