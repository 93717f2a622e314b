//! Who a caller is while authentication is enabled: the user of its token, or else of its certificate.

use std::rc::Rc;

use bytes::Bytes;
use machine::{Auth, AuthRefusal, Author, ROOT};
use rpc::api::call::Caller;
use rpc::api::errors;
use rpc::api::method::Needs;
use rpc::api::status::Status;
use rpc::fair_queue::ClientName;
use sha2::{Digest as _, Sha256};

use super::rules::check_user;
use super::{Permit, Route};
use crate::context::Context;
use crate::into_status::IntoStatus as _;
use crate::v2_users::login::credentials;

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// Returns in whose name a request is made: that of the permit's user, or of `root` if the member makes the request itself or for
/// a user of v2.
///
/// While authentication is disabled, only a certificate gives a name, as in etcd. The name counts
/// if authentication is enabled before the request's entry is applied, or while its watcher exists.
pub(crate) fn author(context: &Context, permit: Option<&Permit<'_>>) -> Result<Author, Status> {
    let auth = context.reader().auth();
    if !auth.is_enabled() {
        return Ok(permit.and_then(|permit| by_certificate(auth, permit)).unwrap_or_default());
    }
    match permit.filter(|permit| permit.route != Route::V2) {
        Some(permit) => user(context, auth, permit),
        None => {
            Ok(Author { username: Bytes::from_static(ROOT.as_bytes()), revision: auth.revision() })
        }
    }
}

fn by_certificate(auth: &Auth, permit: &Permit<'_>) -> Option<Author> {
    if permit.route == Route::V2 || permit.caller().token().is_some() {
        return None;
    }
    let username = Bytes::copy_from_slice(permit.caller().common_name()?.as_bytes());
    Some(Author { username, revision: auth.revision() })
}

/// Returns whether the caller's token or user may have been created by an entry that is not applied here yet.
pub(super) fn may_be_new(context: &Context, permit: &Permit<'_>) -> bool {
    let (auth, caller) = (context.reader().auth(), permit.caller());
    if !auth.is_enabled() || permit.route.needs() == Needs::Nothing {
        return false;
    }
    match caller.token() {
        Some(token) => machine::token_index(token)
            .is_some_and(|index| index > context.status().applied_index()),
        None => caller.common_name().is_some_and(|name| !auth.has_user(name.as_bytes())),
    }
}

/// Returns the caller's user, who exists and is not suspended. Called only while authentication is enabled.
pub(super) fn user(context: &Context, auth: &Auth, permit: &Permit<'_>) -> Result<Author, Status> {
    // Authentication may have been enabled since the call was admitted.
    let user = find_user(context, auth, permit)?;
    permit.trail.verified(|| Some(user.username.clone()));
    check_user(context, &user.username)?;
    Ok(user)
}

/// Returns the caller's user for the audit log, if the call can have one. It logs no refusal.
pub(super) fn verified_name(context: &Context, permit: &Permit<'_>) -> Option<Bytes> {
    let (auth, caller) = (context.reader().auth(), permit.caller());
    if !auth.is_enabled() || permit.route.needs() == Needs::Nothing {
        return None;
    }
    let user = match caller.token() {
        Some(token) => token_user(context, auth, token).ok(),
        None => find_user(context, auth, permit).ok(),
    };
    user.map(|user| user.username)
}

fn find_user(context: &Context, auth: &Auth, permit: &Permit<'_>) -> Result<Author, Status> {
    let Some(token) = permit.caller().token() else {
        let name = permit.caller().common_name().ok_or(errors::USER_EMPTY)?.as_bytes();
        if !auth.has_user(name) {
            return Err(unknown_user(permit));
        }
        return Ok(Author { username: Bytes::copy_from_slice(name), revision: auth.revision() });
    };
    let found = token_user(context, auth, token);
    if let Some(login) = &permit.login
        && !found.as_ref().is_ok_and(|author| author.revision >= auth.revision())
        && let Some(author) = login.author(auth)
    {
        return Ok(author);
    }
    found.map_err(|refusal| match refusal {
        TokenRefusal::Ended(AuthRefusal::UserNotFound) => unknown_user(permit),
        TokenRefusal::Ended(refusal) => refusal.into_status(),
        TokenRefusal::Invalid(reason) => {
            let fingerprint = fingerprint(token);
            tracing::warn!("token-fingerprint" = fingerprint, reason, "invalid auth token");
            errors::INVALID_AUTH_TOKEN
        }
    })
}

/// Returns whose share of a queue a call uses. Only a valid token counts, or made-up ones would each get a share.
pub(super) fn client_name(context: &Context, permit: &Permit<'_>) -> ClientName {
    if let Some(login) = &permit.login {
        return ClientName::User(login.name.clone().into());
    }
    let (auth, caller) = (context.reader().auth(), permit.caller());
    let token = caller.token().filter(|_| auth.is_enabled() && permit.route != Route::V2);
    match token.and_then(|token| token_user(context, auth, token).ok()) {
        Some(author) => ClientName::User(author.username),
        None => ClientName::of(caller),
    }
}

/// Returns the user of the caller's token, or else the name in its certificate. It is for reports, and grants nothing.
pub(crate) fn user_name(context: &Context, caller: &Caller) -> Option<Bytes> {
    let auth = context.reader().auth();
    let token = caller.token().filter(|_| auth.is_enabled());
    let user =
        token.and_then(|token| token_user(context, auth, token).ok()).map(|author| author.username);
    user.or_else(|| Some(Bytes::copy_from_slice(caller.common_name()?.as_bytes())))
}

/// etcd has one error for methods that check whether the user is an administrator, and one for the others.
fn unknown_user(permit: &Permit<'_>) -> Status {
    let is_about_users = matches!(permit.route, Route::Rpc(method) if method.is_about_users());
    if is_about_users || permit.route.needs() == Needs::Administrator {
        errors::USER_NOT_FOUND
    } else {
        errors::PERMISSION_DENIED
    }
}

/// Why a token does not count.
enum TokenRefusal {
    /// Its signature is valid, but its user is gone or has another password.
    Ended(AuthRefusal),
    Invalid(String),
}

fn token_user(context: &Context, auth: &Auth, token: &str) -> Result<Author, TokenRefusal> {
    let Some(tokens) = &context.options.auth.signed_tokens else {
        let author = context.credentials.recent_tokens.author_of(auth, token, context.now().0);
        return author.ok_or_else(|| TokenRefusal::Invalid("unknown".to_owned()));
    };
    let author = tokens.verify(token).map_err(TokenRefusal::Invalid)?;
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::OldSignedToken) {
        return Ok(author);
    }
    // Checked before the log: for administrators, the machine ignores the revision, as etcd does.
    auth.check_signed(&author).map_err(TokenRefusal::Ended)?;
    Ok(author)
}

/// The user of a call that may outlast its token. Clients cannot replace the token of an open stream, so the login counts for as
/// long as the user has the same password.
#[derive(Debug, Clone)]
pub(super) struct Login {
    name: String,
    password_hash: Bytes,
}

impl Login {
    /// Returns the login of a valid token, unless its user has no password.
    pub(super) fn new(context: &Context, token: &str) -> Option<Rc<Self>> {
        let auth = context.reader().auth();
        let author = auth.is_enabled().then(|| token_user(context, auth, token))?.ok()?;
        let name = String::from_utf8_lossy(&author.username).into_owned();
        let (password_hash, revision) = auth.password_hash(&name).ok()?;
        (revision == author.revision).then(|| Rc::new(Self { name, password_hash }))
    }

    pub(super) fn author(&self, auth: &Auth) -> Option<Author> {
        let (password_hash, revision) = auth.password_hash(&self.name).ok()?;
        let username = self.name.clone().into();
        (password_hash == self.password_hash).then_some(Author { username, revision })
    }
}

/// Identifies a token in log lines, as etcd does.
fn fingerprint(token: &str) -> String {
    // The hash of a token of v2 would help to guess its password.
    let token = if credentials(token).is_some() { "" } else { token };
    let digest = Sha256::digest(token);
    format!("{:012x}", digest[..6].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}
