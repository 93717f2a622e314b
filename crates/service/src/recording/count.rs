//! Counts the calls of one serving thread. A call that is not sampled costs a copy of its first bytes and a decrement.

use bytes::Bytes;
use node::Now;
use prost::encoding::decode_varint;
use rpc::api::call::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::streams::{Disconnected, ResponseStream};

use crate::activity::{NAME_BYTES_MAX, Row, beginning, micros, prefix};
use crate::admission::identity::user_name;
use crate::context::Context;

/// Larger calls are rare and heavy, so a sample would distort the sums.
const SAMPLED_BYTES_MAX: usize = 64 << 10;
/// Enough for the prefix of the first key of a request.
const HEAD_BYTES: usize = NAME_BYTES_MAX + 16;

/// What is counted of a call.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Measured {
    pub(crate) request_bytes: usize,
    pub(crate) response_bytes: usize,
    pub(crate) is_error: bool,
    /// None if its time says nothing about load.
    pub(crate) started: Option<Now>,
}

/// Counts a call, or a message of a stream.
#[inline]
pub(crate) fn count<'a>(
    context: &Context,
    caller: &Caller,
    method: &'static str,
    call: Measured,
    key: impl FnOnce() -> &'a [u8],
) {
    let is_large = call.request_bytes + call.response_bytes > SAMPLED_BYTES_MAX;
    let weight = if is_large { 1 } else { context.activity.sampler.weight() };
    if weight > 0 {
        add(context, caller, method, key(), call, weight);
    }
}

#[inline(never)]
fn add(
    context: &Context,
    caller: &Caller,
    method: &'static str,
    key: &[u8],
    call: Measured,
    weight: u64,
) {
    let time = call.started.map_or(0, |started| micros(context.since(started)));
    let counts = [
        1,
        call.is_error.into(),
        call.request_bytes as u64,
        call.response_bytes as u64,
        time,
        (weight > 1).into(),
    ];
    let (address, user) = (caller.remote().ip(), user(context, caller));
    let row = Row { address, method, user, prefix: Bytes::copy_from_slice(prefix(key)) };
    context.activity.add(row, counts.map(|count| count.saturating_mul(weight)), context.now());
}

pub(crate) fn user(context: &Context, caller: &Caller) -> Bytes {
    user_name(context, caller).map_or_else(Bytes::new, |name| beginning(&name, NAME_BYTES_MAX))
}

/// A call with one request. It is counted when it is dropped, so one that its client cancels counts too, as an error.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    context: &'a Context,
    caller: &'a Caller,
    method: Method,
    /// A copy, because the request's buffer is freed while the call waits. Zeros end it.
    head: [u8; HEAD_BYTES],
    pub(crate) measured: Measured,
}

impl<'a> Call<'a> {
    #[inline]
    pub(crate) fn new(
        context: &'a Context,
        caller: &'a Caller,
        method: Method,
        message: &[u8],
    ) -> Self {
        let (mut head, length) = ([0; HEAD_BYTES], message.len().min(HEAD_BYTES));
        head[..length].copy_from_slice(&message[..length]);
        let measured =
            Measured { request_bytes: message.len(), is_error: true, ..Measured::default() };
        Self { context, caller, method, head, measured }
    }
}

impl Drop for Call<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.method.waits_for_clients() {
            self.measured.started = None;
        }
        if !self.method.is_inspection() {
            let key = || first_key(self.method, &self.head).unwrap_or_default();
            count(self.context, self.caller, self.method.name(), self.measured, key);
        }
    }
}

/// Finds the first key in the beginning of an encoded request.
pub(crate) fn first_key(method: Method, head: &[u8]) -> Option<&[u8]> {
    let named = |message, wanted| {
        first_bytes(message).filter(|(field, _)| *field == wanted).map(|(_, key)| key)
    };
    match method {
        Method::Range
        | Method::RangeStream
        | Method::Put
        | Method::DeleteRange
        | Method::Lock
        | Method::Unlock
        | Method::Campaign => named(head, 1),
        Method::Txn => match first_bytes(head)? {
            (1, compare) => named(compare, 3),
            (_, operation) => match first_bytes(operation)? {
                (4, nested) => first_key(method, nested),
                (_, request) => named(request, 1),
            },
        },
        _ => None,
    }
}

/// Returns the number of the first field that has a length, and as much of it as there is.
fn first_bytes(mut message: &[u8]) -> Option<(u64, &[u8])> {
    loop {
        let (tag, value) = (decode_varint(&mut message).ok()?, decode_varint(&mut message).ok()?);
        match tag & 7 {
            0 if tag > 0 => {}
            2 => return Some((tag >> 3, &message[..message.len().min(value.try_into().ok()?)])),
            _ => return None,
        }
    }
}

/// Adds up the bytes of a stream's responses.
pub(crate) struct Measuring<'a, S>(pub(crate) &'a mut S, pub(crate) &'a mut usize);

impl<S: ResponseStream> ResponseStream for Measuring<'_, S> {
    fn send(&mut self, payload: Payload) -> impl Future<Output = Result<(), Disconnected>> {
        *self.1 += payload.message_len();
        self.0.send(payload)
    }

    fn gone(&mut self) -> impl Future<Output = ()> {
        self.0.gone()
    }
}
