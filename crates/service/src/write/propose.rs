//! Proposes requests and waits until they are applied.

use bytes::Bytes;
use machine::{Author, Outcome, Pin, Refusal, Reply, RequestKind, UnreadReply};
use node::{Failure, Now};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader, TxnRequest, request_op};
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Account;
use rpc::fair_queue::{self, Cost};

use crate::admission::access::ReadRight;
use crate::admission::identity::author;
use crate::admission::rules::PutKeys;
use crate::admission::{Permit, Route, reserved};
use crate::audit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::trail::Proposal;

/// Bytes of an entry that cost as much as a small put.
const BYTES_PER_UNIT: usize = 4 << 10;
/// Operations of a transaction likewise.
const OPS_PER_UNIT: usize = 4;

/// Puts `request` into the log and waits until it is applied here. Returns the revision and the reply.
///
/// The request is encoded immediately, so the waiting future is small.
pub(crate) fn propose(
    context: &Context,
    permit: Option<&Permit<'_>>,
    request: InternalRaftRequest,
) -> impl Future<Output = Result<(i64, Reply), Status>> {
    let entry = Entry::new(context, permit, request);
    async move {
        let entry = entry?;
        let (revision, mut reply) = entry.apply(context, permit).await?;
        if !reply.is_complete() {
            let account = permit.map_or(&context.options.responses, Permit::responses).account();
            reply = Box::pin(entry.read_records(context, permit, reply, account)).await?;
        }
        Ok((revision, reply))
    }
}

/// Turns the error of reading a reply's records into one that says that the write was applied.
pub(crate) fn as_applied(mut status: Status) -> Status {
    if status == errors::NO_ANSWER_ROOM {
        errors::APPLIED_WITHOUT_ANSWER
    } else if status == Refusal::Compacted.into_status() {
        errors::APPLIED_THEN_COMPACTED
    } else {
        status.message =
            format!("the request was applied, but its response failed: {}", status.message).into();
        status
    }
}

/// Why a request has no outcome.
#[derive(Debug)]
pub(crate) enum NoOutcome {
    /// A limit has refused the request, which was never proposed.
    Refused(Status),
    /// After most failures the request may still be applied.
    Failed(Failure),
}

impl IntoStatus for NoOutcome {
    fn into_status(self) -> Status {
        match self {
            Self::Refused(status) => status,
            Self::Failed(failure) => failure.into_status(),
        }
    }
}

/// A request that is ready for the log.
#[derive(Debug)]
pub(crate) struct Entry {
    kind: RequestKind,
    /// The request ID, by which the outcome finds its caller.
    pub(crate) id: u64,
    /// The encoded `InternalRaftRequest`.
    pub(crate) data: Bytes,
    /// Whether a client of v3 reads keys of the v2 API with it.
    reads_v2: bool,
    /// Operations of its transaction.
    ops: u32,
    put_keys: PutKeys,
    /// Keeps the records of the reply readable.
    _pin: Option<Pin>,
}

impl Entry {
    /// Encodes a request in the name of the permit's user. Without a permit, the member makes the request itself.
    pub(crate) fn new(
        context: &Context,
        permit: Option<&Permit<'_>>,
        request: InternalRaftRequest,
    ) -> Result<Self, Status> {
        Self::with_id(context, permit, context.node.request_id(), request)
    }

    /// Like [`Self::new`], under a request ID of the caller's choice.
    pub(crate) fn with_id(
        context: &Context,
        permit: Option<&Permit<'_>>,
        id: u64,
        mut request: InternalRaftRequest,
    ) -> Result<Self, Status> {
        // The v2 API has checked its own users.
        let permit = permit.filter(|permit| permit.route != Route::V2);
        let guards_v2 = || permit.is_some() && reserved::is_guarded(context);
        if let Err(refusal) = reserved::check(&request)
            && guards_v2()
        {
            return Err(refusal);
        }
        let reads_v2 = request.txn.as_ref().is_some_and(reserved::is_read_by) && guards_v2();
        let (Author { username, revision }, refusal) = match author(context, permit) {
            // The check below cannot be made yet. Without a user, all members refuse the
            // transaction if authentication is enabled before they apply it.
            Ok(author)
                if request.txn.is_some()
                    && !author.username.is_empty()
                    && !context.reader().auth().is_enabled()
                    && is_before_3_7(context) =>
            {
                (Author::default(), None)
            }
            Ok(author) => (author, None),
            // As in etcd, a request that is too long is refused for that, and only then for its missing user.
            Err(status) if status == errors::USER_EMPTY => (Author::default(), Some(status)),
            Err(status) => return Err(status),
        };
        let username = String::from_utf8_lossy(&username).into_owned();
        request.header = Some(RequestHeader { id, username, auth_revision: revision });
        let bytes = request.encoded_len();
        if bytes > context.options.request_bytes_max {
            return Err(errors::REQUEST_TOO_LARGE);
        }
        if let Some(status) = refusal {
            return Err(status);
        }
        if let (Some(txn), Some(permit)) = (&request.txn, permit)
            && has_members_before_3_7(context)
        {
            // Where no client waits for the answer, these members leave out the ranges before they check permissions: a transaction with
            // a forbidden range would be executed there, and refused elsewhere.
            ReadRight::to_execute(context, permit, txn)?.confirm(context)?;
        }
        let put_keys = permit.map(|it| PutKeys::of(context, it, &request)).transpose()?;
        let put_keys = put_keys.unwrap_or_default();
        let ops = request.txn.as_ref().map_or(0, ops);
        let mut data = Vec::with_capacity(bytes);
        request.encode_raw(&mut data);
        let pin = context.reader().pin_for_reply(&request);
        Ok(Self { kind: kind(&request), id, data: data.into(), reads_v2, ops, put_keys, _pin: pin })
    }

    /// Waits until the entry is applied here. Returns the revision and the reply, which may lack records.
    pub(crate) async fn apply(
        &self,
        context: &Context,
        permit: Option<&Permit<'_>>,
    ) -> Result<(i64, Reply), Status> {
        let Outcome { revision, result, .. } =
            self.outcome(context, permit).await.map_err(IntoStatus::into_status)?;
        Ok((revision, result.map_err(IntoStatus::into_status)?))
    }

    /// Waits for the outcome, whose reply may lack records.
    ///
    /// A client's request waits for its turn in the log. The member's own requests, without a permit, do not.
    pub(crate) async fn outcome(
        &self,
        context: &Context,
        permit: Option<&Permit<'_>>,
    ) -> Result<Outcome, NoOutcome> {
        let in_flight = InFlight::new(context, self.kind);
        let _open = permit.and_then(|permit| permit.caller().remote().open_write());
        let units = match permit {
            Some(permit) => {
                match permit.take(context, &context.options.queues.log, self.cost()).await {
                    Ok(units) => {
                        // After the wait, or a full queue would all pass with the same usage.
                        if let Err(status) = self.put_keys.check_limits(context, permit) {
                            in_flight.end(Some(Failure::TooManyRequests));
                            return Err(NoOutcome::Refused(status));
                        }
                        permit.begin_proposal(self.id).map(|()| Some(units))
                    }
                    Err(fair_queue::Error::TooManyRequests) => Err(Failure::TooManyRequests),
                    Err(fair_queue::Error::TimedOut) => Err(Failure::TimedOut),
                }
            }
            None => Ok(None),
        };
        let proposed = match units {
            Ok(units) => {
                let data = self.data.clone();
                match (&context.audit, permit) {
                    (Some(_), Some(permit)) => {
                        permit.trail.propose(context, self.id, data, units).outcome().await
                    }
                    (Some(log), None) if audit::Log::records(self.kind) => {
                        Proposal::own(context, log, self.id, data).outcome().await
                    }
                    _ => context.node.propose(self.id, data, units).await,
                }
            }
            Err(failure) => Err(failure),
        };
        in_flight.end(proposed.as_ref().err().copied());
        proposed.map_err(NoOutcome::Failed)
    }

    fn cost(&self) -> Cost {
        let bytes = self.data.len();
        Cost { units: 1 + bytes / BYTES_PER_UNIT + self.ops as usize / OPS_PER_UNIT, bytes }
    }

    /// Prepares to read the records that the reply of the outcome lacks.
    pub(crate) async fn unread_reply(
        &self,
        context: &Context,
        permit: Option<&Permit<'_>>,
        reply: Reply,
    ) -> Result<UnreadReply, Status> {
        Ok(match permit.filter(|_| self.reads_v2) {
            Some(permit) => {
                Box::pin(reserved::reader(context, permit)).await?.unread_reply(&self.data, reply)
            }
            None => context.reader().unread_reply(&self.data, reply),
        })
    }

    /// Reads these records, for a request that the member has composed, and that asks for few.
    pub(crate) async fn read_records(
        &self,
        context: &Context,
        permit: Option<&Permit<'_>>,
        reply: Reply,
        mut account: Account,
    ) -> Result<Reply, Status> {
        let unread = self.unread_reply(context, permit, reply).await?;
        let is_resident = unread.is_resident();
        let mut read = move || unread.read(&mut |bytes| account.take(bytes));
        let read = if is_resident { read() } else { context.workers.short.run(read).await? };
        context.check_read(read).map_err(as_applied)
    }
}

/// Counts the operations of both branches, on all levels.
fn ops(txn: &TxnRequest) -> u32 {
    let counts = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(request_op::Request::RequestTxn(nested)) => 1 + ops(nested),
        _ => 1,
    });
    counts.sum()
}

/// Returns whether permissions of transactions have to be checked before they get into the log.
pub(crate) fn has_members_before_3_7(context: &Context) -> bool {
    context.reader().auth().is_enabled() && is_before_3_7(context)
}

/// Returns whether the cluster applies entries as etcd 3.6 and earlier releases do.
pub(crate) fn is_before_3_7(context: &Context) -> bool {
    context.cluster().cluster_version.is_none_or(|version| version.series() < (3, 7))
}

/// Times a request. If it is dropped before its end, it has failed: its caller has gone away.
struct InFlight<'a> {
    context: &'a Context,
    kind: RequestKind,
    started: Now,
    has_ended: bool,
}

impl<'a> InFlight<'a> {
    fn new(context: &'a Context, kind: RequestKind) -> Self {
        Self { context, kind, started: context.now(), has_ended: false }
    }

    fn end(mut self, failure: Option<Failure>) {
        self.has_ended = true;
        let stats = self.context.thread_stats();
        stats.proposed(self.kind, failure.is_none(), self.context.since(self.started));
        // As in etcd, requests that were never proposed do not count as failed proposals.
        if !matches!(
            failure,
            None | Some(Failure::TooManyRequests | Failure::Shedding(_) | Failure::Stopped)
        ) {
            stats.proposal_failed();
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            let stats = self.context.thread_stats();
            stats.proposed(self.kind, false, self.context.since(self.started));
            stats.proposal_failed();
        }
    }
}

/// Returns the kind of a client's request.
fn kind(request: &InternalRaftRequest) -> RequestKind {
    let kinds = [
        (request.put.is_some(), RequestKind::Put),
        (request.txn.is_some(), RequestKind::Txn),
        (request.delete_range.is_some(), RequestKind::DeleteRange),
        (request.lease_grant.is_some(), RequestKind::LeaseGrant),
        (request.lease_revoke.is_some(), RequestKind::LeaseRevoke),
        (request.compaction.is_some(), RequestKind::Compaction),
        (request.alarm.is_some(), RequestKind::Alarm),
        (request.downgrade_info_set.is_some(), RequestKind::DowngradeInfoSet),
        (request.authenticate.is_some(), RequestKind::Authenticate),
        (request.auth_enable.is_some(), RequestKind::AuthEnable),
        (request.auth_disable.is_some(), RequestKind::AuthDisable),
        (request.auth_user_add.is_some(), RequestKind::AuthUserAdd),
        (request.auth_user_delete.is_some(), RequestKind::AuthUserDelete),
        (request.auth_user_change_password.is_some(), RequestKind::AuthUserChangePassword),
        (request.auth_user_grant_role.is_some(), RequestKind::AuthUserGrantRole),
        (request.auth_user_revoke_role.is_some(), RequestKind::AuthUserRevokeRole),
        (request.auth_role_add.is_some(), RequestKind::AuthRoleAdd),
        (request.auth_role_delete.is_some(), RequestKind::AuthRoleDelete),
        (request.auth_role_grant_permission.is_some(), RequestKind::AuthRoleGrantPermission),
        (request.auth_role_revoke_permission.is_some(), RequestKind::AuthRoleRevokePermission),
    ];
    kinds.into_iter().find_map(|(is_it, kind)| is_it.then_some(kind)).unwrap_or(RequestKind::NoOp)
}
