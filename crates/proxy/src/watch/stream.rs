//! One shared watch stream: passes its requests to the hub, and the hub's answers to the client.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use machine::watch::{Header, Hub, StreamId};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchRequest};
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::{PIECE_BYTES, Payload};
use rpc::api::status::{Code, Status};
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::pressure::Level;
use tokio::time::{sleep, timeout};

use super::Watches;
use super::feed::TOO_LARGE;
use super::history::View;
use crate::handler::Proxy;
use crate::metrics::Counted;
use crate::upstream::{Checked, Consistency, RETRY_PAUSE};

const CANCEL_WAIT_MAX: Duration = Duration::from_millis(250);
const NOT_SHARED: Status = Status::fixed(
    Code::Unavailable,
    "the proxy has stopped sharing watches; open the stream again",
);

/// A stream of the hub; dropping it cancels its watchers.
struct Stream<'a> {
    watches: &'a Watches,
    proxy: &'a Proxy,
    caller: &'a Caller,
    id: StreamId,
    /// Whether the watchers have been told where to resume, because the stream ends.
    has_progress: Cell<bool>,
}

/// Serves a stream until its client is gone or the epoch ends. It does not end when the client has finished sending.
pub(crate) async fn serve(
    proxy: &Proxy,
    watches: &Watches,
    caller: &Caller,
    requests: &mut impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let _counted = Counted::new(&proxy.shared.metrics.shared_streams);
    let stream = Stream {
        watches,
        proxy,
        caller,
        id: watches.change(Hub::open_stream),
        has_progress: Cell::new(false),
    };
    // Events go on while a request waits for the member.
    tokio::select! {
        biased;
        ended = stream.send(out) => ended,
        ended = stream.receive(requests) => ended,
    }
}

impl Stream<'_> {
    async fn send(&self, out: &mut impl ResponseStream) -> Result<(), Status> {
        loop {
            let mut answers = tokio::select! {
                biased;
                answers = poll_fn(|task| self.poll_answers(task)) => answers?,
                () = out.gone() => return Err(errors::WATCH_CANCELED),
                () = self.caller.remote().dismissed() => continue,
            };
            out.send_all(&mut answers).await.or(Err(errors::WATCH_CANCELED))?;
        }
    }

    /// Takes as many answers as are sent together.
    fn poll_answers(&self, task: &Context<'_>) -> Poll<Result<Vec<Payload>, Status>> {
        let Watches { shared, hub, streams, .. } = self.watches;
        let is_ending = self.watches.has_ended.get() || self.caller.remote().is_dismissed();
        if is_ending && !self.has_progress.replace(true) {
            // The proxy does not know the member's last compaction, so any revision may be gone.
            let current = hub.borrow().revision();
            let view = View { compacted: current, ..View::at(current) };
            self.watches.change(|hub| hub.prepare_end(self.id, &view));
        }
        if self.watches.evicted.borrow().contains(&self.id) {
            return Poll::Ready(Err(TOO_LARGE));
        }
        if self.caller.requires_leader() && self.watches.lacks_leader.get() {
            return Poll::Ready(Err(errors::NO_LEADER));
        }
        if !hub.borrow().has_answers(self.id) {
            if is_ending {
                return Poll::Ready(Err(NOT_SHARED));
            }
            streams.borrow_mut().insert(self.id, Some(task.waker().clone()));
            return Poll::Pending;
        }
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.watches.header.get();
        let header = Header { cluster_id, member_id, raft_term };
        let (mut payloads, mut bytes, mut events) = (Vec::new(), 0, 0);
        self.watches.change(|hub| {
            while bytes < PIECE_BYTES
                && let Some(answer) = hub.next_answer(self.id)
            {
                events += answer.events().len();
                for part in answer.parts(&header, shared.config.listen.limits.message_bytes_max) {
                    let payload = Payload::whole_or_pieces(
                        part.encoded_len(),
                        |buffer| part.encode(buffer),
                        |frame| part.pieces(frame),
                    );
                    bytes += payload.message_len();
                    payloads.push(payload);
                }
            }
        });
        shared.metrics.shared_events.inc_by(events as u64);
        Poll::Ready(Ok(payloads))
    }

    async fn receive(&self, requests: &mut impl RequestStream) -> Result<(), Status> {
        while let Some(message) = requests.message().await.or(Err(errors::WATCH_CANCELED))? {
            // Boxed: most streams are idle.
            Box::pin(self.request(message)).await?;
            // This needs no waker: only `send` makes room, and it is polled just before.
            poll_fn(|_task| {
                if self.watches.hub.borrow().has_room(self.id) {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;
        }
        std::future::pending().await
    }

    async fn request(&self, message: Bytes) -> Result<(), Status> {
        self.proxy.turns.take(Method::Watch, self.caller, message.len()).await?;
        // A kind of a later release is ignored, as etcd does.
        let Some(request) = decode::<WatchRequest>(message)?.request_union else { return Ok(()) };
        let checked = if matches!(request, RequestUnion::CancelRequest(_)) {
            // The feed may not have reached the client's own write. Unlike the others, this request needs no member.
            timeout(CANCEL_WAIT_MAX, self.member_revision()).await.unwrap_or(Ok(0))?
        } else {
            self.member_revision().await?
        };
        let revision = checked.max(self.watches.hub.borrow().revision());
        if matches!(request, RequestUnion::CreateRequest(_)) {
            // Go's recipes take a refused watcher for the event that they wait for. The revision
            // is fixed by now, so the wait loses no event.
            self.proxy.shared.admission.wait_for_memory(Level::Low).await;
        }
        self.watches.change(|hub| {
            let now = View::at(revision);
            match request {
                RequestUnion::CreateRequest(create) => _ = hub.create(self.id, &create, &now),
                RequestUnion::CancelRequest(cancel) => hub.cancel(self.id, cancel.watch_id, &now),
                RequestUnion::ProgressRequest(_) => hub.progress(self.id, &now),
            }
        });
        Ok(())
    }

    /// Returns the member's revision, which the feed may not have reached. Proves that clients need no permissions.
    async fn member_revision(&self) -> Result<i64, Status> {
        loop {
            match self.proxy.upstream.check(Consistency::Serializable).await {
                Ok(Checked::Open(header))
                    if header.cluster_id == self.watches.header.get().cluster_id =>
                {
                    self.watches.header.set(header);
                    return Ok(header.revision);
                }
                Ok(_) => return Err(NOT_SHARED),
                // The stream outlasts the member.
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.watches.streams.borrow_mut().remove(&self.id);
        self.watches.evicted.borrow_mut().remove(&self.id);
        self.watches.change(|hub| hub.close_stream(self.id));
    }
}
