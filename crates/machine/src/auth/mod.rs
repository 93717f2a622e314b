//! Users, roles and permissions, and whether authentication is enabled: replicated state, changed
//! by log entries only.
//!
//! [`Auth::apply`] changes the three auth buckets exactly like etcd 3.7.1, and [`Auth::check`]
//! refuses the same entries, so that members of both kinds stay equal. The service layer reads the
//! same state ([`Auth`]) to check requests that do not enter the log.

mod check;
mod grant;
mod intervals;
mod order;
pub(crate) mod password;
mod setup;
mod shared;
mod tokens;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use proto::authpb::{Permission, Role, User};
use proto::etcdserverpb as pb;
use storage::backend::{Op, TableId};

pub use self::check::Access;
use self::check::Permissions;
pub use self::grant::GrantEffect;
pub use self::setup::SetupStep;
pub use self::shared::{Auth, RolesHash, token_index};
use self::tokens::Tokens;
pub use self::tokens::is_same_secret;
use crate::command::{AuthRequest, NAME_BYTES_MAX};
use crate::outcome::{AuthRefusal, Reply};
use crate::schema;

/// The user who is required for enabling authentication, and in whose name members make their own
/// proposals.
pub const ROOT: &str = "root";
/// The role with all permissions. It can be granted without being created.
const ROOT_ROLE: &str = "root";

/// The part of the state that is visible outside.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether authentication is enabled.
    pub is_enabled: bool,
    /// Counts changes of users and roles, and how often authentication was disabled.
    pub revision: u64,
}

/// The auth revisions at which a user's logins have last ended. etcd's buckets have no place for
/// them, so they begin with the revision that was loaded.
#[derive(Debug, Clone, Copy)]
struct Since {
    /// Ends all logins, because an earlier user may have had the name.
    created: u64,
    /// Ends the logins by token.
    password: u64,
}

/// How a caller has shown who it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// A simple or signed token.
    Token,
    /// The name in a certificate.
    Certificate,
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Store {
    is_enabled: bool,
    revision: u64,
    users: BTreeMap<Bytes, User>,
    roles: BTreeMap<Bytes, Role>,
    /// The permissions of each user, computed on first use after a change.
    permissions: BTreeMap<Bytes, OnceLock<Permissions>>,
    tokens: Tokens,
    since: BTreeMap<Bytes, Since>,
}

/// Changes of the backend.
type Ops = Vec<(TableId, Op)>;

impl Store {
    pub(crate) fn new(is_enabled: bool, revision: u64, users: Vec<User>, roles: Vec<Role>) -> Self {
        let users: BTreeMap<_, _> =
            users.into_iter().map(|user| (user.name.clone(), user)).collect();
        let roles = roles.into_iter().map(|role| (role.name.clone(), role)).collect();
        let (permissions, tokens) = (BTreeMap::new(), Tokens::default());
        let loaded = Since { created: revision, password: revision };
        let since = users.keys().map(|name| (name.clone(), loaded)).collect();
        let mut store = Self { is_enabled, revision, users, roles, permissions, tokens, since };
        store.forget_permissions();
        store
    }

    fn status(&self) -> Status {
        Status { is_enabled: self.is_enabled, revision: self.revision }
    }

    /// Applies a request of the entry at `index`, and adds its changes of the backend to `ops`. A
    /// refused request changes nothing.
    fn apply(
        &mut self,
        index: u64,
        request: AuthRequest,
        ops: &mut Ops,
    ) -> Result<Reply, AuthRefusal> {
        match request {
            AuthRequest::Read(_) => Ok(()),
            AuthRequest::Authenticate(request) => {
                return self.assign_token(index, request).map(|index| Reply::Token { index });
            }
            AuthRequest::Enable => self.enable(ops),
            AuthRequest::Disable => {
                self.disable(ops);
                Ok(())
            }
            AuthRequest::UserAdd(request) => self.add_user(index, request, ops),
            AuthRequest::UserDelete(request) => self.delete_user(&request.name, ops),
            AuthRequest::UserChangePassword(request) => self.change_password(index, &request, ops),
            AuthRequest::UserGrantRole(request) => {
                self.grant_role(&request.user, request.role, ops)
            }
            AuthRequest::UserRevokeRole(request) => {
                self.revoke_role(&request.name, &request.role, ops)
            }
            AuthRequest::RoleAdd(request) => self.add_role(request.name, ops),
            AuthRequest::RoleDelete(request) => self.delete_role(&request.role, ops),
            AuthRequest::RoleGrantPermission(request) => self.grant_permission(request, ops),
            AuthRequest::RoleRevokePermission(request) => self.revoke_permission(&request, ops),
        }
        .map(|()| Reply::Empty)
    }

    /// Registers a token for a user whose password the proposing member has checked. Returns the
    /// number that the token ends with: like etcd, the index of the entry before this one.
    fn assign_token(
        &mut self,
        index: u64,
        request: pb::InternalAuthenticateRequest,
    ) -> Result<u64, AuthRefusal> {
        if !self.is_enabled {
            return Err(AuthRefusal::NotEnabled);
        }
        let user = self.users.get(request.name.as_bytes()).filter(|user| has_password(user));
        let user = user.ok_or(AuthRefusal::AuthenticationFailed)?.name.clone();
        let before = index.saturating_sub(1);
        self.tokens.add(before, request.simple_token, user);
        Ok(before)
    }

    /// Does not change the auth revision.
    fn enable(&mut self, ops: &mut Ops) -> Result<(), AuthRefusal> {
        if self.is_enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT.as_bytes()).ok_or(AuthRefusal::RootUserNotFound)?;
        if !has_root_role(root) {
            return Err(AuthRefusal::RootRoleNotGranted);
        }
        self.set_enabled(true, ops);
        Ok(())
    }

    fn disable(&mut self, ops: &mut Ops) {
        if self.is_enabled {
            self.set_enabled(false, ops);
            self.commit_revision(ops);
            self.tokens = Tokens::default();
        }
    }

    fn set_enabled(&mut self, is_enabled: bool, ops: &mut Ops) {
        self.is_enabled = is_enabled;
        let key = Bytes::from_static(schema::AUTH_ENABLED);
        ops.push((schema::AUTH, Op::Put(key, schema::auth_enabled_value(is_enabled))));
    }

    /// Counts a change, and drops the computed permissions.
    fn commit_revision(&mut self, ops: &mut Ops) {
        self.revision = self.revision.wrapping_add(1);
        self.forget_permissions();
        let key = Bytes::from_static(schema::AUTH_REVISION);
        ops.push((schema::AUTH, Op::Put(key, schema::number_value(self.revision))));
    }

    fn forget_permissions(&mut self) {
        self.permissions = self.users.keys().map(|name| (name.clone(), OnceLock::new())).collect();
    }

    fn put_user(&mut self, user: User, ops: &mut Ops) {
        ops.push((schema::AUTH_USERS, Op::Put(user.name.clone(), schema::message_value(&user))));
        self.users.insert(user.name.clone(), user);
        self.commit_revision(ops);
    }

    /// Stores a user with a new password, which ends its tokens.
    fn put_password(&mut self, user: User, ops: &mut Ops) {
        let name = user.name.clone();
        self.tokens.remove_user(&name);
        self.put_user(user, ops);
        let now = Since { created: self.revision, password: self.revision };
        self.since.entry(name).or_insert(now).password = self.revision;
    }

    fn put_role(&mut self, role: Role, ops: &mut Ops) {
        ops.push((schema::AUTH_ROLES, Op::Put(role.name.clone(), schema::message_value(&role))));
        self.roles.insert(role.name.clone(), role);
        self.commit_revision(ops);
    }

    fn user(&self, name: &str) -> Result<User, AuthRefusal> {
        self.users.get(name.as_bytes()).cloned().ok_or(AuthRefusal::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<Role, AuthRefusal> {
        self.roles.get(name.as_bytes()).cloned().ok_or(AuthRefusal::RoleNotFound)
    }

    fn add_user(
        &mut self,
        index: u64,
        request: pb::AuthUserAddRequest,
        ops: &mut Ops,
    ) -> Result<(), AuthRefusal> {
        if request.name.is_empty() {
            return Err(AuthRefusal::UserEmpty);
        }
        check_name(&request.name)?;
        if self.users.contains_key(request.name.as_bytes()) {
            return Err(AuthRefusal::UserExists);
        }
        // A new user always has options, if only empty ones. Users of older releases may have none,
        // and that is not changed.
        let options = request.options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            password::stored(&request.password, &request.hashed_password, index)?
        };
        let user =
            User { name: request.name.into(), password, roles: vec![], options: Some(options) };
        self.put_password(user, ops);
        Ok(())
    }

    fn delete_user(&mut self, name: &str, ops: &mut Ops) -> Result<(), AuthRefusal> {
        if self.is_enabled && name == ROOT {
            return Err(AuthRefusal::InvalidManagement);
        }
        let user = self.users.remove(name.as_bytes()).ok_or(AuthRefusal::UserNotFound)?;
        self.tokens.remove_user(&user.name);
        self.since.remove(&user.name);
        ops.push((schema::AUTH_USERS, Op::Delete(user.name)));
        self.commit_revision(ops);
        Ok(())
    }

    fn change_password(
        &mut self,
        index: u64,
        request: &pb::AuthUserChangePasswordRequest,
        ops: &mut Ops,
    ) -> Result<(), AuthRefusal> {
        let user = self.user(&request.name)?;
        let password = if has_password(&user) {
            password::stored(&request.password, &request.hashed_password, index)?
        } else {
            Bytes::new()
        };
        self.put_password(User { password, ..user }, ops);
        Ok(())
    }

    /// Grants a role. Granting it again changes nothing.
    fn grant_role(&mut self, user: &str, role: String, ops: &mut Ops) -> Result<(), AuthRefusal> {
        let mut user = self.user(user)?;
        if role != ROOT_ROLE && !self.roles.contains_key(role.as_bytes()) {
            return Err(AuthRefusal::RoleNotFound);
        }
        let Err(place) = user.roles.binary_search(&role) else { return Ok(()) };
        user.roles.insert(place, role);
        self.put_user(user, ops);
        Ok(())
    }

    fn revoke_role(&mut self, user: &str, role: &str, ops: &mut Ops) -> Result<(), AuthRefusal> {
        if self.is_enabled && user == ROOT && role == ROOT_ROLE {
            return Err(AuthRefusal::InvalidManagement);
        }
        let mut user = self.user(user)?;
        if !remove(&mut user.roles, |granted| granted == role) {
            return Err(AuthRefusal::RoleNotGranted);
        }
        self.put_user(user, ops);
        Ok(())
    }

    fn add_role(&mut self, name: String, ops: &mut Ops) -> Result<(), AuthRefusal> {
        if name.is_empty() {
            return Err(AuthRefusal::RoleEmpty);
        }
        check_name(&name)?;
        if self.roles.contains_key(name.as_bytes()) {
            return Err(AuthRefusal::RoleExists);
        }
        self.put_role(Role { name: name.into(), key_permission: vec![] }, ops);
        Ok(())
    }

    /// Deletes a role and revokes it from all users.
    fn delete_role(&mut self, name: &str, ops: &mut Ops) -> Result<(), AuthRefusal> {
        if self.is_enabled && name == ROOT_ROLE {
            return Err(AuthRefusal::InvalidManagement);
        }
        let role = self.roles.remove(name.as_bytes()).ok_or(AuthRefusal::RoleNotFound)?;
        ops.push((schema::AUTH_ROLES, Op::Delete(role.name)));
        for (user_name, user) in &mut self.users {
            if remove(&mut user.roles, |granted| granted == name) {
                let value = schema::message_value(user);
                ops.push((schema::AUTH_USERS, Op::Put(user_name.clone(), value)));
            }
        }
        self.commit_revision(ops);
        Ok(())
    }

    fn grant_permission(
        &mut self,
        request: pb::AuthRoleGrantPermissionRequest,
        ops: &mut Ops,
    ) -> Result<(), AuthRefusal> {
        let given = request.perm.ok_or(AuthRefusal::PermissionNotGiven)?;
        if !is_valid_range(&given.key, &given.range_end) {
            return Err(AuthRefusal::InvalidManagement);
        }
        let mut role = self.role(&request.name)?;
        grant::apply(&mut role.key_permission, given);
        self.put_role(role, ops);
        Ok(())
    }

    fn revoke_permission(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
        ops: &mut Ops,
    ) -> Result<(), AuthRefusal> {
        let mut role = self.role(&request.role)?;
        let (key, range_end) = (&request.key, &request.range_end);
        if !remove(&mut role.key_permission, |permission| is_for(permission, key, range_end)) {
            return Err(AuthRefusal::PermissionNotGranted);
        }
        self.put_role(role, ops);
        Ok(())
    }
}

fn has_password(user: &User) -> bool {
    !user.options.is_some_and(|options| options.no_password)
}

fn has_root_role(user: &User) -> bool {
    user.roles.binary_search_by(|role| role.as_str().cmp(ROOT_ROLE)).is_ok()
}

fn is_for(permission: &Permission, key: &Bytes, range_end: &Bytes) -> bool {
    permission.key == key && permission.range_end == range_end
}

/// Removes the elements for which `is_it` is true; returns whether there were any.
fn remove<T>(list: &mut Vec<T>, is_it: impl Fn(&T) -> bool) -> bool {
    let before = list.len();
    list.retain(|each| !is_it(each));
    list.len() < before
}

fn check_name(name: &str) -> Result<(), AuthRefusal> {
    if name.len() > NAME_BYTES_MAX { Err(AuthRefusal::InvalidManagement) } else { Ok(()) }
}

/// Returns whether a range is valid for a permission: one key, all keys from one on (`"\0"`), or an
/// end after the key.
fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == b"\0" || key < range_end)
}
