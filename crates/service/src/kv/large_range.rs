//! Large lists, read and sent page by page.
//!
//! A gRPC message announces its length first. A list that is too large to hold, or finds no room to be held, is therefore
//! read twice: once to measure it, once to send it, both times at one revision and page by page, and never faster than the
//! client takes it. A sorted list holds its keys' revisions in their order until then, not its records.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use machine::{Collected, Page, RangePager, RangeReply, ReadError, Reader, Record};
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use rpc::api::errors;
use rpc::api::payload::{NextPiece, PIECE_BYTES, Payload, Pieces, field_len};
use rpc::api::status::Status;
use rpc::budget::{Account, Budget, Reservation};
use rpc::fair_queue::Cost;

use crate::admission::Permit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::kv::encode::{RangeEnd, piece, put_range_end, put_record, range_head, range_len};
use crate::kv::{self, Ranged};
use crate::worker_pool::{WorkerPool, Workers};

/// A list is held whole up to so many bytes of records.
const HELD_BYTES_MAX: usize = 12 << 20;
/// Keys of a page. The serving thread looks them up, and has other calls to serve.
const PAGE_KEYS: usize = 256;
/// What a page takes of the thread's queue.
const PAGE_COST: Cost = Cost { units: 64, bytes: 0 };
/// Pages of a list that are read like a get; those of a longer one are read by the threads for long work.
const SHORT_PAGES_MAX: usize = 4;
/// Memory that reading a page takes: a mebibyte, and a record of the usual size beyond it.
const PAGE_ROOM_BYTES: usize = 2 << 20;

/// The size of a list that is to be read again.
struct Measure {
    records_len: usize,
    page_len_max: usize,
    end: RangeEnd,
    pages: PageReader,
    /// What its pager holds.
    held: Option<Reservation>,
}

/// Serves a range. If it is too large to be held, drops the records and only measures the rest.
pub(crate) async fn read(
    context: &Rc<Context>,
    reader: &Reader,
    request: &RangeRequest,
    permit: Option<&Permit<'_>>,
) -> Result<Ranged, Status> {
    let budget = permit.map_or(&context.options.responses, Permit::responses);
    let (pager, mut account) = open_pager(context, reader, request, permit).await?;
    let pager_bytes = pager.bytes_held();
    account.shrink_to(pager_bytes);
    let header_revision = pager.header_revision();
    let mut pages = PageReader::new(pager, context, permit);
    let mut kvs = Vec::new();
    let (mut records, mut records_len, mut page_len_max) = (0, 0, 0);
    let mut end = loop {
        let Page { kvs: page, end } = pages.next().await?;
        records += page.len();
        let page_len = page.iter().map(|record| field_len(2, record.len())).sum::<usize>();
        records_len += page_len;
        page_len_max = page_len.max(page_len_max);
        if records_len > HELD_BYTES_MAX || !account.take(page_len) {
            break end;
        }
        kvs.extend(page);
        if let Some((more, count)) = end {
            account.shrink_to(records_len);
            let reply = RangeReply { kvs, more, count };
            return Ok(kv::ranged(context, header_revision, reply, account.close()));
        }
    };
    // Nothing is reserved for the records, and the list may have to wait before it is sent.
    drop(kvs);
    account.shrink_to(pager_bytes);
    loop {
        let Some((more, count)) = end else {
            let lengths = pages.next_with(RangePager::measure).await?;
            records += lengths.kvs.len();
            let page_len = lengths.kvs.iter().map(|len| field_len(2, *len)).sum::<usize>();
            records_len += page_len;
            page_len_max = page_len.max(page_len_max);
            end = lengths.end;
            continue;
        };
        pages.rewind();
        let end = RangeEnd { more, count };
        let measure = Measure { records_len, page_len_max, end, pages, held: account.close() };
        let header = context.header(header_revision);
        let payload = send_in_pages(&header, measure, budget).await?;
        return Ok(Ranged { payload, revision: header_revision, kvs: records, count });
    }
}

/// Opens the list at its revision, and sorts it if it has another order than the key index.
pub(crate) async fn open_pager(
    context: &Rc<Context>,
    reader: &Reader,
    request: &RangeRequest,
    permit: Option<&Permit<'_>>,
) -> Result<(RangePager, Account), Status> {
    let budget = permit.map_or(&context.options.responses, Permit::responses);
    let mut account = budget.account();
    if RangePager::can_page(request) {
        return Ok((reader.pager(request).map_err(IntoStatus::into_status)?, account));
    }
    let (reader, request) = (reader.clone(), request.clone());
    let sort = move || {
        let pager = reader.pager_within(&request, &mut |bytes| account.take(bytes))?;
        Ok((pager, account))
    };
    match permit {
        Some(permit) => context.read_blocking_for(permit.client(), sort).await,
        None => context.read_blocking(sort).await,
    }
}

async fn send_in_pages(
    header: &ResponseHeader,
    measure: Measure,
    budget: &Budget,
) -> Result<Payload, Status> {
    let Measure { records_len, page_len_max, end, pages, held } = measure;
    // A list keeps this room until its last page, because clients report a message that breaks off
    // as `Internal`, whatever the status. One page is read while the one before is still being sent.
    let room =
        pages.context.reserve_response(budget, PAGE_ROOM_BYTES.min(2 * page_len_max)).await?;
    let len = range_len(header, records_len, end);
    let mut pages = Pages {
        head: Some(range_head(header, len)),
        reader: Some((pages, room)),
        records: VecDeque::new(),
        end: Some(end),
        held: None,
        _pager_held: held,
    };
    // What fails at once is an error, not an incomplete message.
    pages.read_page().await?;
    Ok(Payload::pieces(len, Box::new(pages)))
}

/// Waits for the turn of a page. It is read even if the queue gives up on it: failing would break off a response that has begun.
async fn wait_for_page(context: &Context, permit: &Permit<'_>) {
    drop(permit.take(context, &context.queues.pages, PAGE_COST).await);
}

/// Reads a list page by page, and lets other calls continue in between.
#[derive(Debug)]
pub(crate) struct PageReader {
    context: Rc<Context>,
    /// `None` if the member reads for itself.
    permit: Option<Box<Permit<'static>>>,
    /// Lent to other threads while they read the disk.
    pager: Option<RangePager>,
    pages_read: usize,
}

impl PageReader {
    pub(crate) fn new(
        pager: RangePager,
        context: &Rc<Context>,
        permit: Option<&Permit<'_>>,
    ) -> Self {
        let permit = permit.map(|permit| Box::new(permit.to_owned()));
        Self { context: Rc::clone(context), permit, pager: Some(pager), pages_read: 0 }
    }

    /// Returns to the first page.
    fn rewind(&mut self) {
        self.pager.iter_mut().for_each(RangePager::rewind);
    }

    /// Reads the next page. The pager's pin may have expired, and the disk may fail.
    pub(crate) async fn next(&mut self) -> Result<Page, Status> {
        self.next_with(RangePager::read).await
    }

    async fn next_with<T: Send + 'static>(
        &mut self,
        read: fn(&mut RangePager, Collected) -> Result<Page<T>, ReadError>,
    ) -> Result<Page<T>, Status> {
        self.context.runtime.yield_now().await;
        if let Some(permit) = &self.permit {
            wait_for_page(&self.context, permit).await;
        }
        let mut pager = self.pager.take().ok_or(errors::STOPPED)?;
        let collected = pager.collect(PAGE_KEYS).map_err(IntoStatus::into_status)?;
        let (pager, page) = if collected.is_resident() {
            let page = read(&mut pager, collected);
            (pager, page)
        } else {
            let read = move || {
                let page = read(&mut pager, collected);
                (pager, page)
            };
            self.workers().run(read).await?
        };
        self.pager = Some(pager);
        self.pages_read += 1;
        self.context.check_read(page)
    }

    fn workers(&self) -> WorkerPool {
        let Workers { short, lists, .. } = &self.context.workers;
        match (&self.permit, self.pages_read < SHORT_PAGES_MAX) {
            (Some(permit), true) => short.shared_by(permit.client().short_reads()),
            (Some(permit), false) => lists.shared_by(permit.client().lists()),
            (None, true) => short.clone(),
            (None, false) => lists.clone(),
        }
    }
}

/// A `RangeResponse` that is being sent: a list that was measured, or one that is held whole.
#[derive(Debug)]
pub(crate) struct Pages {
    head: Option<BytesMut>,
    /// With the room for its pages; `None` when all is read.
    reader: Option<(PageReader, Reservation)>,
    records: VecDeque<Record>,
    end: Option<RangeEnd>,
    /// Reserved for `records`, when all is read.
    held: Option<Reservation>,
    _pager_held: Option<Reservation>,
}

impl Pieces for Pages {
    fn next(&mut self) -> NextPiece<'_> {
        Box::pin(self.encode_next())
    }
}

impl Pages {
    /// Sends a list whose records are read already.
    pub(crate) fn read(
        head: BytesMut,
        records: Vec<Record>,
        end: RangeEnd,
        held: Option<Reservation>,
    ) -> Self {
        let (head, records, end) = (Some(head), records.into(), Some(end));
        Self { head, reader: None, records, end, held, _pager_held: None }
    }

    async fn encode_next(&mut self) -> Result<Option<Bytes>, Status> {
        let mut bytes = match self.head.take() {
            Some(head) => head,
            None if self.end.is_none() => return Ok(None),
            None => BytesMut::with_capacity(PIECE_BYTES + 4096),
        };
        while bytes.len() < PIECE_BYTES {
            if let Some(record) = self.records.pop_front() {
                put_record(2, &record, &mut bytes);
            } else if self.reader.is_some() {
                self.read_page().await?;
            } else {
                if let Some(end) = self.end.take() {
                    put_range_end(end, &mut bytes);
                }
                break;
            }
        }
        Ok(Some(piece(bytes, self.held.as_mut())))
    }

    async fn read_page(&mut self) -> Result<(), Status> {
        let Some((reader, _room)) = &mut self.reader else { return Ok(()) };
        let page = reader.next().await?;
        self.records.extend(page.kvs);
        if page.end.is_some() {
            self.held = self.reader.take().map(|(_reader, room)| room);
        }
        Ok(())
    }
}
