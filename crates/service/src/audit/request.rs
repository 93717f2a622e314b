//! How each method is audited. [`class`] has no wildcard, so a new method does not compile until it is there.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use proto::v3electionpb::{LeaderRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rpc::api::PROXY_CHECK_KEY;
use rpc::api::method::Method;

use super::keys::{Access, Prefixes};
use super::line::{Class, Line};
use crate::inspect::noted;
use crate::recipes::prefix_of;
use crate::records::prefix_end;

fn class(method: Method, message: &Bytes) -> Class {
    use Method as M;
    match method {
        M::Alarm if decoded::<pb::AlarmRequest>(message).action() == AlarmAction::Get => Class::ByKeys,
        M::InspectTimes if message.is_empty() => Class::ProxyCheck,
        M::Range | M::RangeStream | M::Watch | M::Leader | M::Observe | M::Txn
        // These have no keys, so only their denial is recorded. Monitors and sessions call them all the time.
        | M::LeaseKeepAlive | M::LeaseTimeToLive | M::LeaseLeases | M::MemberList | M::StatusOf | M::StandbyStatus
        | M::AuthStatus | M::UserGet | M::UserList | M::RoleGet | M::RoleList
        | M::HealthCheck | M::HealthWatch | M::HealthList
        | M::InspectUsage | M::InspectLoad | M::InspectRequests | M::InspectWatchers | M::InspectTimes | M::InspectInfo => Class::ByKeys,
        // Keys and leases.
        M::Put | M::DeleteRange | M::LeaseGrant | M::LeaseRevoke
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
            if range.count_only && range.key == PROXY_CHECK_KEY && range.range_end.is_empty() {
                line.class = Class::ProxyCheck;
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
        Method::LeaseRevoke | Method::LeaseTimeToLive => {
            line.lease = decoded::<pb::LeaseRevokeRequest>(message).id
        }
        Method::MemberAdd
        | Method::MemberAddPromoting
        | Method::MemberReplace
        | Method::MemberUpdate => {
            line.subject = without_logins(&subject(method, message));
        }
        _ => line.subject = subject(method, message),
    }
}

fn subject(method: Method, message: &Bytes) -> String {
    let text = noted::administration(method, message).unwrap_or_default();
    let range = |key: &[u8], end: &[u8]| {
        format!("key \"{}\", range end \"{}\"", key.escape_ascii(), end.escape_ascii())
    };
    match method {
        Method::Downgrade => {
            decoded::<pb::DowngradeRequest>(message).action().as_str_name().to_owned()
        }
        _ if text.is_empty() => text,
        Method::RoleGrantPermission => {
            let granted =
                decoded::<pb::AuthRoleGrantPermissionRequest>(message).perm.unwrap_or_default();
            format!(
                "{text}, {}, {}",
                proto::authpb::permission::Type::try_from(granted.perm_type)
                    .map_or("UNKNOWN", |kind| kind.as_str_name()),
                range(&granted.key, &granted.range_end)
            )
        }
        Method::RoleRevokePermission => {
            let revoked: pb::AuthRoleRevokePermissionRequest = decoded(message);
            format!("{text}, {}", range(&revoked.key, &revoked.range_end))
        }
        Method::MemberUpdate => {
            format!("{text}, {:?}", decoded::<pb::MemberUpdateRequest>(message).peer_urls)
        }
        _ => text,
    }
}

/// Removes users and passwords from the URLs in `text`.
fn without_logins(text: &str) -> String {
    let mut parts: Vec<&str> = text.split("://").collect();
    for part in &mut parts[1..] {
        *part = part.rsplit('@').next().unwrap_or_default();
    }
    parts.join("://")
}

/// A request that cannot be decoded fails, and its line says so.
fn decoded<M: Message + Default>(message: &Bytes) -> M {
    M::decode(message.clone()).unwrap_or_default()
}
