//! What an administrative call acts on, in words. Names stay text, so that a search finds them.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use rpc::api::method::Method;
use text::escape::{encode, quoted};

use super::request::decoded;
use crate::auth::v2::accounts::{Names, Role, User};
use crate::inspect::noted;

pub(crate) fn of_request(method: Method, message: &Bytes) -> String {
    let text = noted::administration(method, message).unwrap_or_default();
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

/// Describes a user's document of the v2 API, without the password.
pub(crate) fn v2_user(given: &User, is_created: bool) -> String {
    let mut text = format!("user {}", quoted(&given.name));
    if is_created {
        text.push_str(", create");
    } else if !given.password.is_empty() {
        text.push_str(", change password");
    }
    push_names(&mut text, "grant", &given.roles);
    push_names(&mut text, "grant", &given.grant);
    push_names(&mut text, "revoke", &given.revoke);
    text
}

/// Describes a role's document of the v2 API.
pub(crate) fn v2_role(given: &Role, is_created: bool) -> String {
    let mut text = format!("role {}", quoted(&given.name));
    if is_created {
        text.push_str(", create");
    }
    for (verb, permissions) in [
        ("grant", Some(&given.permissions)),
        ("grant", given.grant.as_ref()),
        ("revoke", given.revoke.as_ref()),
    ] {
        let Some(permissions) = permissions else { continue };
        push_names(&mut text, &format!("{verb} read"), &permissions.kv.read);
        push_names(&mut text, &format!("{verb} write"), &permissions.kv.write);
    }
    text
}

fn push_names(text: &mut String, action: &str, names: &Names) {
    for (place, name) in names.iter().flatten().enumerate() {
        if place == 0 {
            text.extend([", ", action]);
        }
        text.extend([" ", &quoted(name)]);
    }
}
