//! Sends the events of a long revision, page by page and as fast as the client reads them.

use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use machine::watch::{Answer, Delivered, EventPager, Header, LongEvents};
use machine::{ReadError, Reader};
use rpc::api::errors;
use rpc::api::payload::{NextPiece, Payload, Pieces, put_frame};
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, ResponseStream};

use super::{payload_of, wait_for_memory};
use crate::context::Context;
use crate::worker_pool::WorkerPool;

/// The pages of one watcher.
#[derive(Debug)]
pub(super) struct Pages {
    context: Rc<Context>,
    workers: WorkerPool,
    /// Lent to another thread while it reads.
    pager: Option<EventPager>,
    /// The beginning of a message that has all pages, until it is sent.
    head: BytesMut,
}

impl Pages {
    pub(super) fn new(
        context: &Rc<Context>,
        workers: WorkerPool,
        long: Arc<LongEvents>,
        reader: Reader,
    ) -> Self {
        let pager = Some(EventPager::new(long, reader));
        Self { context: Rc::clone(context), workers, pager, head: BytesMut::new() }
    }

    /// Sends the events as `answer`: in one message, unless the watcher accepts fragments.
    pub(super) async fn send(
        mut self,
        answer: &Answer,
        header: &Header,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        let gone = |Disconnected| errors::WATCH_CANCELED;
        if answer.may_fragment {
            let mut events = self.next_events().await?;
            while !events.is_empty() {
                let next = self.next_events().await?;
                let payload = payload_of(answer.part(header, &events, !next.is_empty()));
                events = next;
                out.send(payload).await.map_err(gone)?;
            }
            return Ok(());
        }
        let mut events_len = 0;
        while let Some(len) = self.next_page(EventPager::measure).await? {
            events_len += len;
        }
        // All may be hidden from the client.
        if events_len == 0 {
            return Ok(());
        }
        self.pager.iter_mut().for_each(EventPager::rewind);
        let head = answer.part(header, &[], false);
        let len = head.encoded_len() + events_len;
        put_frame(&mut self.head, len);
        head.encode(&mut self.head);
        out.send(Payload::pieces(len, Box::new(self))).await.map_err(gone)
    }

    /// Returns the next page that has events; none at the end.
    async fn next_events(&mut self) -> Result<Vec<Delivered>, Status> {
        loop {
            match self.next_page(EventPager::read).await? {
                Some(events) if events.is_empty() => {}
                events => return Ok(events.unwrap_or_default()),
            }
        }
    }

    async fn next_page<T: Send + 'static>(
        &mut self,
        read: fn(&mut EventPager) -> Result<T, ReadError>,
    ) -> Result<Option<T>, Status> {
        let Some(mut pager) = self.pager.take_if(|pager| !pager.is_done()) else { return Ok(None) };
        wait_for_memory(&self.context).await;
        let (page, pager) = self.workers.run(move || (read(&mut pager), pager)).await?;
        self.pager = Some(pager);
        match page {
            // Later responses may be queued. The client resumes, and learns of the compaction.
            Err(ReadError::Refused(_)) => Err(errors::EVENTS_COMPACTED),
            page => self.context.check_read(page).map(Some),
        }
    }

    async fn encode_next(&mut self) -> Result<Option<Bytes>, Status> {
        let events = self.next_events().await?;
        let mut piece = std::mem::take(&mut self.head);
        piece.reserve(events.iter().map(Delivered::encoded_len).sum());
        for event in events {
            event.encode(&mut piece, |record, piece| piece.extend_from_slice(record));
        }
        Ok((!piece.is_empty()).then(|| piece.freeze()))
    }
}

impl Pieces for Pages {
    fn next(&mut self) -> NextPiece<'_> {
        Box::pin(self.encode_next())
    }
}
