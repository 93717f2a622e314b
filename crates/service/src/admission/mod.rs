//! Checks that a call has to pass before it is served.

use std::borrow::Cow;
use std::rc::Rc;

use machine::ROOT;
use node::Now;
use rpc::api::call::{Caller, Client};
use rpc::api::errors;
use rpc::api::method::{Method, Needs};
use rpc::api::status::Status;
use rpc::budget::Budget;
use rpc::fair_queue::{self, Cost, FairQueue, Units};
use rpc::pressure::Level;

use crate::context::Context;
use crate::trail::Trail;
use crate::v2_users::login::Applicant;
use crate::v2_users::store::Store;
use access::authorize;
use delegation::Delegation;
use identity::Login;
use require_leader::{lacks_leader, wait_for_leader};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

pub(crate) mod access;
pub(crate) mod counted;
mod delegation;
pub(crate) mod identity;
pub(crate) mod require_leader;
pub(crate) mod reserved;
pub(crate) mod role;
pub(crate) mod rules;
pub(crate) mod subscriber;
pub(crate) mod table;
pub(crate) mod unavailable;
pub(crate) mod validate;

/// What a call is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// A method of v3, by gRPC or through the gateway.
    Rpc(Method),
    /// A request of the v2 API, which checks the rights of its own users.
    V2,
}

impl Route {
    /// Names it in the log.
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Rpc(method) => method.path(),
            Self::V2 => "/v2",
        }
    }

    /// What it needs of the users of v3.
    const fn needs(self) -> Needs {
        match self {
            Self::Rpc(method) => method.needs(),
            Self::V2 => Needs::Nothing,
        }
    }
}

/// A call that has passed [`admit`]. The call holds it until it ends, and needs it to read or write for its caller.
#[derive(Debug, Clone)]
pub(crate) struct Permit<'a> {
    caller: Cow<'a, Caller>,
    pub(crate) route: Route,
    /// When the call was admitted.
    pub(crate) started: Now,
    login: Option<Rc<Login>>,
    /// Set in a task that writes for the call.
    delegation: Option<Rc<Delegation>>,
    pub(crate) trail: Trail,
}

impl Permit<'_> {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    pub(crate) fn applicant(&self) -> Applicant<'_> {
        Applicant { caller: &self.caller, trail: &self.trail }
    }

    /// Memory for responses to the caller.
    pub(crate) fn responses(&self) -> &Budget {
        self.caller.responses()
    }

    pub(crate) fn client(&self) -> &Client {
        self.caller.client()
    }

    /// Takes units of `queue`, and waits for them for up to the request timeout.
    pub(crate) async fn take(
        &self,
        context: &Context,
        queue: &FairQueue,
        cost: Cost,
    ) -> Result<Units, fair_queue::Error> {
        if let Some(units) = queue.try_take(cost.units) {
            return Ok(units);
        }
        self.wait_in(context, queue, cost).await
    }

    /// Boxed, so that calls that do not wait need no space for it.
    fn wait_in(
        &self,
        context: &Context,
        queue: &FairQueue,
        cost: Cost,
    ) -> impl Future<Output = Result<Units, fair_queue::Error>> {
        let (name, client) = (identity::client_name(context, self), self.client());
        #[cfg(feature = "planted-faults")]
        let (name, client) = if is_planted(Planted::UnfairQueues) {
            static EVERYBODY: std::sync::LazyLock<Client> =
                std::sync::LazyLock::new(Client::default);
            (fair_queue::ClientName::Address(None), &*EVERYBODY)
        } else {
            (name, client)
        };
        let deadline = Now(context.now().0 + context.options.request_timeout);
        Box::pin(queue.take(name, client, cost, context.runtime.sleep_until(deadline)))
    }

    /// Copies the permit for a task that may outlast the call.
    pub(crate) fn to_owned(&self) -> Permit<'static> {
        Permit {
            caller: Cow::Owned(self.caller().clone()),
            login: self.login.clone(),
            delegation: self.delegation.clone(),
            trail: self.trail.clone(),
            ..*self
        }
    }
}

/// The entrance of all clients' requests. Refuses what is not served now, not in this member's role, or not to this caller, and counts
/// the call for its client's version. On a busy thread, the call first waits for its turn with its request of so many `bytes`.
pub(crate) async fn admit<'a>(
    context: &Context,
    route: Route,
    caller: &'a Caller,
    bytes: usize,
    trail: &Trail,
) -> Result<Permit<'a>, Status> {
    let mut permit = Permit {
        caller: Cow::Borrowed(caller),
        route,
        started: context.now(),
        login: None,
        delegation: None,
        trail: trail.clone(),
    };
    let queue = match route {
        Route::Rpc(Method::LeaseKeepAlive) => &context.queues.keep_alives,
        Route::Rpc(_) | Route::V2 => &context.queues.calls,
    };
    if queue.try_take(1).is_none() {
        permit.wait_in(context, queue, Cost::call(bytes)).await?;
        permit.started = context.now();
    }
    if let Some(class) = unavailable::class_to_check(context, route, caller) {
        Box::pin(unavailable::check(context, class, caller)).await?;
        permit.started = context.now();
    }
    role::check_call(context, route)?;
    if let Route::Rpc(method) = route {
        match method {
            Method::Watch | Method::Observe => context.check_memory(Level::Low)?,
            Method::Range | Method::RangeStream | Method::Txn => {
                context.check_memory(Level::Critical)?
            }
            _ => {}
        }
        let version = caller.api_version().unwrap_or("unknown");
        context.activity.known_clients.count(&context.stats.clients, method.kind(), version);
    }
    if lacks_leader(context, caller) || needs_current_users(context, &permit) {
        Box::pin(wait(context, &permit)).await?;
        permit.started = context.now();
    }
    trail.verified(|| identity::verified_name(context, &permit));
    rules::check_caller(context, &permit)?;
    authorize(context, &permit)?;
    match route {
        Route::V2 if context.reader().auth().is_enabled() => {
            if Box::pin(Store::current(context)).await?.is_closed() {
                return Err(errors::PERMISSION_DENIED);
            }
        }
        Route::Rpc(method)
            if reserved::bypasses_v2_auth(method) && reserved::is_guarded(context) =>
        {
            Box::pin(reserved::authorize(context, &permit)).await?;
        }
        Route::Rpc(method) if outlasts_tokens(method) => {
            permit.login = caller.token().and_then(|token| Login::new(context, token));
        }
        Route::Rpc(_) | Route::V2 => {}
    }
    Ok(permit)
}

/// Checks the caller of a long call again, once its result is fixed.
pub(crate) async fn confirm(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    authorize(context, permit)?;
    if reserved::is_guarded(context) { reserved::authorize(context, permit).await } else { Ok(()) }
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

/// Returns whether a call must not be checked against the users of a member that lags behind. Changes of keys are checked again while
/// they are applied, but changes of the cluster are not, and changes of users only by their author's name.
fn needs_current_users(context: &Context, permit: &Permit<'_>) -> bool {
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::StaleUsers) {
        return identity::may_be_new(context, permit);
    }
    // With a `root`, authentication may be enabled by now.
    let has_users = || context.options.v2 || context.reader().auth().has_user(ROOT.as_bytes());
    identity::may_be_new(context, permit)
        || matches!(permit.route, Route::Rpc(method) if method.changes_cluster() && has_users())
}

/// Returns whether calls of a method may take longer than a token is valid.
fn outlasts_tokens(method: Method) -> bool {
    matches!(
        method,
        Method::Watch | Method::LeaseKeepAlive | Method::Lock | Method::Campaign | Method::Observe
    )
}
