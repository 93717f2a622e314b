//! A watch stream of a test.

use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::client::{Client, in_time};

/// A watch stream.
#[derive(Debug)]
pub struct Watch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    pub async fn send(&self, request: WatchRequest) {
        in_time("room for a request", self.requests.send(request))
            .await
            .expect("the stream is open");
    }

    pub async fn create(&self, request: WatchCreateRequest) {
        let request_union = Some(watch_request::RequestUnion::CreateRequest(request));
        self.send(WatchRequest { request_union }).await;
    }

    pub async fn message(&mut self) -> Result<Option<WatchResponse>, Status> {
        self.responses.message().await
    }
}

/// Opens a stream with one watcher and waits until that is created.
pub async fn open_watch(client: &Client, request: WatchCreateRequest) -> Watch {
    open_watch_with(client, request, &[]).await
}

/// The same with metadata.
pub async fn open_watch_with(
    client: &Client,
    request: WatchCreateRequest,
    metadata: &[(&'static str, &str)],
) -> Watch {
    let (requests, receiver) = mpsc::channel(64);
    let request_union = Some(watch_request::RequestUnion::CreateRequest(request));
    requests.send(WatchRequest { request_union }).await.expect("room");
    let mut service = client.watch();
    let mut call = tonic::Request::new(ReceiverStream::new(receiver));
    for (name, value) in metadata {
        call.metadata_mut().insert(*name, value.parse().expect("ASCII"));
    }
    let opened = service.watch(call);
    let responses = in_time("a watch stream", opened).await.expect("it opens").into_inner();
    let mut watch = Watch { requests, responses };
    let first = in_time("created", watch.message()).await.expect("open").expect("open");
    assert!(first.created, "{first:?}");
    watch
}
