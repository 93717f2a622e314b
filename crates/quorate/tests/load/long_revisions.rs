//! A member that has the memory for its store survives a revision of any size.

#![expect(clippy::unwrap_used, reason = "a helper that fails is a test that fails")]

use std::time::Duration;

use bytes::Bytes;
use lab::testing::client::{Client, fill, in_time, op, txn};
use lab::testing::cluster::Cluster;
use lab::testing::server::{MIB, Server, Setup};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};

/// Far less than the revisions of these tests would take.
const GROWTH_MAX: u64 = 100 * MIB;

/// Starts a member with a backup and an audit log in `folder`.
fn start(folder: &tempfile::TempDir) -> Server {
    std::fs::create_dir(folder.path().join("backup")).unwrap();
    let folder = folder.path().display();
    Setup::new()
        .flag(format!("--memory-limit-bytes={}", 256 * MIB))
        .flag(format!("--backup-url=file://{folder}/backup"))
        .flag(format!("--audit-log={folder}/audit.log"))
        .start()
}

/// Watches `k` with `prev_kv`. The task returns the number of events of the next revision, and the
/// size of their previous values.
async fn watch(server: &Server, fragment: bool) -> JoinHandle<(usize, usize)> {
    let (key, range_end) = ("k".into(), "l".into());
    let create =
        WatchCreateRequest { key, range_end, prev_kv: true, fragment, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = Client::connect(server).await.watch().max_decoding_message_size(usize::MAX);
    let mut stream = client.watch(tokio_stream::iter([create])).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().unwrap().created);
    tokio::spawn(async move {
        let (mut events, mut bytes) = (0, 0);
        loop {
            let next = stream.message();
            let response = if fragment { in_time("a fragment", next).await } else { next.await };
            let response = response.unwrap().unwrap();
            assert!(!response.events.is_empty() && (fragment || !response.fragment));
            events += response.events.len();
            let previous = response.events.iter().filter_map(|event| event.prev_kv.as_ref());
            bytes += previous.map(|record| record.value.len()).sum::<usize>();
            if !response.fragment {
                return (events, bytes);
            }
        }
    })
}

/// Watches likewise over JSON. The task returns the length of the response.
async fn watch_json(server: &Server) -> JoinHandle<usize> {
    let body = r#"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#;
    let request =
        format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = TcpStream::connect(server.address()).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut read_line = async move || {
        let (mut buffer, mut len) = (vec![0; 1 << 16], 0);
        loop {
            let read = in_time("more JSON", socket.read(&mut buffer)).await.unwrap();
            assert_ne!(read, 0, "the watch has ended");
            len += read;
            if buffer[..read].ends_with(b"}\n") {
                return len;
            }
        }
    };
    read_line().await;
    tokio::spawn(async move { read_line().await })
}

/// Makes a revision of `keys` changes of values with `bytes` each, beside three watchers.
async fn check(server: &Server, keys: usize, bytes: usize, change: impl Future<Output = ()>) {
    let (whole, fragments) = (watch(server, false).await, watch(server, true).await);
    let json = watch_json(server).await;
    let before = server.memory().highest;
    change.await;
    // The three share the server's CPU time, so only a pause counts as a failure. One message shows
    // no progress, and has its time when the others are done.
    assert_eq!(fragments.await.unwrap(), (keys, keys * bytes));
    assert!(json.await.unwrap() > keys * bytes / 3 * 4);
    assert_eq!(in_time("all events", whole).await.unwrap(), (keys, keys * bytes));
    // Time for the commit and the backup.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let grown = server.memory().highest.saturating_sub(before);
    assert!(grown < GROWTH_MAX, "{} MiB more", grown / MIB);
}

fn all(prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_are_deleted() {
    const KEYS: usize = 1_000_000;
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder);
    let client = Client::connect(&server).await;
    fill(&client, "k", KEYS, 20).await;
    let delete = async { drop(client.kv().delete_range(all(false)).await.unwrap()) };
    check(&server, KEYS, 20, delete).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_move_to_a_lease_and_are_deleted_with_their_previous_records() {
    const KEYS: usize = 1000;
    const BYTES: usize = 150_000;
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder);
    let client = Client::connect(&server).await;
    fill(&client, "k", KEYS, BYTES).await;
    client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let names = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        keys_only: true,
        ..Default::default()
    };
    let names = client.kv().range(names).await.unwrap().into_inner().kvs;
    let moved = |key: Bytes| PutRequest { key, lease: 7, ignore_value: true, ..Default::default() };
    let nested = names.chunks(50).map(|names| {
        let puts = names.iter().map(|name| op(Request::RequestPut(moved(name.key.clone()))));
        op(Request::RequestTxn(txn(puts)))
    });
    let request = txn(nested);
    check(&server, KEYS, BYTES, async { drop(client.txn(request).await.unwrap()) }).await;
    let delete = async {
        let deleted = client.kv().delete_range(all(true)).await.unwrap().into_inner();
        assert_eq!(deleted.prev_kvs.iter().filter(|it| it.value.len() == BYTES).count(), KEYS);
    };
    check(&server, KEYS, BYTES, delete).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_lists_the_keys_of_a_large_lease_without_copying_them() {
    const KEYS: usize = 16_000;
    let mut cluster = Cluster::planned(2);
    cluster.run_all();
    let members = cluster.places.iter().filter_map(|place| place.server.as_ref());
    let client = Client::connect(members.clone().next().unwrap()).await;
    client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let put = |number: usize| {
        let key = format!("{number:4000}").into();
        op(Request::RequestPut(PutRequest { key, lease: 7, ..Default::default() }))
    };
    for first in (0..KEYS).step_by(100) {
        client.txn(txn((first..first + 100).map(put))).await.unwrap();
    }
    for member in members {
        let client = Client::connect(member).await;
        client.kv().range(RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
        let (before, mut lists) = (member.memory().highest, JoinSet::new());
        for _ in 0..4 {
            let mut lease = client.lease().max_decoding_message_size(usize::MAX);
            let request = LeaseTimeToLiveRequest { id: 7, keys: true };
            lists.spawn(async move { lease.lease_time_to_live(request).await });
        }
        for times in lists.join_all().await {
            let times = times.unwrap().into_inner();
            assert_eq!((times.granted_ttl, times.keys.len()), (600, KEYS));
        }
        assert!(member.growth_over(before) < GROWTH_MAX);
    }
}

/// Together they need twenty times the memory for responses, so most have to wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_large_read_only_transactions_at_once_are_answered() {
    let server = Setup::new().flag(format!("--answer-memory-bytes={}", 16 * MIB)).start();
    fill(&Client::connect(&server).await, "k", 1600, 5000).await;
    let mut readers = JoinSet::new();
    for number in 0..40 {
        let client = Client::connect(&server).await;
        // Every other one is sorted, by one of the five targets.
        let (sort_order, sort_target) = if number % 2 == 0 { (0, 0) } else { (2, number % 5) };
        let (key, range_end) = ("k".into(), "l".into());
        let range = RangeRequest { key, range_end, sort_order, sort_target, ..Default::default() };
        readers.spawn(async move {
            let alone = client.kv().range(range.clone()).await.unwrap().into_inner().kvs;
            let answer = client.txn(txn([op(Request::RequestRange(range))])).await.unwrap();
            let Some(proto::etcdserverpb::response_op::Response::ResponseRange(within)) =
                &answer.responses[0].response
            else {
                panic!("no range");
            };
            assert!(alone.len() == 1600 && within.kvs == alone);
        });
    }
    in_time("all responses", readers.join_all()).await;
}
