//! Plain HTTP requests that wait end when their client is gone, also on HTTP/2, where the connection may stay open.

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Reason, SendStream};
use http::Request;
use lab::testing::authority::Authority;
use lab::testing::client::{Client, in_time};
use lab::testing::cluster::PAUSE;
use lab::testing::http1;
use lab::testing::server::Server;
use tokio::task::JoinHandle;

/// Requests that keep a watcher each. The last one waits before the head of its response, the others after it.
const WAITING: [(&str, &str, &str); 3] = [
    ("GET", "/v2/keys/a?wait=true", ""),
    ("POST", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#),
    ("POST", "/v3/lock/lock", r#"{"name":"bA==","lease":1}"#),
];

/// The server has a watcher of its own, for directories with a TTL.
const OWN_WATCHERS: usize = 1;

/// A server with TLS, on which the lock `l` is held.
struct Fixture {
    authority: Authority,
    server: Server,
}

impl Fixture {
    async fn start() -> Self {
        let authority = Authority::new();
        let server = authority.setup(false).flag("--enable-v2").start();
        let stream = authority.connect(server.address(), None, &["h2"]).await;
        let client = Client::over_tls(stream.expect("a handshake")).await;
        client.put("l/holder", "").await.expect("acknowledged");
        let grant = proto::etcdserverpb::LeaseGrantRequest { id: 1, ttl: 600 };
        client.lease().lease_grant(grant).await.expect("granted");
        Self { authority, server }
    }

    /// Sends all of [`WAITING`] on one connection; returns their streams and the connection's task.
    async fn begin_waiting(&self) -> (SendRequest<Bytes>, Vec<SendStream<Bytes>>, JoinHandle<()>) {
        let stream = self.authority.connect(self.server.address(), None, &["h2"]).await;
        let handshake = h2::client::handshake(stream.expect("a handshake")).await;
        let (mut client, connection) = handshake.expect("HTTP/2");
        let connection = tokio::spawn(async move { drop(connection.await) });
        let mut streams = Vec::new();
        for (method, path, body) in WAITING {
            let request = Request::builder().method(method).uri(format!("https://localhost{path}"));
            client = client.ready().await.expect("open");
            let sent = client.send_request(request.body(()).expect("valid"), false);
            let (_response, mut stream) = sent.expect("open");
            stream.send_data(Bytes::from(body), true).expect("open");
            streams.push(stream);
        }
        self.wait_for_watchers(OWN_WATCHERS + WAITING.len()).await;
        (client, streams, connection)
    }

    async fn wait_for_watchers(&self, count: usize) {
        let line = format!("etcd_debugging_mvcc_watcher_total {count}");
        in_time(&line, async {
            loop {
                let stream = self.authority.connect(self.server.address(), None, &[]).await;
                let head = "GET /metrics HTTP/1.1\r\nHost: localhost";
                let page = http1::exchange(stream.expect("a handshake"), head, "").await;
                if page.body.lines().any(|shown| shown == line) {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_end_when_their_streams_are_reset() {
    let fixture = Fixture::start().await;
    let (_client, mut streams, connection) = fixture.begin_waiting().await;
    for stream in &mut streams {
        stream.send_reset(Reason::CANCEL);
    }
    fixture.wait_for_watchers(OWN_WATCHERS).await;
    assert!(!connection.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_end_when_their_connection_is_closed() {
    let fixture = Fixture::start().await;
    let (_client, _streams, connection) = fixture.begin_waiting().await;
    connection.abort();
    fixture.wait_for_watchers(OWN_WATCHERS).await;
}
