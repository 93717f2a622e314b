//! `RangeStream`: a range in chunks at one revision (`docs/etcd/grpc-api.md` §4.2).
//!
//! Chunks in key order are separate ranges, each starting after the last one; a range in another order is sorted once and read in pages.
//!
//! Each of those ranges is a new read, so a compaction between two chunks ends the stream with
//! `Compacted`. etcd does the same, and its tests demand it.

use std::borrow::Cow;
use std::rc::Rc;

use machine::{Page, RangePager, RangeReply, Reader};
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::payload::{Payload, field_len, put_field};
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, ResponseStream};
use rpc::budget::{Budget, FREE_BYTES, Reservation};

use crate::admission::access::ReadRight;
use crate::admission::{Permit, reserved, validate};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::kv::encode;
use crate::kv::large_range::{PageReader, open_pager, wait_for_page};

/// How often a chunk is in memory until it is sent: as records, as `RangeResponse`, and wrapped.
const COPIES: usize = 3;
/// Keys of the first chunk.
const FIRST_CHUNK_KEYS: i64 = 10;

pub(crate) async fn stream(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    request: RangeRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    validate::range_stream(&request)?;
    if !request.serializable {
        context.read_index().await?;
    }
    let mut right = ReadRight::to_read(context, Some(permit), &request.key, &request.range_end)?;
    let reader =
        if reserved::overlaps(&request.key, &request.range_end) && reserved::is_guarded(context) {
            right.reader_of_v2(context, permit).await?
        } else {
            Cow::Borrowed(context.reader())
        };
    if !request.count_only && !RangePager::can_page(&request) {
        return stream_sorted(context, &reader, &request, permit, right, out).await;
    }
    let mut chunks = Chunks::new(request, context.options.request_bytes_max);
    loop {
        let (revision, reply, held) = read_chunk(context, &reader, &chunks, permit).await?;
        right.confirm(context)?;
        let header_revision = chunks.pin(revision);
        match chunks.take(reply) {
            Chunk::Middle(reply) => send(out, encode::range_part(&reply), held).await?,
            Chunk::Last(reply) => {
                let header = context.header(header_revision);
                return send(out, encode::range(&header, reply, None), held).await;
            }
        }
        wait_for_page(context, permit).await;
    }
}

/// Streams in the order of a target other than the key, as `Range` would answer.
///
/// etcd sorts each chunk by itself and continues after the last key in that order, and so repeats and loses keys from the second
/// chunk on. That is not copied.
async fn stream_sorted(
    context: &Rc<Context>,
    reader: &Reader,
    request: &RangeRequest,
    permit: &Permit<'_>,
    right: ReadRight,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let (pager, mut account) = open_pager(context, reader, request, Some(permit)).await?;
    account.shrink_to(pager.bytes_held());
    let _pager_held = account.close();
    let header_revision = pager.header_revision();
    let mut pages = PageReader::new(pager, context, Some(permit));
    loop {
        let Page { kvs, end } = pages.next().await?;
        let bytes = COPIES * kvs.iter().map(|record| record.len()).sum::<usize>();
        let held = hold_chunk(context, permit.responses(), bytes).await?;
        right.confirm(context)?;
        let (more, count) = end.unwrap_or_default();
        let reply = RangeReply { kvs, more, count };
        if end.is_some() {
            let header = context.header(header_revision);
            return send(out, encode::range(&header, reply, None), held).await;
        }
        send(out, encode::range_part(&reply), held).await?;
    }
}

/// Reads the next chunk; also returns the memory reserved for it.
async fn read_chunk(
    context: &Rc<Context>,
    reader: &Reader,
    chunks: &Chunks,
    permit: &Permit<'_>,
) -> Result<(i64, RangeReply, Option<Reservation>), Status> {
    let (request, budget) = (chunks.next_request(), permit.responses());
    if let Some(resident) = reader.range_resident(&request) {
        let (revision, reply) = resident.map_err(IntoStatus::into_status)?;
        let bytes = COPIES * reply.kvs.iter().map(|record| record.len()).sum::<usize>();
        return Ok((revision, reply, hold_chunk(context, budget, bytes).await?));
    }
    let reader = reader.clone();
    let mut account = budget.account();
    context
        .read_blocking_for(permit.client(), move || {
            let mut take = |bytes: usize| account.take(COPIES * bytes);
            let (revision, reply) = reader.range_within(&request, &mut take)?;
            Ok((revision, reply, account.close()))
        })
        .await
}

/// Reserves memory for a chunk of `bytes`.
async fn hold_chunk(
    context: &Context,
    budget: &Budget,
    bytes: usize,
) -> Result<Option<Reservation>, Status> {
    if bytes <= FREE_BYTES {
        return Ok(None);
    }
    context.reserve_response(budget, bytes).await.map(Some)
}

/// Wraps an encoded `RangeResponse` into a `RangeStreamResponse` and sends it.
async fn send(
    out: &mut impl ResponseStream,
    range: Payload,
    held: Option<Reservation>,
) -> Result<(), Status> {
    let range = range.into_message().await?;
    let payload = Payload::build(field_len(1, range.len()), |buffer| {
        put_field(1, range.len(), buffer);
        buffer.extend_from_slice(&range);
    });
    out.send(payload.holding(held)).await.map_err(|Disconnected| errors::CANCELED)
}

enum Chunk {
    /// Keys only: more chunks follow.
    Middle(RangeReply),
    /// With `more` and `count` of the whole range.
    Last(RangeReply),
}

/// The state between chunks.
#[derive(Debug)]
struct Chunks {
    /// The request for what is left; `limit` 0 means all.
    request: RangeRequest,
    /// Keys still wanted, `None` for all.
    wanted: Option<i64>,
    /// Keys of the next chunk, `None` for all in one: what etcd makes of a negative limit.
    chunk_keys: Option<i64>,
    chunk_bytes_aim: usize,
    /// Store revision that the first chunk saw: the header's.
    header_revision: Option<i64>,
    /// Keys in the whole range, which the first chunk counted.
    count: Option<i64>,
}

impl Chunks {
    fn new(request: RangeRequest, chunk_bytes_aim: usize) -> Self {
        let wanted = (request.limit > 0).then_some(request.limit);
        let chunk_keys = (request.limit >= 0).then_some(FIRST_CHUNK_KEYS);
        Self { request, wanted, chunk_keys, chunk_bytes_aim, header_revision: None, count: None }
    }

    fn next_request(&self) -> RangeRequest {
        // 0 is no limit.
        let chunk_keys = self.chunk_keys.unwrap_or(0);
        let limit = self.wanted.map_or(chunk_keys, |wanted| wanted.min(chunk_keys));
        RangeRequest { limit, ..self.request.clone() }
    }

    /// Fixes the revision for all later chunks; returns the header's.
    fn pin(&mut self, revision: i64) -> i64 {
        if self.request.revision <= 0 {
            self.request.revision = revision;
        }
        *self.header_revision.get_or_insert(revision)
    }

    fn take(&mut self, reply: RangeReply) -> Chunk {
        let count = *self.count.get_or_insert(reply.count);
        if let Some(wanted) = &mut self.wanted {
            *wanted -= i64::try_from(reply.kvs.len()).expect("a chunk's length fits");
        }
        let is_last = !reply.more || self.wanted == Some(0) || self.request.count_only;
        if is_last {
            return Chunk::Last(RangeReply { count, ..reply });
        }
        self.resume_after(&reply);
        Chunk::Middle(reply)
    }

    fn resume_after(&mut self, reply: &RangeReply) {
        let last = reply.kvs.last().expect("more keys follow at least one");
        let last = proto::mvccpb::KeyValue::decode(last.clone())
            .expect("the store's records are checked when they are read");
        self.request.key = [&last.key[..], b"\0"].concat().into();
        let bytes: usize = reply.kvs.iter().map(|record| field_len(2, record.len())).sum();
        let Some(keys) = &mut self.chunk_keys else { return };
        if bytes < self.chunk_bytes_aim / 2 {
            *keys *= 2;
        } else if bytes > self.chunk_bytes_aim * 2 {
            *keys = (*keys / 2).max(1);
        }
    }
}
