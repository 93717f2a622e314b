//! `role` and its subcommands.

use bytes::Bytes;
use client::prefix_end;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::Failure;
use tools::printer::Auth;
use tools::session::context::Context;

use super::AUTHENTICATION;

const GRANT_PREFIX: Flag = Flag::switch("prefix", "grant a prefix permission");
const GRANT_FROM_KEY: Flag = Flag::switch(
    "from-key",
    "grant a permission of keys that are greater than or equal to the given key using byte compare",
);
const REVOKE_PREFIX: Flag = Flag::switch("prefix", "revoke a prefix permission");
const REVOKE_FROM_KEY: Flag = Flag::switch(
    "from-key",
    "revoke a permission of keys that are greater than or equal to the given key using byte compare",
);

/// The end of a range without one.
const OPEN_END: Bytes = Bytes::from_static(b"\0");

/// The command.
pub(super) const ROLE: Command = Command {
    usage: "role <subcommand>",
    short: "Role related commands. Use `etcdctl role --help` to see subcommands",
    long: Some("Role related commands"),
    group: AUTHENTICATION,
    children: &[
        Command::leaf("add <role name>", "Adds a new role", run!(add)),
        Command::leaf("delete <role name>", "Deletes a role", run!(delete)),
        Command::leaf("get <role name>", "Gets detailed information of a role", run!(get)),
        Command::leaf(
            "grant-permission [options] <role name> <permission type> <key> [endkey]",
            "Grants a key to a role",
            run!(grant_permission),
        )
        .flags(&[GRANT_FROM_KEY, GRANT_PREFIX]),
        Command::leaf("list", "Lists all roles", run!(list)),
        Command::leaf(
            "revoke-permission <role name> <key> [endkey]",
            "Revokes a key from a role",
            run!(revoke_permission),
        )
        .flags(&[REVOKE_FROM_KEY, REVOKE_PREFIX]),
    ],
    ..Command::NONE
};

async fn add(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("role add command requires role name as its argument")?;
    let context = Context::new(&invocation)?;
    let request = AuthRoleAddRequest { name: name.clone() };
    let answer = context.waiting_client().await?.role_add(request).await?;
    context.show(&Auth::Changed(answer.header, format!("Role {name} created")))
}

async fn delete(invocation: Invocation) -> Result<(), Failure> {
    let [role] = invocation.texts("role delete command requires role name as its argument")?;
    let context = Context::new(&invocation)?;
    let request = AuthRoleDeleteRequest { role: role.clone() };
    let answer = context.waiting_client().await?.role_delete(request).await?;
    context.show(&Auth::Changed(answer.header, format!("Role {role} deleted")))
}

async fn get(invocation: Invocation) -> Result<(), Failure> {
    let [role] = invocation.texts("role get command requires role name as its argument")?;
    let context = Context::new(&invocation)?;
    let answer =
        context.waiting_client().await?.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
    context.show(&Auth::Role(&role, answer))
}

async fn list(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("role list command requires no arguments")?;
    let context = Context::new(&invocation)?;
    let answer = context.waiting_client().await?.role_list(AuthRoleListRequest {}).await?;
    context.show(&Auth::Roles(answer))
}

async fn grant_permission(invocation: Invocation) -> Result<(), Failure> {
    let usage = "role grant command requires role name, permission type, and key [endkey] as its \
                 argument";
    let (Some(name), Some(kind), Some(_key)) =
        (invocation.text(0), invocation.text(1), invocation.bytes(2))
    else {
        return Err(Failure::bad_arguments(usage));
    };
    let perm_type = Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Failure::bad_arguments(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range(&invocation, 2, [&GRANT_PREFIX, &GRANT_FROM_KEY])?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let context = Context::new(&invocation)?;
    let request = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
    let answer = context.waiting_client().await?.role_grant_permission(request).await?;
    context.show(&Auth::Changed(answer.header, format!("Role {name} updated")))
}

async fn revoke_permission(invocation: Invocation) -> Result<(), Failure> {
    let usage =
        "role revoke-permission command requires role name and key [endkey] as its argument";
    let (Some(role), Some(shown)) = (invocation.text(0), invocation.text(1)) else {
        return Err(Failure::bad_arguments(usage));
    };
    let (key, range_end) = range(&invocation, 1, [&REVOKE_PREFIX, &REVOKE_FROM_KEY])?;
    let what = match &range_end[..] {
        b"" => format!("key {shown}"),
        b"\0" => format!("range [{shown}, <open ended>"),
        end => format!("range [{shown}, {})", String::from_utf8_lossy(end)),
    };
    let context = Context::new(&invocation)?;
    let request = AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end };
    let answer = context.waiting_client().await?.role_revoke_permission(request).await?;
    let text = format!("Permission of {what} is revoked from role {role}");
    context.show(&Auth::Changed(answer.header, text))
}

/// Returns the range that the arguments from number `first` on and the flags stand for.
fn range(
    invocation: &Invocation,
    first: usize,
    [prefix, from_key]: [&Flag; 2],
) -> Result<(Bytes, Bytes), Failure> {
    let key = invocation.bytes(first).unwrap_or_default();
    let end = invocation.bytes(first + 1);
    let is_prefix = invocation.values.bool(prefix);
    let is_from_key = invocation.values.bool(from_key);
    let refused = |text: &str| Err(Failure::bad_arguments(text));
    match end {
        _ if is_prefix && is_from_key => {
            refused("--from-key and --prefix flags are mutually exclusive")
        }
        // An empty key stands for the first one.
        _ if key.is_empty() => {
            let end = if is_prefix || is_from_key { OPEN_END } else { Bytes::new() };
            Ok((OPEN_END, end))
        }
        Some(_) if is_prefix => refused("unexpected endkey argument with --prefix flag"),
        Some(_) if is_from_key => refused("unexpected endkey argument with --from-key flag"),
        Some(end) => Ok((key, end)),
        None if is_prefix => {
            let end = prefix_end(&key);
            Ok((key, end))
        }
        None if is_from_key => Ok((key, OPEN_END)),
        None => Ok((key, Bytes::new())),
    }
}
