//! `auth` and its subcommands.

mod file;
mod import;
mod limits;
mod remote;
mod state;
mod steps;

use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};
use tools::command::{Command, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::printer::Auth;
use tools::program::is_quorate;
use tools::session::context::Context;
use tools::session::print;

use super::AUTHENTICATION;

const ROOT: &str = "root";

/// The command.
pub(super) const AUTH: Command = Command {
    usage: "auth <enable or disable>",
    short: "Enable or disable authentication. Use `etcdctl auth --help` to see subcommands",
    long: Some("Enable or disable authentication"),
    group: AUTHENTICATION,
    children: &[
        Command::leaf("disable", "Disables authentication", run!(disable)),
        Command::leaf("enable", "Enables authentication", run!(enable)),
        import::IMPORT,
        Command::leaf("status", "Returns authentication status", run!(status)),
    ],
    ..Command::NONE
};

async fn status(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("auth status command does not accept any arguments")?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.auth_status(AuthStatusRequest {}).await?;
    context.show(&Auth::Status(answer))
}

/// Grants the role `root` to the user `root` if only that is missing.
async fn enable(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("auth enable command does not accept any arguments")?;
    let context = Context::new(&invocation)?;
    let client = context.hurried_client().await?;
    // Cilium's cluster mesh calls `etcdctl` for this before its member has certificates.
    if is_quorate()
        && let Ok(info) = client.inspect_info().await
        && info.has_root_without_password
        && !info.admits_without_password
    {
        let text = "root has no password, and this member has no --client-cert-auth, so nobody \
            could log in. Set that flag first, or delete root and add it with a password";
        return Err(Failure::new(ERROR, text));
    }
    while let Err(error) = client.auth_enable(AuthEnableRequest {}).await {
        if !error.is_root_role_missing() {
            return Err(error.into());
        }
        client.role_add(AuthRoleAddRequest { name: ROOT.to_owned() }).await?;
        let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
        client.user_grant_role(grant).await?;
    }
    print("Authentication Enabled\n")
}

async fn disable(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("auth disable command does not accept any arguments")?;
    let context = Context::new(&invocation)?;
    context.hurried_client().await?.auth_disable(AuthDisableRequest {}).await?;
    print("Authentication Disabled\n")
}
