//! A compaction does not break reads that have begun, and such reads do not delay it.

use std::future::poll_fn;
use std::pin::Pin;

use lab::frames::message;
use lab::testing::client::{Client, fill, in_time};
use lab::testing::ctl::Ctl;
use lab::testing::server::{Server, Setup};
use lab::testing::watch::open_watch;
use lab::testing::{http1, v2};
use prost::Message as _;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest,
    RangeResponse, WatchCreateRequest,
};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Body as _;
use tower::ServiceExt as _;

/// More keys and bytes than a member reads at once, and more than the sockets take.
const KEYS: usize = 400;
const VALUE_BYTES: usize = 40_000;

/// Deletes the keys below `big/`, removes all history, and rewrites the file.
async fn purge(client: &Client) {
    let delete =
        DeleteRangeRequest { key: "big/".into(), range_end: "big0".into(), prev_kv: false };
    let deleted = client.kv().delete_range(delete).await.expect("deleted").into_inner();
    let revision = deleted.header.expect("a header").revision;
    client.kv().compact(CompactionRequest { revision, physical: true }).await.expect("compacted");
    client.maintenance().defragment(DefragmentRequest {}).await.expect("defragmented");
    let old = RangeRequest { key: "big/".into(), revision: revision - 1, ..Default::default() };
    assert_eq!(client.kv().range(old).await.expect_err("compacted").code(), Code::OutOfRange);
}

/// Lists the keys below `big/`, and returns the unread response once it has begun.
async fn begin_list(server: &Server) -> Body {
    let range = RangeRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    let body = String::from_utf8(message(&range.encode_to_vec())).expect("all bytes are ASCII");
    let request = http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .body(Body::new(body))
        .expect("a request");
    Client::connect(server).await.channel().oneshot(request).await.expect("it serves").into_body()
}

/// Sends an HTTP request, and returns when its response has begun.
async fn begin(server: &Server, line: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
    let request = format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    in_time("the first byte", stream.peek(&mut [0])).await.expect("open");
    stream
}

async fn count_values(mut stream: TcpStream) -> usize {
    let response = http1::read(&mut stream).await.expect("a response");
    response.unchunked().expect("a whole body").matches(r#""value""#).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_outlasts_the_recovery_from_a_full_store() {
    let server = Setup::new().flag("--quota-backend-bytes=24000000").start();
    let client = Client::connect(&server).await;
    fill(&client, "big/", KEYS, VALUE_BYTES).await;
    while client.put("filler", vec![0; 1_000_000]).await.is_ok() {}
    let mut list = begin_list(&server).await;
    purge(&client).await;
    let alarms = client.maintenance().alarm(AlarmRequest::default()).await.expect("listed");
    let raised = *alarms.get_ref().alarms.first().expect("the store was full");
    let action = AlarmAction::Deactivate.into();
    let disarm = AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm };
    client.maintenance().alarm(disarm).await.expect("disarmed");
    fill(&client, "new/", 50, VALUE_BYTES).await;
    let mut body = Vec::new();
    while let Some(frame) = poll_fn(|task| Pin::new(&mut list).poll_frame(task)).await {
        body.extend_from_slice(&frame.expect("open").into_data().unwrap_or_default());
    }
    assert_eq!(RangeResponse::decode(&body[5..]).expect("a whole list").kvs.len(), KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_v2_list_outlasts_a_compaction() {
    let server = Setup::new().flag("--enable-v2").start();
    let form = format!("value={}", "v".repeat(VALUE_BYTES));
    for number in 0..KEYS {
        assert_eq!(v2::send(server.address(), "PUT", &format!("/d/{number}"), &form).await.0, 201);
    }
    let list = begin(&server, "GET /v2/keys/d").await;
    assert_eq!(v2::send(server.address(), "DELETE", "/d?recursive=true", "").await.0, 200);
    purge(&Client::connect(&server).await).await;
    assert_eq!(count_values(list).await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_that_is_behind_outlasts_compactions() {
    let server = Setup::new().start();
    let request =
        WatchCreateRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    let mut watch = open_watch(&Client::connect(&server).await, request).await;
    let client = Client::connect(&server).await;
    for _ in 0..2 {
        fill(&client, "big/", KEYS / 2, VALUE_BYTES).await;
        purge(&client).await;
    }
    let mut events = 0;
    while events < 2 * KEYS {
        let response = in_time("events", watch.message()).await.expect("open").expect("open");
        assert!(!response.canceled, "canceled after {events} events");
        events += response.events.len();
    }
    assert_eq!(events, 2 * KEYS);
}

#[test]
fn ctl_hashes_the_data_after_a_compaction_to_zero() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    ctl.ok("compaction --physical 0");
    ctl.ok("put a 1");
    assert_eq!(ctl.ok("endpoint hashkv"), ctl.ok("endpoint hashkv --rev=2"));
}
