//! The Auth service (`etcd-api.md`).
//!
//! Changes go through the log, and the machine checks while applying them that their author is an administrator. Reads are
//! linearizable reads of the same state; etcd puts them into the log, too.

use std::sync::Arc;

use bytes::Bytes;
use machine::{AuthRefusal, Author, Reply};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, InternalAuthenticateRequest,
    InternalRaftRequest,
};
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::{decode, errors};

use crate::admission::access::administrator;
use crate::admission::identity::author;
use crate::admission::{Permit, rules};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::requests::log_request;
use crate::response::encode;
use crate::write::propose;
use crate::{password, v2_users};

pub(crate) mod enforce;
mod grant;
pub(crate) mod initial_root;

/// Returns whether authentication is enabled. Callers need no user, but a token has to be valid.
pub(crate) async fn status(context: &Context, permit: &Permit<'_>) -> Result<Payload, Status> {
    context.read_index().await?;
    if permit.caller().token().is_some() {
        author(context, Some(permit))?;
    }
    let reader = context.reader();
    let auth = reader.auth().status();
    Ok(Payload::of(&AuthStatusResponse {
        header: Some(context.header(reader.revision())),
        enabled: auth.is_enabled,
        auth_revision: auth.revision,
    }))
}

/// Checks a password, and gives its user a token that is valid at all members. A signed token names the auth revision, so it is
/// refused when the password has been changed since.
pub(crate) async fn authenticate(
    context: &Context,
    permit: &Permit<'_>,
    request: AuthenticateRequest,
) -> Result<Payload, Status> {
    let AuthenticateRequest { name, password } = request;
    let password = password::shorten(password);
    if let Some(token) =
        v2_users::login::token_of_root(context, permit.applicant(), &name, &password).await?
    {
        let header = Some(context.header(context.reader().revision()));
        return Ok(Payload::of(&AuthenticateResponse { header, token }));
    }
    context.read_index().await?;
    loop {
        let auth = context.reader().auth();
        let (hash, checked_at) = auth
            .password_hash(&name)
            .inspect_err(|refusal| {
                if *refusal != AuthRefusal::NotEnabled {
                    password::log_failure(permit.caller(), &name);
                }
            })
            .map_err(IntoStatus::into_status)?;
        let is_right = password::is_right(context, permit.caller(), password.clone(), hash).await?;
        permit.trail.checked_password(&name, is_right);
        if !is_right {
            password::log_failure(permit.caller(), &name);
            return Err(errors::AUTH_FAILED);
        }
        rules::check_user(context, name.as_bytes())?;
        if let Some(tokens) = &context.options.auth.signed_tokens {
            let author = Author { username: name.into(), revision: checked_at };
            let tokens = Arc::clone(tokens);
            let token =
                password::run(context, permit.caller(), move || tokens.sign(&author)).await??;
            let header = Some(context.header(context.reader().revision()));
            return Ok(Payload::of(&AuthenticateResponse { header, token }));
        }
        let secret = context.credentials.secrets.token();
        let request = InternalAuthenticateRequest {
            name: name.clone(),
            password: String::new(),
            simple_token: secret.clone(),
        };
        let request = log_request!(authenticate, request);
        let (revision, reply) = propose(context, None, request).await?;
        let Reply::Token { index } = reply else {
            unreachable!("an authentication is answered by a token, not {reply:?}")
        };
        // The password may have been changed while it was checked.
        if checked_at == auth.revision() {
            return Ok(Payload::of(&AuthenticateResponse {
                header: Some(context.header(revision)),
                token: format!("{secret}.{index}"),
            }));
        }
    }
}

/// Serves the methods that change users, roles, or whether authentication is enabled. Passwords are replaced by their hashes: they
/// must not be in the log.
pub(crate) async fn change(
    context: &Context,
    permit: &Permit<'_>,
    method: Method,
    message: Bytes,
) -> Result<Payload, Status> {
    let mut request = InternalRaftRequest::default();
    match method {
        Method::AuthEnable => request.auth_enable = Some(decode(message)?),
        Method::AuthDisable => request.auth_disable = Some(decode(message)?),
        Method::UserAdd => {
            let mut add: AuthUserAddRequest = decode(message)?;
            let password = std::mem::take(&mut add.password);
            if !matches!(add.options, Some(UserAddOptions { no_password: true })) {
                add.hashed_password = new_hash(context, permit, password).await?;
            }
            request.auth_user_add = Some(add);
        }
        Method::UserDelete => request.auth_user_delete = Some(decode(message)?),
        Method::UserChangePassword => {
            let mut change: AuthUserChangePasswordRequest = decode(message)?;
            let password = std::mem::take(&mut change.password);
            // An empty password is stored as an empty hash, which no password has.
            if !password.is_empty() {
                change.hashed_password = new_hash(context, permit, password).await?;
            }
            request.auth_user_change_password = Some(change);
        }
        Method::UserGrantRole => request.auth_user_grant_role = Some(decode(message)?),
        Method::UserRevokeRole => request.auth_user_revoke_role = Some(decode(message)?),
        Method::RoleAdd => request.auth_role_add = Some(decode(message)?),
        Method::RoleDelete => request.auth_role_delete = Some(decode(message)?),
        Method::RoleGrantPermission => {
            let grant = decode(message)?;
            Box::pin(grant::check(context, permit, &grant)).await?;
            request.auth_role_grant_permission = Some(grant);
        }
        Method::RoleRevokePermission => {
            request.auth_role_revoke_permission = Some(decode(message)?);
        }
        other => unreachable!("{} changes no user and no role", other.path()),
    }
    Ok(encode::applied(context, propose(context, Some(permit), request).await?))
}

/// Hashes a new password. Only the requests of administrators wait for that.
async fn new_hash(
    context: &Context,
    permit: &Permit<'_>,
    password: String,
) -> Result<String, Status> {
    let password = password::shorten(password);
    administrator(context, permit)?;
    Ok(machine::encode_hash(&password::hash(context, permit.caller(), password).await?))
}

/// Serves the methods that read users and roles.
pub(crate) async fn read(
    context: &Context,
    permit: &Permit<'_>,
    method: Method,
    message: Bytes,
) -> Result<Payload, Status> {
    context.read_index().await?;
    let header = Some(context.header(context.reader().revision()));
    let auth = context.reader().auth();
    Ok(match method {
        Method::UserList => {
            administrator(context, permit)?;
            Payload::of(&AuthUserListResponse { header, users: auth.users() })
        }
        Method::RoleList => {
            administrator(context, permit)?;
            Payload::of(&AuthRoleListResponse { header, roles: auth.roles() })
        }
        Method::UserGet => {
            let AuthUserGetRequest { name } = decode(message)?;
            let roles = auth
                .roles_of(&author(context, Some(permit))?, &name)
                .map_err(IntoStatus::into_status)?;
            Payload::of(&AuthUserGetResponse { header, roles })
        }
        Method::RoleGet => {
            let AuthRoleGetRequest { role } = decode(message)?;
            let perm = auth
                .permissions_of(&author(context, Some(permit))?, &role)
                .map_err(IntoStatus::into_status)?;
            Payload::of(&AuthRoleGetResponse { header, perm })
        }
        other => unreachable!("{} reads no user and no role", other.path()),
    })
}
