//! What clients with credentials ask for, and how a member serves it.

use bytes::Bytes;
use machine::Author;
use prost::Message;
use proto::authpb::{Permission, permission};
use proto::etcdserverpb as pb;
use rpc::api::method::Method;
use rpc::api::status::Status;
use rpc::budget::Budget;
use rpc::{Caller, Client, Remote};
use service::Trail;
use service::v2::{self, Change, Content, Operation, Path, Scope};
use service::{Services, SignedTokens};

/// The name of a user, a role or a key. Each role is for the key of its name, except for `root`.
pub(super) type Name = &'static str;

/// What a client shows about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Credentials {
    None,
    Certificate(Name),
    /// The token of a login with this password.
    Token {
        user: Name,
        password: u64,
        token: String,
    },
    /// The password of the only user of v2 beside `root`.
    V2(u64),
}

/// A request. Passwords are numbers that are used once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Login(Name, u64),
    Get {
        key: Name,
        is_serializable: bool,
    },
    Put(Name),
    Watch(Name),
    /// Stands for what any user may do.
    GrantLease,
    /// Stands for what only administrators may do, and is not checked while it is applied.
    Disarm,
    /// Reads the keys of the v2 API through v3.
    ReadNodes,
    V2Get,
    V2Put {
        has_ttl: bool,
    },
    Change(Admin),
    V2Change(V2Admin),
}

/// A change of the users of v3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admin {
    Enable(bool),
    AddUser(Name, u64),
    SetPassword(Name, u64),
    DeleteUser(Name),
    /// Gives a user a role, or takes it.
    Grant(Name, Name, bool),
    AddRole(Name),
    /// Gives a role its permission, or takes it.
    Permit(Name, bool),
}

/// A change of the users of v2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum V2Admin {
    Enable(bool),
    AddRoot,
    /// Adds the role `guest` without permissions.
    AddGuest,
    AddUser(u64),
    SetPassword(u64),
    DeleteUser,
}

/// How a call has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    /// With the token of a login.
    Served(String),
    /// The caller lacks the right.
    Denied,
    /// Another refusal, or a failure.
    Other(String),
}

/// Tokens that need no key: no client of the simulator forges one.
#[derive(Debug)]
pub(super) struct PlainTokens;

impl SignedTokens for PlainTokens {
    fn sign(&self, author: &Author) -> Result<String, Status> {
        Ok(format!("{}:{}", author.revision, author.username.escape_ascii()))
    }

    fn verify(&self, token: &str) -> Result<Author, String> {
        let (revision, user) = token.split_once(':').ok_or("no token")?;
        let revision = revision.parse().map_err(|_invalid| "no token")?;
        Ok(Author { username: user.to_owned().into(), revision })
    }
}

impl Credentials {
    pub(super) fn caller(&self) -> Caller {
        let (name, token) = match self {
            Self::None => (None, None),
            Self::Certificate(name) => (Some((*name).into()), None),
            Self::Token { token, .. } => (None, Some(token.as_str().into())),
            Self::V2(password) => (None, Some(v2::basic_token("u", &password.to_string()).into())),
        };
        let budget = || Budget::new(1 << 30);
        let client =
            Client::new(Remote::default().with_common_name(name, true), budget(), budget());
        Caller::new(client, false, None).with_token(token)
    }
}

/// Serves a call other than a watch.
pub(super) async fn serve(services: &Services, caller: &Caller, op: Op) -> Answer {
    let served = match op {
        Op::V2Get | Op::V2Put { .. } | Op::V2Change(_) => {
            return match serve_v2(services, caller, op).await {
                Ok(()) => Answer::Served(String::new()),
                Err(v2::Refusal { http_status: 401, .. }) => Answer::Denied,
                Err(refusal) => Answer::Other(refusal.message),
            };
        }
        _ => {
            let (method, message) = encode(op);
            async { services.unary(method, caller, message).await?.into_message().await }.await
        }
    };
    match (op, served) {
        (Op::Login(..), Ok(message)) => {
            Answer::Served(pb::AuthenticateResponse::decode(message).unwrap_or_default().token)
        }
        (Op::ReadNodes, Ok(message))
            if pb::RangeResponse::decode(message.clone())
                .is_ok_and(|found| found.kvs.is_empty()) =>
        {
            Answer::Other("no keys".to_owned())
        }
        (_, Ok(_)) => Answer::Served(String::new()),
        (_, Err(status)) if status.code == rpc::api::status::Code::PermissionDenied => {
            Answer::Denied
        }
        (_, Err(status)) => Answer::Other(status.message.into()),
    }
}

async fn serve_v2(services: &Services, caller: &Caller, op: Op) -> Result<(), v2::Refusal> {
    let api = services.v2(caller, &Trail::default()).await?;
    let refusal = |error: v2::Error| v2::Refusal {
        http_status: error.code.http_status(),
        message: error.cause,
    };
    let Op::V2Change(change) = op else {
        let nodes = api.nodes(Scope::default());
        let Op::V2Put { has_ttl } = op else {
            return nodes.get(&Path::default(), true).await.map(drop).map_err(refusal);
        };
        let (path, operation) =
            (Path::default().join("a"), Operation::Set(Content::File("1".into())));
        let change = Change { path, operation, ttl: has_ttl.then_some(1000) };
        return nodes.change(change, false).await.map(drop).map_err(refusal);
    };
    let auth = api.auth();
    let put_user = async |name: &str, password: u64, more: &str| {
        let document = format!(r#"{{"user":"{name}","password":"{password}"{more}}}"#);
        auth.put_user(name, document.as_bytes()).await.map(drop)
    };
    match change {
        V2Admin::Enable(true) => auth.enable().await,
        V2Admin::Enable(false) => auth.disable().await,
        V2Admin::AddRoot => put_user("root", 0, "").await,
        V2Admin::AddGuest => auth.put_role("guest", br#"{"role":"guest"}"#).await.map(drop),
        V2Admin::AddUser(password) => put_user("u", password, r#","roles":["root"]"#).await,
        V2Admin::SetPassword(password) => put_user("u", password, "").await,
        V2Admin::DeleteUser => auth.delete_user("u").await,
    }
}

fn call(method: Method, request: &impl Message) -> (Method, Bytes) {
    (method, request.encode_to_vec().into())
}

/// Encodes the first request of a call of v3.
pub(super) fn encode(op: Op) -> (Method, Bytes) {
    match op {
        Op::Login(user, password) => {
            let request =
                pb::AuthenticateRequest { name: user.into(), password: password.to_string() };
            call(Method::Authenticate, &request)
        }
        Op::Get { key, is_serializable: serializable } => call(
            Method::Range,
            &pb::RangeRequest { key: key.into(), serializable, ..Default::default() },
        ),
        Op::Put(key) => {
            call(Method::Put, &pb::PutRequest { key: key.into(), ..Default::default() })
        }
        Op::Watch(key) => {
            let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            call(Method::Watch, &pb::WatchRequest { request_union })
        }
        Op::GrantLease => call(Method::LeaseGrant, &pb::LeaseGrantRequest { id: 0, ttl: 2 }),
        Op::Disarm => {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            call(Method::Alarm, &pb::AlarmRequest { action, ..Default::default() })
        }
        Op::ReadNodes => {
            let (key, range_end) = ("\0".into(), "\0w".into());
            call(Method::Range, &pb::RangeRequest { key, range_end, ..Default::default() })
        }
        Op::Change(change) => encode_change(change),
        Op::V2Get | Op::V2Put { .. } | Op::V2Change(_) => unreachable!("{op:?} is no call of v3"),
    }
}

fn encode_change(change: Admin) -> (Method, Bytes) {
    match change {
        Admin::Enable(true) => call(Method::AuthEnable, &()),
        Admin::Enable(false) => call(Method::AuthDisable, &()),
        Admin::AddUser(user, password) => {
            let (name, password) = (user.into(), password.to_string());
            call(Method::UserAdd, &pb::AuthUserAddRequest { name, password, ..Default::default() })
        }
        Admin::SetPassword(user, password) => {
            let (name, password) = (user.into(), password.to_string());
            let request =
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            call(Method::UserChangePassword, &request)
        }
        Admin::DeleteUser(user) => {
            call(Method::UserDelete, &pb::AuthUserDeleteRequest { name: user.into() })
        }
        Admin::Grant(user, role, true) => call(
            Method::UserGrantRole,
            &pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() },
        ),
        Admin::Grant(user, role, false) => call(
            Method::UserRevokeRole,
            &pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() },
        ),
        Admin::AddRole(role) => {
            call(Method::RoleAdd, &pb::AuthRoleAddRequest { name: role.into() })
        }
        Admin::Permit(role, true) => {
            let perm_type = permission::Type::Readwrite.into();
            let perm = Some(Permission { perm_type, key: role.into(), range_end: Bytes::new() });
            call(
                Method::RoleGrantPermission,
                &pb::AuthRoleGrantPermissionRequest { name: role.into(), perm },
            )
        }
        Admin::Permit(role, false) => {
            let request = pb::AuthRoleRevokePermissionRequest {
                role: role.into(),
                key: role.into(),
                ..Default::default()
            };
            call(Method::RoleRevokePermission, &request)
        }
    }
}
