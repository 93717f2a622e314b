//! The responses of the Auth service, in all formats.

use std::io;

use prost::Message as _;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthEnableResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, ResponseHeader,
};
use serde_json::Value;

use super::json::{Object, base64, headed};
use super::{Answer, Output, unsupported};
use crate::go::quote;

/// A response of the Auth service.
#[derive(Debug, Clone, PartialEq)]
pub enum Auth<'a> {
    /// To a change, with what was done.
    Changed(Option<ResponseHeader>, String),
    /// To whether authentication is enabled.
    Status(AuthStatusResponse),
    /// To a request for the roles of this user.
    User(&'a str, AuthUserGetResponse),
    /// To a list of users.
    Users(AuthUserListResponse),
    /// To a request for the permissions of this role.
    Role(&'a str, AuthRoleGetResponse),
    /// To a list of roles.
    Roles(AuthRoleListResponse),
}

impl Answer for Auth<'_> {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        match self {
            Self::Changed(_, text) => writeln!(to.out, "{text}"),
            Self::Status(status) => {
                writeln!(to.out, "Authentication Status: {}", status.enabled)?;
                writeln!(to.out, "AuthRevision: {}", status.auth_revision)
            }
            Self::User(name, user) => {
                let roles: String = user.roles.iter().flat_map(|role| [" ", role]).collect();
                writeln!(to.out, "User: {name}\nRoles:{roles}")
            }
            Self::Users(AuthUserListResponse { users: names, .. })
            | Self::Roles(AuthRoleListResponse { roles: names, .. }) => {
                names.iter().try_for_each(|name| writeln!(to.out, "{name}"))
            }
            Self::Role(name, role) => {
                writeln!(to.out, "Role {name}")?;
                for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
                    writeln!(to.out, "{title}")?;
                    let allows = |permission: &&Permission| {
                        // An unknown type gives no access.
                        [kind, Type::Readwrite].map(i32::from).contains(&permission.perm_type)
                    };
                    role.perm.iter().filter(allows).try_for_each(|it| range(to.out, it))?;
                }
                Ok(())
            }
        }
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        match self {
            Self::Status(_) | Self::User(..) | Self::Users(_) => Err(unsupported("fields")),
            Self::Changed(header, _) => to.header(*header),
            Self::Role(_, role) => {
                to.header(role.header)?;
                for permission in &role.perm {
                    let kind = match Type::try_from(permission.perm_type) {
                        Ok(kind) => kind.as_str_name().to_owned(),
                        Err(_unknown) => permission.perm_type.to_string(),
                    };
                    writeln!(to.out, "\"PermType\" :  {kind}")?;
                    to.line("Key", quote(&permission.key))?;
                    to.line("RangeEnd", quote(&permission.range_end))?;
                }
                Ok(())
            }
            Self::Roles(list) => {
                to.header(list.header)?;
                let names = list.roles.iter().map(|role| format!(" {}", quote(role.as_bytes())));
                writeln!(to.out, "\"Roles\" :{}", names.collect::<String>())
            }
        }
    }

    fn json(&self, _is_hex: bool) -> Value {
        let object = match self {
            Self::Changed(header, _) => headed(*header),
            Self::Status(status) => headed(status.header)
                .with("enabled", status.enabled)
                .with("authRevision", status.auth_revision),
            Self::User(_, user) => headed(user.header).with("roles", user.roles.clone()),
            Self::Users(list) => headed(list.header).with("users", list.users.clone()),
            Self::Roles(list) => headed(list.header).with("roles", list.roles.clone()),
            Self::Role(_, role) => {
                let permission = |permission: &Permission| {
                    Object::default()
                        .with("permType", permission.perm_type)
                        .with("key", base64(&permission.key))
                        .with("range_end", base64(&permission.range_end))
                        .value()
                };
                headed(role.header)
                    .with("perm", role.perm.iter().map(permission).collect::<Vec<_>>())
            }
        };
        object.value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(match self {
            // All responses to changes have only a header.
            Self::Changed(header, _) => AuthEnableResponse { header: *header }.encode_to_vec(),
            Self::Status(status) => status.encode_to_vec(),
            Self::User(_, user) => user.encode_to_vec(),
            Self::Users(list) => list.encode_to_vec(),
            Self::Role(_, role) => role.encode_to_vec(),
            Self::Roles(list) => list.encode_to_vec(),
        })
    }
}

fn range(out: &mut dyn io::Write, permission: &Permission) -> io::Result<()> {
    let Permission { key, range_end, .. } = permission;
    out.write_all(b"\t")?;
    if range_end.is_empty() {
        out.write_all(key)?;
        return writeln!(out);
    }
    out.write_all(&[b"[", &key[..], b", "].concat())?;
    if range_end == "\0" {
        out.write_all(b"<open ended>")?;
    } else {
        out.write_all(&[&range_end[..], b")"].concat())?;
    }
    if !key.is_empty() && client::prefix_end(key) == range_end {
        out.write_all(&[b" (prefix ", &key[..], b")"].concat())?;
    }
    writeln!(out)
}
