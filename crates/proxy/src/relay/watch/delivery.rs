//! Passes the responses of one member to the client of a relayed watch stream.
//!
//! The next member cannot continue half a response. So a response is held until all its bytes and
//! fragments have arrived. If there is no memory for that, the response passes in pieces, and the
//! client's stream depends on the member until the last piece.

use std::cell::RefCell;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use proto::etcdserverpb::WatchResponse;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, PIECE_BYTES, Payload};
use rpc::api::status::Status;
use rpc::api::streams::ResponseStream;
use rpc::api::{decode, errors};

use super::summary::{Scanned, Scanner, Summary};
use super::watchers::Recipient;
use super::{End, NOT_RESUMED, Stream, needs_login};
use crate::relay::response::Relay;
use crate::relay::unless_gone;
use crate::upstream::{MEMBER_LOST, Member, Responses};

pub(super) struct Delivery<'a, O> {
    stream: &'a Stream<'a>,
    member: Arc<Member>,
    /// Ready when the stream should move to the next member.
    moves: Pin<&'a mut dyn Future<Output = ()>>,
    out: &'a mut O,
    /// The fragments of an incomplete response.
    held: Vec<Payload>,
    /// Responses that count as delivered. Those that have arrived together leave together.
    ready: Vec<Payload>,
    /// Read since `ready` was last sent.
    messages: usize,
    bytes: usize,
    /// Whether the client has only a part of a response.
    is_partial: bool,
}

impl<'a, O: ResponseStream> Delivery<'a, O> {
    pub(super) fn new(
        stream: &'a Stream<'a>,
        member: &Arc<Member>,
        moves: Pin<&'a mut dyn Future<Output = ()>>,
        out: &'a mut O,
    ) -> Self {
        Self {
            stream,
            member: Arc::clone(member),
            moves,
            out,
            held: Vec::new(),
            ready: Vec::new(),
            messages: 0,
            bytes: 0,
            is_partial: false,
        }
    }

    pub(super) async fn run(&mut self, responses: Responses) -> End {
        let Err(end) = self.forward(responses).await;
        match (self.flush().await, end) {
            (Ok(()), End::Member(status)) if self.is_partial => End::Final(status),
            (Ok(()), end) | (Err(end), _) => end,
        }
    }

    async fn forward(&mut self, mut responses: Responses) -> Result<Infallible, End> {
        let proxy = self.stream.proxy;
        let relay = Relay::new(proxy, Method::Watch, self.stream.caller);
        loop {
            let len = self.wait_for(pin!(responses.next_len())).await?;
            let mut reservation = None;
            if len > PIECE_BYTES || !self.held.is_empty() {
                reservation = proxy.shared.held_events.try_reserve(len);
                if reservation.is_none() {
                    responses = Box::pin(self.pass_in_pieces(relay, responses, len)).await?;
                    continue;
                }
            }
            let message = self.wait_for(pin!(relay.read(&mut responses, len))).await?;
            let summary = Summary::of(&message);
            // The client's own stream would have ended, and the next one would have a new token.
            if summary.is_canceled && self.stream.is_resumed && asks_for_login(&message) {
                return Err(End::ClientResumes(NOT_RESUMED));
            }
            self.messages += 1;
            self.bytes += len;
            self.held.push(Payload::framed(message).holding(reservation));
            self.complete(&summary)?;
        }
    }

    async fn pass_in_pieces(
        &mut self,
        relay: Relay<'_>,
        responses: Responses,
        len: usize,
    ) -> Result<Responses, End> {
        self.is_partial = true;
        self.ready.append(&mut self.held);
        self.keep_order().await?;
        self.flush().await?;
        let scanner = Rc::new(RefCell::new(Scanner::default()));
        let scan = |payload: Payload| {
            let scanner = Rc::clone(&scanner);
            Payload::pieces(payload.message_len(), Box::new(Scanned { payload, scanner }))
        };
        self.stream.pace.received(1, len);
        let responses =
            relay.send_large(responses, len, self.out, scan).await.map_err(End::Final)?;
        self.stream.pace.forwarded();
        self.complete(&scanner.take().summary)?;
        Ok(responses)
    }

    /// Releases the held response if `last` is its last message.
    fn complete(&mut self, last: &Summary) -> Result<(), End> {
        if last.is_fragment {
            return Ok(());
        }
        let recipient = self.stream.watchers.borrow_mut().receive(last).map_err(End::NotResumed)?;
        if std::mem::take(&mut self.is_partial) || recipient == Recipient::Client {
            self.ready.append(&mut self.held);
        }
        self.held.clear();
        Ok(())
    }

    /// Reads from the member. Sends what is ready first, if that is much or the read has to wait.
    async fn wait_for<T>(
        &mut self,
        mut read: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, End> {
        if self.bytes < PIECE_BYTES
            && let Some(result) = read.as_mut().now_or_never()
        {
            return result.map_err(End::Member);
        }
        self.flush().await?;
        tokio::select! {
            biased;
            () = self.stream.caller.remote().dismissed(), if !self.is_partial => {
                Err(End::ClientResumes(errors::OPEN_NEW_STREAM))
            }
            result = read => result.map_err(End::Member),
            () = self.out.gone() => Err(End::Final(errors::CANCELED)),
            () = &mut self.moves, if !self.is_partial => Err(End::Member(MEMBER_LOST)),
        }
    }

    async fn flush(&mut self) -> Result<(), End> {
        let pace = &self.stream.pace;
        pace.received(std::mem::take(&mut self.messages), std::mem::take(&mut self.bytes));
        // Taken, so that an idle stream keeps no memory.
        let mut ready = std::mem::take(&mut self.ready);
        if !ready.is_empty() {
            self.keep_order().await?;
            self.out.send_all(&mut ready).await.or(Err(End::Final(errors::CANCELED)))?;
        }
        pace.forwarded();
        Ok(())
    }

    async fn keep_order(&mut self) -> Result<(), End> {
        let ordered = self.stream.proxy.upstream.keep_order(&self.member);
        unless_gone(self.out, ordered.map(Ok)).await.map_err(End::Final)
    }
}

fn asks_for_login(framed: &Bytes) -> bool {
    let response = decode::<WatchResponse>(framed.slice(FRAME_LEN..));
    response.is_ok_and(|response| needs_login(&response.cancel_reason))
}
