//! What an administrative call acts on, in words. Names stay text, so that a search finds them.

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use rpc::api::method::Method;
use text::escape::{encode, quoted};

use super::request::decoded;
use crate::redact;

const DESCRIBED_BYTES_MAX: usize = 8 << 10;

pub(crate) fn of_request(method: Method, message: &Bytes) -> String {
    let text = administration(method, message).unwrap_or_default();
    let range = |key: &[u8], end: &[u8]| {
        format!("key {}, range end {}", quoted(&encode(key)), quoted(&encode(end)))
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
            let urls = decoded::<pb::MemberUpdateRequest>(message).peer_urls;
            without_logins(&format!("{text}, {urls:?}"))
        }
        Method::MemberAdd | Method::MemberAddPromoting => without_logins(&text),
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

/// Describes a request that administers the cluster; `None` for others.
pub(crate) fn administration(method: Method, message: &Bytes) -> Option<String> {
    macro_rules! text {
        ($request:ident: $format:literal, $(quoted($field:ident)),+) => {
            pb::$request::decode(message.clone())
                .ok()
                .map(|request| format!($format, $(quoted(&request.$field)),+))
        };
        ($request:ident: $format:literal, $($field:ident),+) => {
            pb::$request::decode(message.clone())
                .ok()
                .map(|request| format!($format, $(request.$field),+))
        };
    }
    match method {
        // A huge name is not copied.
        _ if message.len() > DESCRIBED_BYTES_MAX && method != Method::Alarm => {
            method.changes_cluster().then(String::new)
        }
        Method::Compact => text!(CompactionRequest: "revision {}", revision),
        Method::MemberAdd | Method::MemberAddPromoting => {
            text!(MemberAddRequest: "{:?}, as a learner: {}", peer_urls, is_learner)
        }
        Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::MemberReplace
        | Method::MoveLeader => text!(MemberRemoveRequest: "member {:x}", id),
        // These requests all begin with the name. Their passwords are not even decoded.
        Method::UserAdd | Method::UserDelete | Method::UserChangePassword => {
            text!(AuthUserDeleteRequest: "user {}", quoted(name))
        }
        Method::UserGrantRole | Method::UserRevokeRole => {
            text!(AuthUserGrantRoleRequest: "user {}, role {}", quoted(user), quoted(role))
        }
        Method::RoleAdd
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission => text!(AuthRoleDeleteRequest: "role {}", quoted(role)),
        Method::Alarm => pb::AlarmRequest::decode(message.clone())
            .ok()
            .filter(|request| request.action != 0)
            .as_ref()
            .map(redact::alarm),
        _ => (method.changes_cluster() || method == Method::Defragment).then(String::new),
    }
}
