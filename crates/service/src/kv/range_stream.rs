//! `RangeStream`: a range in chunks at one revision (`docs/etcd/grpc-api.md` §4.2).
//!
//! A chunk consists of the pages that `Range` sends, so its size is bounded in bytes. etcd chooses
//! the number of keys by the chunk before, which fails where large values follow small ones.

use std::borrow::Cow;
use std::rc::Rc;

use machine::{Page, RangeReply};
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::payload::{Payload, field_len, put_field};
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, ResponseStream};
use rpc::budget::{FREE_BYTES, Reservation};

use crate::admission::access::ReadRight;
use crate::admission::{Permit, reserved, validate};
use crate::context::Context;
use crate::kv::encode;
use crate::kv::large_range::{PageReader, open_pager};

/// How often a chunk is in memory until it is sent: as records, as `RangeResponse`, and wrapped.
const COPIES: usize = 3;
/// Pages of small records are joined up to this size.
const CHUNK_BYTES_MIN: usize = 128 << 10;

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
    let (pager, mut account) = open_pager(context, &reader, &request, Some(permit)).await?;
    account.shrink_to(pager.bytes_held());
    let _pager_held = account.close();
    let header_revision = pager.header_revision();
    let mut pages = PageReader::new(pager, context, Some(permit));
    loop {
        let (Page { kvs, end }, held) = read_chunk(context, permit, &mut pages).await?;
        right.confirm(context)?;
        let (more, count) = end.unwrap_or_default();
        let reply = RangeReply { kvs, more, count };
        if end.is_some() {
            let header = context.header(header_revision);
            return send(out, encode::range(&header, reply, None), held).await;
        }
        let part = encode::range_part(&reply);
        drop(reply);
        send(out, part, held).await?;
    }
}

/// Reads the next chunk; also returns the memory reserved for it.
async fn read_chunk(
    context: &Context,
    permit: &Permit<'_>,
    pages: &mut PageReader,
) -> Result<(Page, Option<Reservation>), Status> {
    let mut chunk = Page { kvs: Vec::new(), end: None };
    let mut bytes = 0;
    while bytes < CHUNK_BYTES_MIN && chunk.end.is_none() {
        let page = pages.next().await?;
        bytes += page.kvs.iter().map(|record| record.len()).sum::<usize>();
        chunk.kvs.extend(page.kvs);
        chunk.end = page.end;
    }
    if COPIES * bytes <= FREE_BYTES {
        return Ok((chunk, None));
    }
    let held = context.reserve_response(permit.responses(), COPIES * bytes).await?;
    Ok((chunk, Some(held)))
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
    drop(range);
    out.send(payload.holding(held)).await.map_err(|Disconnected| errors::CANCELED)
}
