//! Users and roles, as a cluster has them or a file wants them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use client::prefix_end;
use proto::authpb::permission::Type;
use tools::go::quote;

use super::ROOT;

/// Begins the names of the roles that exist only during an import.
pub(super) const TEMPORARY: &str = "quorate-import-";
/// The least key, and the end of a range without one.
pub(super) const OPEN: Bytes = Bytes::from_static(b"\0");

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Keys {
    pub(super) start: Bytes,
    /// Empty for one key.
    pub(super) end: Bytes,
}

pub(super) type Permissions = BTreeMap<Keys, Type>;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct State {
    /// Invariant: the role `root` has no permissions, since members ignore them.
    pub(super) roles: BTreeMap<String, Permissions>,
    /// The roles of each user.
    pub(super) users: BTreeMap<String, BTreeSet<String>>,
}

impl State {
    pub(super) fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.contains(role))
    }

    pub(super) fn access(&self, role: &str, keys: &Keys) -> Option<Type> {
        self.roles.get(role)?.get(keys).copied()
    }

    /// Adds all of `current`, except what an interrupted import has left.
    pub(super) fn keeping_all(mut self, current: &Self) -> Self {
        let is_lasting = |role: &str| !role.starts_with(TEMPORARY);
        for (role, permissions) in current.roles.iter().filter(|(role, _)| is_lasting(role)) {
            let wanted = self.roles.entry(role.clone()).or_default();
            for (keys, access) in permissions {
                allow(wanted, keys.clone(), *access);
            }
        }
        for (user, roles) in &current.users {
            let lasting = roles.iter().filter(|role| is_lasting(role)).cloned();
            self.users.entry(user.clone()).or_default().extend(lasting);
        }
        self
    }

    /// Adds the user `root` and the role `root` of `current`, which a file need not name.
    pub(super) fn keeping_root(mut self, current: &Self) -> Self {
        if current.roles.contains_key(ROOT) {
            self.roles.entry(ROOT.to_owned()).or_default();
        }
        if let Some(roles) = current.users.get(ROOT) {
            let mut roles = roles.clone();
            roles.retain(|role| role == ROOT || self.roles.contains_key(role));
            self.users.entry(ROOT.to_owned()).or_insert(roles);
        }
        self
    }
}

/// Adds `access` to what `permissions` already allow for these keys.
pub(super) fn allow(permissions: &mut Permissions, keys: Keys, access: Type) {
    let allowed = permissions.entry(keys).or_insert(access);
    if *allowed != access {
        *allowed = Type::Readwrite;
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = quote(&self.start);
        match &self.end[..] {
            [] => write!(f, "key {start}"),
            [0] if self.start == self.end => f.write_str("all keys"),
            [0] => write!(f, "keys from {start}"),
            _ if self.end == prefix_end(&self.start) => write!(f, "prefix {start}"),
            end => write!(f, "keys from {start} to {}", quote(end)),
        }
    }
}
