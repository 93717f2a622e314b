//! Which user of the v2 API a caller is. A caller's token is the value of an `Authorization` header of HTTP Basic.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rpc::Caller;
use rpc::api::status::Status;

use super::accounts::{ROOT, User};
use super::store::Store;
use crate::context::Context;
use crate::password;
use crate::trail::Trail;

const SCHEME: &str = "Basic";

/// A caller that has yet to be identified, and the trail on which the result is noted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Applicant<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) trail: &'a Trail,
}

/// Who a caller is.
pub(crate) enum Identity {
    User(User),
    Guest,
    /// Unknown, or with a wrong password.
    Invalid,
}

/// Finds the user of the caller's password, or else of its certificate.
pub(crate) async fn identify(
    store: &Store<'_>,
    applicant: Applicant<'_>,
) -> Result<Identity, Status> {
    let Some(token) = applicant.caller.token() else {
        let Some(name) = applicant.caller.common_name() else { return Ok(Identity::Guest) };
        let user = store.user(name).await?;
        applicant.trail.verified(|| Some(user.as_ref()?.name.clone().into()));
        return Ok(user.map_or(Identity::Guest, Identity::User));
    };
    let Some((name, password)) = credentials(token) else { return Ok(Identity::Invalid) };
    match store.user(&name).await? {
        Some(user) if has_password(store.context, applicant, &user, password).await? => {
            Ok(Identity::User(user))
        }
        Some(_) | None => {
            password::log_failure(applicant.caller, &name);
            Ok(Identity::Invalid)
        }
    }
}

/// Returns whether the caller's user has the role `root`.
pub(crate) async fn is_root(store: &Store<'_>, applicant: Applicant<'_>) -> Result<bool, Status> {
    Ok(matches!(identify(store, applicant).await?, Identity::User(user) if user.has_role(ROOT)))
}

/// Returns a token for the v3 API if only v2 has authentication and this is the password of its administrator, so that tools can take snapshots with
/// `--user`. The token holds the password, like each request of v2: no member has to remember it, and it ends with the password.
pub(crate) async fn token_of_root(
    context: &Context,
    applicant: Applicant<'_>,
    name: &str,
    password: &str,
) -> Result<Option<String>, Status> {
    if !super::store::is_guarded(context) {
        return Ok(None);
    }
    // A snapshot is needed most when the cluster has lost its quorum.
    if context.status().leader() != 0 {
        context.read_index().await?;
    }
    let store = Store::current(context).await?;
    if !store.is_enabled || context.reader().auth().is_enabled() {
        return Ok(None);
    }
    // Others may be users of v3 who have their credentials before they need them.
    let Some(user) = store.user(name).await?.filter(|user| user.has_role(ROOT)) else {
        return Ok(None);
    };
    if has_password(context, applicant, &user, password.to_owned()).await? {
        return Ok(Some(basic_token(name, password)));
    }
    password::log_failure(applicant.caller, name);
    Ok(None)
}

/// Returns whether v2 has no authentication, or this is one of its administrators. Without a `name`, the caller counts.
pub(crate) async fn admits_as_root(
    context: &Context,
    applicant: Applicant<'_>,
    name: &str,
    password: String,
) -> Result<bool, Status> {
    let store = Store::current(context).await?;
    if !store.is_enabled {
        return Ok(true);
    }
    if name.is_empty() {
        return is_root(&store, applicant).await;
    }
    let Some(user) = store.user(name).await?.filter(|user| user.has_role(ROOT)) else {
        return Ok(false);
    };
    has_password(context, applicant, &user, password).await
}

/// Returns the token that stands for a name and a password.
pub fn basic_token(name: &str, password: &str) -> String {
    format!("{SCHEME} {}", STANDARD.encode(format!("{name}:{password}")))
}

/// Reads the name and the password in a token.
pub(crate) fn credentials(token: &str) -> Option<(String, String)> {
    let (scheme, encoded) = token.split_once(' ')?;
    let text = STANDARD.decode(encoded).ok().filter(|_| scheme.eq_ignore_ascii_case(SCHEME))?;
    let text = String::from_utf8(text).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password::shorten(password.to_owned())))
}

async fn has_password(
    context: &Context,
    applicant: Applicant<'_>,
    user: &User,
    password: String,
) -> Result<bool, Status> {
    let is_right = password::is_right(
        context,
        applicant.caller,
        password,
        Bytes::from(user.password.0.clone()),
    )
    .await?;
    applicant.trail.checked_password(&user.name, is_right);
    Ok(is_right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_a_name_and_a_password() {
        assert_eq!(credentials("basic cm9vdDphOmI="), Some(("root".to_owned(), "a:b".to_owned())));
        for invalid in ["Bearer cm9vdDphOmI=", "Basic cm9vdA==", "Basic ?", "x"] {
            assert_eq!(credentials(invalid), None, "{invalid}");
        }
    }
}
