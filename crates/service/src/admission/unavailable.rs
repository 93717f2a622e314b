//! Applies [the table](super::table) to calls, by the member's present state.

use node::Shedding;
use proto::etcdserverpb::RangeRequest;
use rpc::api::PROXY_CHECK_KEY;
use rpc::api::call::Caller;
use rpc::api::method::Method;
use rpc::api::status::Status;

use super::Route;
use super::table::{self, Class, ClientKind, State, Verdict};
use crate::context::Context;

/// Returns whether the member serves every call, so that none needs [`check`].
pub(crate) fn serves_all(context: &Context) -> bool {
    state(context) == State::Serving
}

/// Refuses a call before it has any effect, or lets it wait.
pub(crate) async fn check(context: &Context, class: Class, caller: &Caller) -> Result<(), Status> {
    let now = || table::verdict(state(context), class, kind_of(caller));
    let is_decided = context.status().until(|| !matches!(now(), Verdict::Wait(_)));
    context.within(context.options.request_timeout, is_decided).await;
    match now() {
        Verdict::Serve => Ok(()),
        Verdict::Wait(status) | Verdict::Refuse(status) => Err(status),
    }
}

/// Waits until an open call has to end, and returns its status.
pub(crate) async fn until_refused(context: &Context, class: Class, client: ClientKind) -> Status {
    loop {
        let change = context.status().next_change();
        if let Verdict::Refuse(status) = table::verdict(state(context), class, client) {
            return status;
        }
        change.await;
    }
}

/// Returns the class of a new call, or `None` if the member serves every call.
pub(super) fn class_to_check(context: &Context, route: Route, caller: &Caller) -> Option<Class> {
    let serves_all = serves_all(context);
    let is_json_renewal = caller.uses_json() && matches!(route, Route::Rpc(Method::LeaseKeepAlive));
    let is_first = is_json_renewal && caller.client().note_renewal(serves_all);
    (!serves_all).then(|| if is_first { Class::FirstJsonRenewal } else { Class::of(route) })
}

pub(crate) fn class_of_get(range: &RangeRequest) -> Class {
    if !range.serializable {
        Class::LinearizableGet
    } else if range.count_only && range.key == PROXY_CHECK_KEY && range.range_end.is_empty() {
        Class::ProxyCheck
    } else {
        Class::SerializableGet
    }
}

pub(crate) fn kind_of(caller: &Caller) -> ClientKind {
    ClientKind { fails_over: caller.fails_over(), requires_leader: caller.requires_leader() }
}

fn state(context: &Context) -> State {
    let status = context.status();
    if context.options.auth.awaits_root(context.reader().auth()) {
        return State::AwaitsRoot;
    }
    if !status.is_announced()
        && (status.standby().is_some() || status.is_rejoining(&context.cluster()))
    {
        let knows_itself = context.cluster().member(status.member()).is_some();
        return if knows_itself { State::CatchingUp } else { State::Joining };
    }
    match status.shedding() {
        None => State::Serving,
        Some(Shedding::Stalled) => State::Stalled,
        Some(Shedding::CutOff) => State::CutOff,
    }
}
