//! Changes of users and roles, and requests that are made in the name of one of them.

use lab::random::Random;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};

use super::{Call, Generator, Step, View, keys};
use crate::diff::method;

pub(crate) const ROOT: &str = "root";
const USERS: [&str; 7] = ["ann", "ben", "cid", "dan", "eve", ROOT, ""];
const ROLES: [&str; 7] = ["read", "write", "some", "more", "none", ROOT, ""];
pub(crate) const PASSWORDS: [&str; 2] = ["one", "two"];

impl Generator {
    /// Returns a request that may have any caller, or `None` for one whose answer depends on more than the sequence.
    pub(crate) fn next_as_user(&mut self, view: View) -> Option<Call> {
        if self.random.chance(350) {
            return Some(self.auth());
        }
        let Step::Call(call) = self.next(view) else { return None };
        if !self.queue.is_empty() {
            // Steps that belong together would come from different callers: a short lease would not be revoked in time.
            self.queue.clear();
            return None;
        }
        let is_stable = call.timeout.is_none()
            && !call.malformed
            && !call.method.service.starts_with("v3")
            && !["HashKV", "Defragment", "Compact", "Alarm"].contains(&call.method.name);
        is_stable.then_some(call)
    }

    /// Returns the number of the caller: for half of all changes of users and roles it is that of `root`, 0, or nothing would ever
    /// change.
    pub(crate) fn caller(&mut self, callers: usize, call: &Call) -> usize {
        let is_root = call.method.service == method::AUTH && self.random.chance(500);
        if is_root { 0 } else { self.random.below(callers) }
    }

    /// Returns the number of a caller among `callers`, and the user that it becomes.
    pub(crate) fn login(&mut self, callers: usize) -> (usize, &'static str, &'static str) {
        let random = &mut self.random;
        (random.below(callers), random.pick(&USERS), random.pick(&PASSWORDS))
    }

    fn auth(&mut self) -> Call {
        let random = &mut self.random;
        let user = random.pick(&USERS).to_owned();
        let role = random.pick(&ROLES).to_owned();
        let password = random.pick(&PASSWORDS).to_owned();
        match random.weighted(&[60, 40, 40, 130, 60, 60, 20, 250, 60, 70, 50, 20, 70, 20, 3, 4, 40])
        {
            0 => {
                let options = random.pick(&[None, Some(false), Some(false), Some(true)]);
                let options = options.map(|no_password| UserAddOptions { no_password });
                let add =
                    AuthUserAddRequest { name: user, password, options, ..Default::default() };
                Call::of(&method::USER_ADD, &add)
            }
            1 => Call::of(&method::USER_DELETE, &AuthUserDeleteRequest { name: user }),
            2 => {
                let change =
                    AuthUserChangePasswordRequest { name: user, password, ..Default::default() };
                Call::of(&method::USER_CHANGE_PASSWORD, &change)
            }
            3 => Call::of(&method::USER_GRANT_ROLE, &AuthUserGrantRoleRequest { user, role }),
            4 => {
                let revoke = AuthUserRevokeRoleRequest { name: user, role };
                Call::of(&method::USER_REVOKE_ROLE, &revoke)
            }
            5 => Call::of(&method::ROLE_ADD, &AuthRoleAddRequest { name: role }),
            6 => Call::of(&method::ROLE_DELETE, &AuthRoleDeleteRequest { role }),
            7 => {
                let (key, range_end) = range(random);
                let perm_type = random.pick(&[0, 1, 2, 2]);
                let perm = Permission { perm_type, key, range_end };
                let perm = random.chance(980).then_some(perm);
                let grant = AuthRoleGrantPermissionRequest { name: role, perm };
                Call::of(&method::ROLE_GRANT_PERMISSION, &grant)
            }
            8 => {
                let (key, range_end) = range(random);
                let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
                Call::of(&method::ROLE_REVOKE_PERMISSION, &revoke)
            }
            9 => Call::of(&method::USER_GET, &AuthUserGetRequest { name: user }),
            10 => Call::of(&method::ROLE_GET, &AuthRoleGetRequest { role }),
            11 => Call::of(&method::USER_LIST, &AuthUserListRequest {}),
            12 => Call::of(&method::AUTH_STATUS, &AuthStatusRequest {}),
            13 => Call::of(&method::ROLE_LIST, &AuthRoleListRequest {}),
            14 => Call::of(&method::AUTH_DISABLE, &AuthDisableRequest {}),
            15 => Call::of(&method::AUTH_ENABLE, &AuthEnableRequest {}),
            _ => Call::of(&method::AUTHENTICATE, &AuthenticateRequest { name: user, password }),
        }
    }
}

fn range(random: &mut Random) -> (bytes::Bytes, bytes::Bytes) {
    let key = keys::key(random);
    let range_end = keys::range_end(random, &key);
    (key, range_end)
}
