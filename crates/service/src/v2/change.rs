//! Changes nodes: each change is one transaction, which has no effect if the nodes are not as they were when it was composed.

use std::rc::Rc;
use std::time::Duration;

use machine::{Reply, TxnReply, quota};
use proto::etcdserverpb::{AlarmType, TxnRequest, request_op};

use super::auth::Access;
use super::error::{Error, ErrorCode};
use super::leases::{self, Expiration, SHORT_TTL, revoke_after};
use super::node::{Event, Node};
use super::operation::Change;
use super::path::Path;
use super::plan::{self, Plan, Written, compose};
use super::tree::Tree;
use crate::api::errors;
use crate::api::status::Status;
use crate::context::Context;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::records::record_of;
use crate::write::txn::request_of;
use crate::write::{check_space, propose};

/// Carries out a change. A request is refused only by a state that is at least as new as the request.
pub(super) async fn change(
    context: &Rc<Context>,
    access: &Access,
    change: &Change,
) -> Result<Event, Error> {
    let mut expiration = None;
    let changed = repeat(context, access, change, &mut expiration).await;
    if let Some(Expiration { lease, .. }) = expiration {
        // The lease of a node that was not written is of no use. After a failure, the node may be written all the same.
        let is_refused = |error: &Error| {
            error.code != ErrorCode::RaftInternal || *error == errors::REQUEST_TOO_LARGE.into()
        };
        let is_unused = changed.as_ref().is_err_and(is_refused);
        let ttl = change.ttl.filter(|_ttl| !is_unused).unwrap_or(0);
        if Duration::from_secs(ttl) <= SHORT_TTL {
            revoke_after(context, lease, Duration::from_secs(ttl));
        }
    }
    changed
}

/// Composes the transaction until one meets the nodes as it expects them.
async fn repeat(
    context: &Rc<Context>,
    access: &Access,
    change: &Change,
    expiration: &mut Option<Expiration>,
) -> Result<Event, Error> {
    let deadline = context.now().0 + context.options.request_timeout;
    let mut is_current = false;
    let mut conflicts = 0;
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::OldRefusal) {
        is_current = true;
    }
    while context.now().0 <= deadline {
        match compose_allowed(&Tree::current(context), access, change, conflicts).await {
            Ok(plan) => {
                if let Some(ttl) = change.ttl
                    && expiration.is_none()
                {
                    *expiration = Some(leases::grant(context, ttl).await?);
                }
                if let Some(event) = execute(context, plan, expiration.unwrap_or_default()).await? {
                    return Ok(event);
                }
                conflicts += 1;
            }
            // A compaction has overtaken the revision that was read.
            Err(error) if error == errors::COMPACTED.into() => {}
            Err(error) if is_current || error.code == ErrorCode::RaftInternal => return Err(error),
            Err(_) => {
                context.read_index().await?;
                is_current = true;
            }
        }
    }
    Err(errors::TIMEOUT.into())
}

/// Composes the transaction, if the client may make the change. It has no effect if users or roles are changed before.
async fn compose_allowed(
    tree: &Tree,
    access: &Access,
    change: &Change,
    conflicts: u32,
) -> Result<Plan, Error> {
    let is_unchanged = access.check(tree, &change.path, true).await?;
    let mut plan = compose(tree, change, conflicts).await?;
    plan.compare.extend(is_unchanged);
    Ok(plan)
}

/// Deletes a directory whose timer has ended.
pub(super) async fn expire(context: &Rc<Context>, path: &Path) -> Result<(), Error> {
    execute(context, plan::expire(path), Expiration::default()).await.map(drop)
}

/// Returns the event, or `None` if the nodes have changed since the plan was made.
async fn execute(
    context: &Rc<Context>,
    plan: Plan,
    expiration: Expiration,
) -> Result<Option<Event>, Error> {
    let Plan { action, compare, mut ops, mut written } = plan;
    if let Some(written) = &mut written {
        written.stored.expiration = expiration.nanos;
        written.stored.ttl = expiration.ttl;
        ops.extend(written.ops(expiration.lease));
    }
    let mut txn = TxnRequest { compare, success: ops, failure: Vec::new() };
    if written.is_none() && is_full(context, &txn) {
        // A deletion has to be possible then. Without its record, watchers take it for the end of a lease.
        txn.success.retain(|op| !matches!(op.request, Some(request_op::Request::RequestPut(_))));
    }
    let (revision, txn) = transact(context, txn).await?;
    if !txn.succeeded {
        return Ok(None);
    }
    let former = txn.responses.into_iter().flat_map(|(_, reply)| match reply {
        Reply::Put { prev } => prev.into_iter().collect(),
        Reply::DeleteRange { prev, .. } => prev,
        _ => Vec::new(),
    });
    let former = former.map(|record| record_of(&record)).collect::<Result<Vec<_>, _>>()?;
    let previous = former.first().map(Node::decode).transpose()?;
    match &previous {
        Some(node) if node.is_directory && written.is_none() => {
            leases::revoke_below(Tree::at(context, revision - 1), node.path.clone());
        }
        Some(Node { expiration: Some(end), .. }) if leases::lasts_long(context, *end) => {
            let unused = former.iter().map(|record| record.lease);
            for lease in unused.filter(|lease| *lease != 0 && *lease != expiration.lease) {
                revoke_after(context, lease, Duration::ZERO);
            }
        }
        _ => {}
    }
    let time = written.as_ref().and_then(|written| written.stored.time());
    let node = match (written, &previous) {
        (Some(Written { path, is_directory, stored }), _) => {
            Node { modified_index: revision, ..stored.node(path, is_directory, revision) }
        }
        (None, Some(previous)) => previous.deleted_at(revision),
        // Something else than the v2 API has deleted the key.
        (None, None) => return Ok(None),
    };
    Ok(Some(Event { action, node, previous, time }))
}

pub(super) async fn transact(
    context: &Context,
    txn: TxnRequest,
) -> Result<(i64, TxnReply), Status> {
    check_space(context, None, quota::txn_cost(&txn)).await?;
    match propose(context, None, request_of(txn)).await? {
        (revision, Reply::Txn(reply)) => Ok((revision, reply)),
        (_, other) => unreachable!("a transaction is answered by one, not {other:?}"),
    }
}

/// Returns whether the store has no space for a transaction. Asked before, because one that is answered with "no space" may have
/// taken effect.
fn is_full(context: &Context, txn: &TxnRequest) -> bool {
    let reader = context.reader();
    reader.has_alarm(AlarmType::Nospace) || !reader.has_room(quota::txn_cost(txn))
}
