//! Relayed streams that go on after the proxy has lost its connection to the member.

use lab::testing::auth::{Place, signed};
use lab::testing::client::{Client, in_time};
use lab::testing::proxy::{expect_revisions, from, grant, metric, next, proxy, start, until};
use lab::testing::server::{Server, Setup};
use lab::testing::watch::{Watch, open_watch, open_watch_with};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthUserChangePasswordRequest, CompactionRequest, DeleteRangeRequest, LeaseKeepAliveRequest,
    PutRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// A proxy whose connections to the member pass a gateway, and end with it.
struct Path {
    gateway: Server,
    address: String,
    _proxy: Server,
    client: Client,
}

impl Path {
    async fn to(member: &Server, flags: &[&str]) -> Self {
        let gateway = start("gateway", member.url(), &[]);
        let (process, client) = proxy(gateway.url(), flags).await;
        Self { address: gateway.address().to_string(), gateway, _proxy: process, client }
    }

    fn reconnect(&mut self, member: &Server) {
        self.gateway.kill();
        self.gateway = start("gateway", member.url(), &["--listen-addr", &self.address]);
    }
}

async fn cancel(watch: &Watch, watch_id: i64) {
    let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
    watch.send(WatchRequest { request_union: Some(request) }).await;
}

async fn request_progress(watch: &Watch) {
    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
    watch.send(WatchRequest { request_union: Some(request) }).await;
}

/// Checks the next responses, whose order among watchers is free.
async fn expect(watch: &mut Watch, sorted: &[&str]) {
    let mut seen = Vec::new();
    for _ in sorted {
        let response = next(watch).await.expect("the stream stays");
        let records = response.events.iter().flat_map(|event| &event.kv);
        let revisions: Vec<_> = records.map(|record| record.mod_revision).collect();
        let id = response.watch_id;
        seen.push(match &response {
            it if it.compact_revision > 0 => format!("{id} compacted"),
            it if it.canceled => format!("{id} canceled"),
            it if it.created => format!("{id} created"),
            _ => format!("{id} {revisions:?}"),
        });
    }
    seen.sort();
    assert_eq!(seen, sorted);
}

#[tokio::test]
async fn watchers_keep_their_ids_and_open_requests_are_answered_once() {
    let member = Setup::new().start();
    let mut path = Path::to(&member, &["--namespace=n/"]).await;
    let quiet = WatchCreateRequest { key: "quiet".into(), ..Default::default() };
    let mut watch = open_watch(&path.client, from(0)).await;
    watch.create(quiet.clone()).await;
    watch.create(WatchCreateRequest { watch_id: 2, ..from(0) }).await;
    expect(&mut watch, &["1 created", "2 created"]).await;

    path.gateway.signal(Signal::STOP);
    cancel(&watch, 1).await;
    watch.create(quiet).await;
    Client::connect(&member).await.put("n/k", "v").await.unwrap();
    path.reconnect(&member);
    expect(&mut watch, &["0 [2]", "1 canceled", "2 [2]", "3 created"]).await;

    // No write follows, so a watcher that starts at the next revision would get no progress.
    path.gateway.signal(Signal::STOP);
    request_progress(&watch).await;
    path.reconnect(&member);
    expect(&mut watch, &["-1 []"]).await;
}

#[tokio::test]
async fn a_compaction_ends_no_quiet_watcher_and_no_watcher_twice() {
    let member = Setup::new().flag("--watch-progress-notify-interval=200ms").start();
    let direct = Client::connect(&member).await;
    let mut path = Path::to(&member, &[]).await;
    let mut watch = open_watch(&path.client, from(0)).await;
    for _ in 0..3 {
        direct.put("other", "v").await.unwrap();
    }
    direct.kv().compact(CompactionRequest { revision: 4, physical: false }).await.unwrap();
    let series = "grpc_server_msg_sent_total{grpc_method=\"Watch\"";
    let sent = async || metric(&member, "/metrics", series).await;
    let before = sent().await;
    until("the member notifies the proxy", async || sent().await > before + 1).await;
    watch.create(from(2)).await;
    expect(&mut watch, &["1 compacted", "1 created"]).await;

    path.reconnect(&member);
    direct.put("k", "v").await.unwrap();
    expect(&mut watch, &["0 [5]"]).await;
    cancel(&watch, 1).await;
    expect(&mut watch, &["1 canceled"]).await;
}

/// Returns an address of `member` at which a connection breaks after `bytes` from the member.
async fn breaking_after(member: &Server, bytes: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let member = member.address();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await
            && let Ok(far) = TcpStream::connect(member).await
        {
            let (mut requests, mut to_proxy) = near.into_split();
            let (responses, mut to_member) = far.into_split();
            tokio::spawn(async move { copy(&mut requests, &mut to_member).await });
            tokio::spawn(async move { copy(&mut responses.take(bytes), &mut to_proxy).await });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_that_breaks_off_arrives_whole_and_once() {
    // With the low limit, 8 MiB can be held. So the first deletion passes in pieces.
    for fragment in [false, true] {
        let member = Setup::new().start();
        let direct = Client::connect(&member).await;
        let address = breaking_after(&member, 14 << 20).await;
        let (_proxy, client) = proxy(&address, &["--memory-limit-bytes=134217728"]).await;
        let only_deletions =
            WatchCreateRequest { filters: vec![0], prev_kv: true, fragment, ..from(0) };
        let mut watch = open_watch(&client, only_deletions).await;
        for count in [10, 6, 1] {
            let keys: Vec<_> = (0..count).map(|number| format!("k{number}")).collect();
            for key in &keys {
                direct.put(key.clone(), vec![7; 1 << 20]).await.unwrap();
            }
            let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
            direct.kv().delete_range(all).await.unwrap();
            let mut deleted = Vec::new();
            let mut has_more = true;
            while has_more {
                let part = next(&mut watch).await.unwrap();
                deleted.extend(part.events.into_iter().map(|event| event.prev_kv.unwrap().key));
                has_more = part.fragment;
            }
            assert_eq!(deleted, keys);
        }
    }
}

#[tokio::test]
async fn streams_resume_while_their_token_is_valid_and_end_visibly_afterwards() {
    let member = Setup::new().start();
    let id = grant(&Client::connect(&member).await, 600).await;
    let Place { server, client, root } = Place::enable(member).await;
    let mut path = Path::to(&server, &[]).await;
    let metadata = [("token", root.to_str().unwrap())];
    let mut watch = open_watch_with(&path.client, from(0), &metadata).await;
    let mut empty = open_watch_with(&path.client, from(0), &metadata).await;
    cancel(&empty, 0).await;
    expect(&mut empty, &["0 canceled"]).await;
    let (requests, receiver) = mpsc::channel(1);
    requests.send(LeaseKeepAliveRequest { id }).await.unwrap();
    let call = signed(&root, ReceiverStream::new(receiver));
    let mut renewals = path.client.lease().lease_keep_alive(call).await.unwrap().into_inner();

    path.gateway.signal(Signal::STOP);
    requests.send(LeaseKeepAliveRequest { id }).await.unwrap();
    drop(requests);
    let put = PutRequest { key: "k".into(), ..Default::default() };
    client.kv().put(signed(&root, put)).await.unwrap();
    path.reconnect(&server);
    expect_revisions(&mut watch, 2, 2).await;
    for ttl in [Some(600), Some(600), None] {
        let renewed = in_time("a renewal", renewals.message()).await.unwrap();
        assert_eq!(renewed.map(|it| it.ttl), ttl);
    }

    let change = AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "new".into(),
        ..Default::default()
    };
    client.auth().user_change_password(signed(&root, change)).await.unwrap();
    path.reconnect(&server);
    empty.create(from(0)).await;
    for stream in [&mut watch, &mut empty] {
        assert_eq!(next(stream).await.unwrap_err().code(), Code::Unavailable);
    }
}

#[tokio::test]
async fn a_stream_without_a_token_ends_when_authentication_is_enabled() {
    for is_connected in [true, false] {
        let member = Setup::new().start();
        let mut path = Path::to(&member, &[]).await;
        let mut watch = open_watch(&path.client, from(0)).await;
        if !is_connected {
            path.gateway.signal(Signal::STOP);
        }
        let place = Place::enable(member).await;
        if !is_connected {
            path.reconnect(&place.server);
        }
        assert_eq!(next(&mut watch).await.unwrap_err().code(), Code::Unavailable);
    }
}
