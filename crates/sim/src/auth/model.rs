//! Who may do what, at each index of the log. Written apart from the members' code.

use std::collections::{BTreeMap, BTreeSet};

use super::calls::{Admin, Credentials, Name, Op, V2Admin};

pub(super) const ROOT: Name = "root";

/// The users of both APIs.
#[derive(Debug, Clone, Default)]
pub(super) struct Users {
    pub(super) is_enabled: bool,
    /// With their passwords.
    pub(super) passwords: BTreeMap<Name, u64>,
    /// Pairs of a user and a role.
    grants: BTreeSet<(Name, Name)>,
    /// The roles that have their permission.
    permitted: BTreeSet<Name>,
    pub(super) is_v2_enabled: bool,
    pub(super) v2_password: Option<u64>,
    /// A new password for a user who is gone creates one without a role.
    has_v2_role: bool,
}

impl Users {
    /// Returns whether the credentials count, or none are needed.
    pub(super) fn knows(&self, credentials: &Credentials, op: Op) -> bool {
        match (op, credentials) {
            (Op::Login(user, password), _) if self.is_enabled => {
                self.passwords.get(user) == Some(&password)
            }
            (Op::Login(..), _) => false,
            (Op::V2Get | Op::V2Put { .. } | Op::V2Change(_), _) => true,
            _ if !self.is_enabled => true,
            (_, Credentials::Certificate(user)) => self.passwords.contains_key(user),
            (_, Credentials::Token { .. }) => self.has_password_of(credentials),
            (_, Credentials::None | Credentials::V2(_)) => false,
        }
    }

    /// Returns whether the credentials are a token of its user's password. None is used twice.
    pub(super) fn has_password_of(&self, credentials: &Credentials) -> bool {
        let Credentials::Token { user, password, .. } = credentials else { return false };
        self.passwords.get(user) == Some(password)
    }

    /// Returns whether the user that the credentials name has the right.
    pub(super) fn allows(&self, credentials: &Credentials, op: Op) -> bool {
        let user = match credentials {
            Credentials::Certificate(user) | Credentials::Token { user, .. } => user,
            Credentials::None | Credentials::V2(_) => "",
        };
        let is_root = self.grants.contains(&(user, ROOT));
        let is_v2_root = match credentials {
            Credentials::V2(password) => self.has_v2_role && self.v2_password == Some(*password),
            _ => *credentials == Credentials::Certificate(ROOT),
        };
        match op {
            Op::Login(..) | Op::GrantLease => true,
            Op::V2Get | Op::V2Put { .. } | Op::V2Change(_) if self.is_v2_enabled => is_v2_root,
            Op::V2Get | Op::V2Put { .. } | Op::V2Change(_) => !self.is_enabled,
            Op::ReadNodes | Op::Change(_) if !self.is_enabled => !self.is_v2_enabled || is_v2_root,
            _ if !self.is_enabled => true,
            Op::Get { key, .. } | Op::Put(key) | Op::Watch(key) => {
                is_root || (self.grants.contains(&(user, key)) && self.permitted.contains(key))
            }
            Op::Disarm | Op::ReadNodes | Op::Change(_) => is_root,
        }
    }

    /// Applies a request that has taken effect.
    fn apply(&mut self, op: Op) {
        match op {
            Op::Change(Admin::Enable(is_enabled)) => self.is_enabled = is_enabled,
            Op::Change(Admin::AddUser(user, password) | Admin::SetPassword(user, password)) => {
                self.passwords.insert(user, password);
            }
            Op::Change(Admin::DeleteUser(user)) => {
                self.passwords.remove(user);
                self.grants.retain(|(granted, _)| *granted != user);
            }
            Op::Change(Admin::Grant(user, role, is_given)) => {
                set(&mut self.grants, (user, role), is_given)
            }
            Op::Change(Admin::Permit(role, is_given)) => set(&mut self.permitted, role, is_given),
            Op::V2Change(V2Admin::Enable(is_enabled)) => self.is_v2_enabled = is_enabled,
            Op::V2Change(V2Admin::AddUser(password)) => {
                (self.v2_password, self.has_v2_role) = (Some(password), true)
            }
            Op::V2Change(V2Admin::SetPassword(password)) => self.v2_password = Some(password),
            Op::V2Change(V2Admin::DeleteUser) => {
                (self.v2_password, self.has_v2_role) = (None, false)
            }
            _ => {}
        }
    }
}

fn set<T: Ord>(set: &mut BTreeSet<T>, item: T, is_in: bool) {
    if is_in {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

/// The users after each change, by its index.
#[derive(Debug)]
pub(super) struct Model(BTreeMap<u64, Users>);

impl Default for Model {
    fn default() -> Self {
        Self(BTreeMap::from([(0, Users::default())]))
    }
}

impl Model {
    pub(super) fn current(&self) -> &Users {
        self.0.values().next_back().expect("it begins without users")
    }

    /// Returns the users at an index, and all later ones.
    pub(super) fn since(&self, index: u64) -> impl Iterator<Item = &Users> {
        self.0
            .range(..=index)
            .next_back()
            .into_iter()
            .chain(self.0.range(index + 1..))
            .map(|(_, users)| users)
    }

    /// Returns whether an entry after `from` has deleted the user of a certificate. That ends its
    /// login also while authentication is disabled.
    pub(super) fn has_deletion(&self, from: u64, credentials: &Credentials) -> bool {
        let Credentials::Certificate(user) = credentials else { return false };
        let exists = self.since(from).map(|users| users.passwords.contains_key(user));
        exists.skip_while(|exists| !exists).any(|exists| !exists)
    }

    /// Returns whether an entry after `from` and up to `until` has changed the users.
    pub(super) fn has_change(&self, from: u64, until: u64) -> bool {
        self.0.range(from + 1..).next().is_some_and(|(index, _)| *index <= until)
    }

    /// Applies the request of the entry at `index`, which has taken effect.
    pub(super) fn apply(&mut self, index: u64, op: Op) {
        if matches!(op, Op::Change(_) | Op::V2Change(_)) {
            let mut users = self.current().clone();
            users.apply(op);
            self.0.insert(index, users);
        }
    }
}
