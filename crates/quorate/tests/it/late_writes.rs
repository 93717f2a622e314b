//! Writes that arrive together with their cancellation, as after a pause of the process or the
//! network. Such a write could overwrite what its client has written at another member since.

use lab::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, call, frame, message};
use lab::testing::client::{Client, in_time};
use lab::testing::http2::{Connection, assert_open};
use lab::testing::proxy::proxy;
use lab::testing::server::{Server, Setup};
use prost::Message as _;
use proto::etcdserverpb::{MemberListRequest, PutRequest};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const CANCEL: u32 = 8;

async fn check_grpc(process: &Server) {
    let client = Client::connect(process).await;
    let revision = client.put("k", "old").await.expect("it serves");
    let mut connection = Connection::open(process.address()).await;
    let put = PutRequest { key: "k".into(), value: "late".into(), ..PutRequest::default() };
    let frames = [
        frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.KV/Put")),
        frame(DATA, END_STREAM, 1, &message(&put.encode_to_vec())),
        frame(RST_STREAM, 0, 1, &CANCEL.to_be_bytes()),
    ];
    assert!(connection.send(&frames.concat()).await);
    assert_open(connection).await;
    // The second put is ordered behind a write that another thread has proposed with the first.
    client.put("k", "new").await.expect("it serves");
    assert_eq!(client.put("k", "newer").await.expect("it serves"), revision + 2);
}

#[tokio::test]
async fn a_grpc_write_that_arrives_with_its_reset_is_not_applied() {
    let server = Setup::new().start();
    check_grpc(&server).await;
    let (proxy, _client) = proxy(server.url(), &[]).await;
    check_grpc(&proxy).await;
}

#[tokio::test]
async fn an_http_write_that_arrives_with_the_end_of_its_connection_is_not_applied() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let revision = client.put("k", "old").await.expect("it serves");
    let members = async || client.cluster().member_list(MemberListRequest::default()).await;
    let (key, learner) =
        (r#"{"key":"aw=="}"#, r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#);
    for (path, header, body) in [
        ("kv/put", "User-Agent: Patroni", key),
        ("kv/put", "Accept-Encoding: identity", key),
        ("kv/deleterange", "Connection: keep-alive", key),
        ("cluster/member/add", "Accept: */*", learner),
    ] {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: a\r\n{header}");
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        server.signal(Signal::STOP);
        let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
        stream.write_all(request.as_bytes()).await.expect("it has room");
        stream.shutdown().await.expect("it is open");
        server.signal(Signal::CONT);
        let mut response = String::new();
        let closed = in_time("the end of the connection", stream.read_to_string(&mut response));
        closed.await.expect("an orderly end");
        assert_eq!(response, "", "{path} with {header}");
    }
    assert_eq!(client.put("k", "new").await.expect("it serves"), revision + 1);
    assert_eq!(members().await.expect("it serves").get_ref().members.len(), 1);
}
