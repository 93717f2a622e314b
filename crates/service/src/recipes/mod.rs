//! The queue behind a lock or an election: each session has one key under `<name>/`, named after its lease, and the session
//! with the oldest key is the holder.
//!
//! Guarantees:
//! * [`acquire`] succeeds only if one linearizable read has found the session's key, with the create revision
//!   that the call knows, and no older one.
//! * A call that fails or is canceled removes the key that it has created and nothing else, also when it ends before the
//!   outcome of its transaction is known.
//! * A call that finds a key of its session in place, made by a call that may be ending just now, writes the key once more
//!   before it succeeds. The other call's removal compares the modification revision and then has no effect.
//!
//! A key can stay without a waiting call until its lease ends
//! * if this member stops before the removal is applied, or if the entry is applied between two attempts to learn its outcome;
//! * if the entry reaches the leader only after the request timeout, and after the attempt to learn its outcome;
//! * if this member is cut off, or a peer may be an etcd: see [`removal`];
//! * if authentication is enabled while a caller without a user waits, as in etcd;
//! * if the entry that creates it exceeds the quota: its outcome does not say who has created the key;
//! * if a call is canceled while it writes the key of another call once more. That one may hold it by now.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use machine::Reply;
use node::{Failure, Shedding};
use proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest, compare,
    range_request, request_op,
};
use proto::mvccpb::KeyValue;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use rpc::future::unless;

use self::removal::{Created, QueueGuard, Removals, remove_late};
use crate::admission::Permit;
use crate::admission::access::ReadRight;
use crate::admission::subscriber::{Permission, Subscriber};
use crate::context::Context;
use crate::into_status::IntoStatus as _;
use crate::records::record_of;
use crate::requests::{compare_revision, log_request, op, prefix_end, prefix_of, request_of};
use crate::watch::{self, Watches};
use crate::write::{Entry, NoOutcome, propose};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

pub(crate) mod election;
pub(crate) mod lock;
mod removal;

/// Seconds of a lease that is granted for callers that bring none.
const DEFAULT_TTL: i64 = 60;
/// Time between two attempts of a removal, or two checks whether a stall has ended.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What the locks and elections of one thread need beside the context.
#[derive(Debug)]
pub(crate) struct Recipes {
    watches: Rc<Watches>,
    removals: Removals,
}

impl Recipes {
    pub(crate) fn new(context: &Rc<Context>, watches: &Rc<Watches>) -> Self {
        Self { watches: Rc::clone(watches), removals: Removals::new(context) }
    }
}

/// The position of a session that is first in its queue.
#[derive(Debug)]
pub(crate) struct Acquired {
    /// The session's key, `<name>/<lease in hex>`.
    pub(crate) key: Bytes,
    /// Its create revision: the order in the queue.
    pub(crate) create_revision: i64,
    /// The lease that keeps it.
    pub(crate) lease: i64,
    /// The revision at which the session entered the queue.
    pub(crate) entered_at: i64,
    /// The revision at which it was found to be first.
    pub(crate) first_at: i64,
}

/// A session's key in a queue.
#[derive(Debug)]
struct QueuePosition {
    key: Bytes,
    create_revision: i64,
    lease: i64,
    entered_at: i64,
    /// Absent if another call of the session has created the key.
    guard: Option<QueueGuard>,
}

/// A caller's session that wants to be the first in the queue `name`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Session<'a> {
    pub(crate) context: &'a Rc<Context>,
    pub(crate) recipes: &'a Recipes,
    pub(crate) permit: &'a Permit<'a>,
    pub(crate) name: &'a Bytes,
    /// The lease that the session ends with, or 0: then it gets one.
    pub(crate) lease: i64,
}

/// Enters the session's queue and waits until the session is its first; `lost` is the error if its key disappears.
///
/// The key's value becomes `value`, if one is given.
pub(crate) async fn acquire(
    session: Session<'_>,
    value: Option<Bytes>,
    lost: Status,
) -> Result<Acquired, Status> {
    let Session { context, recipes, permit, name, lease } = session;
    // The wait may take longer than the caller's token is valid.
    let user = subscriber_of(context, permit, name).map_err(as_recipe_error)?;
    let (sender, entered) = oneshot::channel();
    let (delegated, call) = permit.delegate(context);
    let entering = enter(
        recipes.removals.clone(),
        delegated,
        name.clone(),
        lease,
        value.clone().unwrap_or_default(),
    );
    // A task of its own continues if the call is canceled, and drops the position when it is known.
    context.runtime.spawn(Box::pin(async move {
        let unused = sender.send(entering.await);
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::ForgottenKey)
            && let Err(Ok(QueuePosition { guard: Some(guard), .. })) = unused
        {
            return guard.release();
        }
        drop(unused);
    }));
    let entered = entered.await;
    call.release();
    let mut position = entered.unwrap_or(Err(errors::STOPPED))?;
    if let Some(guard) = &mut position.guard {
        guard.waits_in = Some(prefix_of(name));
    }
    let waited = wait_until_first(session, &user, &position).await;
    if lease != 0
        && waited == Err(as_recipe_error(errors::USER_EMPTY))
        && let Some(guard) = position.guard.take()
    {
        // Authentication was enabled. The client logs in, calls again, and keeps its position.
        guard.release();
    }
    let Some((mut first_at, own)) = waited? else { return Err(lost) };
    let QueuePosition { key, create_revision, lease, entered_at, guard } = position;
    if let Some(guard) = guard {
        guard.release();
    } else if own.version == 1 || value.as_ref().is_some_and(|value| *value != own.value) {
        let value = value.unwrap_or(own.value);
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let put = request_op::Request::RequestPut(put);
        let (revision, is_there) =
            if_created_at(context, permit, &key, create_revision, put).await?;
        if !is_there {
            return Err(lost);
        }
        first_at = revision;
    }
    Ok(Acquired { key, create_revision, lease, entered_at, first_at })
}

/// Identifies a caller who reads the queue `name`.
fn subscriber_of(
    context: &Context,
    permit: &Permit<'_>,
    name: &Bytes,
) -> Result<Subscriber, Status> {
    let prefix = prefix_of(name);
    Subscriber::new(context, permit, &prefix, &prefix_end(&prefix))
}

/// Puts the session's key into the queue unless it is there.
async fn enter(
    removals: Removals,
    permit: Permit<'static>,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<QueuePosition, Status> {
    let context = Rc::clone(&removals.context);
    let (lease, granted) = if lease == 0 {
        let (lease, guard) = grant_for_waiter(&removals, &permit).await?;
        (lease, Some(guard))
    } else {
        (lease, None)
    };
    let key = waiter_key(&name, lease);
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let txn = TxnRequest {
        compare: vec![compare_revision(&key, compare::TargetUnion::CreateRevision(0))],
        success: vec![op(request_op::Request::RequestPut(put))],
        failure: vec![op(request_op::Request::RequestRange(get))],
    };
    let entry = Entry::new(&context, Some(&permit), request_of(txn)).map_err(as_recipe_error)?;
    let outcome = match entry.outcome(&context, Some(&permit)).await {
        Ok(outcome) => outcome,
        Err(failure) => {
            // A lease of its own takes the key with it, and refuses a transaction that is applied later.
            if granted.is_none()
                && matches!(failure, NoOutcome::Failed(it) if it != Failure::Withdrawn)
            {
                removals.start(remove_late(Rc::clone(&context), entry.id, key));
            }
            return Err(as_recipe_error(failure.into_status()));
        }
    };
    let entered_at = outcome.revision;
    let former = match outcome.result.map_err(|refusal| as_recipe_error(refusal.into_status()))? {
        Reply::Txn(txn) if txn.succeeded => None,
        reply => {
            let read = entry
                .read_records(&context, Some(&permit), reply, permit.responses().account())
                .await;
            match read.map_err(as_recipe_error)? {
                Reply::Txn(txn) => first_record(txn.responses.into_iter().next())?,
                other => unreachable!("a transaction is answered by one, not {other:?}"),
            }
        }
    };
    let guard = match (&former, granted) {
        (_, Some(granted)) => Some(granted),
        (Some(_), None) => None,
        (None, None) => Some(QueueGuard::new(
            &removals,
            Created::Key { key: key.clone(), revision: entered_at },
        )),
    };
    let create_revision = former.map_or(entered_at, |kv| kv.create_revision);
    Ok(QueuePosition { key, create_revision, lease, entered_at, guard })
}

/// Grants a lease for a call that brings none; the guard revokes it, even if the grant's outcome is unknown.
async fn grant_for_waiter(
    removals: &Removals,
    permit: &Permit<'_>,
) -> Result<(i64, QueueGuard), Status> {
    let context = &removals.context;
    loop {
        let id = crate::lease::generate_id(context);
        let guard = QueueGuard::new(removals, Created::Lease(id));
        let grant = log_request!(lease_grant, LeaseGrantRequest { ttl: DEFAULT_TTL, id });
        match propose(context, Some(permit), grant).await {
            // That lease belongs to another client.
            Err(status) if status == errors::LEASE_EXISTS => guard.release(),
            granted => return granted.map(|_| (id, guard)).map_err(as_recipe_error),
        }
    }
}

/// Waits until no older key is in the queue. Returns the revision of the last read and the session's own record, or
/// `None` if the key with the position's create revision is gone.
async fn wait_until_first(
    session: Session<'_>,
    user: &Subscriber,
    position: &QueuePosition,
) -> Result<Option<(i64, KeyValue)>, Status> {
    let Session { context, recipes, permit, name, .. } = session;
    let prefix = prefix_of(name);
    let own = RangeRequest { key: position.key.clone(), ..RangeRequest::default() };
    let older = RangeRequest {
        range_end: prefix_end(&prefix),
        key: prefix,
        sort_order: range_request::SortOrder::Descend.into(),
        sort_target: range_request::SortTarget::Create.into(),
        max_create_revision: position.create_revision - 1,
        limit: 1,
        ..RangeRequest::default()
    };
    let ranges = [own, older].map(|range| op(request_op::Request::RequestRange(range)));
    loop {
        // The first events after a stall arrive while the member still refuses reads.
        let is_stalled = || context.status().shedding() == Some(Shedding::Stalled);
        context.status().until(|| !is_stalled() || context.node.has_ended()).await;
        context.read_index().await.map_err(as_recipe_error)?;
        let reader = context.reader().clone();
        let look = TxnRequest { success: ranges.to_vec(), ..TxnRequest::default() };
        let read = context.read_blocking(move || reader.txn(&look, &mut |_bytes| true)).await;
        if user.check(context).map_err(as_recipe_error)? != Permission::Held {
            user.permitted(context).await.map_err(as_recipe_error)?;
            // The session's lease may have expired meanwhile.
            continue;
        }
        let (revision, reply) = read.map_err(as_recipe_error)?;
        let mut found = reply.responses.into_iter();
        let own = first_record(found.next())?;
        #[cfg(feature = "planted-faults")]
        let own = planted_own_key(own, position);
        let older = first_record(found.next())?;
        let Some(own) = own.filter(|kv| kv.create_revision == position.create_revision) else {
            return Ok(None);
        };
        let Some(older) = older else { return Ok(Some((revision, own))) };
        permit.trail.waits();
        let deleted = watch::wait_for_delete(&recipes.watches, older.key, revision + 1);
        unless(deleted, user.lost(context)).await.map_err(as_recipe_error)??;
    }
}

/// Returns the session's own record, or what a planted fault takes for it.
#[cfg(feature = "planted-faults")]
fn planted_own_key(own: Option<KeyValue>, position: &QueuePosition) -> Option<KeyValue> {
    let is_taken = match &own {
        Some(own) => {
            own.create_revision != position.create_revision && is_planted(Planted::TurnWithLaterKey)
        }
        None => is_planted(Planted::TurnWithoutKey),
    };
    if !is_taken {
        return own;
    }
    // A second version is not written once more.
    let (create_revision, version) = (position.create_revision, 2);
    Some(KeyValue { create_revision, version, ..own.unwrap_or_default() })
}

/// Carries out `request` if `key` exists with this create revision; returns the revision and whether it did.
pub(crate) async fn if_created_at(
    context: &Context,
    permit: &Permit<'_>,
    key: &Bytes,
    create_revision: i64,
    request: request_op::Request,
) -> Result<(i64, bool), Status> {
    let key = checked_key(key.clone())?;
    let target = compare::TargetUnion::CreateRevision(create_revision);
    let txn = TxnRequest {
        compare: vec![compare_revision(&key, target)],
        success: vec![op(request)],
        failure: Vec::new(),
    };
    match propose_for_recipe(context, permit, request_of(txn)).await? {
        (revision, Reply::Txn(txn)) => Ok((revision, txn.succeeded)),
        (_, other) => unreachable!("a transaction is answered by one, not {other:?}"),
    }
}

/// Reads linearizably and returns the revision and the first key. Checks the rights of the permit's user, if there is one.
pub(crate) async fn first_of(
    context: &Context,
    permit: Option<&Permit<'_>>,
    request: RangeRequest,
) -> Result<(i64, Option<KeyValue>), Status> {
    context.read_index().await.map_err(as_recipe_error)?;
    let right = ReadRight::to_read(context, permit, &request.key, &request.range_end);
    let right = right.map_err(as_recipe_error)?;
    let reader = context.reader().clone();
    let read = context.read_blocking(move || reader.range(&request)).await;
    right.confirm(context).map_err(as_recipe_error)?;
    let (revision, reply) = read.map_err(as_recipe_error)?;
    Ok((revision, reply.kvs.first().map(record_of).transpose()?))
}

/// Proposes a request. Errors keep their text, but have the code Unknown, as in etcd.
pub(crate) async fn propose_for_recipe(
    context: &Context,
    permit: &Permit<'_>,
    request: InternalRaftRequest,
) -> Result<(i64, Reply), Status> {
    propose(context, Some(permit), request).await.map_err(as_recipe_error)
}

/// Names a session's key as etcd does: Go writes a negative number in hex with its sign.
fn waiter_key(name: &Bytes, lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let id = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, id.as_bytes()].concat().into()
}

fn as_recipe_error(status: Status) -> Status {
    Status { code: Code::Unknown, ..status }
}

/// An empty key is refused before it reaches the log.
pub(crate) fn checked_key(key: Bytes) -> Result<Bytes, Status> {
    if key.is_empty() { Err(as_recipe_error(errors::EMPTY_KEY)) } else { Ok(key) }
}

fn first_record(response: Option<(i64, Reply)>) -> Result<Option<KeyValue>, Status> {
    match response {
        Some((_, Reply::Range(range))) => range.kvs.first().map(record_of).transpose(),
        other => unreachable!("a range is answered by one, not {other:?}"),
    }
}
