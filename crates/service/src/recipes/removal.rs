//! Removes what a failed or canceled call has left in a queue.
//!
//! A removal can be applied any time later, when the session may already use its key at another member. A member of Quorate
//! writes the key once more before it succeeds, which disarms the removal. So a removal is repeated until it is applied.
//!
//! etcd does not write the key again. While a peer may be an etcd, a key is therefore removed only when etcd would remove it:
//! by one attempt, for a call that was waiting. Unlike that of etcd, the attempt spares a key that has become the first.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use machine::{AuthRefusal, Outcome, Refusal, Reply};
use node::Shedding;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::{
    Compare, InternalRaftRequest, LeaseRevokeRequest, RangeRequest, TxnRequest, request_op,
};

use super::RETRY_PAUSE;
use crate::context::Context;
use crate::requests::{compare_revision, delete, log_request, op, prefix_end, request_of};
use crate::write::Entry;

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// Removals of one serving thread that may wait for their outcome. Further keys stay until their leases end.
const REMOVALS_MAX: usize = 4096;

/// Starts the removals of one thread.
#[derive(Debug, Clone)]
pub(super) struct Removals {
    pub(super) context: Rc<Context>,
    /// How many have not ended.
    in_progress: Rc<Cell<usize>>,
}

/// What a call has created.
#[derive(Debug)]
pub(super) enum Created {
    /// A lease that the caller does not know, with its key.
    Lease(i64),
    /// A key of the caller's lease.
    Key { key: Bytes, revision: i64 },
}

/// Removes what a call has created, unless the call succeeds.
#[derive(Debug)]
pub(super) struct QueueGuard {
    removals: Removals,
    created: Option<Created>,
    /// The prefix of the queue, once the call waits in it.
    pub(super) waits_in: Option<Bytes>,
}

impl QueueGuard {
    pub(super) fn new(removals: &Removals, created: Created) -> Self {
        Self { removals: removals.clone(), created: Some(created), waits_in: None }
    }

    /// Keeps what the call has created.
    pub(super) fn release(mut self) {
        self.created = None;
    }
}

impl Drop for QueueGuard {
    fn drop(&mut self) {
        if let Some(created) = self.created.take() {
            let context = Rc::clone(&self.removals.context);
            self.removals.start(remove(context, created, self.waits_in.take()));
        }
    }
}

impl Removals {
    pub(super) fn new(context: &Rc<Context>) -> Self {
        Self { context: Rc::clone(context), in_progress: Rc::default() }
    }

    /// Runs a removal after the end of its call.
    pub(super) fn start(&self, removal: impl Future<Output = ()> + 'static) {
        if self.in_progress.get() == REMOVALS_MAX {
            tracing::warn!(
                "too many waiters' keys are to be removed: one stays until its lease ends"
            );
            return;
        }
        let in_progress = Rc::clone(&self.in_progress);
        in_progress.update(|count| count + 1);
        self.context.runtime.spawn(Box::pin(async move {
            removal.await;
            in_progress.update(|count| count - 1);
        }));
    }
}

/// Removes the key that request `id` has created or is still going to create.
///
/// Asks with a read of the key that goes through the log under the same request ID: the answer is the outcome of whichever
/// of the two is applied first. The request has been lost or has timed out by now, so it rarely comes second.
pub(super) async fn remove_late(context: Rc<Context>, id: u64, key: Bytes) {
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let txn = TxnRequest {
        success: vec![op(request_op::Request::RequestRange(get))],
        ..TxnRequest::default()
    };
    let Some(Outcome { revision, result, .. }) =
        outcome_of_all(&context, id, request_of(txn)).await
    else {
        return;
    };
    let has_put = matches!(&result, Ok(Reply::Txn(txn))
        if matches!(txn.responses.first(), Some((_, Reply::Put { .. }))));
    if has_put {
        remove(context, Created::Key { key, revision }, None).await;
    }
}

async fn remove(context: Rc<Context>, created: Created, waited_in: Option<Bytes>) {
    let request = match created {
        Created::Lease(id) => log_request!(lease_revoke, LeaseRevokeRequest { id }),
        Created::Key { key, revision } if may_have_etcd_peer(&context) => {
            let Some(prefix) = waited_in else { return };
            let mut txn = deletion(&key, revision);
            let is_first = Compare {
                result: CompareResult::Greater.into(),
                range_end: prefix_end(&prefix),
                ..compare_revision(&prefix, TargetUnion::CreateRevision(revision - 1))
            };
            let unless_first =
                TxnRequest { compare: vec![is_first], success: Vec::new(), failure: txn.success };
            txn.success = vec![op(request_op::Request::RequestTxn(unless_first))];
            request_of(txn)
        }
        Created::Key { key, revision } => request_of(deletion(&key, revision)),
    };
    outcome_of_all(&context, context.node.request_id(), request).await;
}

/// Proposes a request until one of the copies has an outcome; `None` if it may not be repeated. The member makes these
/// requests itself: it removes only what a caller was allowed to create, and the caller's user may be gone.
async fn outcome_of_all(
    context: &Context,
    id: u64,
    request: InternalRaftRequest,
) -> Option<Outcome> {
    let removed_members = context.cluster().removed().len();
    while !context.node.has_ended() {
        // Encoded each time, since authentication or its revision may have changed.
        let entry = Entry::with_id(context, None, id, request.clone()).ok()?;
        match entry.outcome(context, None).await {
            Ok(Outcome {
                result: Err(Refusal::Auth(AuthRefusal::RevisionOld | AuthRefusal::UserEmpty)),
                ..
            }) => {}
            Ok(outcome) => return Some(outcome),
            Err(_failure) if !may_repeat(context) => break,
            Err(_failure) if context.status().shedding().is_some() => {
                // A member that has come and gone during the stall may have been an etcd that granted the lock.
                if !outlast_stall(context).await
                    || context.cluster().removed().len() != removed_members
                {
                    break;
                }
            }
            Err(_failure) => context.sleep(RETRY_PAUSE).await,
        }
    }
    None
}

/// Waits until a stalled member has caught up, and so knows who has joined meanwhile. Returns whether a removal may then be
/// repeated. The session may renew its lease throughout the stall, so its key would block the queue for ever.
async fn outlast_stall(context: &Context) -> bool {
    while !context.node.has_ended() && may_repeat(context) {
        if context.status().shedding().is_none() && context.read_index().await.is_ok() {
            return may_repeat(context);
        }
        context.sleep(RETRY_PAUSE).await;
    }
    false
}

/// A member that is cut off would not learn that an etcd has joined.
fn may_repeat(context: &Context) -> bool {
    context.status().health().impairment != Some(Shedding::CutOff) && !may_have_etcd_peer(context)
}

fn may_have_etcd_peer(context: &Context) -> bool {
    context.peers.may_include_etcd(context.status().member(), &context.cluster())
}

/// Deletes `key` if nothing has written it since it was created at `revision`.
fn deletion(key: &Bytes, revision: i64) -> TxnRequest {
    let compare = vec![compare_revision(key, TargetUnion::ModRevision(revision))];
    #[cfg(feature = "planted-faults")]
    let compare = if is_planted(Planted::RemovalOfAnyKey) { Vec::new() } else { compare };
    let success = vec![delete(key.clone(), Bytes::new(), false)];
    TxnRequest { compare, success, failure: Vec::new() }
}
