//! Changes nodes: each change is one transaction, which has no effect if the nodes are not as they were when it was composed.

use std::rc::Rc;
use std::time::Duration;

use futures_channel::oneshot;
use machine::{Reply, quota};
use proto::etcdserverpb::{TxnRequest, request_op};
use proto::mvccpb::KeyValue;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Account;

use super::access::Access;
use super::error::{Error, ErrorCode};
use super::leases::{self, Expiration, SHORT_TTL, revoke_after};
use super::memory::hold_request;
use super::node::{Action, Event, Node};
use super::operation::Change;
use super::path::Path;
use super::plan::{self, Plan, Written, compose};
use super::transact::{Applied, transact};
use super::tree::Tree;
use super::{Local, history};
use crate::admission::counted::{Counted, counted};
use crate::context::Context;
use crate::records::record_of;
use crate::write::is_full;

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// Copies of a value in memory until it is applied: in the request, in the transaction, and in the log entry.
const COPIES: usize = 3;

/// More than what the quota counts for an operation beside its key and value.
const COST_MARGIN: usize = 1 << 10;

type Changed = Result<Counted<Event>, Error>;

/// A change in progress.
struct Writer {
    context: Rc<Context>,
    local: Rc<Local>,
    access: Access,
    change: Change,
    /// Whether the response has the nodes.
    has_nodes: bool,
    client: oneshot::Sender<Counted<Changed>>,
    /// The lease of the node, once it is granted.
    expiration: Option<Expiration>,
    /// Whether a transaction has attached that lease, or may still do so.
    is_lease_used: bool,
}

/// Carries out a change. A request is refused only by a state that is at least as new as the request.
pub(super) async fn change(
    context: &Rc<Context>,
    local: &Rc<Local>,
    access: Access,
    change: Change,
    has_nodes: bool,
) -> Changed {
    let lengths = change.operation.value_lengths();
    if lengths.iter().any(|len| *len > context.options.request_bytes_max) {
        return Err(errors::REQUEST_TOO_LARGE.into());
    }
    let held = hold_request(&access.permit, COPIES * lengths.iter().sum::<usize>())?;
    let (client, changed) = oneshot::channel();
    let (expiration, is_lease_used) = (None, false);
    let (permit, call) = access.permit.delegate(context);
    let access = Access { permit: Rc::new(permit), scope: access.scope };
    let context = Rc::clone(context);
    let runtime = Rc::clone(&context.runtime);
    let writer = Writer {
        context,
        local: Rc::clone(local),
        access,
        change,
        has_nodes,
        client,
        expiration,
        is_lease_used,
    };
    // A task of its own continues if the client goes away, and revokes the leases that are of no use.
    runtime.spawn(Box::pin(async move {
        writer.run().await;
        drop(held);
    }));
    let changed = changed.await;
    call.release();
    changed.map_err(|_dropped| errors::STOPPED)?.value
}

/// Deletes a directory whose timer has ended.
pub(super) async fn expire(context: &Rc<Context>, path: &Path) -> Result<(), Error> {
    let txn = transaction(context, &mut plan::expire(path), Expiration::default());
    if let Some(applied) = transact(context, None, txn).await? {
        leases::revoke_below(Tree::at(context, applied.revision - 1), path.clone());
    }
    Ok(())
}

impl Writer {
    async fn run(mut self) {
        let mut changed = self.repeat().await;
        if let Some(Expiration { lease, ttl, .. }) = self.expiration {
            let ttl = Duration::from_secs(if self.is_lease_used { ttl } else { 0 });
            if ttl <= SHORT_TTL {
                revoke_after(&self.context, lease, ttl);
            }
        }
        // Many tasks may run before the client's own does.
        let held =
            changed.as_mut().err().and_then(|error| error.hold(self.access.permit.responses()));
        // Fails if the client is gone.
        drop(self.client.send(Counted { value: changed, held }));
    }

    /// Composes the transaction until one meets the nodes as it expects them.
    async fn repeat(&mut self) -> Changed {
        let context = &Rc::clone(&self.context);
        let deadline = context.now().0 + context.options.request_timeout;
        let mut is_current = false;
        let mut conflicts = 0;
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::OldRefusal) {
            is_current = true;
        }
        while context.now().0 <= deadline && !self.client.is_canceled() {
            let refusal = match self.compose(conflicts).await {
                Ok(plan) => {
                    if let Some(event) = self.execute(plan).await? {
                        return Ok(event);
                    }
                    conflicts += 1;
                    continue;
                }
                Err(refusal) => refusal,
            };
            // A leader's snapshot has replaced the store, and lacks the revision that was read.
            if refusal == errors::COMPACTED.into() {
                continue;
            }
            if is_current || refusal.code == ErrorCode::RaftInternal {
                return Err(refusal);
            }
            // It may quote a long value.
            drop(refusal);
            context.read_index().await?;
            is_current = true;
        }
        Err(errors::TIMEOUT.into())
    }

    /// Composes the transaction, if the client may make the change. It has no effect if the user or its role is changed before.
    async fn compose(&self, conflicts: u32) -> Result<Counted<Plan>, Error> {
        let own: usize = self.change.operation.value_lengths().iter().sum();
        counted(&self.access.permit, async || {
            let tree = Tree::current(&self.context);
            let unchanged = self.access.check(&tree, &self.change.path, true).await?;
            let mut plan = compose(&tree, &self.change, &self.local.last_name, conflicts).await?;
            plan.compare.extend(unchanged);
            // A refresh holds the former value, and a deep path the keys of its directories.
            let bytes = COPIES * plan.bytes().saturating_sub(own);
            Ok((plan, bytes))
        })
        .await
    }

    /// Returns the event, or `None` if the nodes have changed since the plan was made.
    async fn execute(&mut self, plan: Counted<Plan>) -> Result<Option<Counted<Event>>, Error> {
        let Counted { value: mut plan, held } = plan;
        let (context, permit) = (&self.context, &*self.access.permit);
        let cost = (plan.bytes() + COST_MARGIN * (1 + plan.ops.len())) as u64;
        let room =
            if plan.written.is_some() { history::make_room(context, cost).await? } else { None };
        if let (Some(ttl), None) = (self.change.ttl, self.expiration) {
            self.expiration = Some(leases::grant(context, permit, ttl).await?);
        }
        let txn = transaction(context, &mut plan, self.expiration.unwrap_or_default());
        let applied = transact(context, Some(permit), txn).await;
        // After other failures, the node may be written all the same.
        let is_refused = |status| {
            [
                errors::REQUEST_TOO_LARGE,
                errors::TOO_MANY_REQUESTS,
                errors::PERMISSION_DENIED,
                errors::CANCELED,
            ]
            .contains(status)
        };
        self.is_lease_used =
            applied.as_ref().map_or_else(|status| !is_refused(status), Option::is_some);
        drop((held, room));
        let Some(applied) = applied? else { return Ok(None) };
        let event = counted(permit, async || {
            let former = former_records(context, &applied).await?;
            let event = event(plan.action, plan.written.as_ref(), &former, applied.revision)?;
            let bytes = event.as_ref().filter(|_| self.has_nodes).map_or(0, Event::room);
            Ok(((event, former), bytes))
        });
        let Counted { value: (event, former), held } = event.await.map_err(|status: Status| {
            if status == errors::NO_ANSWER_ROOM { errors::APPLIED_WITHOUT_ANSWER } else { status }
        })?;
        // Without an event, something else than the v2 API has deleted the key.
        Ok(event.map(|event| {
            self.revoke_former(&event, &former, plan.written.is_none());
            Counted { value: event, held }
        }))
    }

    /// Revokes the leases of the nodes that a change has replaced or deleted.
    fn revoke_former(&self, event: &Event, former: &[KeyValue], is_deletion: bool) {
        let context = &self.context;
        match &event.previous {
            Some(node) if node.is_directory && is_deletion => {
                let before = Tree::at(context, event.node.modified_index - 1);
                leases::revoke_below(before, node.path.clone());
            }
            Some(Node { expiration: Some(end), .. }) if leases::lasts_long(context, *end) => {
                let own = self.expiration.unwrap_or_default().lease;
                let unused = former.iter().map(|record| record.lease);
                for lease in unused.filter(|lease| *lease != 0 && *lease != own) {
                    revoke_after(context, lease, Duration::ZERO);
                }
            }
            _ => {}
        }
    }
}

/// Takes the transaction out of a plan, and notes the expiration in its node.
fn transaction(context: &Context, plan: &mut Plan, expiration: Expiration) -> TxnRequest {
    let (compare, success) = (std::mem::take(&mut plan.compare), std::mem::take(&mut plan.ops));
    let mut txn = TxnRequest { compare, success, failure: Vec::new() };
    if let Some(written) = &mut plan.written {
        written.stored.expiration = expiration.nanos;
        written.stored.ttl = expiration.ttl;
        txn.success.extend(written.ops(expiration.lease));
    } else if is_full(context, quota::txn_cost(&txn)) {
        // A deletion has to be possible then. Without its record, watchers take it for the end of a lease.
        txn.success.retain(|op| !matches!(op.request, Some(request_op::Request::RequestPut(_))));
    }
    txn
}

/// Reads the records that a transaction has replaced or deleted: those of one node.
async fn former_records(context: &Context, applied: &Applied) -> Result<Vec<KeyValue>, Status> {
    let mut reply = applied.reply.clone();
    if !reply.is_complete() {
        reply = applied.entry.read_records(context, None, reply, Account::unbounded()).await?;
    }
    let Reply::Txn(txn) = reply else { unreachable!("a transaction is answered by one") };
    let former = txn.responses.into_iter().flat_map(|(_, reply)| match reply {
        Reply::Put { prev } => prev.into_iter().collect(),
        Reply::DeleteRange { prev, .. } => prev,
        _ => Vec::new(),
    });
    former.map(|record| record_of(&record)).collect()
}

fn event(
    action: Action,
    written: Option<&Written>,
    former: &[KeyValue],
    revision: i64,
) -> Result<Option<Event>, Status> {
    let previous = former.first().map(Node::decode).transpose()?;
    let node = match written {
        Some(Written { path, is_directory, stored }) => Some(Node {
            modified_index: revision,
            ..stored.node(path.clone(), *is_directory, revision)
        }),
        None => previous.as_ref().map(|previous| previous.deleted_at(revision)),
    };
    let time = written.and_then(|written| written.stored.time());
    Ok(node.map(|node| Event { action, node, previous, time }))
}
