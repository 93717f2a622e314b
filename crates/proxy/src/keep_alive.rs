//! Merged lease renewals: the keep-alive streams of all clients without a token share a few streams to the member.
//!
//! Each renewal that the member gets was requested by a client that was still waiting when it was sent.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb::LeaseKeepAliveRequest;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::{Payload, framed};
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::future::unless;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::handler::Proxy;
use crate::merge::Merger;
use crate::upstream::{Call, Lane, MEMBER_LOST, RETRY_PAUSE, Sender, Upstream, is_transient};

/// Streams of each thread. A member serves the renewals of a stream one by one.
const STREAMS: u8 = 64;
/// Renewals of one stream that are in flight, and that wait for it. Further clients wait with theirs.
const RENEWALS_MAX: usize = 256;

/// The member's framed response.
type Renewed = Result<Bytes, Status>;

#[derive(Debug)]
struct Renewal {
    lease: i64,
    client: oneshot::Sender<Renewed>,
}

/// The renewals of one thread.
#[derive(Debug)]
pub(crate) struct Renewals {
    by_lease: Merger<i64, Renewed>,
    streams: Vec<mpsc::Sender<Renewal>>,
    hasher: RandomState,
}

/// Answers each keep-alive in order until the client has finished or is gone.
pub(crate) async fn serve(
    proxy: &Proxy,
    caller: &Caller,
    requests: &mut impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    loop {
        let next = async {
            let Some(message) = requests.message().await? else { return Ok(None) };
            let LeaseKeepAliveRequest { id } = decode(message)?;
            proxy.turns.take(Method::LeaseKeepAlive, caller, 0).await?;
            proxy.renewals.renew(id).await.map(Some)
        };
        let renewed = tokio::select! {
            biased;
            renewed = next => renewed?,
            () = out.gone() => return Err(errors::CANCELED),
            () = proxy.leader_loss.notified(), if caller.requires_leader() => return Err(errors::NO_LEADER),
        };
        let Some(response) = renewed else { return Ok(()) };
        out.send(Payload::framed(response)).await.or(Err(errors::CANCELED))?;
    }
}

impl Renewals {
    pub(crate) fn new(upstream: &Upstream) -> Self {
        let streams = (0..STREAMS).map(|_| {
            let (stream, queue) = mpsc::channel(RENEWALS_MAX);
            spawn_local(run_stream(upstream.clone(), queue));
            stream
        });
        Self { by_lease: Merger::default(), streams: streams.collect(), hasher: RandomState::new() }
    }

    async fn renew(&self, lease: i64) -> Renewed {
        let send = async || {
            let [hash, ..] = self.hasher.hash_one(lease).to_le_bytes();
            let (client, renewed) = oneshot::channel();
            self.streams[usize::from(hash % STREAMS)]
                .send(Renewal { lease, client })
                .await
                .or(Err(MEMBER_LOST))?;
            renewed.await.unwrap_or(Err(MEMBER_LOST))
        };
        loop {
            match self.by_lease.run(lease, send).await {
                Err(status) if is_transient(&status) => {}
                renewed => return renewed,
            }
            // Boxed: most streams never need the timer.
            Box::pin(sleep(RETRY_PAUSE)).await;
        }
    }
}

/// Opens a stream whenever there are renewals and none is open.
async fn run_stream(upstream: Upstream, mut queue: mpsc::Receiver<Renewal>) {
    let mut unsent = Vec::new();
    while queue.recv_many(&mut unsent, RENEWALS_MAX).await > 0 {
        let mut sent = VecDeque::new();
        let call = upstream.open(Lane::Urgent, Method::LeaseKeepAlive, Sender::ANONYMOUS).await;
        let replaced = call.responses.replaced();
        let failed = exchange(call, &mut queue, &mut unsent, &mut sent);
        let status = unless(failed, replaced).await.unwrap_or(MEMBER_LOST);
        for renewal in sent.into_iter().chain(unsent.drain(..)) {
            let _gone = renewal.client.send(Err(status.clone()));
        }
    }
}

/// Sends renewals and hands out their responses until the stream fails.
async fn exchange(
    mut call: Call,
    queue: &mut mpsc::Receiver<Renewal>,
    unsent: &mut Vec<Renewal>,
    sent: &mut VecDeque<Renewal>,
) -> Status {
    loop {
        let mut requests = BytesMut::new();
        for renewal in unsent.drain(..).filter(|renewal| !renewal.client.is_closed()) {
            requests.extend_from_slice(&framed(&LeaseKeepAliveRequest { id: renewal.lease }));
            sent.push_back(renewal);
        }
        if !requests.is_empty() {
            call.requests.queue(requests.freeze());
        }
        let response = async {
            let len = call.responses.next_len().await?;
            call.responses.take(len).await
        };
        let room = RENEWALS_MAX - sent.len();
        tokio::select! {
            biased;
            response = response => match response {
                Ok(response) => _ = sent.pop_front().map(|renewal| renewal.client.send(Ok(response))),
                Err(status) => return status,
            },
            1.. = queue.recv_many(unsent, room) => {}
        }
    }
}
