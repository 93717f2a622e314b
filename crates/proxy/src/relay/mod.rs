//! Relayed calls: messages and statuses pass as bytes, and only a namespace changes them.

pub(crate) mod keep_alive;
mod response;
pub(crate) mod watch;

use std::cell::Cell;
use std::future::poll_fn;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use proto::etcdserverpb::RangeRequest;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, PIECE_BYTES, Payload, put_frame};
use rpc::api::status::Status;
use rpc::api::streams::ResponseStream;
use rpc::api::{decode, errors};
use rpc::fair_queue::Units;
use rpc::future::unless;
use tokio::time::{Instant, timeout_at};

use crate::handler::Proxy;
use crate::merge::Merger;
use crate::namespace::Shape;
use crate::upstream::{Call, Lane, NOT_IN_NAMESPACE, REFUSED, Responses, Sender, is_transient};
use response::Relay;

/// Attempts of a call that the endpoint refuses without processing it.
const REFUSALS_MAX: usize = 5;

/// The earliest time after sending a write at which the proxy cancels it at the member. A healthy
/// member has answered by then.
const CANCEL_AFTER: Duration = Duration::from_millis(300);

/// The gets of one thread, by request, token and whether they require a leader. The result is `None` if it was not read whole.
pub(crate) type Gets = Merger<(Bytes, Option<Box<str>>, bool), Result<Option<Bytes>, Status>>;

/// The response to a unary call.
enum Answer {
    Whole(Bytes),
    /// With its length. The rest arrives only as fast as the client reads.
    Begun(Box<Responses>, usize),
}

/// A call that the member may work on even if it is canceled.
///
/// If its client goes away, it keeps its units until the answer, or short deadlines would evade the
/// bound. But after [`CANCEL_AFTER`] the member gets the cancellation: a member without a leader
/// would otherwise apply the write much later. A replaced member may never answer, and the next one
/// needs the units.
struct SentWrite {
    call: Option<(Responses, Option<Units>)>,
    sent: Instant,
}

impl SentWrite {
    fn new(responses: Responses, units: Option<Units>) -> Self {
        Self { call: Some((responses, units)), sent: Instant::now() }
    }

    async fn answered(mut self) -> Responses {
        if let Some((responses, _)) = &mut self.call {
            let replaced = responses.replaced();
            // This consumes nothing: the caller gets the same length or error.
            let _read_again = unless(responses.next_len(), replaced).await;
        }
        self.call.take().expect("it is taken once").0
    }
}

impl Drop for SentWrite {
    fn drop(&mut self) {
        let Some((mut responses, units)) = self.call.take() else { return };
        let cancel_at = self.sent + CANCEL_AFTER;
        tokio::task::spawn_local(async move {
            let replaced = responses.replaced();
            let answered = timeout_at(cancel_at, unless(responses.next_len(), replaced)).await;
            drop(units);
            // A call that is read to its end does not count against the connection's limit on resets.
            if let Ok(Ok(Ok(len @ ..=PIECE_BYTES))) = answered {
                let _unwanted = (responses.take(len).await, responses.end().await);
            }
        });
    }
}

fn lane(method: Method, message: &Bytes) -> Result<Lane, Status> {
    Ok(match method {
        Method::Range | Method::RangeStream => {
            let RangeRequest { range_end, serializable, .. } = decode(message.clone())?;
            match (range_end.is_empty(), serializable) {
                (true, false) => Lane::Gets,
                (true, true) => Lane::SerializableGets,
                (false, false) => Lane::Lists,
                (false, true) => Lane::SerializableLists,
            }
        }
        Method::Put
        | Method::DeleteRange
        | Method::Txn
        | Method::LeaseGrant
        | Method::LeaseRevoke => Lane::Writes,
        Method::Authenticate | Method::UserAdd | Method::UserChangePassword => Lane::Logins,
        _ => Lane::Other,
    })
}

pub(crate) async fn unary(
    proxy: &Proxy,
    method: Method,
    caller: &Caller,
    message: Bytes,
) -> Result<Payload, Status> {
    let lane = lane(method, &message)?;
    let request = request(proxy, method, &message)?;
    drop(message);
    // Before a get is merged, or others would wait for this client's turn.
    let units = Cell::new(proxy.shared.admission.enter(lane, caller, request.len()).await?);
    let relay = Relay::new(proxy, method, caller);
    let exchange = async |call: Call| {
        let mut responses = call.send_only(request.clone());
        if matches!(lane, Lane::Writes | Lane::Logins) {
            responses = SentWrite::new(responses, units.take()).answered().await;
        }
        let len = responses.next_len().await?;
        proxy.upstream.keep_order(responses.member()).await;
        Ok(match relay.read_if_room(&mut responses, len).await? {
            Some(whole) => Answer::Whole(whole),
            None => Answer::Begun(Box::new(responses), len),
        })
    };
    let send = async || call(proxy, lane, method, caller, &exchange).await;
    let answer = if matches!(lane, Lane::Gets | Lane::SerializableGets) {
        merged_get(proxy, caller, &request, send).await
    } else {
        send().await
    }?;
    drop(units);
    match answer {
        Answer::Whole(response) => Ok(Payload::framed(response)),
        Answer::Begun(responses, len) => Box::pin(relay.large_only(*responses, len)).await,
    }
}

async fn merged_get(
    proxy: &Proxy,
    caller: &Caller,
    request: &Bytes,
    send: impl AsyncFn() -> Result<Answer, Status>,
) -> Result<Answer, Status> {
    let key = (request.clone(), caller.token().map(Box::from), caller.requires_leader());
    let mut own = None;
    let shared = proxy.gets.run(key, async || match own.insert(send().await?) {
        Answer::Whole(response) => Ok(Some(response.clone())),
        Answer::Begun(..) => Ok(None),
    });
    match shared.await?.map(Answer::Whole).or(own) {
        Some(answer) => Ok(answer),
        None => send().await,
    }
}

pub(crate) async fn server_stream(
    proxy: &Proxy,
    method: Method,
    caller: &Caller,
    message: Bytes,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let lane = lane(method, &message)?;
    let request = request(proxy, method, &message)?;
    drop(message);
    let begun = async {
        let _units = proxy.shared.admission.enter(lane, caller, request.len()).await?;
        let exchange = async |call: Call| {
            let mut responses = call.send_only(request.clone());
            poll_fn(|task| responses.poll_len(task)).await.map(|_len| responses)
        };
        call(proxy, lane, method, caller, exchange).await
    };
    let responses = unless_gone(out, begun).await?;
    drop(request);
    forward(proxy, Relay::new(proxy, method, caller), responses, out).await
}

/// Returns whether the proxy opens a stream again that its member has ended with `status`.
///
/// A member without a leader may only be cut off. So a stream that has begun goes on until the
/// proxy has found that no other member has a leader either.
fn reopens(proxy: &Proxy, caller: &Caller, status: &Status, has_begun: bool) -> bool {
    if *status == errors::NO_LEADER && caller.requires_leader() {
        return has_begun && !proxy.shared.cluster.lacks_leader();
    }
    // Only the client can log in.
    is_transient(status) && *status != errors::OPEN_NEW_STREAM
}

/// Makes a call with one request. Only a read is sent again after a member may have executed it.
async fn call<T>(
    proxy: &Proxy,
    lane: Lane,
    method: Method,
    caller: &Caller,
    exchange: impl AsyncFn(Call) -> Result<T, Status>,
) -> Result<T, Status> {
    let sender = Sender::Client(caller);
    match method {
        Method::Range
        | Method::RangeStream
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList => proxy.upstream.repeat(lane, method, sender, exchange).await,
        _ => {
            // A balancer refuses the calls that cross its GOAWAY, as nginx sends after 1,000 calls.
            for _ in 0..REFUSALS_MAX {
                match exchange(proxy.upstream.open(lane, method, sender).await).await {
                    Err(status) if status == REFUSED => {}
                    result => return result,
                }
            }
            Err(REFUSED)
        }
    }
}

/// Returns a client's message as the member gets it, with its frame.
fn request(proxy: &Proxy, method: Method, message: &[u8]) -> Result<Bytes, Status> {
    if method.is_standby() {
        return Err(Status::fixed(
            rpc::api::status::Code::FailedPrecondition,
            "this is a proxy; name the replicas themselves",
        ));
    }
    if method.is_inspection() && proxy.shared.namespace.is_some() {
        return Err(NOT_IN_NAMESPACE);
    }
    if let Some((namespace, shape)) = proxy.shared.namespace.as_ref().zip(Shape::of_request(method))
    {
        return namespace.rewrite(
            shape,
            message,
            proxy.shared.config.listen.limits.message_bytes_max,
        );
    }
    let mut framed = BytesMut::with_capacity(FRAME_LEN + message.len());
    put_frame(&mut framed, message.len());
    framed.extend_from_slice(message);
    Ok(framed.freeze())
}

/// Sends the member's messages to the client until either ends the call.
async fn forward(
    proxy: &Proxy,
    relay: Relay<'_>,
    mut responses: Responses,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    while let Some(len) = unless_gone(out, poll_fn(|task| responses.poll_len(task))).await? {
        unless_gone(out, proxy.upstream.keep_order(responses.member()).map(Ok)).await?;
        if len > PIECE_BYTES {
            responses = Box::pin(relay.send_large(responses, len, out, |payload| payload)).await?;
        } else {
            let message = unless_gone(out, relay.read(&mut responses, len)).await?;
            out.send(Payload::framed(message)).await.or(Err(errors::CANCELED))?;
        }
    }
    Ok(())
}

async fn unless_gone<T>(
    out: &mut impl ResponseStream,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        done = work => done,
        () = out.gone() => Err(errors::CANCELED),
    }
}
