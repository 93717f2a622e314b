//! The last slow calls and the last destructive ones, with their callers.
//!
//! Only destructive calls that have succeeded are kept, so a client without permissions cannot push one out.

use std::collections::VecDeque;

use bytes::Bytes;
use machine::Reply;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::DeleteRangeRequest;
use proto::quoratepb::NotedCall;
use rpc::api::method::Method;

use super::count;
use crate::activity::{beginning, micros};
use crate::admission::{Permit, Route};
use crate::context::Context;
use crate::redact;

const CALLS_MAX: usize = 256;
/// Kubernetes compacts every five minutes, which would push out everything else within a day.
const COMPACTIONS_MAX: usize = 3;
const TEXT_BYTES_MAX: usize = 512;
const DELETED_KEYS_MIN: i64 = 100;

fn push(ring: &mut VecDeque<NotedCall>, call: NotedCall) {
    ring.truncate(CALLS_MAX - 1);
    ring.push_front(call);
}

fn noted(context: &Context, permit: &Permit<'_>, text: &str) -> NotedCall {
    let shown = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    NotedCall {
        time_ms: context.unix_ms(),
        took_us: micros(context.since(permit.started)),
        client: permit.caller().remote().to_string(),
        user: count::user(context, permit.caller()),
        method: if let Route::Rpc(method) = permit.route { method.name() } else { "v2" }.to_owned(),
        text: [shown, if shown.len() < text.len() { "…" } else { "" }].concat(),
        ..NotedCall::default()
    }
}

pub(crate) fn slow(context: &Context, permit: &Permit<'_>, text: &str, first_key: &Bytes) {
    if !matches!(permit.route, Route::Rpc(method) if method.waits_for_clients() || method.is_inspection())
    {
        let first_key = beginning(first_key, TEXT_BYTES_MAX);
        let call = NotedCall { first_key, ..noted(context, permit, text) };
        push(&mut context.activity.member.noted.lock().slow, call);
    }
}

pub(crate) fn destructive(context: &Context, permit: &Permit<'_>, text: &str) {
    let call = noted(context, permit, text);
    let ring = &mut context.activity.member.noted.lock().destructive;
    push(ring, call);
    let mut compactions = 0..COMPACTIONS_MAX;
    ring.retain(|call| call.method != Method::Compact.name() || compactions.next().is_some());
}

/// Notes the request that `request` returns if it has deleted many keys.
#[inline]
pub(crate) fn applied(
    context: &Context,
    permit: &Permit<'_>,
    revision: i64,
    reply: &Reply,
    request: impl FnOnce() -> pb::InternalRaftRequest,
) {
    let deleted = deleted(reply);
    if deleted >= DELETED_KEYS_MIN {
        deletion(context, permit, revision, deleted.cast_unsigned(), &request());
    }
}

/// Counts the deleted keys of a reply.
fn deleted(reply: &Reply) -> i64 {
    match reply {
        Reply::DeleteRange { deleted, .. }
        | Reply::Unread { deleted, .. }
        | Reply::LeaseRevoke { deleted } => *deleted,
        Reply::Txn(txn) => txn.responses.iter().map(|(_, reply)| deleted(reply)).sum(),
        _ => 0,
    }
}

#[cold]
fn deletion(
    context: &Context,
    permit: &Permit<'_>,
    revision: i64,
    deleted: u64,
    request: &pb::InternalRaftRequest,
) {
    let range = request.delete_range.as_ref();
    let text = range.map(redact::delete_range).or_else(|| request.txn.as_ref().map(redact::txn));
    let text = text.or_else(|| Some(format!("lease {:016x}", request.lease_revoke.as_ref()?.id)));
    let is_short =
        |range: &&DeleteRangeRequest| range.key.len().max(range.range_end.len()) <= TEXT_BYTES_MAX;
    let ends = range
        .filter(is_short)
        .map(|range| [&range.key, &range.range_end].map(|end| beginning(end, TEXT_BYTES_MAX)));
    let [key, range_end] = ends.unwrap_or_default();
    let call = NotedCall {
        revision,
        deleted,
        key,
        range_end,
        ..noted(context, permit, &text.unwrap_or_default())
    };
    push(&mut context.activity.member.noted.lock().destructive, call);
}
