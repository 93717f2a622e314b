//! The auth state as all threads share it: entries change it, requests are checked against it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use proto::authpb::Permission;
use proto::etcdserverpb::TxnRequest;
use serde::{Deserialize, Serialize};

use super::check::Access;
use super::{
    GrantEffect, Ops, Proof, ROOT, ROOT_ROLE, SetupStep, Status, Store, has_password,
    is_valid_range, tokens,
};
use crate::command::{AuthRequest, Author, Command};
use crate::lease::Lessor;
use crate::outcome::{AuthRefusal, Reply};
use crate::schema;

/// What members compare their roles by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolesHash {
    /// The auth revision.
    pub revision: u64,
    /// The CRC of all roles at that revision, with their permissions in order.
    pub hash: u32,
}

/// Users, roles and tokens. A check refuses nothing while authentication is disabled.
#[derive(Debug)]
pub struct Auth {
    /// Like those of `store`, to be read without the lock. They are written before anything that a
    /// later entry changes becomes visible.
    is_enabled: AtomicBool,
    revision: AtomicU64,
    store: RwLock<Store>,
}

impl Auth {
    pub(crate) fn new(store: Store) -> Self {
        let Status { is_enabled, revision } = store.status();
        Self {
            is_enabled: AtomicBool::new(is_enabled),
            revision: AtomicU64::new(revision),
            store: RwLock::new(store),
        }
    }

    /// Applies a request of the entry at `index`, and adds its changes of the backend to `ops`.
    pub(crate) fn apply(
        &self,
        index: u64,
        request: AuthRequest,
        ops: &mut Ops,
    ) -> Result<Reply, AuthRefusal> {
        let mut store = self.store.write();
        let result = store.apply(index, request, ops);
        self.publish(store.status());
        result
    }

    /// Refuses a command for which `author` lacks the permission. Called only while authentication
    /// is enabled.
    pub(crate) fn check(
        &self,
        author: &Author,
        command: &Command,
        lessor: &Lessor,
    ) -> Result<(), AuthRefusal> {
        self.store.read().check(author, command, lessor)
    }

    /// Takes over the state of `other`, which comes from a snapshot. Logins stay valid only at the same auth revision: two
    /// states do not show whether an entry between them has ended a login.
    pub(crate) fn replace(&self, mut other: Store) {
        let mut store = self.store.write();
        if other.status() == store.status() {
            std::mem::swap(&mut other.tokens, &mut store.tokens);
            std::mem::swap(&mut other.since, &mut store.since);
        }
        self.publish(other.status());
        *store = other;
    }

    pub(crate) fn take(&self) -> Store {
        std::mem::replace(&mut *self.store.write(), Store::new(false, 0, vec![], vec![]))
    }

    fn publish(&self, status: Status) {
        self.is_enabled.store(status.is_enabled, Ordering::Release);
        self.revision.store(status.revision, Ordering::Release);
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    /// Returns the auth revision.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Returns whether authentication is enabled, and the auth revision.
    pub fn status(&self) -> Status {
        self.store.read().status()
    }

    /// Returns what is still needed to enable authentication.
    pub fn setup_step(&self) -> Option<SetupStep> {
        self.store.read().setup_step()
    }

    /// Returns whether the user `root` exists, and cannot log in with a password.
    pub fn has_root_without_password(&self) -> bool {
        self.store.read().users.get(ROOT.as_bytes()).is_some_and(|root| !has_password(root))
    }

    /// Returns the hash of root's password, also while authentication is off.
    pub fn root_hash(&self) -> Option<Bytes> {
        self.store.read().users.get(ROOT.as_bytes()).map(|root| root.password.clone())
    }

    /// Returns the author that a valid token stands for now, and notes that the token was used.
    pub fn author_of(&self, token: &str, now: Duration) -> Option<Author> {
        let store = self.store.read();
        let username = store.tokens.user_of(token, now)?.clone();
        Some(Author { username, revision: store.revision })
    }

    /// Removes tokens that were not used for `ttl`. To be called every few seconds.
    pub fn expire_tokens(&self, now: Duration, ttl: Duration) {
        if self.store.read().tokens.has_expired(now, ttl) {
            self.store.write().tokens.expire(now, ttl);
        }
    }

    /// Removes all tokens.
    pub fn forget_tokens(&self) {
        self.store.write().tokens = tokens::Tokens::default();
    }

    /// Returns whether a user exists.
    pub fn has_user(&self, name: &[u8]) -> bool {
        self.store.read().users.contains_key(name)
    }

    /// Returns the auth revision before which a user's logins have ended; `None` if there is no such user.
    pub fn logins_since(&self, user: &[u8], proof: Proof) -> Option<u64> {
        let since = *self.store.read().since.get(user)?;
        Some(match proof {
            Proof::Token => since.password,
            Proof::Certificate => since.created,
        })
    }

    /// Refuses the author of a signed token whose user was deleted since, or may have got another password. One with a later
    /// revision passes: its user may not be applied here yet.
    pub fn check_signed(&self, author: &Author) -> Result<(), AuthRefusal> {
        self.checked(|store| match store.since.get(&author.username) {
            Some(since) if since.password <= author.revision => Ok(()),
            _ if author.revision > store.revision => Ok(()),
            None if author.revision == store.revision => Err(AuthRefusal::UserNotFound),
            Some(_) | None => Err(AuthRefusal::RevisionOld),
        })
    }

    /// Refuses authors who are no administrators. Does not compare revisions.
    pub fn check_admin(&self, author: &Author) -> Result<(), AuthRefusal> {
        self.checked(|store| store.check_admin(author))
    }

    /// Refuses authors who lack the permission for a range.
    pub fn check_range(
        &self,
        author: &Author,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthRefusal> {
        self.checked(|store| store.rights(author).check(access, key, range_end))
    }

    /// Refuses authors who lack the permission for all of `keys`. An administrator has it with an
    /// old revision, too.
    pub fn check_keys<'a>(
        &self,
        author: &Author,
        access: Access,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Result<(), AuthRefusal> {
        self.checked(|store| {
            if store.check_admin(author).is_ok() {
                return Ok(());
            }
            let rights = store.rights(author);
            keys.into_iter().try_for_each(|key| rights.check(access, key, b""))
        })
    }

    /// Refuses authors who lack a permission for a transaction. Does not look at the other keys of leases that it puts into.
    pub fn check_txn(&self, author: &Author, txn: &TxnRequest) -> Result<(), AuthRefusal> {
        self.checked(|store| store.rights(author).txn(txn, None))
    }

    fn checked(
        &self,
        check: impl FnOnce(&Store) -> Result<(), AuthRefusal>,
    ) -> Result<(), AuthRefusal> {
        let store = self.store.read();
        if store.is_enabled { check(&store) } else { Ok(()) }
    }

    /// Returns the password hash of a user, and the auth revision.
    pub fn password_hash(&self, user: &str) -> Result<(Bytes, u64), AuthRefusal> {
        let store = self.store.read();
        if !store.is_enabled {
            return Err(AuthRefusal::NotEnabled);
        }
        let user = store.users.get(user.as_bytes()).ok_or(AuthRefusal::AuthenticationFailed)?;
        if !has_password(user) {
            return Err(AuthRefusal::PasswordNotDecodable);
        }
        Ok((user.password.clone(), store.revision))
    }

    /// Returns the names of all users, in order.
    pub fn users(&self) -> Vec<String> {
        self.store.read().users.keys().map(text).collect()
    }

    /// Returns the names of all roles, in order.
    pub fn roles(&self) -> Vec<String> {
        self.store.read().roles.keys().map(text).collect()
    }

    /// Hashes all roles.
    pub fn roles_hash(&self) -> RolesHash {
        let store = self.store.read();
        let roles = store.roles.values().map(schema::message_value);
        let hash = roles.fold(0, |hash, role| crc32c::crc32c_append(hash, &role));
        RolesHash { revision: store.revision, hash }
    }

    /// Returns what a grant would do now. One that the log refuses is plain.
    pub fn effect_of_grant(&self, role: &str, given: &Permission) -> GrantEffect {
        let store = self.store.read();
        match store.roles.get(role.as_bytes()) {
            Some(role) if is_valid_range(&given.key, &given.range_end) => {
                GrantEffect::of(&role.key_permission, given)
            }
            _ => GrantEffect::Plain,
        }
    }

    /// Returns the roles of a user. Only administrators may ask for another one.
    pub fn roles_of(&self, author: &Author, user: &str) -> Result<Vec<String>, AuthRefusal> {
        let store = self.store.read();
        if store.is_enabled && author.username != user {
            store.check_admin(author)?;
        }
        store.user(user).map(|user| user.roles)
    }

    /// Returns the permissions of a role. Only administrators may ask for one that they do not have.
    pub fn permissions_of(
        &self,
        author: &Author,
        role: &str,
    ) -> Result<Vec<Permission>, AuthRefusal> {
        let store = self.store.read();
        let has_role = |author: &Author| {
            let user = store.users.get(&author.username);
            user.is_some_and(|user| user.roles.iter().any(|granted| granted == role))
        };
        if store.is_enabled && !has_role(author) {
            store.check_admin(author)?;
        }
        let permissions = store.role(role)?.key_permission;
        if role != ROOT_ROLE {
            return Ok(permissions);
        }
        let perm_type = proto::authpb::permission::Type::Readwrite.into();
        Ok(vec![Permission { perm_type, key: Bytes::new(), range_end: Bytes::from_static(b"\0") }])
    }
}

/// Returns the index that a member must have applied to know a token; `None` if it is none.
pub fn token_index(token: &str) -> Option<u64> {
    // The number is that of the entry before the token's own.
    tokens::parse(token).map(|(_, number)| number.saturating_add(1))
}

fn text(name: &Bytes) -> String {
    String::from_utf8_lossy(name).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_outlive_a_snapshot_only_at_the_same_auth_revision() {
        const SECRET: &str = "abcdefghijklmnop";
        let store = |revision| Store::new(true, revision, Vec::new(), Vec::new());
        let mut before = store(1);
        before.tokens.add(7, SECRET.to_owned(), "root".into());
        let auth = Auth::new(before);
        let is_valid = [1, 2].map(|revision| {
            auth.replace(store(revision));
            auth.author_of(&format!("{SECRET}.7"), Duration::ZERO).is_some()
        });
        assert_eq!(is_valid, [true, false]);
    }

    #[test]
    fn a_snapshot_with_other_users_ends_all_logins() {
        let ann = proto::authpb::User { name: "ann".into(), ..Default::default() };
        let store = |revision| Store::new(true, revision, vec![ann.clone()], Vec::new());
        let auth = Auth::new(store(1));
        let role = proto::etcdserverpb::AuthRoleAddRequest { name: "other".into() };
        auth.apply(9, AuthRequest::RoleAdd(role), &mut Vec::new()).unwrap();
        let since = [2, 3].map(|revision| {
            auth.replace(store(revision));
            auth.logins_since(b"ann", Proof::Certificate)
        });
        assert_eq!(since, [Some(1), Some(3)]);
    }
}
