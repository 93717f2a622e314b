//! Writes that arrive together with their cancellation, as after a pause of the process or the
//! network. Such a write could overwrite what its client has written at another member since.

use std::time::Duration;

use lab::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, call, frame, message};
use lab::testing::client::Client;
use lab::testing::http1;
use lab::testing::http2::{Connection, assert_open};
use lab::testing::proxy::proxy;
use lab::testing::server::{Server, Setup};
use prost::Message as _;
use proto::etcdserverpb::{MemberListRequest, PutRequest};
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Long enough for a process to notice it.
const PAUSE: Duration = Duration::from_millis(600);
const CANCEL: u32 = 8;
const KEY: &str = r#"{"key":"aw=="}"#;

/// Returns the frames of `count` puts, followed by their resets.
fn canceled_puts(count: u32) -> Vec<u8> {
    let put = PutRequest { key: "k".into(), value: vec![0; 1000].into(), ..PutRequest::default() };
    let (mut puts, mut resets) = (Vec::new(), Vec::new());
    for stream in (1..2 * count).step_by(2) {
        puts.extend(frame(HEADERS, END_HEADERS, stream, &call("/etcdserverpb.KV/Put")));
        puts.extend(frame(DATA, END_STREAM, stream, &message(&put.encode_to_vec())));
        resets.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    [puts, resets].concat()
}

/// Checks that nothing was written after `revision`.
async fn assert_unchanged(client: &Client, revision: i64) {
    // The second put is ordered behind a write that another thread has proposed with the first.
    client.put("k", "new").await.expect("it serves");
    assert_eq!(client.put("k", "newer").await.expect("it serves"), revision + 2);
}

async fn check_grpc(process: &Server) {
    let client = Client::connect(process).await;
    let revision = client.put("k", "old").await.expect("it serves");
    let mut connection = Connection::open(process.address()).await;
    assert!(connection.send(&canceled_puts(1)).await);
    assert_open(connection).await;
    assert_unchanged(&client, revision).await;

    // More than the process reads in one turn.
    let puts = canceled_puts(80);
    let mut connection = Connection::open(process.address()).await;
    assert!(connection.room(puts.len().try_into().expect("it is small")).await);
    process.signal(Signal::STOP);
    assert!(connection.send(&puts).await);
    tokio::time::sleep(PAUSE).await;
    process.signal(Signal::CONT);
    assert_open(connection).await;
    assert_unchanged(&client, revision + 2).await;
}

#[tokio::test]
async fn grpc_writes_that_arrive_with_their_resets_are_not_applied() {
    let server = Setup::new().start();
    check_grpc(&server).await;
    let (proxy, _client) = proxy(server.url(), &[]).await;
    check_grpc(&proxy).await;
}

/// Sends a request and the end of the input while the server is stopped, and expects no response.
async fn abandon(server: &Server, head: &str, body: &str, pause: Duration) {
    let request = format!("{head}\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
    server.signal(Signal::STOP);
    stream.write_all(request.as_bytes()).await.expect("it has room");
    stream.shutdown().await.expect("it is open");
    tokio::time::sleep(pause).await;
    server.signal(Signal::CONT);
    assert!(http1::read(&mut stream).await.is_none(), "{head}");
}

#[tokio::test]
async fn http_writes_that_are_abandoned_during_a_pause_are_not_applied() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let revision = client.put("k", "old").await.expect("it serves");
    let learner = r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#;
    for (head, body) in
        [("POST /v3/kv/put HTTP/1.1", KEY), ("POST /v3/cluster/member/add HTTP/1.1", learner)]
    {
        abandon(&server, head, body, PAUSE).await;
    }
    assert_unchanged(&client, revision).await;
    let members = client.cluster().member_list(MemberListRequest::default()).await;
    assert_eq!(members.expect("it serves").get_ref().members.len(), 1);
}

/// The server is stopped too briefly to notice it, so the delay looks like one of the network.
#[tokio::test]
async fn a_late_write_is_not_applied_whatever_its_headers() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let revision = client.put("k", "old").await.expect("it serves");
    for header in ["", "\r\nUser-Agent: Patroni"] {
        let head = format!("POST /v3/kv/put HTTP/1.1{header}");
        abandon(&server, &head, KEY, Duration::ZERO).await;
    }
    assert_unchanged(&client, revision).await;
}
