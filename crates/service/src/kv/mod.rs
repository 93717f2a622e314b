//! The KV service (`etcd-api.md`).

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use machine::{RangeReply, Reply, UnreadReply, is_read_only, quota};
use node::Now;
use prost::Message as _;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest,
    TxnRequest, request_op,
};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::budget::{Budget, FREE_BYTES, Reservation};

use crate::admission::access::ReadRight;
use crate::admission::{Permit, reserved, unavailable, validate};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::recording::noted;
use crate::redact;
use crate::requests::{log_request, op, request_of};
use crate::response::encode::{self, Encode as _};
use crate::slow_log::{self, Content, SlowApply};
use crate::write::{
    Entry, as_applied, check_quota, check_space, has_members_before_3_7, is_before_3_7, propose,
};

#[cfg(feature = "planted-faults")]
use crate::fault_injection;

mod large_response;
pub(crate) mod range_stream;

/// How often a caller checks that waits for a physical compaction.
const COMPACTION_POLL: Duration = Duration::from_millis(5);

/// Serves a client's range.
pub(crate) async fn range(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: RangeRequest,
) -> Result<Payload, Status> {
    validate::range(&request)?;
    if !unavailable::serves_all(context) {
        let class = unavailable::class_of_get(&request);
        Box::pin(unavailable::check(context, class, permit.caller())).await?;
    }
    let (answer, took) = timed_range(context, Some(permit), &request, permit.started).await;
    slow_log::log_call_of(context, permit, took, || {
        let answer = answer.as_ref().ok();
        Content::of_range(&request, answer.map(|ranged| ranged.count_and_size()))
    });
    answer.map(|ranged| ranged.payload)
}

/// Serves a range for the member itself.
pub(crate) async fn own_range(
    context: &Rc<Context>,
    request: RangeRequest,
) -> Result<Payload, Status> {
    validate::range(&request)?;
    let (answer, _took) = timed_range(context, None, &request, context.now()).await;
    answer.map(|ranged| ranged.payload)
}

async fn timed_range(
    context: &Rc<Context>,
    permit: Option<&Permit<'_>>,
    request: &RangeRequest,
    started: Now,
) -> (Result<Ranged, Status>, Duration) {
    let mut reading = started;
    if !request.serializable && !context.status().reads_are_local() {
        if let Err(status) = context.read_index().await {
            let took = context.since(started);
            context.thread_stats().unread_range(took);
            return (Err(status), took);
        }
        reading = context.now();
    }
    let answer = match ReadRight::to_read(context, permit, &request.key, &request.range_end) {
        Ok(right) => match permit {
            Some(permit)
                if reserved::overlaps(&request.key, &request.range_end)
                    && reserved::is_guarded(context) =>
            {
                Box::pin(read_with_v2(context, permit, right, request)).await
            }
            _ => {
                let answer = read_range(context, request, permit).await;
                right.confirm(context).and(answer)
            }
        },
        Err(refused) => Err(refused),
    };
    let ended = context.now().0;
    let took = ended.saturating_sub(started.0);
    let reading = ended.saturating_sub(reading.0);
    context.thread_stats().ranged(answer.is_ok(), took, reading);
    if took > context.options.slow_apply {
        log_slow_range(context, request, &answer, took);
    }
    (answer, took)
}

#[cold]
fn log_slow_range(
    context: &Context,
    request: &RangeRequest,
    answer: &Result<Ranged, Status>,
    took: Duration,
) {
    let response = answer.as_ref().map_or_else(
        |_refused| String::new(),
        |ranged| {
            let size = slow_log::response_size(
                ranged.payload.message_len(),
                &context.header(ranged.revision),
            );
            format!("range_response_count:{} size:{size}", ranged.kvs)
        },
    );
    log_slow_read(
        context,
        took,
        "read-only range ",
        &redact::range(request),
        &response,
        answer.as_ref().err(),
    );
}

/// Logs and counts a slow read.
fn log_slow_read(
    context: &Context,
    took: Duration,
    prefix: &str,
    request: &str,
    response: &str,
    status: Option<&Status>,
) {
    context.thread_stats().slow_apply();
    let error =
        status.map(|status| status.message.strip_prefix("etcdserver: ").unwrap_or(&status.message));
    let expected = context.options.slow_apply;
    SlowApply { took, expected, prefix, request, response, error }.log();
}

async fn read_range(
    context: &Rc<Context>,
    request: &RangeRequest,
    permit: Option<&Permit<'_>>,
) -> Result<Ranged, Status> {
    let budget = permit.map_or(&context.options.responses, Permit::responses);
    if let Some(found) = context.reader().range_resident(request) {
        let (revision, reply) = found.map_err(IntoStatus::into_status)?;
        if let Some(ranged) = resident(context, revision, reply, budget) {
            return Ok(ranged);
        }
    } else if request.range_end.is_empty() {
        let (revision, reply) = context.check_read(context.disk_gets.get(request).await?)?;
        if let Some(ranged) = resident(context, revision, reply, budget) {
            return Ok(ranged);
        }
    }
    Box::pin(large_response::range(context, context.reader(), request, permit)).await
}

/// Reads a range that includes keys of the v2 API, as far as the client may see them.
async fn read_with_v2(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    mut right: ReadRight,
    request: &RangeRequest,
) -> Result<Ranged, Status> {
    let reader = right.reader_of_v2(context, permit).await?;
    let answer = large_response::range(context, &reader, request, Some(permit)).await;
    right.confirm(context).and(answer)
}

/// Encodes a response from memory, or returns `None` if it is large and there is no memory to hold it.
fn resident(
    context: &Context,
    revision: i64,
    reply: RangeReply,
    budget: &Budget,
) -> Option<Ranged> {
    let len = reply.len(&context.header(revision));
    if len <= FREE_BYTES {
        return Some(ranged(context, revision, reply, None));
    }
    let held = budget.try_reserve(len)?;
    Some(ranged(context, revision, reply, Some(held)))
}

pub(crate) fn ranged(
    context: &Context,
    revision: i64,
    reply: RangeReply,
    held: Option<Reservation>,
) -> Ranged {
    let (kvs, count) = (reply.kvs.len(), reply.count);
    Ranged { payload: encode::range(&context.header(revision), reply, held), revision, kvs, count }
}

pub(crate) async fn put(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: PutRequest,
) -> Result<Payload, Status> {
    let cost = quota::put_cost(&request);
    // A suspension is what ends a shortage of memory that a tenant causes.
    if request.key.starts_with(machine::rules::SUSPENSION_PREFIX) {
        Box::pin(check_quota(context, Some(permit), cost)).await?;
    } else {
        check_space(context, Some(permit), cost).await?;
    }
    validate::put(&request)?;
    propose_call(context, permit, log_request!(put, request)).await
}

/// Proposes a client's request and encodes the response. Logs the call if it was slow.
fn propose_call(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: InternalRaftRequest,
) -> impl Future<Output = Result<Payload, Status>> {
    // Encoded immediately, so that the waiting future is small.
    let entry = Entry::new(context, Some(permit), request);
    async move {
        let entry = entry?;
        let applied = entry.apply(context, Some(permit)).await;
        let answer = match &applied {
            Ok((revision, reply)) => {
                let request =
                    || InternalRaftRequest::decode(entry.data.clone()).unwrap_or_default();
                noted::applied(context, permit, *revision, reply, request);
                if reply.is_complete() {
                    Ok(encode::reply(&context.header(*revision), reply))
                } else {
                    Box::pin(async {
                        let unread =
                            entry.unread_reply(context, Some(permit), reply.clone()).await?;
                        with_records(context, permit, *revision, unread).await
                    })
                    .await
                }
            }
            Err(status) => Err(status.clone()),
        };
        slow_log::log_call(context, permit, || {
            let len = answer.as_ref().map_or(0, |payload| payload.message_len());
            Content::of_entry(&entry.data, applied.as_ref().ok().map(|(_, reply)| reply), len)
        });
        answer
    }
}

/// Encodes the response to a write that was applied, and whose reply lacks records.
async fn with_records(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    revision: i64,
    unread: UnreadReply,
) -> Result<Payload, Status> {
    let (is_resident, account) = (unread.is_resident(), permit.responses().account());
    let read = move || (large_response::read_short(&unread, account), unread);
    let (short, unread) =
        if is_resident { read() } else { context.workers.short.run(read).await? };
    if let Some((reply, held)) = context.check_read(short).map_err(as_applied)? {
        return Ok(encode::reply(&context.header(revision), &reply).holding(held));
    }
    let (reply, pagers) = (unread.reply(), unread.pagers());
    let paged = large_response::respond(context, Some(permit), revision, reply, pagers);
    Ok(paged.await.map_err(as_applied)?.0)
}

pub(crate) async fn delete_range(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: DeleteRangeRequest,
) -> Result<Payload, Status> {
    validate::delete_range(&request)?;
    if reserved::is_wide(&request) {
        return Box::pin(delete_wide(context, permit, request)).await;
    }
    propose_call(context, permit, log_request!(delete_range, request)).await
}

/// Deletes the parts around the reserved keys at once; the response is that of a single deletion.
async fn delete_wide(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    whole: DeleteRangeRequest,
) -> Result<Payload, Status> {
    if context.reader().rules_version() == 0 {
        // The first rule may have been set through another member.
        context.read_index().await?;
    }
    let spared = reserved::spared(context);
    let parts = reserved::split_delete(&whole, spared);
    if parts.len() == 1 {
        return propose_call(context, permit, log_request!(delete_range, whole)).await;
    }
    let success =
        parts.into_iter().map(|part| op(request_op::Request::RequestDeleteRange(part))).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let entry = Entry::new(context, Some(permit), request_of(txn))?;
    let (revision, reply) = entry.apply(context, Some(permit)).await?;
    let logged = || log_request!(delete_range, whole.clone());
    noted::applied(context, permit, revision, &reply, logged);
    let Reply::Txn(txn) = reply else {
        unreachable!("a transaction is answered by one, not {reply:?}")
    };
    let (mut deleted, mut before) = (0, None);
    for (_, reply) in txn.responses {
        match reply {
            Reply::DeleteRange { deleted: count, .. } => deleted += count,
            Reply::Unread { at, deleted: count } => {
                before.get_or_insert(at);
                deleted += count;
            }
            _ => unreachable!("the transaction has only deletions"),
        }
    }
    let Some(at) = before else {
        let reply = Reply::DeleteRange { deleted, prev: Vec::new() };
        return Ok(encode::reply(&context.header(revision), &reply));
    };
    let reader = context.reader().hiding(spared);
    let unread = reader.unread_deletion(whole, Reply::Unread { at, deleted });
    with_records(context, permit, revision, unread).await
}

pub(crate) async fn txn(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: TxnRequest,
) -> Result<Payload, Status> {
    permit.trail.txn(&request);
    check_space(context, Some(permit), quota::txn_cost(&request)).await?;
    validate::txn(&request, context.options.txn_ops_max)?;
    if !is_read_only(&request) {
        let is_allowed = || ReadRight::to_execute(context, permit, &request)?.confirm(context);
        if has_members_before_3_7(context) && is_allowed().is_err() {
            // The permission may have been granted through another member, and not have been applied here yet.
            context.read_index().await?;
        }
        if reserved::is_compared_by(&request) && reserved::is_guarded(context) {
            Box::pin(check_compares_of_v2(context, permit)).await?;
        }
        if reads_at_revision(&request) && is_before_3_7(context) {
            Box::pin(check_ranges(context, permit, &request)).await?;
        }
        let request = request_of(request);
        return propose_call(context, permit, request).await;
    }
    let request = Arc::new(request);
    let started = context.now();
    let answer = read_only_txn(context, permit, &request).await;
    let took = context.since(started);
    context.thread_stats().read_only_txn(answer.is_ok(), took);
    if took > context.options.slow_apply {
        let response = answer.as_ref().map_or_else(
            |_refused| String::new(),
            |answer| {
                let header = context.header(answer.revision);
                let size = slow_log::response_size(answer.payload.message_len(), &header);
                slow_log::txn_response(&answer.records, size)
            },
        );
        let status = answer.as_ref().err();
        log_slow_read(context, took, "read-only txn ", &redact::txn(&request), &response, status);
    }
    let succeeded = answer.as_ref().ok().map(|answer| answer.succeeded);
    let answer = answer.map(|answer| answer.payload);
    slow_log::log_call(context, permit, || {
        let len = answer.as_ref().map_or(0, Payload::message_len);
        Content::of_txn(&request, succeeded, len)
    });
    answer
}

fn reads_at_revision(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| {
        matches!(&op.request, Some(request_op::Request::RequestRange(range)) if range.revision != 0)
    })
}

/// Refuses a transaction that writes, and reads at a compacted or a future revision, before it gets into the log. etcd 3.5
/// and 3.6 ignore the ranges of an entry that another member has proposed, so all members would apply its writes, although
/// the client is told that it has failed.
async fn check_ranges(
    context: &Context,
    permit: &Permit<'_>,
    request: &TxnRequest,
) -> Result<(), Status> {
    context.read_index().await?;
    // The result shows whether the compares hold.
    let right = ReadRight::to_execute(context, permit, request)?;
    let (reader, request) = (context.reader().clone(), request.clone());
    let checked =
        context.read_blocking_for(permit.client(), move || reader.check_ranges(&request)).await;
    right.confirm(context).and(checked)
}

/// Refuses a transaction that writes and compares hidden keys. All members evaluate its compares alike, so its effect would
/// reveal them.
async fn check_compares_of_v2(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    context.read_index().await?;
    if reserved::is_hidden(context, permit).await? { Err(errors::RESERVED_KEY) } else { Ok(()) }
}

async fn read_only_txn(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: &Arc<TxnRequest>,
) -> Result<ReadTxn, Status> {
    if !is_serializable(request) {
        context.read_index().await?;
    }
    let mut right = ReadRight::to_execute(context, permit, request)?;
    let reader = if (reserved::is_read_by(request) || reserved::is_compared_by(request))
        && reserved::is_guarded(context)
    {
        Box::pin(right.reader_of_v2(context, permit)).await.map(Cow::into_owned)?
    } else {
        context.reader().clone()
    };
    let (request, account) = (Arc::clone(request), permit.responses().account());
    let read = move || {
        let (revision, unread) = reader.begin_txn(&request)?;
        Ok((revision, large_response::read_short(&unread, account)?, unread))
    };
    let answer = async {
        let (revision, short, unread) = context.read_blocking_for(permit.client(), read).await?;
        let succeeded = matches!(unread.reply(), Reply::Txn(txn) if txn.succeeded);
        let (payload, records) = if let Some((reply, held)) = short {
            let payload = encode::reply(&context.header(revision), &reply).holding(held);
            (payload, slow_log::range_counts(&reply))
        } else {
            let (reply, pagers) = (unread.reply(), unread.pagers());
            let paged = large_response::respond(context, Some(permit), revision, reply, pagers);
            let (payload, measures) = Box::pin(paged).await?;
            (payload, measures.iter().map(|measure| measure.records).collect())
        };
        Ok(ReadTxn { payload, revision, succeeded, records })
    };
    let answer = answer.await;
    right.confirm(context).and(answer)
}

pub(crate) async fn compact(
    context: &Context,
    permit: &Permit<'_>,
    request: CompactionRequest,
) -> Result<Payload, Status> {
    let physical = request.physical.then_some(request.revision);
    let applied = propose(context, Some(permit), log_request!(compaction, request)).await?;
    let payload = encode::applied(context, applied);
    if let Some(revision) = physical {
        wait_for_compaction(context, revision).await?;
    }
    Ok(payload)
}

/// The response to a read-only transaction, and what a log line about it needs.
#[derive(Debug)]
struct ReadTxn {
    payload: Payload,
    revision: i64,
    succeeded: bool,
    /// For each range, the keys in its response.
    records: Vec<usize>,
}

/// The response to a range, and what a log line about it needs.
#[derive(Debug)]
pub(crate) struct Ranged {
    pub(crate) payload: Payload,
    pub(crate) revision: i64,
    /// Keys in the answer.
    pub(crate) kvs: usize,
    /// Keys in the range.
    pub(crate) count: i64,
}

impl Ranged {
    fn count_and_size(&self) -> (i64, usize) {
        (self.count, self.payload.message_len())
    }
}

/// Returns whether a read-only transaction may be answered from local state: when it has ranges, and all of them may. One
/// that only compares has nothing that says so.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    #[cfg(feature = "planted-faults")]
    if fault_injection::is_planted(fault_injection::Planted::LocalCompares) {
        return ops.peek().is_none();
    }
    ops.peek().is_some()
        && ops.all(|op| match &op.request {
            Some(request_op::Request::RequestRange(range)) => range.serializable,
            _ => false,
        })
}

/// Waits until the physical pass of the compaction at `revision` is durable here.
async fn wait_for_compaction(context: &Context, revision: i64) -> Result<(), Status> {
    while context.reader().finished_compaction() < revision {
        if context.node.has_ended() {
            return Err(errors::STOPPED);
        }
        context.sleep(COMPACTION_POLL).await;
    }
    Ok(())
}
