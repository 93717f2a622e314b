//! The leases of nodes. Each write with a TTL has its own, which is never renewed.
//!
//! A lease ends by itself, at the earliest when its node expires. It is revoked where it would last
//! too long: after a short TTL, after an election, and when its node is gone.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use rpc::api::errors;
use rpc::api::status::Status;

use super::node::Node;
use super::path::{Area, Path};
use super::tree::Tree;
use crate::admission::{Permit, reserved};
use crate::context::Context;
use crate::lease;
use crate::records::record_of;
use crate::requests::log_request;
use crate::write::propose;

/// The longest TTL after which the member that has written a node ends it.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(10);
/// How often a member looks whether it leads, and which nodes are overdue.
const INTERVAL: Duration = Duration::from_millis(500);

/// The time and the lease with which a node expires. Zeros for a permanent node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Expiration {
    pub(super) ttl: u64,
    pub(super) nanos: u64,
    pub(super) lease: i64,
}

/// Grants the lease of a node that is about to be written.
pub(super) async fn grant(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    ttl: u64,
) -> Result<Expiration, Status> {
    let nanos = context.runtime.unix_time() + Duration::from_secs(ttl);
    let nanos = u64::try_from(nanos.as_nanos()).unwrap_or(u64::MAX);
    loop {
        let id = reserved::lease_id(context.node.request_id());
        let grant = LeaseGrantRequest { id, ttl: ttl.max(1).cast_signed() };
        match propose(context, Some(permit), log_request!(lease_grant, grant)).await {
            Ok(_granted) => return Ok(Expiration { ttl, nanos, lease: id }),
            Err(status) if status == errors::LEASE_EXISTS => {}
            Err(status) => {
                // It may be granted all the same.
                if status != errors::TOO_MANY_REQUESTS && status != errors::CANCELED {
                    revoke_after(context, id, Duration::ZERO);
                }
                return Err(status);
            }
        }
    }
}

/// Revokes a lease in the background.
pub(super) fn revoke_after(context: &Rc<Context>, lease: i64, time: Duration) {
    let own = Rc::clone(context);
    context.runtime.spawn(Box::pin(async move {
        own.sleep(time).await;
        log_failure(revoke(&own, lease).await);
    }));
}

/// Returns whether an unused lease that expires at `end` is worth revoking.
pub(super) fn lasts_long(context: &Context, end: Duration) -> bool {
    end > context.runtime.unix_time() + Duration::from_mins(1)
}

/// Revokes the leases of a deleted directory and of all in it, in the background.
pub(super) fn revoke_below(before: Tree, directory: Path) {
    let runtime = Rc::clone(&before.context.runtime);
    let revoke_all = async move {
        for (end, lease) in leases_below(&before, &directory).await? {
            if lasts_long(&before.context, end) {
                revoke(&before.context, lease).await?;
            }
        }
        Ok(())
    };
    runtime.spawn(Box::pin(async move { log_failure(revoke_all.await) }));
}

/// Ends nodes of earlier terms by the leader's clock, as etcd 2 does, since an election gives each
/// lease its whole TTL again. Runs for as long as the member serves the v2 API.
pub(super) async fn revoke_overdue(context: &Rc<Context>) {
    let mut finished = 0;
    loop {
        let term = context.status().term();
        if term != finished && context.status().is_leader() {
            log_failure(revoke_inherited(context, term).await.map(|()| finished = term));
        }
        context.sleep(INTERVAL).await;
    }
}

/// Returns when all nodes with a TTL that exist now are gone, or this member's `term` is over.
async fn revoke_inherited(context: &Rc<Context>, term: u64) -> Result<(), Status> {
    let leads = || context.status().is_leader() && context.status().term() == term;
    context.read_index().await?;
    let inherited = leases_below(&Tree::current(context), &Path::default()).await?;
    // Clients could not refresh their nodes without a leader. And this way, short TTLs do not
    // depend on how well the members' clocks agree.
    context.sleep(SHORT_TTL).await;
    for (end, lease) in inherited {
        while leads() && context.runtime.unix_time() < end {
            context.sleep(INTERVAL).await;
        }
        if !leads() {
            break;
        }
        if !lease::keys(context, lease).await?.is_empty() {
            revoke(context, lease).await?;
        }
    }
    Ok(())
}

/// Returns the expirations and leases of a directory and all in it, the earliest first.
async fn leases_below(tree: &Tree, directory: &Path) -> Result<Vec<(Duration, i64)>, Status> {
    let (start, end) = Area::Nodes.subtree(directory);
    let mut pages = tree.pages(None, start, end)?;
    let mut leases = Vec::new();
    loop {
        let page = pages.next().await?;
        for record in &page.kvs {
            let record = record_of(record)?;
            // Clients that read a damaged node get the error; it must not keep others alive.
            let Ok(Node { path, is_directory, expiration: Some(end), .. }) = Node::decode(&record)
            else {
                continue;
            };
            if is_directory {
                let timer = tree.range(Area::Timers.key(&path), Bytes::new(), 1).await?;
                leases.extend(timer.first().map(|timer| (end, timer.lease)));
            } else {
                leases.push((end, record.lease));
            }
        }
        if page.end.is_some() {
            leases.sort_unstable();
            return Ok(leases);
        }
    }
}

/// Revokes a lease, unless it has ended.
async fn revoke(context: &Context, id: i64) -> Result<(), Status> {
    match propose(context, None, log_request!(lease_revoke, LeaseRevokeRequest { id })).await {
        Err(status) if status != errors::LEASE_NOT_FOUND => Err(status),
        _ => Ok(()),
    }
}

fn log_failure(outcome: Result<(), Status>) {
    if let Err(status) = outcome {
        tracing::debug!(%status, "cannot revoke leases of the v2 API now");
    }
}
