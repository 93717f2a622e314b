//! How each method is audited. [`class`] has no wildcard, so a new method does not compile until it is there.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::v3electionpb::{LeaderRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rpc::api::PROXY_CHECK_KEY;
use rpc::api::method::Method;

use super::subject;
use crate::audit::keys::{Access, Prefixes};
use crate::audit::line::{Class, Line};
use crate::requests::{prefix_end, prefix_of};

fn class(method: Method, message: &Bytes) -> Class {
    use Method as M;
    match method {
        M::Alarm if decoded::<pb::AlarmRequest>(message).action() == AlarmAction::Get => Class::ByKeys,
        M::InspectTimes if message.is_empty() => Class::Probe,
        M::Range | M::RangeStream | M::Watch | M::Leader | M::Observe | M::Txn
        // These have no keys, so only their denial is recorded. Monitors and sessions call them all the time.
        | M::LeaseKeepAlive | M::LeaseTimeToLive | M::LeaseLeases | M::MemberList | M::StatusOf | M::StandbyStatus
        | M::AuthStatus | M::UserGet | M::UserList | M::RoleGet | M::RoleList
        | M::HealthCheck | M::HealthWatch | M::HealthList
        | M::InspectUsage | M::InspectLoad | M::InspectRequests | M::InspectWatchers | M::InspectTimes | M::InspectInfo
        | M::InspectPrefixes => Class::ByKeys,
        // Keys and leases.
        M::Put | M::DeleteRange | M::LeaseGrant | M::LeaseRevoke | M::LeaseRevokeEmpty
        | M::Lock | M::Unlock | M::Campaign | M::Proclaim | M::Resign
        // Users and maintenance.
        | M::Authenticate | M::AuthEnable | M::AuthDisable
        | M::UserAdd | M::UserDelete | M::UserChangePassword | M::UserGrantRole | M::UserRevokeRole
        | M::RoleAdd | M::RoleDelete | M::RoleGrantPermission | M::RoleRevokePermission
        | M::Alarm | M::Hash | M::HashKv | M::Snapshot => Class::Always,
        M::MemberAdd | M::MemberRemove | M::MemberUpdate | M::MemberPromote | M::MemberAddPromoting | M::MemberReplace
        | M::Compact | M::Defragment | M::MoveLeader | M::Downgrade
        // The steps of a promotion.
        | M::StandbyDetach | M::StandbyPromote | M::StandbyCancel => Class::Detached,
    }
}

/// Returns the `method` of a line. A rule for `Member*` has to find every change of the members.
pub(super) fn name(method: Method) -> &'static str {
    match method {
        Method::MemberAddPromoting => "MemberAddPromoting",
        Method::LeaseRevokeEmpty => "LeaseRevokeEmpty",
        Method::MemberReplace => "MemberReplace",
        _ => method.name(),
    }
}

/// Notes what a request is about. Transactions and watchers are noted where they are decoded.
pub(super) fn describe(line: &mut Line, reads: &Prefixes, method: Method, message: &Bytes) {
    line.class = class(method, message);
    let mut set = |access, key: &[u8], range_end: &[u8], lease| {
        line.keys.add(reads, access, key, range_end, lease)
    };
    match method {
        Method::Put => {
            let put: pb::PutRequest = decoded(message);
            set(Access::Put, &put.key, b"", put.lease);
        }
        Method::Range | Method::RangeStream => {
            let range: pb::RangeRequest = decoded(message);
            set(Access::Read, &range.key, &range.range_end, 0);
            let is_check = range.count_only && range.key == PROXY_CHECK_KEY;
            if (is_check || range.key == "health") && range.range_end.is_empty() {
                line.class = Class::Probe;
            }
        }
        Method::DeleteRange => {
            let range: pb::DeleteRangeRequest = decoded(message);
            set(Access::Delete, &range.key, &range.range_end, 0);
        }
        // The requests of each pair begin with the same fields.
        Method::Lock | Method::Campaign => {
            let lock: LockRequest = decoded(message);
            set(Access::Put, &prefix_of(&lock.name), b"", lock.lease);
        }
        Method::Resign | Method::Proclaim => {
            let access = if method == Method::Resign { Access::Delete } else { Access::Put };
            set(access, &decoded::<ResignRequest>(message).leader.unwrap_or_default().key, b"", 0);
        }
        Method::Leader | Method::Observe => {
            let prefix = prefix_of(&decoded::<LeaderRequest>(message).name);
            set(Access::Read, &prefix, &prefix_end(&prefix), 0);
        }
        Method::Unlock => set(Access::Delete, &decoded::<UnlockRequest>(message).key, b"", 0),
        Method::LeaseRevoke | Method::LeaseRevokeEmpty | Method::LeaseTimeToLive => {
            line.lease = decoded::<pb::LeaseRevokeRequest>(message).id
        }
        _ => line.subject = subject::of_request(method, message),
    }
}

/// A request that cannot be decoded fails, and its line says so.
pub(super) fn decoded<M: Message + Default>(message: &Bytes) -> M {
    M::decode(message.clone()).unwrap_or_default()
}
