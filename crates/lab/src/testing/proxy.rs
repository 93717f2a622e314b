//! Starts the gateway or the gRPC proxy, and reads its streams and metrics.

use std::time::Duration;

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest,
    WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::client::{Client, in_time};
use super::http1;
use super::server::{Server, Setup, free_port};
use super::watch::Watch;

pub const SHARED: &str = "--shared-watch-streams-min=0";
pub const RELAYED: &str = "--shared-watch-streams-min=1000000";

pub fn start(command: &str, endpoints: &str, flags: &[&str]) -> Server {
    let address = format!("127.0.0.1:{}", free_port());
    let words = [command, "start", "--listen-addr", &address, "--endpoints", endpoints];
    let setup = Setup::exact(words.iter().chain(flags).map(|word| (*word).to_owned()).collect());
    let process = setup.client_url(format!("http://{address}")).spawn();
    process.wait_for_any_line(&["started gRPC proxy", "ready to proxy client requests"]);
    process
}

/// Starts a proxy, waits until it has a member, and connects to it.
pub async fn proxy(endpoints: &str, flags: &[&str]) -> (Server, Client) {
    let (process, client) = proxy_without_member(endpoints, flags).await;
    process.wait_for_line("using a member");
    (process, client)
}

pub async fn proxy_without_member(endpoints: &str, flags: &[&str]) -> (Server, Client) {
    let process = start("grpc-proxy", endpoints, flags);
    let client = Client::connect(&process).await;
    (process, client)
}

/// Returns the value of the first series that begins with `series`, or 0 if none has these labels.
pub async fn metric(proxy: &Server, path: &str, series: &str) -> usize {
    let text = http1::get(proxy.address(), path).await.body;
    assert!(text.contains(series.split('{').next().unwrap_or_default()), "no {series}");
    let Some(line) = text.lines().find(|line| line.starts_with(series)) else { return 0 };
    line.rsplit(' ').next().and_then(|value| value.parse().ok()).expect("a count")
}

pub async fn shared_streams(proxy: &Server) -> usize {
    metric(proxy, "/proxy/metrics", "quorate_proxy_watch_streams{mode=\"shared\"}").await
}

pub async fn waiting_calls(proxy: &Server, queue: &str) -> usize {
    let series = format!("quorate_queue_waiting_calls{{address=\"127.0.0.1\",queue=\"{queue}\"}}");
    metric(proxy, "/proxy/metrics", &series).await
}

pub async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    in_time(what, async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

/// Watches the keys that begin with `k`.
pub fn from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision,
        ..Default::default()
    }
}

pub async fn next(watch: &mut Watch) -> Result<WatchResponse, Status> {
    in_time("a response", watch.message())
        .await
        .map(|response| response.expect("watches end with errors"))
}

/// Checks that exactly these revisions come next, with one event each.
pub async fn expect_revisions(watch: &mut Watch, first: i64, last: i64) {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|revision| *revision < last) {
        let response = next(watch).await.expect("the stream stays");
        assert!(!response.canceled, "{response:?}");
        seen.extend(
            response.events.iter().flat_map(|event| &event.kv).map(|record| record.mod_revision),
        );
    }
    assert_eq!(seen, (first..=last).collect::<Vec<_>>());
}

pub async fn grant(client: &Client, ttl: i64) -> i64 {
    client
        .lease()
        .lease_grant(LeaseGrantRequest { ttl, id: 0 })
        .await
        .expect("it serves")
        .into_inner()
        .id
}

/// Opens a keep-alive stream that requires a leader, and renews a lease once.
pub async fn keep_alive(
    client: &Client,
    id: i64,
) -> (mpsc::Sender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>) {
    let (requests, receiver) = mpsc::channel(1);
    requests.send(LeaseKeepAliveRequest { id }).await.expect("room");
    let mut call = Request::new(ReceiverStream::new(receiver));
    call.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let mut responses = client.lease().lease_keep_alive(call).await.expect("it opens").into_inner();
    let renewed = responses.message().await.expect("open").expect("open");
    assert!(renewed.id == id && renewed.ttl > 0, "{renewed:?}");
    (requests, responses)
}
