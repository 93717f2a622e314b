//! Watches over reconnects, slow readers and compactions: ordered, complete, unique.

use std::time::Duration;

use lab::random::Random;
use lab::testing::client::{Client, in_time};
use lab::testing::server::{MIB, Server, Setup};
use lab::testing::watch::open_watch;
use proto::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchResponse};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Keys that are written again and again.
const KEYS: usize = 50;
/// Writes between two compactions, each of which leaves some history.
const COMPACT_EVERY: usize = 300;
const REVISIONS_KEPT: i64 = 20;

fn write_count() -> usize {
    if lab::testing::is_full_size() { 6000 } else { 900 }
}

/// What a watcher has seen, checked against the writer's order.
#[derive(Debug, Default)]
struct Seen {
    /// The last revision seen.
    revision: i64,
    /// Values in order; a gap only where history was compacted before the watcher could read it.
    numbers: Vec<usize>,
    gaps: usize,
}

impl Seen {
    fn take(&mut self, response: &WatchResponse) {
        for event in &response.events {
            let kv = event.kv.as_ref().expect("always there");
            assert!(kv.mod_revision > self.revision, "{} after {}", kv.mod_revision, self.revision);
            self.revision = kv.mod_revision;
            let number: usize = String::from_utf8_lossy(&kv.value[..8]).parse().expect("ours");
            self.numbers.push(number);
        }
    }
}

/// Writes numbered values, compacting on the way; the revision of number `n` is that of number 0 plus `n`.
async fn write(client: Client) -> i64 {
    let mut first = 0;
    for number in 0..write_count() {
        let mut value = format!("{number:08}").into_bytes();
        value.resize(500, b' ');
        let revision =
            client.put(format!("watched/{:04}", number % KEYS), value).await.expect("acknowledged");
        if number == 0 {
            first = revision;
        }
        assert_eq!(revision, first + number as i64, "only this writer writes");
        if number % COMPACT_EVERY == COMPACT_EVERY - 1 {
            let revision = revision - REVISIONS_KEPT;
            let request = CompactionRequest { revision, physical: false };
            client.kv().compact(request).await.expect("compacted");
        }
    }
    first
}

/// Watches from the beginning to the last number, reconnecting now and then, and reading slowly if requested.
async fn follow(server: String, number: usize) -> Seen {
    let mut random = Random::new(number as u64);
    let mut seen = Seen { revision: 1, ..Seen::default() };
    loop {
        let client = Client::connect_to(&server).await;
        let request = WatchCreateRequest {
            key: "watched/".into(),
            range_end: "watched0".into(),
            start_revision: seen.revision + 1,
            fragment: number.is_multiple_of(2),
            ..Default::default()
        };
        let mut watch = open_watch(&client, request).await;
        let mut left = 1 + random.below(200);
        while left > 0 {
            let response = in_time("events", watch.message()).await.expect("open").expect("open");
            if response.canceled {
                // Compacted before it could be read: go on with what is left, as clients do.
                assert!(response.compact_revision > seen.revision, "{response:?}");
                seen.revision = response.compact_revision - 1;
                seen.gaps += 1;
                break;
            }
            seen.take(&response);
            if seen.numbers.last() == Some(&(write_count() - 1)) {
                return seen;
            }
            left -= 1;
            if left == 0 && number % 4 == 1 {
                // Away for a while, so that history may be gone.
                tokio::time::sleep(Duration::from_millis(random.below(300) as u64)).await;
            }
            if number.is_multiple_of(3) {
                tokio::time::sleep(Duration::from_millis(random.below(4) as u64)).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_see_all_in_order_once_over_reconnects_and_compactions() {
    let server = Setup::new().start();
    let mut watchers = tokio::task::JoinSet::new();
    for number in 0..24 {
        watchers.spawn(follow(server.url().to_owned(), number));
    }
    let first = write(Client::connect(&server).await).await;
    // Whether the others fall behind a compaction depends on timing. This one always does.
    watchers.spawn(follow(server.url().to_owned(), 24));
    let all = watchers.join_all().await;
    let mut gaps = 0;
    for seen in all {
        assert_eq!(seen.revision, first + write_count() as i64 - 1);
        let jumps = seen.numbers.windows(2).filter(|pair| pair[1] != pair[0] + 1).count();
        let late = usize::from(seen.numbers[0] != 0);
        assert!(seen.numbers.is_sorted_by(|left, right| left < right), "out of order");
        assert!(jumps + late <= seen.gaps, "{jumps} jumps, {late} late, {} compactions", seen.gaps);
        gaps += seen.gaps;
    }
    assert!(gaps > 0, "no watcher has met a compaction");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_after_a_crash_without_loss() {
    let directory = TempDir::new().expect("a directory");
    let setup = Setup::new().data_dir(&directory.path().join("data"));
    let mut server = setup.start();
    let mut seen = Seen { revision: 1, ..Seen::default() };
    let mut written = 0;
    let mut random = Random::new(7);
    for _ in 0..4 {
        let client = Client::connect(&server).await;
        let request = WatchCreateRequest {
            key: "watched/".into(),
            range_end: "watched0".into(),
            start_revision: seen.revision + 1,
            ..Default::default()
        };
        let mut watch = open_watch(&client, request).await;
        let end = written + 100 + random.below(200);
        while written < end {
            client.put("watched/1", format!("{written:08}")).await.expect("acknowledged");
            written += 1;
        }
        // The watcher has seen some of it when the member crashes.
        let enough = seen.numbers.len() + 50;
        while seen.numbers.len() < enough {
            seen.take(&in_time("events", watch.message()).await.expect("open").expect("open"));
        }
        server.kill();
        server = setup.start();
    }
    let client = Client::connect(&server).await;
    let request = WatchCreateRequest {
        key: "watched/1".into(),
        start_revision: seen.revision + 1,
        ..Default::default()
    };
    let mut watch = open_watch(&client, request).await;
    while seen.numbers.len() < written {
        seen.take(&in_time("events", watch.message()).await.expect("open").expect("open"));
    }
    assert_eq!(seen.numbers, (0..written).collect::<Vec<_>>());
}

async fn watch_json(server: &Server) -> BufReader<TcpStream> {
    let body = r#"{"create_request":{"key":"aw==","start_revision":1}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}", body.len());
    let mut socket = TcpStream::connect(server.address()).await.expect("it listens");
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("open");
    BufReader::new(socket)
}

/// Reads `count` events like Python's etcd3gw, which parses each chunk by itself.
async fn read_chunks(mut socket: BufReader<TcpStream>, count: usize) {
    let mut read_line = async || {
        let mut line = String::new();
        in_time("a line", socket.read_line(&mut line)).await.expect("open");
        line
    };
    while read_line().await != "\r\n" {}
    let mut events = 0;
    while events < count {
        let len = usize::from_str_radix(read_line().await.trim_end(), 16).expect("a chunk");
        let line = read_line().await;
        assert_eq!((line.len(), &*read_line().await), (len, "\r\n"));
        let response: serde_json::Value = serde_json::from_str(&line).expect("a document");
        events += response["result"]["events"].as_array().map_or(0, Vec::len);
    }
}

/// The stalled watchers hold more than the memory for responses. If the last one waited for that
/// memory, the member would end their streams.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gateway_sends_each_response_as_one_chunk_also_beside_stalled_watchers() {
    const PUTS: usize = 8;
    let server = Setup::new().flag(format!("--answer-memory-bytes={}", 20 * MIB)).start();
    let client = Client::connect(&server).await;
    let mut stalled = Vec::new();
    for _ in 0..16 {
        stalled.push(watch_json(&server).await);
    }
    for _ in 0..PUTS {
        client.put("k", vec![b'v'; 1 << 20]).await.expect("acknowledged");
    }
    read_chunks(watch_json(&server).await, PUTS).await;
    for socket in stalled {
        read_chunks(socket, PUTS).await;
    }
}
