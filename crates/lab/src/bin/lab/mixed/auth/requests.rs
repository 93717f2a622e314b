//! A client that sends random requests of the Auth service, and others that need a right.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use lab::api::Api;
use lab::random::Random;
use lab::workspace;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    CompactionRequest, Compare, DefragmentRequest, DeleteRangeRequest, DowngradeRequest,
    HashKvRequest, HashRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberListRequest,
    PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Sends a request of the Auth service; only whether it was granted counts.
macro_rules! send {
    ($to:ident, $method:ident, $message:expr) => {{
        let call = $to.auth.$method(with_token($message, $to.token));
        $to.api.call(call).await.map(drop)
    }};
}

const ROOT: &str = "root";
const PASSWORD: &str = "password";
const USERS: [&str; 5] = ["ann", "ben", "cid", "dan", "eve"];
const ROLES: [&str; 5] = ["read", "write", "some", "none", "root"];
/// Grants after which a role is deleted. `interop/migration/beside` has long roles.
const PERMISSIONS_MAX: u32 = 8;
/// Tokens that a client keeps: most of them are old soon.
const TOKENS_MAX: usize = 16;
/// Kinds of requests of the Auth service.
const KINDS: usize = 17;
/// How long the switch may take to be where it is wanted.
const SWITCH_TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(50);
/// Between two changes of users, where they cannot be quick.
const USERS_PAUSE: Duration = Duration::from_secs(1);

/// What all clients have sent, by name: granted and refused. Also how many permissions roles may have.
#[derive(Default)]
pub(in crate::mixed) struct Counts {
    sent: RefCell<BTreeMap<&'static str, [u64; 2]>>,
    permissions: RefCell<BTreeMap<&'static str, u32>>,
    /// When users changed last.
    users_changed: RefCell<Option<Instant>>,
}

impl Counts {
    fn add<T>(&self, name: &'static str, answer: &Result<T, Status>) {
        self.sent.borrow_mut().entry(name).or_default()[usize::from(answer.is_err())] += 1;
    }

    /// Returns whether a role may get another permission.
    fn takes_permission(&self, role: &'static str) -> bool {
        let mut permissions = self.permissions.borrow_mut();
        let count = permissions.entry(role).or_default();
        *count += 1;
        *count <= PERMISSIONS_MAX
    }

    pub(in crate::mixed) fn summary(&self) -> String {
        let sent = self.sent.borrow();
        let sum = |is_auth: bool| -> [u64; 2] {
            let chosen = sent.iter().filter(|(name, _)| name.starts_with("Auth") == is_auth);
            chosen.fold([0, 0], |sum, (_, count)| [sum[0] + count[0], sum[1] + count[1]])
        };
        let ([auth, auth_refused], [other, other_refused]) = (sum(true), sum(false));
        format!(
            "{} auth requests ({auth_refused} refused), {} others ({other_refused} refused)",
            auth + auth_refused,
            other + other_refused
        )
    }

    pub(super) fn print(&self) {
        workspace::say("\n| request | granted | refused |\n|---|---|---|");
        for (name, [granted, refused]) in &*self.sent.borrow() {
            workspace::say(&format!("| {name} | {granted} | {refused} |"));
        }
    }
}

/// What requests avoid, because older etcds disagree about it with each other.
#[derive(Debug, Default)]
pub(super) struct Avoided {
    /// Members that get no ranges in transactions.
    pub(super) ranges_at: Vec<usize>,
    /// Whether there is a pause between two changes of users.
    pub(super) quick_user_changes: bool,
}

/// See the module's documentation.
pub(in crate::mixed) struct Client {
    members: Vec<Api>,
    avoided: Avoided,
    counts: Rc<Counts>,
    random: Random,
    /// Tokens of ordinary users, old ones among them.
    tokens: Vec<String>,
    root: Option<String>,
    /// Whether random requests may enable authentication, and write.
    may_enable: bool,
}

impl Client {
    pub(in crate::mixed) fn new(members: Vec<Api>, counts: Rc<Counts>, random: Random) -> Self {
        Self {
            members,
            avoided: Avoided::default(),
            counts,
            random,
            tokens: Vec::new(),
            root: None,
            may_enable: true,
        }
    }

    pub(super) fn avoiding(mut self, avoided: Avoided) -> Self {
        self.avoided = avoided;
        self
    }

    /// Lets authentication as it is: others write without a user.
    pub(in crate::mixed) fn without_enabling(mut self) -> Self {
        self.may_enable = false;
        self
    }

    /// Any member.
    pub(super) fn member(&mut self) -> Api {
        self.members[self.random.below(self.members.len())].clone()
    }

    /// Returns a token of root for the current auth revision.
    pub(super) async fn root(&mut self) -> Result<String, Status> {
        self.authenticate(ROOT).await
    }

    async fn authenticate(&mut self, user: &str) -> Result<String, Status> {
        let api = self.member();
        let request = AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
        api.call(api.auth().authenticate(request)).await.map(|answer| answer.token)
    }

    /// Enables authentication, with a root whose password is known.
    pub(super) async fn enable(&mut self) -> Result<()> {
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        loop {
            let api = self.member();
            if let Ok(status) = api.call(api.auth().auth_status(AuthStatusRequest {})).await
                && status.enabled
            {
                return Ok(());
            }
            let add = AuthUserAddRequest {
                name: ROOT.to_owned(),
                password: PASSWORD.to_owned(),
                ..AuthUserAddRequest::default()
            };
            let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
            while !self.may_change_users() {
                tokio::time::sleep(PAUSE).await;
            }
            // Who is there already is fine.
            drop(api.call(api.auth().user_add(add)).await);
            drop(api.call(api.auth().user_grant_role(grant)).await);
            let enabled = api.call(api.auth().auth_enable(AuthEnableRequest {})).await;
            if Instant::now() > deadline {
                bail!("authentication cannot be enabled: {enabled:?}");
            }
        }
    }

    /// Disables authentication, also at a cluster that is about to start.
    pub(super) async fn disable(&mut self) -> Result<()> {
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        loop {
            let api = self.member();
            let status = api.call(api.auth().auth_status(AuthStatusRequest {})).await;
            if status.as_ref().is_ok_and(|status| !status.enabled) {
                return Ok(());
            }
            if let Ok(token) = self.root().await {
                let request = with_token(AuthDisableRequest {}, Some(&token));
                drop(api.call(api.auth().auth_disable(request)).await);
            }
            if Instant::now() > deadline {
                bail!("authentication cannot be disabled: {status:?}");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends `count` random requests of the Auth service and, if they may enable authentication, about as many others.
    pub(in crate::mixed) async fn send_random(&mut self, count: u64) {
        self.root = self.root().await.ok();
        for _ in 0..count {
            self.send_auth().await;
            if self.may_enable && self.random.chance(800) {
                self.write().await;
            }
            if self.may_enable && self.random.chance(30) {
                self.administer().await;
            }
        }
    }

    /// The token of root or of a random user, often an old one, or none.
    fn token(&mut self) -> Option<String> {
        match self.random.below(20) {
            0..14 => self.root.clone(),
            14..19 if !self.tokens.is_empty() => {
                Some(self.tokens[self.random.below(self.tokens.len())].clone())
            }
            _ => None,
        }
    }

    async fn send_auth(&mut self) {
        let (api, token) = (self.member(), self.token());
        let mut send = Send { api: &api, auth: api.auth(), token: token.as_deref() };
        let (name, answer) = match self.random.below(KINDS) {
            kind @ 0..7 => self.send_user(send, kind).await,
            kind @ 7..13 => self.send_role(send, kind - 7).await,
            13 => ("AuthStatus", send!(send, auth_status, AuthStatusRequest {})),
            14 if self.may_enable && self.random.chance(500) => {
                // With all that it takes.
                (
                    "AuthEnable",
                    self.enable().await.map_err(|error| Status::unknown(error.to_string())),
                )
            }
            14 if self.may_enable => ("AuthEnable", send!(send, auth_enable, AuthEnableRequest {})),
            15 if !self.may_enable || self.random.chance(200) => {
                ("AuthDisable", send!(send, auth_disable, AuthDisableRequest {}))
            }
            _ => ("Authenticate", self.renew_token().await.map(drop)),
        };
        self.counts.add(name, &answer);
    }

    /// Makes a new token for root or a random user.
    async fn renew_token(&mut self) -> Result<String, Status> {
        if self.random.chance(500) {
            let token = self.root().await?;
            self.root = Some(token.clone());
            return Ok(token);
        }
        let user = self.random.pick(&USERS);
        let token = self.authenticate(user).await?;
        if self.tokens.len() == TOKENS_MAX {
            self.tokens.remove(0);
        }
        self.tokens.push(token.clone());
        Ok(token)
    }

    /// Returns whether a user may change now, who then does.
    fn may_change_users(&self) -> bool {
        let mut changed = self.counts.users_changed.borrow_mut();
        let may = !self.avoided.quick_user_changes
            || changed.is_none_or(|changed| changed.elapsed() > USERS_PAUSE);
        if may {
            *changed = Some(Instant::now());
        }
        may
    }

    async fn send_user(&mut self, mut send: Send<'_>, kind: usize) -> Sent {
        let name = self.random.pick(&USERS).to_owned();
        let role = self.random.pick(&ROLES).to_owned();
        let is_read = matches!(kind, 1 | 2);
        match if is_read || self.may_change_users() { kind } else { 1 } {
            0 => {
                let no_password = self.random.chance(200);
                let options = no_password.then_some(UserAddOptions { no_password });
                let password = PASSWORD.to_owned();
                let add = AuthUserAddRequest { name, password, options, ..Default::default() };
                ("AuthUserAdd", send!(send, user_add, add))
            }
            1 => ("AuthUserGet", send!(send, user_get, AuthUserGetRequest { name })),
            2 => ("AuthUserList", send!(send, user_list, AuthUserListRequest {})),
            3 if self.random.chance(300) => {
                // Also root, which may be deleted only while authentication is disabled.
                let name = if self.random.chance(200) { ROOT.to_owned() } else { name };
                ("AuthUserDelete", send!(send, user_delete, AuthUserDeleteRequest { name }))
            }
            3 | 4 => {
                let (password, hashed_password) = match self.random.below(8) {
                    0 => (String::new(), "JDJhJA==".to_owned()),
                    1 => (String::new(), "no base64".to_owned()),
                    _ => (PASSWORD.to_owned(), String::new()),
                };
                let change = AuthUserChangePasswordRequest { name, password, hashed_password };
                ("AuthUserChangePassword", send!(send, user_change_password, change))
            }
            5 => {
                let grant = AuthUserGrantRoleRequest { user: name, role };
                ("AuthUserGrantRole", send!(send, user_grant_role, grant))
            }
            _ => {
                let revoke = AuthUserRevokeRoleRequest { name, role };
                ("AuthUserRevokeRole", send!(send, user_revoke_role, revoke))
            }
        }
    }

    async fn send_role(&mut self, mut send: Send<'_>, kind: usize) -> Sent {
        let name = self.random.pick(&ROLES);
        let role = name.to_owned();
        let (key, range_end) = self.range();
        match kind {
            0 => ("AuthRoleAdd", send!(send, role_add, AuthRoleAddRequest { name: role })),
            1 => ("AuthRoleGet", send!(send, role_get, AuthRoleGetRequest { role })),
            2 => ("AuthRoleList", send!(send, role_list, AuthRoleListRequest {})),
            3 => {
                let revoke = AuthRoleRevokePermissionRequest {
                    role,
                    key: key.into(),
                    range_end: range_end.into(),
                };
                ("AuthRoleRevokePermission", send!(send, role_revoke_permission, revoke))
            }
            _ if self.counts.takes_permission(name) => {
                let perm_type = i32::try_from(self.random.below(3)).unwrap_or(0);
                let perm =
                    Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
                let grant = AuthRoleGrantPermissionRequest { name: role, perm };
                ("AuthRoleGrantPermission", send!(send, role_grant_permission, grant))
            }
            // Its users lose it.
            _ if !self.may_change_users() => {
                ("AuthRoleGet", send!(send, role_get, AuthRoleGetRequest { role }))
            }
            _ => {
                let deleted = send!(send, role_delete, AuthRoleDeleteRequest { role });
                if deleted.is_ok() {
                    self.counts.permissions.borrow_mut().remove(name);
                }
                ("AuthRoleDelete", deleted)
            }
        }
    }

    fn key(&mut self) -> String {
        let letters = 1 + self.random.below(2);
        (0..letters).map(|_| self.random.pick(&['a', 'b', 'c', 'd', 'e', 'f'])).collect()
    }

    /// A key, a range, all keys from one on, or a range that ends before it begins.
    fn range(&mut self) -> (String, String) {
        let (key, other) = (self.key(), self.key());
        match self.random.below(8) {
            0..3 => (key, String::new()),
            3..7 if key < other => (key, other),
            3..7 => (other, key),
            _ if self.random.chance(500) => (key, "\0".to_owned()),
            _ => (key, other),
        }
    }

    fn put(&mut self) -> PutRequest {
        PutRequest {
            key: self.key().into(),
            value: self.key().into(),
            lease: if self.random.chance(200) { self.random.within(1, 20) } else { 0 },
            prev_kv: self.random.chance(200),
            ..PutRequest::default()
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.range();
        let prev_kv = self.random.chance(200);
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv }
    }

    fn txn(&mut self, levels: usize, has_ranges: bool) -> TxnRequest {
        let mut compare = Vec::new();
        if self.random.chance(400) {
            let (key, range_end) = self.range();
            let (key, range_end) = (key.into(), range_end.into());
            compare.push(Compare { key, range_end, ..Compare::default() });
        }
        let branch = |client: &mut Self| -> Vec<RequestOp> {
            let ops = (0..client.random.below(3)).map(|_| match client.random.below(5) {
                0 | 1 => Op::RequestPut(client.put()),
                2 => Op::RequestDeleteRange(client.delete()),
                3 if levels > 1 => Op::RequestTxn(client.txn(levels - 1, has_ranges)),
                _ if !has_ranges => Op::RequestPut(client.put()),
                _ => {
                    let (key, range_end) = client.range();
                    let (key, range_end) = (key.into(), range_end.into());
                    Op::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() })
                }
            });
            ops.map(|op| RequestOp { request: Some(op) }).collect()
        };
        let (success, failure) = (branch(self), branch(self));
        TxnRequest { compare, success, failure }
    }

    /// Writes with whatever right there is, through any member.
    async fn write(&mut self) {
        let member = self.random.below(self.members.len());
        let api = self.members[member].clone();
        // An old token is refused for every user.
        let fresh = if self.random.chance(600) { self.renew_token().await.ok() } else { None };
        let token = fresh.or_else(|| self.token());
        let token = token.as_deref();
        let (name, answer) = match self.random.below(8) {
            0..3 => ("Put", api.call(api.kv().put(with_token(self.put(), token))).await.map(drop)),
            3 => {
                let delete = with_token(self.delete(), token);
                ("DeleteRange", api.call(api.kv().delete_range(delete)).await.map(drop))
            }
            4..6 => {
                let txn = self.txn(3, !self.avoided.ranges_at.contains(&member));
                ("Txn", api.call(api.kv().txn(with_token(txn, token))).await.map(drop))
            }
            6 => {
                let grant = LeaseGrantRequest { id: self.random.within(1, 20), ttl: 3 };
                let grant = with_token(grant, token);
                ("LeaseGrant", api.call(api.lease().lease_grant(grant)).await.map(drop))
            }
            _ => {
                let revoke = LeaseRevokeRequest { id: self.random.within(1, 20) };
                let revoke = with_token(revoke, token);
                ("LeaseRevoke", api.call(api.lease().lease_revoke(revoke)).await.map(drop))
            }
        };
        self.counts.add(name, &answer);
    }

    /// Sends a request that only administrators may send, but for the auth requests.
    async fn administer(&mut self) {
        let api = self.member();
        let token = self.token();
        let token = token.as_deref();
        let mut maintenance = api.maintenance();
        let (name, answer) = match self.random.below(9) {
            0 => {
                let status = maintenance.status(with_token(StatusRequest {}, token));
                ("Status", api.call(status).await.map(drop))
            }
            1 => {
                let alarm = maintenance.alarm(with_token(AlarmRequest::default(), token));
                ("Alarm", api.call(alarm).await.map(drop))
            }
            2 => {
                let hash = maintenance.hash(with_token(HashRequest {}, token));
                ("Hash", api.call(hash).await.map(drop))
            }
            3 => {
                let hash = maintenance.hash_kv(with_token(HashKvRequest::default(), token));
                ("HashKV", api.call(hash).await.map(drop))
            }
            4 => {
                let defragment = maintenance.defragment(with_token(DefragmentRequest {}, token));
                ("Defragment", api.call(defragment).await.map(drop))
            }
            5 => {
                // To validate the version of the release before.
                let downgrade = DowngradeRequest { action: 0, version: "3.6.0".to_owned() };
                let downgrade = maintenance.downgrade(with_token(downgrade, token));
                ("Downgrade", api.call(downgrade).await.map(drop))
            }
            6 => {
                let list = with_token(MemberListRequest { linearizable: true }, token);
                ("MemberList", api.call(api.cluster().member_list(list)).await.map(drop))
            }
            7 => {
                // No member has this id.
                let moved = api.move_leader(1).await;
                ("MoveLeader", moved)
            }
            _ => {
                let revision = self.random.within(1, 2000);
                let compact = CompactionRequest { revision, physical: false };
                let compact = with_token(compact, token);
                ("Compact", api.call(api.kv().compact(compact)).await.map(drop))
            }
        };
        self.counts.add(name, &answer);
    }
}

/// The name of a request, and whether it was granted.
type Sent = (&'static str, Result<(), Status>);

/// Where and as whom a request is sent.
struct Send<'a> {
    api: &'a Api,
    auth: AuthClient<Channel>,
    token: Option<&'a str>,
}

/// Makes a request as the user of a token.
pub(super) fn with_token<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token.and_then(|token| token.parse().ok()) {
        request.metadata_mut().insert("token", token);
    }
    request
}
