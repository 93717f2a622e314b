//! Responses with several users or roles. A short document can name many long roles, so each text is bounded while it is built.

use std::collections::BTreeMap;
use std::rc::Rc;

use machine::schema::go_json;
use serde::de::DeserializeOwned;

use super::tree::Tree;
use crate::context::Context;
use crate::records::record_of;
use crate::requests::prefix_end;
use crate::v2_users::Refusal;
use crate::v2_users::accounts::{ROOT, Role, User};
use crate::v2_users::store::{Kind, Store, decode};

/// What users and roles may take in a response.
pub(super) const TEXT_BYTES_MAX: usize = 1 << 20;
/// Memory for making a response: its text, the roles with their names, and a page of documents.
pub(super) const ROOM_BYTES: usize = 6 * TEXT_BYTES_MAX;

/// Roles as JSON, by their names.
#[derive(Debug, Default)]
struct Roles {
    texts: BTreeMap<String, String>,
    bytes: usize,
}

/// Returns all users with their roles.
pub(super) async fn users(context: &Rc<Context>) -> Result<String, Refusal> {
    let roles = Roles::all(context).await?;
    let mut list = String::new();
    for_each(context, Kind::Users, |user: User| {
        list += if list.is_empty() { "" } else { "," };
        roles.write_user(&user.normalized(), &mut list)
    })
    .await?;
    Ok(if list.is_empty() {
        r#"{"users":null}"#.to_owned()
    } else {
        format!(r#"{{"users":[{list}]}}"#)
    })
}

/// Returns a user with its roles.
pub(super) async fn user(store: &Store<'_>, name: &str) -> Result<String, Refusal> {
    let user = store.user(name).await?.ok_or_else(|| Refusal::no_user(name))?;
    let mut roles = Roles::default();
    for role in user.roles.iter().flatten() {
        roles.add(store.role(role).await?.ok_or_else(|| Refusal::no_role(role))?)?;
    }
    let mut text = String::new();
    roles.write_user(&user, &mut text)?;
    Ok(text)
}

/// Returns all roles.
pub(super) async fn roles(context: &Rc<Context>) -> Result<String, Refusal> {
    let texts: Vec<String> = Roles::all(context).await?.texts.into_values().collect();
    Ok(format!(r#"{{"roles":[{}]}}"#, texts.join(",")))
}

impl Roles {
    async fn all(context: &Rc<Context>) -> Result<Self, Refusal> {
        let mut roles = Self::default();
        for_each(context, Kind::Roles, |role| roles.add(role)).await?;
        roles.add(Role::of_everything(ROOT))?;
        Ok(roles)
    }

    fn add(&mut self, role: Role) -> Result<(), Refusal> {
        let text = go_json(&role);
        self.bytes += text.len();
        self.texts.insert(role.name, text);
        check_length(self.bytes)
    }

    /// Writes a user with those of its roles that exist.
    fn write_user(&self, user: &User, out: &mut String) -> Result<(), Refusal> {
        out.extend([r#"{"user":"#, &go_json(&user.name)]);
        let mut has_roles = false;
        for role in user.roles.iter().flatten().filter_map(|role| self.texts.get(role)) {
            out.extend([if has_roles { "," } else { r#","roles":["# }, role]);
            has_roles = true;
            check_length(out.len())?;
        }
        *out += if has_roles { "]}" } else { "}" };
        check_length(out.len())
    }
}

/// Visits all users or roles in the order of their names.
async fn for_each<T: DeserializeOwned>(
    context: &Rc<Context>,
    kind: Kind,
    mut visit: impl FnMut(T) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let prefix = kind.key("");
    let mut pages = Tree::current(context).pages(None, prefix.clone(), prefix_end(&prefix))?;
    loop {
        let page = pages.next().await?;
        for record in &page.kvs {
            visit(decode(&record_of(record)?)?)?;
        }
        if page.end.is_some() {
            return Ok(());
        }
    }
}

fn check_length(bytes: usize) -> Result<(), Refusal> {
    if bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::new(
        500,
        "the users and roles of this response take more than 1 MiB: ask for single ones",
    ))
}
