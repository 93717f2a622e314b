//! A member whose queue of calls never advances, which no load on a process brings about reliably.

use bytes::Bytes;
use fuzzing::world::World;
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, Payload};
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};
use rpc::fair_queue::THREAD_UNITS;

struct Creations;

impl RequestStream for Creations {
    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        tokio::task::yield_now().await;
        Ok(Some(request.encode_to_vec().into()))
    }
}

struct Responses(Vec<WatchResponse>);

impl ResponseStream for Responses {
    async fn send(&mut self, mut payload: Payload) -> Result<(), Disconnected> {
        let piece = payload.next_piece().await.expect("it is whole").expect("it has a frame");
        self.0.push(WatchResponse::decode(&piece[FRAME_LEN..]).expect("a response"));
        if self.0.len() < THREAD_UNITS { Ok(()) } else { Err(Disconnected) }
    }

    async fn gone(&mut self) {
        std::future::pending().await
    }
}

/// Nothing refills the queue, and the stream itself takes one unit. So the last request times out.
#[tokio::test]
async fn a_watcher_that_has_waited_for_the_request_timeout_is_created() {
    let (world, caller, mut out) = (World::new(), Caller::default(), Responses(Vec::new()));
    let (services, started) = (&world.serving.services, std::time::Instant::now());
    let served = services.bidi_stream(Method::Watch, &caller, Creations, &mut out);
    tokio::task::LocalSet::new().run_until(served).await.unwrap_err();
    assert!(started.elapsed() >= services.options().request_timeout);
    assert_eq!(out.0.iter().filter(|response| !response.canceled).count(), THREAD_UNITS);
}
