//! Relayed calls: messages and statuses pass as bytes, and only a namespace changes them.

mod pace;
mod response;

use std::cell::Cell;
use std::future::poll_fn;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use proto::etcdserverpb::RangeRequest;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, PIECE_BYTES, Payload, put_frame};
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::fair_queue::Units;

use crate::handler::Proxy;
use crate::merge::Merger;
use crate::namespace::Shape;
use crate::upstream::{Call, Lane, NOT_IN_NAMESPACE, Responses, Sender};
use pace::{BATCH_BYTES, Pace};
use response::Relay;

/// The gets of one thread, by request, token and whether they require a leader. The result is `None` if it was not read whole.
pub(crate) type Gets = Merger<(Bytes, Option<Box<str>>, bool), Result<Option<Bytes>, Status>>;

/// The response to a unary call.
enum Answer {
    Whole(Bytes),
    /// With its length. The rest arrives only as fast as the client reads.
    Begun(Box<Responses>, usize),
}

/// A call that the member works on even if it is canceled. It keeps its units until the answer, or short deadlines would evade
/// the bound.
struct Uncancelable(Option<(Responses, Option<Units>)>);

impl Uncancelable {
    async fn answered(mut self) -> Responses {
        if let Some((responses, _)) = &mut self.0 {
            // This consumes nothing: the caller gets the same length or error.
            let _read_again = responses.next_len().await;
        }
        self.0.take().expect("it is taken once").0
    }
}

impl Drop for Uncancelable {
    fn drop(&mut self) {
        if let Some((mut responses, units)) = self.0.take() {
            tokio::task::spawn_local(async move {
                // A call that is read to its end does not count against the connection's limit on resets.
                if let Ok(len @ ..=PIECE_BYTES) = responses.next_len().await {
                    let _unwanted = (responses.take(len).await, responses.end().await);
                }
                drop(units);
            });
        }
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
    let send = async || {
        let mut responses = proxy
            .upstream
            .open(lane, method, Sender::Client(caller))
            .await?
            .send_only(request.clone());
        if matches!(lane, Lane::Writes | Lane::Logins) {
            responses = Uncancelable(Some((responses, units.take()))).answered().await;
        }
        let len = responses.next_len().await?;
        Ok(match relay.read_if_room(&mut responses, len).await? {
            Some(whole) => Answer::Whole(whole),
            None => Answer::Begun(Box::new(responses), len),
        })
    };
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
        let mut responses =
            proxy.upstream.open(lane, method, Sender::Client(caller)).await?.send_only(request);
        poll_fn(|task| responses.poll_len(task)).await.map(|_len| responses)
    };
    let responses = unless_gone(out, begun).await?;
    forward(Relay::new(proxy, method, caller), responses, &Pace::default(), out).await
}

pub(crate) async fn bidi_stream(
    proxy: &Proxy,
    method: Method,
    caller: &Caller,
    from_client: &mut impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let lane = if method == Method::LeaseKeepAlive { Lane::Urgent } else { Lane::Watches };
    let Call { mut requests, responses } =
        proxy.upstream.open(lane, method, Sender::Client(caller)).await?;
    let pace = Pace::default();
    let sent = async {
        while let Some(message) = from_client.message().await? {
            proxy.turns.take(method, caller, message.len()).await?;
            let takes_more = pace.ready(method).await;
            let (mut batch, mut count) = (BytesMut::from(request(proxy, method, &message)?), 1);
            while takes_more
                && batch.len() < BATCH_BYTES
                && let Some(message) = from_client.message().now_or_never().transpose()?.flatten()
            {
                batch.extend_from_slice(&request(proxy, method, &message)?);
                count += 1;
            }
            pace.sent(count);
            requests.send(batch.freeze()).await;
        }
        requests.finish(Bytes::new());
        Ok(())
    };
    tokio::select! {
        biased;
        ended = forward(Relay::new(proxy, method, caller), responses, &pace, out) => ended,
        Err(status) = sent => Err(status),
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
    relay: Relay<'_>,
    mut responses: Responses,
    pace: &Pace,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    while let Some(len) = unless_gone(out, poll_fn(|task| responses.poll_len(task))).await? {
        if len > PIECE_BYTES {
            pace.received(1, len);
            responses = Box::pin(relay.send_large(responses, len, out)).await?;
            pace.forwarded();
            continue;
        }
        let (mut payloads, mut bytes) =
            (vec![Payload::framed(relay.read(&mut responses, len).await?)], len);
        // Messages that have arrived together leave together.
        while let Some(Ok(len)) = responses.next_len().now_or_never()
            && bytes + len <= PIECE_BYTES
            && let Some(message) = relay.read(&mut responses, len).now_or_never()
        {
            payloads.push(Payload::framed(message?));
            bytes += len;
        }
        pace.received(payloads.len(), bytes);
        out.send_all(&mut payloads).await.or(Err(errors::CANCELED))?;
        pace.forwarded();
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
