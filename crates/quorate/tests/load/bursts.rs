//! More large writes at once than a member can hold: their clients wait, and all are served.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use lab::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, block, call, frame, message};
use lab::testing::client::Client;
use lab::testing::http2::Connection;
use lab::testing::proxy::proxy;
use lab::testing::server::{Server, Setup};
use prost::Message as _;
use proto::etcdserverpb::PutRequest;
use tokio::task::JoinSet;

/// The queue before the log then holds 16 MiB, and incomplete requests 64 MiB.
const MEMORY: &str = "--memory-limit-bytes=536870912";

/// Sends `count` puts of 500 kB at once on each of so many connections.
async fn burst(server: &Server, connections: usize, count: usize) {
    let value = Bytes::from(vec![b'v'; 500_000]);
    let mut puts = JoinSet::new();
    for _ in 0..connections {
        let client = Client::connect(server).await;
        for _ in 0..count {
            let put = PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
            let mut kv = client.kv();
            puts.spawn(async move { kv.put(put).await });
        }
    }
    for put in puts.join_all().await {
        put.expect("it waits instead of being refused");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_large_puts_is_slowed_down_and_served() {
    let member = Setup::new().flag(MEMORY).start();
    burst(&member, 1, 100).await;
    burst(&member, 50, 1).await;
    let (proxy, _client) = proxy(member.url(), &[MEMORY]).await;
    burst(&proxy, 1, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compressed_put_counts_with_its_original_size() {
    let member = Setup::new().flag(MEMORY).start();
    let put = PutRequest { key: "k".into(), value: vec![0; 500_000].into(), ..Default::default() };
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    packed.write_all(&put.encode_to_vec()).unwrap();
    let mut body = message(&packed.finish().unwrap());
    body[0] = 1;
    let headers = [call("/etcdserverpb.KV/Put"), block(&[("grpc-encoding", "gzip")])].concat();
    let mut connection = Connection::open(member.address()).await;
    for stream in (0..80).map(|number| 1 + 2 * number) {
        assert!(connection.room(i64::try_from(body.len()).unwrap()).await);
        let frames =
            [frame(HEADERS, END_HEADERS, stream, &headers), frame(DATA, END_STREAM, stream, &body)];
        assert!(connection.send(&frames.concat()).await);
    }
    // A refusal has no trailers.
    connection.heard(HEADERS, 2 * 80).await;
    assert_eq!(Client::connect(&member).await.list("k").await.unwrap().kvs[0].version, 80);
}
