//! Counts the calls of one serving thread. A call that is not sampled costs a copy of its first bytes and a decrement.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use node::Now;
use prost::encoding::decode_varint;
use rpc::api::call::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::streams::{Disconnected, ResponseStream};
use rpc::fair_queue::ClientName;

use super::load::Counts;
use super::{beginning, micros, table};
use crate::admission::identity::user_name;
use crate::context::Context;

/// Calls per second that are all counted.
const EXACT_MAX: u32 = 2000;
/// Beyond them, one call stands for 1 to this many. Equal gaps could fall in step with a client.
const GAP_MAX: u64 = 64;
/// Larger calls are rare and heavy, so a sample would distort the sums.
const SAMPLED_BYTES_MAX: usize = 64 << 10;
/// Rows that the thread collects before it hands them over.
const ROWS_MAX: usize = 256;
pub(super) const NAME_BYTES_MAX: usize = 96;
const PREFIX_SEGMENTS: usize = 3;
/// Enough for the prefix of the first key of a request.
const HEAD_BYTES: usize = NAME_BYTES_MAX + 16;

/// Client, method, user and prefix.
type Key = (Option<IpAddr>, &'static str, Bytes, Bytes);

/// The counts of one thread that are not handed over yet.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    sampler: Sampler,
    rows: RefCell<BTreeMap<Key, Counts>>,
}

/// Chooses the calls to count.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    exact: Cell<u32>,
    /// The calls to skip before the next sample, and how many that was at first.
    skips: Cell<u64>,
    gap: Cell<u64>,
    random: Cell<u64>,
}

impl Sampler {
    /// Returns for how many calls this one counts.
    #[inline]
    pub(super) fn weight(&self) -> u64 {
        if self.exact.get() < EXACT_MAX {
            self.exact.update(|calls| calls + 1);
            return 1;
        }
        if let Some(skips) = self.skips.get().checked_sub(1) {
            self.skips.set(skips);
            return 0;
        }
        // Knuth's linear congruential generator, whose upper bits are the good ones.
        self.random.update(|state| state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        self.skips.set((self.random.get() >> 40) % GAP_MAX);
        1 + self.gap.replace(self.skips.get())
    }
}

impl Counter {
    pub(super) fn next_second(&self, context: &Context) {
        self.sampler.exact.set(0);
        self.hand_over(context);
    }

    fn hand_over(&self, context: &Context) {
        let rows = self.rows.take().into_iter().map(|((address, method, user, prefix), counts)| {
            ([ClientName::Address(address).to_string().into(), user, method.into(), prefix], counts)
        });
        let rows: Vec<_> = rows.collect();
        context.inspect.member.windows.lock().add(context.now(), &rows);
    }
}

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
    let weight = if is_large { 1 } else { context.inspect.counter.sampler.weight() };
    if weight > 0 {
        add(context, caller, (method, key()), call, weight);
    }
}

#[inline(never)]
fn add(
    context: &Context,
    caller: &Caller,
    (method, key): (&'static str, &[u8]),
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
    let key =
        (caller.remote().ip(), method, user(context, caller), Bytes::copy_from_slice(prefix(key)));
    let mut rows = context.inspect.counter.rows.borrow_mut();
    table::add(rows.entry(key).or_default(), counts.map(|count| count.saturating_mul(weight)));
    if rows.len() >= ROWS_MAX {
        drop(rows);
        context.inspect.counter.hand_over(context);
    }
}

pub(super) fn user(context: &Context, caller: &Caller) -> Bytes {
    user_name(context, caller).map_or_else(Bytes::new, |name| beginning(&name, NAME_BYTES_MAX))
}

/// Returns the first folders of `key`: `/registry/pods/default/`. A leading slash belongs to the first.
pub(super) fn prefix(key: &[u8]) -> &[u8] {
    let ends = (1..key.len().min(NAME_BYTES_MAX)).filter(|at| key[*at] == b'/');
    ends.take(PREFIX_SEGMENTS).last().map_or(&[], |end| &key[..=end])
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
pub(super) fn first_key(method: Method, head: &[u8]) -> Option<&[u8]> {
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
