//! Reads the member's messages within the client's share of the memory for responses.
//!
//! A large message passes in pieces, as fast as the client reads. With a namespace it has to be held whole, because its new
//! length precedes it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use rpc::Caller;
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, NextPiece, PIECE_BYTES, Payload, Pieces};
use rpc::api::status::Status;
use rpc::api::streams::ResponseStream;
use rpc::budget::{Budget, FREE_BYTES, Reservation};

use crate::handler::Proxy;
use crate::namespace::{Namespace, Shape};
use crate::upstream::{MEMBER_LOST, Responses, STREAM_WINDOW_BYTES};

/// The longest unary response that is read before the client gets any of it. Every get fits.
const WHOLE_BYTES_MAX: usize = 2 << 20;
/// The member holds an unread list in the share of the proxy's connection. So the list counts as one call for so many bytes,
/// up to [`WEIGHT_MAX`], and the lists of other clients get another connection.
const WEIGHT_BYTES: usize = 32 << 10;
const WEIGHT_MAX: usize = 250;

/// How the responses of one call reach its client. All lengths include the frame.
#[derive(Clone, Copy)]
pub(super) struct Relay<'a> {
    method: Method,
    rewrite: Option<(&'a Namespace, Shape)>,
    bytes_max: usize,
    budget: &'a Budget,
}

/// The unread part of a message.
#[derive(Debug)]
struct Rest {
    responses: Rc<RefCell<Responses>>,
    len: usize,
    _held: Option<Reservation>,
}

impl<'a> Relay<'a> {
    pub(super) fn new(proxy: &'a Proxy, method: Method, caller: &'a Caller) -> Self {
        Self {
            method,
            rewrite: proxy.shared.namespace.as_ref().zip(Shape::of_response(method)),
            bytes_max: proxy.shared.config.members.response_bytes_max,
            budget: caller.responses(),
        }
    }

    /// Reads a whole message. Cancel-safe.
    pub(super) async fn read(
        &self,
        responses: &mut Responses,
        len: usize,
    ) -> Result<Bytes, Status> {
        self.check(len)?;
        let message = responses.take(len).await?;
        match self.rewrite {
            Some((namespace, shape)) => namespace.rewrite(shape, &message[FRAME_LEN..], len),
            None => Ok(message),
        }
    }

    /// Reads the response and the status of a unary call, unless it is large or there is no memory for it now.
    pub(super) async fn read_if_room(
        &self,
        responses: &mut Responses,
        len: usize,
    ) -> Result<Option<Bytes>, Status> {
        let held = (FREE_BYTES + 1..=WHOLE_BYTES_MAX)
            .contains(&len)
            .then(|| self.budget.try_reserve(len))
            .flatten();
        if len > FREE_BYTES && held.is_none() {
            return Ok(None);
        }
        let message = self.read(responses, len).await?;
        responses.end().await?;
        Ok(Some(match held {
            Some(held) => held.tie(message),
            None => message,
        }))
    }

    /// Returns the response of a unary call that [`Self::read_if_room`] has left.
    pub(super) async fn large_only(
        &self,
        mut responses: Responses,
        len: usize,
    ) -> Result<Payload, Status> {
        responses.set_weight(weight(len));
        self.large(Rc::new(RefCell::new(responses)), len).await
    }

    /// Sends a large message of a stream, through `observe`.
    pub(super) async fn send_large(
        &self,
        mut responses: Responses,
        len: usize,
        out: &mut impl ResponseStream,
        observe: impl FnOnce(Payload) -> Payload,
    ) -> Result<Responses, Status> {
        if self.method == Method::RangeStream {
            responses.set_weight(weight(len));
        }
        let responses = Rc::new(RefCell::new(responses));
        let payload = observe(self.large(Rc::clone(&responses), len).await?);
        // If it is the client that is gone, the status reaches no one.
        out.send(payload).await.or(Err(MEMBER_LOST))?;
        Ok(Rc::into_inner(responses).expect("the payload is dropped").into_inner())
    }

    async fn large(
        &self,
        responses: Rc<RefCell<Responses>>,
        len: usize,
    ) -> Result<Payload, Status> {
        self.check(len)?;
        if let Some((namespace, shape)) = self.rewrite {
            let held = self.reserve(len).await?;
            let message = poll_fn(|task| responses.borrow_mut().poll_take(task, len)).await?;
            return Ok(Payload::framed(held.tie(namespace.rewrite(
                shape,
                &message[FRAME_LEN..],
                len,
            )?)));
        }
        // As at a member, events are bounded by stream: one change may reach all clients at once.
        let in_transit = len.min(2 * STREAM_WINDOW_BYTES as usize);
        let held =
            if self.method == Method::Watch { None } else { Some(self.reserve(in_transit).await?) };
        Ok(Payload::pieces(len - FRAME_LEN, Box::new(Rest { responses, len, _held: held })))
    }

    async fn reserve(&self, bytes: usize) -> Result<Reservation, Status> {
        self.budget.reserve(bytes).await.ok_or(match self.method {
            Method::Put | Method::DeleteRange | Method::Txn => errors::APPLIED_WITHOUT_ANSWER,
            _ => errors::NO_ANSWER_ROOM,
        })
    }

    fn check(&self, len: usize) -> Result<(), Status> {
        let len = len - FRAME_LEN;
        if len > self.bytes_max {
            Err(errors::message_too_large(len, self.bytes_max))
        } else {
            Ok(())
        }
    }
}

fn weight(len: usize) -> usize {
    (len / WEIGHT_BYTES).clamp(1, WEIGHT_MAX)
}

impl Pieces for Rest {
    fn next(&mut self) -> NextPiece<'_> {
        let len = self.len.min(PIECE_BYTES);
        self.len -= len;
        Box::pin(poll_fn(move |task| {
            self.responses
                .borrow_mut()
                .poll_take(task, len)
                .map_ok(|piece| (len > 0).then_some(piece))
        }))
    }
}
