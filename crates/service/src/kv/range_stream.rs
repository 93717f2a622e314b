//! `RangeStream`: a range in chunks at one revision.
//!
//! A chunk consists of the pages that `Range` sends, so its size is bounded in bytes. etcd chooses
//! the number of keys by the chunk before, which fails where large values follow small ones.

use std::borrow::Cow;
use std::rc::Rc;

use machine::{Page, RangeReply};
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, ResponseStream};
use rpc::budget::FREE_BYTES;

use crate::admission::access::ReadRight;
use crate::admission::{Permit, reserved, validate};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::response::encode::held_list;
use crate::response::message::Message;
use crate::response::pages::{self, PAGE_ROOM_BYTES, PageReader};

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
    let pager = reader.pager(&request).map_err(IntoStatus::into_status)?;
    let header_revision = pager.header_revision();
    let (mut lists, budget) = ([PageReader::new(pager, context, Some(permit))], permit.responses());
    let mut account = pages::prepare(&mut lists, budget, 0).await?;
    let (mut chunk, bytes) = read_chunk(&mut lists[0]).await?;
    let room = if chunk.end.is_some() { bytes } else { PAGE_ROOM_BYTES };
    if room > FREE_BYTES && !account.take(room) {
        drop(chunk);
        account = pages::rewind(&mut lists, budget, account, room).await?;
        (chunk, _) = read_chunk(&mut lists[0]).await?;
    }
    loop {
        right.confirm(context)?;
        let Page { kvs, end } = chunk;
        let (more, count) = end.unwrap_or_default();
        let header = end.map(|_| context.header(header_revision));
        let range =
            Message::of_list(header.as_ref(), 0, held_list(RangeReply { kvs, more, count }));
        let mut message = Message::default();
        message.put_message(1, range);
        out.send(message.into_pieces(None)).await.map_err(|Disconnected| errors::CANCELED)?;
        if end.is_some() {
            // The room was needed until here.
            drop(account);
            return Ok(());
        }
        (chunk, _) = read_chunk(&mut lists[0]).await?;
    }
}

/// Reads the next chunk; also returns its size.
async fn read_chunk(pages: &mut PageReader) -> Result<(Page, usize), Status> {
    let mut chunk = Page { kvs: Vec::new(), end: None };
    let mut bytes = 0;
    while bytes < CHUNK_BYTES_MIN && chunk.end.is_none() {
        let page = pages.next().await?;
        bytes += page.kvs.iter().map(|record| record.len()).sum::<usize>();
        chunk.kvs.extend(page.kvs);
        chunk.end = page.end;
    }
    Ok((chunk, bytes))
}
