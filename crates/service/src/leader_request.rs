//! What only the leader can answer: members that do not lead ask it (`peer/protocol.md` §9).

use std::time::Duration;

use node::{Now, Shedding};
use proto::url::Url;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::fair_queue::Cost;
use rpc::future::unless;

use crate::admission::Permit;
use crate::context::Context;
use crate::runtime::{MemberError, MemberRequest, MemberResponse};

/// Time between two attempts, as etcd has it.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Asks the leader until there is an answer. `here` answers while this member leads.
pub(crate) async fn ask_leader<F: Future<Output = Result<MemberResponse, Status>>>(
    context: &Context,
    permit: Option<&Permit<'_>>,
    request: MemberRequest,
    here: impl Fn() -> F,
) -> Result<MemberResponse, Status> {
    let deadline = Now(context.now().0 + context.options.request_timeout);
    loop {
        let response = match other_leader(context, deadline).await? {
            None => here().await,
            Some(leader) => {
                // A leader that hangs or is cut off would not answer until the deadline.
                let forwarded = forward(context, permit, leader, request, deadline);
                unless(forwarded, leader_lost(context, leader))
                    .await
                    .unwrap_or(Err(errors::NOT_LEADER))
            }
        };
        match response {
            // Another member may lead by now.
            Err(status) if status == errors::NOT_LEADER || status == errors::NOT_PRIMARY_LESSOR => {
            }
            response => return response,
        }
        if context.now().0 + RETRY_PAUSE >= deadline.0 {
            return Err(errors::TIMEOUT);
        }
        context.sleep(RETRY_PAUSE).await;
    }
}

/// Asks another member once. The thread has few connections to it, so requests with a permit take turns.
async fn forward(
    context: &Context,
    permit: Option<&Permit<'_>>,
    leader: u64,
    request: MemberRequest,
    deadline: Now,
) -> Result<MemberResponse, Status> {
    let queue = match request {
        MemberRequest::KeepAlive { .. } => &context.queues.forwarded_keep_alives,
        _ => &context.queues.forwarded_calls,
    };
    let _units = match permit {
        Some(permit) => Some(permit.take(context, queue, Cost::call(0)).await?),
        None => None,
    };
    match context.runtime.ask_member(leader, request, deadline).await {
        Ok(response) => Ok(response),
        Err(MemberError::Refused(status)) => Err(status),
        Err(error @ (MemberError::ClusterMismatch | MemberError::NoAnswer(_))) => {
            tracing::debug!(%error, "could not ask the leader");
            Err(errors::NOT_LEADER)
        }
    }
}

/// Waits until another member than `leader` leads, or this one is cut off.
async fn leader_lost(context: &Context, leader: u64) {
    let status = context.status();
    let has_successor = || ![0, leader].contains(&status.leader());
    status.until(|| has_successor() || status.is_cut_off_replica()).await;
}

/// Waits until a leader is known and returns its ID, or `None` if it is this member.
async fn other_leader(context: &Context, deadline: Now) -> Result<Option<u64>, Status> {
    let status = context.status();
    loop {
        if status.is_leader() {
            return Ok(None);
        }
        if status.shedding() == Some(Shedding::CutOff) {
            return Err(errors::CUT_OFF);
        }
        let leader = status.leader();
        if let Some(member) = context.cluster().member(leader) {
            let is_reachable = member.peer_urls.iter().any(|url| Url::parse(url).is_ok());
            return if is_reachable { Ok(Some(leader)) } else { Err(errors::NO_LEADER) };
        }
        if context.node.has_ended() {
            return Err(errors::STOPPED);
        }
        if context.now().0 + context.options.election_timeout > deadline.0 {
            return Err(errors::NO_LEADER);
        }
        context.sleep(RETRY_PAUSE).await;
    }
}
