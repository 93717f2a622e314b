//! Users and roles: JSON documents for clients, and in the store.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Refusal;

/// The user and the role that may do everything.
pub(crate) const ROOT: &str = "root";
/// The role of clients without a user.
pub(crate) const GUEST: &str = "guest";

/// Names or patterns. A list that was never given is `null`, as in etcd.
pub(crate) type Names = Option<Vec<String>>;

/// A user. In the store, the password is its hash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct User {
    #[serde(rename = "user")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Password::is_empty")]
    pub(crate) password: Password,
    pub(crate) roles: Names,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grant: Names,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revoke: Names,
}

/// A secret. Has no text form but JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Password(pub(crate) String);

/// A role, and which keys it gives access to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Role {
    #[serde(rename = "role")]
    pub(crate) name: String,
    pub(crate) permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revoke: Option<Permissions>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Permissions {
    pub(crate) kv: Patterns,
}

/// Keys, or with an asterisk at the end all keys that begin with the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Patterns {
    pub(crate) read: Names,
    pub(crate) write: Names,
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

impl Password {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl User {
    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.roles.iter().flatten().any(|own| own == role)
    }

    /// Leaves each role once, and gives the user `root` the role `root`, which it cannot lose.
    pub(crate) fn normalized(mut self) -> Self {
        let mut seen = BTreeSet::new();
        self.roles.iter_mut().for_each(|roles| roles.retain(|role| seen.insert(role.clone())));
        if self.name == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    /// Returns the user with the password and the roles that `change` gives and takes.
    pub(crate) fn changed(&self, change: &Self) -> Result<Self, Refusal> {
        let name = &self.name;
        let mut roles: BTreeSet<&String> = self.roles.iter().flatten().collect();
        for role in change.grant.iter().flatten() {
            if !roles.insert(role) {
                let text = format!("Granting duplicate role {role} for user {name}");
                return Err(Refusal::auth(409, text));
            }
        }
        for role in change.revoke.iter().flatten() {
            if !roles.remove(role) {
                let text = format!("Revoking ungranted role {role} for user {name}");
                return Err(Refusal::auth(409, text));
            }
        }
        let is_same = change.password.is_empty();
        let password = if is_same { self.password.clone() } else { change.password.clone() };
        let roles = Some(roles.into_iter().cloned().collect());
        Ok(Self { name: name.clone(), password, roles, ..Self::default() })
    }
}

impl Role {
    /// The role with access to everything.
    pub(crate) fn of_everything(name: &str) -> Self {
        let all = Some(vec!["/*".to_owned()]);
        let permissions = Permissions { kv: Patterns { read: all.clone(), write: all } };
        Self { name: name.to_owned(), permissions, ..Self::default() }
    }

    /// Returns whether the role gives access to a key, or to all keys that begin with it.
    pub(crate) fn covers(&self, key: &str, is_write: bool, is_recursive: bool) -> bool {
        let Patterns { read, write } = &self.permissions.kv;
        let patterns = if is_write { write } else { read };
        self.name == ROOT
            || patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => key.starts_with(prefix),
                None => !is_recursive && key == pattern,
            })
    }

    /// Returns the role with the patterns that `change` gives and takes.
    pub(crate) fn changed(&self, change: &Self) -> Result<Self, Refusal> {
        let mut kv = self.permissions.kv.clone();
        if let Some(Permissions { kv: more }) = &change.grant {
            kv = Patterns {
                read: granted(&kv.read, &more.read, "read")?,
                write: granted(&kv.write, &more.write, "write")?,
            };
        }
        if let Some(Permissions { kv: fewer }) = &change.revoke {
            kv = Patterns {
                read: Some(revoked(&kv.read, &fewer.read)),
                write: Some(revoked(&kv.write, &fewer.write)),
            };
        }
        let permissions = Permissions { kv };
        Ok(Self { name: self.name.clone(), permissions, ..Self::default() })
    }
}

impl Permissions {
    pub(crate) fn is_empty(&self) -> bool {
        is_empty(&self.kv.read) && is_empty(&self.kv.write)
    }
}

pub(crate) fn is_empty(names: &Names) -> bool {
    names.as_ref().is_none_or(Vec::is_empty)
}

fn granted(own: &Names, more: &Names, kind: &str) -> Result<Names, Refusal> {
    let mut patterns: BTreeSet<&String> = own.iter().flatten().collect();
    for pattern in more.iter().flatten() {
        if !patterns.insert(pattern) {
            let text = format!("Granting duplicate {kind} permission {pattern}");
            return Err(Refusal::auth(409, text));
        }
    }
    Ok(Some(patterns.into_iter().cloned().collect()))
}

fn revoked(own: &Names, fewer: &Names) -> Vec<String> {
    let patterns: BTreeSet<&String> = own.iter().flatten().collect();
    let taken: BTreeSet<&String> = fewer.iter().flatten().collect();
    patterns.difference(&taken).copied().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(text: &str) -> Role {
        serde_json::from_str(text).expect("a role")
    }

    #[test]
    fn patterns_cover_keys_and_trees() {
        let role =
            role(r#"{"role":"r","permissions":{"kv":{"read":["/a","/b/*"],"write":["/b*"]}}}"#);
        let read = |key, is_recursive| role.covers(key, false, is_recursive);
        assert!(
            read("/a", false) && read("/b/c", false) && read("/b/", true) && read("/b/c", true)
        );
        assert!(!read("/a", true) && !read("/b", false) && !read("/a/c", false));
        assert!(role.covers("/b", true, true) && !role.covers("/a", true, false));
        assert!(Role::of_everything(ROOT).covers("/", true, true));
    }

    #[test]
    fn changes_give_and_take_patterns() {
        let former = role(r#"{"role":"r","permissions":{"kv":{"read":["/b","/a"]}}}"#);
        let change =
            r#"{"role":"r","grant":{"kv":{"read":["/c"]}},"revoke":{"kv":{"read":["/a","/x"]}}}"#;
        let changed = former.changed(&role(change)).expect("it is possible");
        assert_eq!(
            serde_json::to_string(&changed).expect("JSON"),
            r#"{"role":"r","permissions":{"kv":{"read":["/b","/c"],"write":[]}}}"#
        );
        let again = former.changed(&role(r#"{"role":"r","grant":{"kv":{"read":["/a"]}}}"#));
        let refused = again.expect_err("it has the pattern");
        assert_eq!(refused.message, "auth: Granting duplicate read permission /a");
    }
}
