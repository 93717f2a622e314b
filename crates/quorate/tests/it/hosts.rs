//! What scripts and service managers on real hosts rely on. Tests that need networks of their own are in `interop/networks`.

use lab::testing::client::{Client, in_time};
use lab::testing::http1;
use lab::testing::server::{Setup, free_port};
use proto::etcdserverpb::DefragmentRequest;
use proto::health::HealthCheckRequest;
use proto::health::health_check_response::ServingStatus;
use proto::health::health_client::HealthClient;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[tokio::test]
async fn a_client_that_has_stopped_sending_gets_its_response_in_the_spelling_of_go() {
    let server = Setup::new().flag("--enable-v2").start();
    for (request, body) in [
        ("GET /health", ""),
        ("GET /metrics", ""),
        ("GET /v2/keys", ""),
        ("GET /v2/keys?wait=false", ""),
        ("PUT /v2/keys/a", ""),
        ("POST /v3/kv/range", r#"{"key":"YQ=="}"#),
    ] {
        for version in ["1.0", "1.1"].repeat(10) {
            let mut stream = TcpStream::connect(server.address()).await.unwrap();
            let text = format!(
                "{request} HTTP/{version}\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(text.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut response = String::new();
            in_time("the end of the connection", stream.read_to_string(&mut response))
                .await
                .unwrap();
            assert!(
                [" 200 OK", " 201 Created"].iter().any(|status| response.contains(status))
                    && response.contains("\r\nContent-Type: "),
                "{request}: {response}"
            );
            assert_eq!(response.contains("\r\nX-Etcd-Index: "), request.contains("v2"));
        }
    }
}

#[test]
fn a_tracing_address_that_cannot_be_used_does_not_stop_the_start() {
    let setup = Setup::new().flag("--enable-distributed-tracing");
    let server = setup.flag("--distributed-tracing-address=https://127.0.0.1:1").start();
    server.wait_for_line("no spans are exported");
}

#[test]
fn an_orderly_stop_removes_the_file_of_a_socket() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("socket");
    let mut server = Setup::new().client_url(format!("unix://{}", path.display())).start();
    assert!(path.exists());
    server.signal(Signal::TERM);
    server.wait();
    assert!(!path.exists());
}

/// The first process of a container gets only signals that it handles.
#[test]
fn signals_are_handled_while_a_member_waits_for_discovery() {
    let directory = TempDir::new().unwrap();
    let url = || format!("http://127.0.0.1:{}", free_port());
    let mut server = Setup::exact(vec![
        format!("--data-dir={}", directory.path().display()),
        format!("--discovery-endpoints={}", url()),
        "--discovery-token=t".to_owned(),
        format!("--listen-peer-urls={}", url()),
        format!("--listen-client-urls={}", url()),
        format!("--advertise-client-urls={}", url()),
    ])
    .spawn();
    server.wait_for_line("Bootstrapping cluster using v3 discovery");
    // Without a handler, this one would end the process.
    server.signal(Signal::USR1);
    server.signal(Signal::TERM);
    assert_eq!(server.wait_code(), 128 + Signal::TERM.as_raw());
}

#[test]
fn memory_is_locked_or_a_warning_says_what_is_missing() {
    let server = Setup::new().flag("--memory-mlock").start();
    assert_ne!(server.kilobytes("VmLck") > 0, server.log().contains("CAP_IPC_LOCK"));
}

#[tokio::test]
async fn the_health_service_reports_a_defragmentation_if_asked_to() {
    let server = Setup::new().flag("--feature-gates=StopGRPCServiceOnDefrag=true").start();
    let client = Client::connect(&server).await;
    let mut statuses = HealthClient::new(client.channel())
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    let mut next =
        async || in_time("a status", statuses.message()).await.unwrap().unwrap().status();
    assert_eq!(next().await, ServingStatus::Serving);
    let defragment = async || loop {
        client.maintenance().defragment(DefragmentRequest {}).await.unwrap();
    };
    tokio::select! {
        status = next() => assert_eq!(status, ServingStatus::NotServing),
        () = defragment() => {}
    }
    assert_eq!(next().await, ServingStatus::Serving);
}

#[tokio::test]
async fn a_websocket_ends_its_watch_when_it_breaks_the_protocol() {
    let server = Setup::new().start();
    // Without a mask; a continuation of nothing; a ping in fragments; a message within another one.
    for frames in [&b"\x81\x00"[..], b"\x80\x80", b"\x09\x80", b"\x01\x80\0\0\0\0\x81\x80"] {
        break_websocket(&server, frames).await;
    }
}

async fn break_websocket(server: &lab::testing::server::Server, frames: &[u8]) {
    let handshake = "GET /v3/watch HTTP/1.1\r\nHost: a\r\nUpgrade: WebSocket\r\nConnection: Upgrade\r\n\
                     Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let create = br#"{"create_request":{"key":"YQ=="}}"#;
    let mut stream = TcpStream::connect(server.address()).await.expect("open");
    let frame = [&[0x81, 0x80 | create.len() as u8, 0, 0, 0, 0][..], create].concat();
    stream.write_all(&[handshake.as_bytes(), &frame].concat()).await.expect("open");
    let mut received = Vec::new();
    while !received.ends_with(br#""created":true}}"#) {
        assert_ne!(in_time("the watcher", stream.read_buf(&mut received)).await.expect("open"), 0);
    }
    // The example of RFC 6455.
    assert!(String::from_utf8_lossy(&received).contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
    stream.write_all(frames).await.expect("open");
    received.clear();
    in_time("the end", stream.read_to_end(&mut received)).await.expect("open");
    assert_eq!(received, b"\x88\x02\x03\xea");
    let metrics = async || http1::get(server.address(), "/metrics").await.body;
    in_time("no watcher", async {
        while !metrics().await.contains("\netcd_debugging_mvcc_watcher_total 0\n") {}
    })
    .await;
}
