//! Responses with many records: of a range, a transaction, or a write with `prev_kv`.
//!
//! A gRPC message announces its length first. The key index has the length of each record, so a
//! list is measured without the disk. Lists that are too large to hold, or find no room to be held,
//! are then read page by page, at one revision, and never faster than the client takes them. A
//! sorted list holds its keys' revisions in their order until then, not its records.
//!
//! Slow readers keep their memory for long, so a response takes less of it the less is free. For
//! example, the first list gets 2 MiB of a free budget of 256 MiB, and the 300th gets 256 KiB.

use std::rc::Rc;

use machine::{Page, RangePager, ReadError, ReadFor, Reader, Reply, Revision, UnreadReply};
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::payload::{MESSAGE_BYTES_MAX, Payload, field_len};
use rpc::api::status::Status;
use rpc::budget::{Account, Reservation};

use super::Ranged;
use crate::admission::Permit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::response::encode::{RECORD, RangeEnd};
use crate::response::message::{List, Message, Records};
use crate::response::pages::{self, PAGE_ROOM_BYTES, PageReader};

/// The lists of a response are held whole up to so many bytes of records.
const HELD_BYTES_MAX: usize = 12 << 20;
/// Those lists may also take only the free budget divided by this, to leave room for others.
const HELD_PART: usize = 8;
/// A page has the size of the free budget divided by this, but at least [`PAGE_BYTES_MIN`].
const PAGE_PART: usize = 256;
const PAGE_BYTES_MIN: usize = 128 << 10;
/// A reply is read at once, without pages, up to so many bytes.
const SHORT_BYTES_MAX: usize = 256 << 10;

/// The sizes of a list.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Measure {
    pub(crate) records: usize,
    /// Of the records as fields.
    pub(crate) len: usize,
    pub(crate) end: RangeEnd,
    page_len_max: usize,
    record_len_max: usize,
}

impl Measure {
    /// Adds a page with records of these lengths, and returns its own.
    fn add(
        &mut self,
        lengths: impl ExactSizeIterator<Item = usize>,
        end: Option<(bool, i64)>,
    ) -> usize {
        self.records += lengths.len();
        let mut page_len = 0;
        for len in lengths {
            page_len += field_len(RECORD, len);
            self.record_len_max = self.record_len_max.max(len);
        }
        self.len += page_len;
        self.page_len_max = self.page_len_max.max(page_len);
        (self.end.more, self.end.count) = end.unwrap_or_default();
        page_len
    }
}

/// Serves a range.
pub(super) async fn range(
    context: &Rc<Context>,
    reader: &Reader,
    request: &RangeRequest,
    permit: Option<&Permit<'_>>,
) -> Result<Ranged, Status> {
    let pager = reader.pager(request).map_err(IntoStatus::into_status)?;
    let revision = pager.header_revision();
    let reply = Reply::Unread { at: Revision::end_of(revision), deleted: 0 };
    let pagers = vec![(ReadFor::Range, pager)];
    let (payload, measures) = respond(context, permit, revision, &reply, pagers).await?;
    Ok(Ranged { payload, revision, kvs: measures[0].records, count: measures[0].end.count })
}

/// Reads the records of a reply if they are few, and there is memory for them. Blocks.
pub(super) fn read_short(
    unread: &UnreadReply,
    mut account: Account,
) -> Result<Option<(Reply, Option<Reservation>)>, ReadError> {
    // Twice: as records, and as the message.
    match unread
        .read(&mut |bytes| account.take(2 * bytes) && account.taken() <= 2 * SHORT_BYTES_MAX)
    {
        Ok(reply) => Ok(Some((reply, account.close()))),
        Err(ReadError::NoRoom) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Encodes a reply at `revision`, with one of `pagers` for each [`Reply::Unread`] in it.
pub(super) async fn respond(
    context: &Rc<Context>,
    permit: Option<&Permit<'_>>,
    revision: i64,
    reply: &Reply,
    pagers: Vec<(ReadFor, RangePager)>,
) -> Result<(Payload, Vec<Measure>), Status> {
    let budget = permit.map_or(&context.options.responses, Permit::responses);
    let open = |(read_for, pager)| (read_for, PageReader::new(pager, context, permit));
    let (kinds, mut readers): (Vec<_>, Vec<_>) = pagers.into_iter().map(open).unzip();
    let mut account = pages::prepare(&mut readers, budget, 0).await?;
    let held_bytes_max = HELD_BYTES_MAX.min(budget.free() / HELD_PART);
    let (measures, held) = read(&mut readers, &mut account, held_bytes_max).await?;
    let records: Vec<Records> = if let Some(held) = held {
        account.shrink_to(measures.iter().map(|measure| measure.len).sum());
        held.into_iter().map(Records::held).collect()
    } else {
        // The lists keep this room until their last page, because clients report a message that
        // breaks off as `Internal`, whatever the status. One page is read while another is sent.
        let page_bytes = PAGE_BYTES_MIN.max(budget.free() / PAGE_PART);
        for reader in &mut readers {
            reader.shorten_pages(page_bytes);
        }
        let page_len = |it: &Measure| it.page_len_max.min(page_bytes + it.record_len_max);
        let page_len_max = measures.iter().map(page_len).max();
        let room = PAGE_ROOM_BYTES.min(2 * page_len_max.unwrap_or(0));
        account = pages::rewind(&mut readers, budget, account, room).await?;
        readers.into_iter().map(Records::paged).collect()
    };
    let sizes = kinds.into_iter().zip(&measures);
    let mut lists = sizes.zip(records).map(|((read_for, &Measure { len, end, .. }), records)| {
        List { read_for, len, end, records }
    });
    let message = Message::of_reply(&context.header(revision), reply, &mut lists);
    Ok((message.into_payload(account.close()).await?, measures))
}

/// Reads all lists. Returns their records if these can be held, and otherwise only measures them.
async fn read(
    readers: &mut [PageReader],
    account: &mut Account,
    held_bytes_max: usize,
) -> Result<(Vec<Measure>, Option<Vec<Vec<machine::Record>>>), Status> {
    let (sorted_bytes, mut earlier_len) = (account.taken(), 0);
    let (mut measures, mut held) = (Vec::new(), Some(vec![Vec::new(); readers.len()]));
    for (number, reader) in readers.iter_mut().enumerate() {
        let (mut measure, mut has_ended) = (Measure::default(), false);
        // Records from memory cost little if they are dropped, so a cached list is walked once.
        while !has_ended
            && !reader.has_waited()
            && let Some(lists) = &mut held
        {
            let Page { kvs, end } = reader.next().await?;
            let page_len = measure.add(kvs.iter().map(|record| record.len()), end);
            has_ended = end.is_some();
            lists[number].extend(kvs);
            held.take_if(|_| !account.take(page_len) || earlier_len + measure.len > held_bytes_max);
        }
        if !has_ended {
            let read_len = measure.len;
            if held.is_none() {
                account.shrink_to(sorted_bytes);
            }
            let add = |Page { kvs, end }: Page<usize>| {
                measure.add(kvs.into_iter(), end);
                let len = earlier_len + measure.len;
                if len > MESSAGE_BYTES_MAX {
                    return Err(errors::answer_too_large(len, MESSAGE_BYTES_MAX));
                }
                Ok(())
            };
            reader.measure_rest(add).await?;
            held.take_if(|_| {
                earlier_len + measure.len > held_bytes_max || !account.take(measure.len - read_len)
            });
        }
        while !has_ended && let Some(lists) = &mut held {
            let Page { kvs, end } = reader.next().await?;
            has_ended = end.is_some();
            lists[number].extend(kvs);
        }
        earlier_len += measure.len;
        measures.push(measure);
    }
    Ok((measures, held))
}
