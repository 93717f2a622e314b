//! Checks that a call has to pass before it is served.

use std::borrow::Cow;

use node::Now;

use crate::api::call::Caller;
use crate::api::errors;
use crate::api::method::Method;
use crate::api::status::Status;
use crate::budget::Budget;
use crate::context::Context;
use access::authorize;
use identity::Login;
use require_leader::{lacks_leader, wait_for_leader};

pub(crate) mod access;
pub(crate) mod identity;
pub(crate) mod require_leader;
pub(crate) mod reserved;
pub(crate) mod validate;

/// A call that has passed [`admit`]. The call holds it until it ends, and needs it to read or write for its caller.
#[derive(Debug, Clone)]
pub(crate) struct Permit<'a> {
    caller: Cow<'a, Caller>,
    pub(crate) method: Method,
    /// When the call was admitted.
    pub(crate) started: Now,
    login: Option<Box<Login>>,
}

impl Permit<'_> {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Memory for responses to the caller.
    pub(crate) fn responses(&self) -> &Budget {
        self.caller.responses()
    }

    /// Copies the permit for a task that may outlast the call.
    pub(crate) fn to_owned(&self) -> Permit<'static> {
        Permit { caller: Cow::Owned(self.caller().clone()), login: self.login.clone(), ..*self }
    }
}

/// Refuses what is not served now, not by a learner, or not to this caller, and counts the call for its client's version.
pub(crate) async fn admit<'a>(
    context: &Context,
    method: Method,
    caller: &'a Caller,
) -> Result<Permit<'a>, Status> {
    if context.status().is_learner() && !is_served_by_learners(method) {
        return Err(errors::NOT_SUPPORTED_FOR_LEARNER);
    }
    context.known_clients.count(&context.stats.clients, method.kind(), caller.api_version());
    let mut permit =
        Permit { caller: Cow::Borrowed(caller), method, started: context.now(), login: None };
    if lacks_leader(context, caller) || needs_current_users(context, &permit) {
        Box::pin(wait(context, &permit)).await?;
        permit.started = context.now();
    }
    authorize(context, &permit)?;
    if outlasts_tokens(method) {
        permit.login = caller.token().and_then(|token| Login::new(context, token));
    }
    Ok(permit)
}

/// Waits for a leader if the caller wants one, and until this member knows the current users if that matters.
async fn wait(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    if lacks_leader(context, permit.caller()) {
        wait_for_leader(context).await?;
    }
    if needs_current_users(context, permit) {
        // Afterwards everything is applied that was committed before, and so a token that exists is known. etcd waits for the
        // index in the token, which a client may choose.
        context.read_index().await?;
    }
    Ok(())
}

/// Returns whether a call must not be judged by the users of a member that lags behind. Changes of keys are judged again while
/// they are applied, but changes of the cluster are not, and changes of users only by their author's name.
fn needs_current_users(context: &Context, permit: &Permit<'_>) -> bool {
    identity::may_be_new(context, permit)
        || (permit.method.changes_cluster() && context.reader().auth().is_enabled())
}

/// Returns whether calls of a method may take longer than a token is valid.
fn outlasts_tokens(method: Method) -> bool {
    matches!(method, Method::Watch | Method::LeaseKeepAlive | Method::Lock | Method::Campaign)
}

/// Returns whether a learner serves a method. Of ranges it serves only those that are serializable, which their requests say.
fn is_served_by_learners(method: Method) -> bool {
    matches!(method, Method::StatusOf | Method::Range | Method::Snapshot)
}
