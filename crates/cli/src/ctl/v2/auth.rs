//! `user`, `role` and `auth`: the users of the v2 API, with the command lines and outputs of etcdctl 3.4.

use http::Method;
use serde_json::{Value, json};
use tools::command::{Flag, Kind};
use tools::exit::Failure;
use tools::session::{print, prompt};

use super::cluster::Query;
use super::member::{ask, connect, failure};
use super::{Action, Call, Command, HELP, text};

const GIVEN_ROLES: Flag =
    Flag::with("roles", Kind::Strings, "", "List of roles to grant or revoke");
const PATH: Flag = text("path", "Path that the role may access");
const READ: Flag = Flag::switch("read", "read-only access");
const WRITE: Flag = Flag::switch("write", "write-only access");
const READ_WRITE: Flag = Flag::switch("readwrite", "read-write access");
const RW: Flag = Flag::switch("rw", "the same as --readwrite");
const ACCESS: &[Flag] = &[PATH, READ, WRITE, READ_WRITE, RW];

pub(super) const USER: Command = Command {
    name: "user",
    usage: "user add, grant and revoke subcommands",
    flags: &[HELP],
    action: Action::Group(&[
        Command::new("add", "add a new user for the etcd cluster", &[], |call| {
            Box::pin(add_user(call))
        }),
        Command::new("get", "get details for a user", &[], |call| Box::pin(get_user(call))),
        Command::new("list", "list all current users", &[], |call| Box::pin(list(call, USERS))),
        Command::new("remove", "remove a user for the etcd cluster", &[], |call| {
            Box::pin(remove(call, USERS))
        }),
        Command::new("grant", "grant roles to an etcd user", &[GIVEN_ROLES], |call| {
            Box::pin(change_roles(call, "grant"))
        }),
        Command::new("revoke", "revoke roles for an etcd user", &[GIVEN_ROLES], |call| {
            Box::pin(change_roles(call, "revoke"))
        }),
        Command::new("passwd", "change password for a user", &[], |call| {
            Box::pin(change_password(call))
        }),
    ]),
};

pub(super) const ROLE: Command = Command {
    name: "role",
    usage: "role add, grant and revoke subcommands",
    flags: &[HELP],
    action: Action::Group(&[
        Command::new("add", "add a new role for the etcd cluster", &[], |call| {
            Box::pin(add_role(call))
        }),
        Command::new("get", "get details for a role", &[], |call| Box::pin(get_role(call))),
        Command::new("list", "list all roles", &[], |call| Box::pin(list(call, ROLES))),
        Command::new("remove", "remove a role from the etcd cluster", &[], |call| {
            Box::pin(remove(call, ROLES))
        }),
        Command::new("grant", "grant path matches to an etcd role", ACCESS, |call| {
            Box::pin(change_access(call, "grant"))
        }),
        Command::new("revoke", "revoke path matches for an etcd role", ACCESS, |call| {
            Box::pin(change_access(call, "revoke"))
        }),
    ]),
};

pub(super) const AUTH: Command = Command {
    name: "auth",
    usage: "overall auth controls",
    flags: &[HELP],
    action: Action::Group(&[
        Command::new("enable", "enable auth access controls", &[], |call| {
            Box::pin(switch(call, Method::PUT, "Enabled"))
        }),
        Command::new("disable", "disable auth access controls", &[], |call| {
            Box::pin(switch(call, Method::DELETE, "Disabled"))
        }),
    ]),
};

/// Users or roles.
#[derive(Debug, Clone, Copy)]
struct Collection {
    /// The field with the name of one. With an `s`, it is the field with all, and their path.
    field: &'static str,
    title: &'static str,
}

const USERS: Collection = Collection { field: "user", title: "User" };
const ROLES: Collection = Collection { field: "role", title: "Role" };

impl Collection {
    fn query(self, method: Method, name: &str) -> Query {
        Query::new(method, &format!("/v2/auth/{}s/{name}", self.field))
    }

    /// Returns the only argument.
    fn name(self, call: &Call) -> Result<&str, Failure> {
        match &call.arguments[..] {
            [name] => Ok(name),
            _ => Err(failure(format_args!("Please provide a {} name", self.field))),
        }
    }

    /// Creates or changes one with `fields`.
    async fn put(self, call: &Call, name: &str, mut fields: Value) -> Result<(), Failure> {
        fields[self.field] = name.into();
        send(call, &self.query(Method::PUT, name).document(&fields)).await.map(drop)
    }

    /// Returns the names in a list. Some servers list names, others whole users and roles.
    fn names(self, list: &Value) -> impl Iterator<Item = &str> {
        let items = list.as_array().into_iter().flatten();
        items.filter_map(move |item| item.as_str().or_else(|| item[self.field].as_str()))
    }
}

/// Returns the document in the response, or `null`.
async fn send(call: &Call, query: &Query) -> Result<Value, Failure> {
    let body = ask(&connect(call).await?, query).await?;
    if body.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&body).map_err(failure) }
}

async fn list(call: Call, of: Collection) -> Result<(), Failure> {
    if !call.arguments.is_empty() {
        return Err(failure("No arguments accepted"));
    }
    let plural = format!("{}s", of.field);
    let all = send(&call, &Query::new(Method::GET, &format!("/v2/auth/{plural}"))).await?;
    of.names(&all[plural]).try_for_each(|name| print(&format!("{name}\n")))
}

async fn remove(call: Call, of: Collection) -> Result<(), Failure> {
    let name = of.name(&call)?;
    send(&call, &of.query(Method::DELETE, name)).await?;
    print(&format!("{} {name} removed\n", of.title))
}

async fn add_user(call: Call) -> Result<(), Failure> {
    let given = USERS.name(&call)?;
    let (name, password) = match given.split_once(':') {
        Some((name, password)) => (name, password.to_owned()),
        None => (given, prompt::password("New password: ")?),
    };
    crate::ctl::user::check_password(&password)?;
    USERS.put(&call, name, json!({ "password": password })).await?;
    print(&format!("User {name} created\n"))
}

async fn get_user(call: Call) -> Result<(), Failure> {
    let name = USERS.name(&call)?;
    let user = send(&call, &USERS.query(Method::GET, name)).await?;
    let roles: Vec<_> = ROLES.names(&user["roles"]).collect();
    print(&format!("User: {name}\nRoles: {}\n", roles.join(" ")))
}

async fn change_roles(call: Call, change: &str) -> Result<(), Failure> {
    let name = USERS.name(&call)?;
    let roles = call.values.given(GIVEN_ROLES.name);
    let roles = roles.ok_or_else(|| failure("No roles specified; please use `--roles`"))?;
    USERS.put(&call, name, json!({ change: roles.split(',').collect::<Vec<_>>() })).await?;
    print(&format!("User {name} updated\n"))
}

async fn change_password(call: Call) -> Result<(), Failure> {
    let name = USERS.name(&call)?;
    let password = prompt::password("New password: ")?;
    crate::ctl::user::check_password(&password)?;
    USERS.put(&call, name, json!({ "password": password })).await?;
    print("Password updated\n")
}

async fn add_role(call: Call) -> Result<(), Failure> {
    let name = ROLES.name(&call)?;
    ROLES.put(&call, name, json!({})).await?;
    print(&format!("Role {name} created\n"))
}

async fn get_role(call: Call) -> Result<(), Failure> {
    let name = ROLES.name(&call)?;
    let role = send(&call, &ROLES.query(Method::GET, name)).await?;
    let paths = |access: &str| {
        let paths = ROLES.names(&role["permissions"]["kv"][access]);
        paths.map(|path| format!("\t{path}\n")).collect::<Vec<_>>().concat()
    };
    print(&format!("Role: {name}\nKV Read:\n{}KV Write:\n{}", paths("read"), paths("write")))
}

async fn change_access(call: Call, change: &str) -> Result<(), Failure> {
    let (name, values) = (ROLES.name(&call)?, &call.values);
    let path = values.text(&PATH);
    if path.is_empty() {
        return Err(failure("No path specified; please use `--path`"));
    }
    let both = values.bool(&READ_WRITE) || values.bool(&RW);
    let access = match (values.bool(&READ), values.bool(&WRITE), both) {
        (true, false, false) => json!({ "read": [path] }),
        (false, true, false) => json!({ "write": [path] }),
        (false, false, true) => json!({ "read": [path], "write": [path] }),
        _ => return Err(failure("Please specify exactly one of --read, --write or --readwrite")),
    };
    ROLES.put(&call, name, json!({ change: { "kv": access } })).await?;
    print(&format!("Role {name} updated\n"))
}

async fn switch(call: Call, method: Method, state: &str) -> Result<(), Failure> {
    if !call.arguments.is_empty() {
        return Err(failure("No arguments accepted"));
    }
    send(&call, &Query::new(method, "/v2/auth/enable")).await?;
    print(&format!("Authentication {state}\n"))
}
