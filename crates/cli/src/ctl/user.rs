//! `user` and its subcommands.

use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::Failure;
use tools::printer::Auth;
use tools::session::context::Context;
use tools::session::{print, prompt};

use super::AUTHENTICATION;

const INTERACTIVE: Flag =
    Flag::on("interactive", "Read password from stdin instead of interactive terminal");
const INTERACTIVE_CHANGE: Flag =
    Flag::on("interactive", "If true, read password from stdin instead of interactive terminal");
const NEW_USER_PASSWORD: Flag =
    Flag::text("new-user-password", "Supply password from the command line flag");
const NO_PASSWORD: Flag =
    Flag::switch("no-password", "Create a user without password (CN based auth only)");
const DETAIL: Flag = Flag::switch("detail", "Show permissions of roles granted to the user");

/// The command.
pub(super) const USER: Command = Command {
    usage: "user <subcommand>",
    short: "User related commands. Use `etcdctl user --help` to see subcommands",
    long: Some("User related commands"),
    group: AUTHENTICATION,
    children: &[
        Command::leaf("add <user name or user:password> [options]", "Adds a new user", run!(add))
            .flags(&[INTERACTIVE, NEW_USER_PASSWORD, NO_PASSWORD]),
        Command::leaf("delete <user name>", "Deletes a user", run!(delete)),
        Command::leaf(
            "get <user name> [options]",
            "Gets detailed information of a user",
            run!(get),
        )
        .flags(&[DETAIL]),
        Command::leaf(
            "grant-role <user name> <role name>",
            "Grants a role to a user",
            run!(grant_role),
        ),
        Command::leaf("list", "Lists all users", run!(list)),
        Command::leaf(
            "passwd <user name> [options]",
            "Changes password of user",
            run!(change_password),
        )
        .flags(&[INTERACTIVE_CHANGE]),
        super::suspend::RESUME,
        Command::leaf(
            "revoke-role <user name> <role name>",
            "Revokes a role from a user",
            run!(revoke_role),
        ),
        super::suspend::SUSPEND,
    ],
    ..Command::NONE
};

async fn add(invocation: Invocation) -> Result<(), Failure> {
    let [given] = invocation.texts("user add command requires user name as its argument")?;
    let values = &invocation.values;
    let no_password = values.bool(&NO_PASSWORD);
    let (name, password) = match given.split_once(':') {
        _ if no_password && !values.text(&NEW_USER_PASSWORD).is_empty() => {
            return Err(Failure::bad_arguments("give --no-password or a password, not both"));
        }
        // A colon may be part of a certificate's name, as in `system:node`.
        _ if no_password => (given.clone(), String::new()),
        _ if !values.text(&NEW_USER_PASSWORD).is_empty() => {
            (given.clone(), values.text(&NEW_USER_PASSWORD).to_owned())
        }
        Some(("", _)) => return Err(Failure::bad_arguments("empty user name is not allowed")),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (given.clone(), new_password(&given, values.bool(&INTERACTIVE))?),
    };
    if !no_password {
        check_password(&password)?;
    }
    let context = Context::new(&invocation)?;
    let request = AuthUserAddRequest {
        name: name.clone(),
        password,
        options: Some(UserAddOptions { no_password }),
        ..AuthUserAddRequest::default()
    };
    let answer = context.waiting_client().await?.user_add(request).await?;
    context.show(&Auth::Changed(answer.header, format!("User {name} created")))
}

async fn delete(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("user delete command requires user name as its argument")?;
    let context = Context::new(&invocation)?;
    let request = AuthUserDeleteRequest { name: name.clone() };
    let answer = context.waiting_client().await?.user_delete(request).await?;
    context.show(&Auth::Changed(answer.header, format!("User {name} deleted")))
}

async fn get(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("user get command requires user name as its argument")?;
    let context = Context::new(&invocation)?;
    let client = context.waiting_client().await?;
    let user = client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
    if !invocation.values.bool(&DETAIL) {
        return context.show(&Auth::User(&name, user));
    }
    print(&format!("User: {name}\n"))?;
    for role in user.roles {
        print("\n")?;
        let answer = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
        context.show(&Auth::Role(&role, answer))?;
    }
    Ok(())
}

async fn list(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("user list command requires no arguments")?;
    let context = Context::new(&invocation)?;
    let answer = context.waiting_client().await?.user_list(AuthUserListRequest {}).await?;
    context.show(&Auth::Users(answer))
}

async fn change_password(invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.texts("user passwd command requires user name as its argument")?;
    let password = new_password(&name, invocation.values.bool(&INTERACTIVE_CHANGE))?;
    check_password(&password)?;
    let context = Context::new(&invocation)?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let answer = context.waiting_client().await?.user_change_password(request).await?;
    context.show(&Auth::Changed(answer.header, "Password updated".to_owned()))
}

async fn grant_role(invocation: Invocation) -> Result<(), Failure> {
    let [user, role] =
        invocation.texts("user grant command requires user name and role name as its argument")?;
    let context = Context::new(&invocation)?;
    let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let answer = context.waiting_client().await?.user_grant_role(request).await?;
    context.show(&Auth::Changed(answer.header, format!("Role {role} is granted to user {user}")))
}

async fn revoke_role(invocation: Invocation) -> Result<(), Failure> {
    let [name, role] =
        invocation.texts("user revoke-role requires user name and role name as its argument")?;
    let context = Context::new(&invocation)?;
    let request = AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
    let answer = context.waiting_client().await?.user_revoke_role(request).await?;
    context.show(&Auth::Changed(answer.header, format!("Role {role} is revoked from user {name}")))
}

pub(super) fn check_password(password: &str) -> Result<(), Failure> {
    machine::check_new_password(password).map_err(Failure::bad_arguments)
}

/// Asks for a new password twice at the terminal, or reads one word of standard input.
fn new_password(user: &str, is_interactive: bool) -> Result<String, Failure> {
    if !is_interactive {
        return prompt::word();
    }
    let password = prompt::password(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::bad_arguments("empty password"));
    }
    let again = prompt::password(&format!("Type password of {user} again for confirmation: "))?;
    if password != again {
        return Err(Failure::bad_arguments("given passwords are different"));
    }
    Ok(password)
}
