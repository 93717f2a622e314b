//! Requests that etcd's gRPC server accepts although HTTP/2 calls them malformed, at a member and at a proxy.

use lab::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, block, frame, message};
use lab::testing::client::Client;
use lab::testing::http2::Connection;
use lab::testing::proxy::proxy;
use lab::testing::server::{Server, Setup};
use prost::Message as _;
use proto::etcdserverpb::PutRequest;

/// A literal header that is added to the table, with the name `:authority` by its index.
const AUTHORITY: u8 = 0x41;
/// The header that was added last.
const NEWEST: u8 = 0xbe;

/// Sends a put of `key`, with `first` before the usual headers and `last` after them.
async fn send_put(connection: &mut Connection, stream: u32, first: &[u8], last: &[u8], key: &str) {
    let usual = [
        (":method", "POST"),
        (":path", "/etcdserverpb.KV/Put"),
        ("content-type", "application/grpc"),
    ];
    let headers = frame(HEADERS, END_HEADERS, stream, &[first, &block(&usual), last].concat());
    let put =
        message(&PutRequest { key: key.to_owned().into(), ..Default::default() }.encode_to_vec());
    assert!(connection.send(&[headers, frame(DATA, END_STREAM, stream, &put)].concat()).await);
}

async fn accepts_what_etcd_accepts(server: &Server, prefix: &str) {
    let named = |authority| block(&[(":scheme", "http"), (":authority", authority)]);
    let usual = |name, value| (named("localhost"), block(&[(name, value)]));
    let cases = [
        // etcd's Go client 3.5.0, and clients of a Unix socket.
        (named("#initially=[http://127.0.0.1:2379;http://127.0.0.1:2389]"), vec![]),
        (named("/run/etcd.sock"), vec![]),
        (named("a:1,b:2"), vec![]),
        (named(""), vec![]),
        (vec![AUTHORITY, 2, 0xff, 0xfe], vec![]),
        (vec![NEWEST], vec![]),
        (block(&[(":scheme", "no scheme"), (":authority", "a"), (":protocol", "p")]), vec![]),
        (vec![], block(&[("host", "a")])),
        usual("te", "trailers, deflate"),
        usual("keep-alive", "5"),
        usual("transfer-encoding", "chunked"),
        usual("content-length", "1"),
        usual("user-agent", "\u{e9}"),
    ];
    let (mut connection, client) =
        (Connection::open(server.address()).await, Client::connect(server).await);
    for (number, (first, last)) in (0..).zip(cases) {
        let key = format!("{prefix}{number}");
        send_put(&mut connection, 1 + 2 * number, &first, &last, &key).await;
        connection.heard(HEADERS, 2 * (u64::from(number) + 1)).await;
        assert!(client.get(key.clone()).await.expect("it serves").is_some(), "{key}");
    }
    assert!(!server.log().contains("refused a"), "{}", server.log());
}

async fn logs_what_it_refuses(server: &Server) {
    let mut connection = Connection::open(server.address()).await;
    send_put(&mut connection, 1, &[], &block(&[("connection", "close")]), "refused").await;
    connection.heard(RST_STREAM, 1).await;
    server.wait_for_line("refused a malformed HTTP/2 message");
    send_put(&mut connection, 3, &[], &block(&[("grpc-encoding", "snappy")]), "refused").await;
    server.wait_for_line("refused a gRPC request");
    send_put(&mut connection, 5, &block(&[(":unknown", "")]), &[], "refused").await;
    server.wait_for_line("closed a connection that violates HTTP/2");
    assert_eq!(Client::connect(server).await.get("refused").await.expect("it serves"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_proxies_accept_what_etcd_accepts_and_log_what_they_refuse() {
    let member = Setup::new().start();
    let (proxy, _client) = proxy(member.url(), &[]).await;
    for (server, prefix) in [(&proxy, "proxy"), (&member, "member")] {
        accepts_what_etcd_accepts(server, prefix).await;
        logs_what_it_refuses(server).await;
    }
}

#[tokio::test]
async fn the_limit_on_headers_holds_however_they_arrive() {
    let server = Setup::new().start();
    for (bytes, status) in [(60_000, 200), (66_000, 431)] {
        let head = format!("GET /version HTTP/1.1\r\nHost: localhost\r\nx: {}", "a".repeat(bytes));
        assert_eq!(lab::testing::http1::request(server.address(), &head, "").await.status, status);
    }
}
