//! One connection may try to use up what all connections share: memory for requests and responses,
//! and threads. Ordinary clients are served all the same.

use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use lab::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS, block, call, frame, message};
use lab::testing::client::{Client, fill, within};
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::healthy_clients::with_healthy_clients;
use lab::testing::http1;
use lab::testing::http2::Connection;
use lab::testing::server::{MIB, Setup};
use prost::Message as _;
use proto::etcdserverpb::{HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest};

/// A call of an ordinary client takes less, also on a busy machine.
const CALL_MAX: Duration = Duration::from_secs(5);
/// The value of an ordinary client: it comes in many frames.
const VALUE_BYTES: usize = 1_000_000;

/// What ordinary clients do succeeds.
async fn ordinary_calls_succeed(client: &Client) {
    let value = vec![b'v'; VALUE_BYTES];
    let put = client.put("ordinary/large", value.clone());
    within(CALL_MAX, "a put", put).await.expect("acknowledged");
    let read = within(CALL_MAX, "a get", client.get("ordinary/large")).await.expect("answered");
    assert!(read.is_some_and(|read| read == value));
    let list = within(CALL_MAX, "a list", client.list("ordinary/")).await.expect("answered");
    assert_eq!(list.kvs.len(), 1);
    let mut leases = client.lease();
    let lease = leases.lease_grant(LeaseGrantRequest { id: 0, ttl: 60 });
    let id = within(CALL_MAX, "a lease", lease).await.expect("granted").into_inner().id;
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
    let renewed = async {
        let mut renewed = client.lease().lease_keep_alive(renewals).await?.into_inner();
        renewed.message().await
    };
    let renewed = within(CALL_MAX, "a renewal", renewed).await.expect("answered");
    assert!(renewed.is_some_and(|renewed| renewed.ttl > 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_finishes_no_request_does_not_block_others() {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    // Its clients' leases are renewed by the leader.
    let follower = (cluster.wait_for_leader().await + 1) % 3;
    let client = cluster.client(follower).await;
    let server = cluster.places[follower].server.as_ref().expect("it runs");
    // The frame of a message of 1.5 MB, of which the first window comes.
    let mut part = vec![0, 0, 0x16, 0xe3, 0x60];
    part.resize(16_000, b'x');
    let mut attacker = Connection::open(server.address()).await;
    let headers = call("/etcdserverpb.KV/Put");
    for stream in (0..2500).map(|number| 1 + 2 * number) {
        assert!(attacker.room(4 * part.len() as i64).await, "closed at stream {stream}");
        let mut bytes = frame(HEADERS, END_HEADERS, stream, &headers);
        bytes.extend(frame(DATA, 0, stream, &part).repeat(4));
        assert!(attacker.send(&bytes).await, "closed at stream {stream}");
    }
    ordinary_calls_succeed(&client).await;
    let health = http1::get(server.address(), "/health").await;
    assert_eq!(health.status, 200, "{health:?}");
    let refused = attacker.close().await.frames[usize::from(HEADERS)];
    assert!(refused > 0, "the attacker has reached its share");
}

/// Opens a connection that lets the server send nothing, and asks `count` times for `key`.
async fn unread_gets(
    server: &lab::testing::server::Server,
    key: &'static str,
    count: u32,
) -> Connection {
    let mut connection = Connection::open(server.address()).await;
    assert!(connection.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).await);
    let request = message(&RangeRequest { key: key.into(), ..Default::default() }.encode_to_vec());
    let headers = call("/etcdserverpb.KV/Range");
    for first in (0..count).step_by(100) {
        let mut bytes = Vec::new();
        for stream in (first..count.min(first + 100)).map(|number| 1 + 2 * number) {
            bytes.extend(frame(HEADERS, END_HEADERS, stream, &headers));
            bytes.extend(frame(DATA, END_STREAM, stream, &request));
        }
        assert!(connection.send(&bytes).await, "closed after {first} calls");
    }
    connection
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_no_responses_does_not_block_others() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    client.put("unread", vec![b'v'; VALUE_BYTES]).await.expect("acknowledged");
    let attacker = unread_gets(&server, "unread", 400).await;
    // Some have begun to be answered, and the others wait for memory.
    attacker.heard(HEADERS, 100).await;
    for _ in 0..3 {
        ordinary_calls_succeed(&client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_small_responses_are_bounded() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    client.put("unread", vec![b'v'; 16_000]).await.expect("acknowledged");
    with_healthy_clients(&server, 120 * MIB, async {
        let attacker = unread_gets(&server, "unread", 15_000).await;
        for _ in 0..3 {
            ordinary_calls_succeed(&client).await;
        }
        attacker
    })
    .await;
}

/// Returns the frames of a call with a million operations: 2 MB, of which 2 KB travel.
pub(crate) fn compressed_txn(stream: u32) -> Vec<u8> {
    // `success`, without content.
    let txn = [0x12, 0].repeat(1_000_000);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&txn).expect("a vector takes all");
    let mut compressed = message(&gzip.finish().expect("a vector takes all"));
    compressed[0] = 1;
    let headers = [call("/etcdserverpb.KV/Txn"), block(&[("grpc-encoding", "gzip")])].concat();
    let head = frame(HEADERS, END_HEADERS, stream, &headers);
    [head, frame(DATA, END_STREAM, stream, &compressed)].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_a_million_operations_cost_little() {
    let server = Setup::new().start();
    let calls: Vec<u8> = (0..20).flat_map(|number| compressed_txn(1 + 2 * number)).collect();
    with_healthy_clients(&server, 64 * MIB, async {
        let client = Client::connect(&server).await;
        let mut attackers = Vec::new();
        for _ in 0..4 {
            let mut attacker = Connection::open(server.address()).await;
            assert!(attacker.send(&calls).await);
            attackers.push(attacker);
        }
        ordinary_calls_succeed(&client).await;
        for attacker in attackers {
            attacker.heard(HEADERS, 20).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documents_of_a_million_operations_cost_little() {
    let server = Setup::new().start();
    let txn = format!("{{\"success\":[{}{{}}]}}", "{},".repeat(1_000_000));
    with_healthy_clients(&server, 64 * MIB, async {
        for _ in 0..4 {
            let refused = http1::post(server.address(), "/v3/kv/txn", &txn).await;
            assert_eq!(refused.status, 400, "{refused:?}");
            let message = &refused.json()["message"];
            assert_eq!(message, "etcdserver: too many operations in txn request");
        }
    })
    .await;
}

/// Asks for hashes at different revisions, so that there is nothing to share.
async fn hash_ten_times(client: Client) {
    for revision in 100..110 {
        client.maintenance().hash_kv(HashKvRequest { revision }).await.expect("answered");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hashes_do_not_delay_lists() {
    const KEYS: usize = 20_000;
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let setup = Setup::new().data_dir(&directory.path().join("data"));
    let mut server = setup.start();
    fill(&Client::connect(&server).await, "list/", KEYS, 2000).await;
    // From here on no value is in memory.
    server.kill();
    let server = setup.start();
    let client = Client::connect(&server).await;
    let mut attackers = tokio::task::JoinSet::new();
    for _ in 0..8 {
        attackers.spawn(hash_ten_times(Client::connect(&server).await));
    }
    // The list has dozens of steps. If each waited for a whole hash, the hashes would finish first.
    tokio::select! {
        list = client.list("list/") => assert_eq!(list.expect("answered").kvs.len(), KEYS),
        ended = attackers.join_next() => panic!("the list has waited for ten hashes: {ended:?}"),
    }
}
