//! File descriptors run short: the member keeps what its own files need, and closes or refuses
//! connections of clients.

use std::net::SocketAddr;

use lab::process::use_all_descriptors;
use lab::testing::client::{Client, in_time};
use lab::testing::server::{Server, Setup, eventually};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// With a log segment of 64 MB, so many of these begin a new one.
const LARGE_VALUES: usize = 70;
const LARGE_VALUE_BYTES: usize = 1 << 20;

/// What idle clients may have sent: nothing, the beginning of a request, a whole request, or the
/// preface of HTTP/2.
const BEGUN: [&[u8]; 4] = [
    b"",
    b"GET /version HTTP/1.1\r\nHost",
    b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
];

async fn open_idle(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let mut connections = Vec::new();
    for number in 0..count {
        let mut stream = in_time("a connection", TcpStream::connect(address)).await.expect("open");
        // It may have been closed for another one already.
        drop(stream.write_all(BEGUN[number % BEGUN.len()]).await);
        connections.push(stream);
    }
    connections
}

fn files(server: &Server, directory: &str, extension: &str) -> Vec<String> {
    let entries = std::fs::read_dir(server.data_dir().join(directory)).expect("it is there");
    let names = entries.map(|entry| entry.expect("listed").file_name().to_string_lossy().into());
    names.filter(|name: &String| name.ends_with(extension)).collect()
}

/// Writes until there is a new log segment, and with it many snapshots.
async fn write_much(server: &Server, client: &Client) {
    let segments = files(server, "member/wal", ".wal");
    for number in 0..LARGE_VALUES {
        let value = vec![b'v'; LARGE_VALUE_BYTES];
        client.put(format!("large/{}", number % 3), value).await.expect("acknowledged");
    }
    eventually("a new log segment", || files(server, "member/wal", ".wal") != segments);
    eventually("a snapshot", || !files(server, "member/snap", ".snap").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_idle_connections_fit_under_a_low_soft_limit() {
    let count = (use_all_descriptors().expect("it may") as usize - 1000).min(10_000);
    let server = Setup::new().flag("--snapshot-count=20").after_shell("ulimit -Sn 1024").start();
    let client = Client::connect(&server).await;
    client.put("before", "1").await.expect("acknowledged");
    let idle = open_idle(server.address(), count).await;
    eventually("all are served", || server.descriptors() > count);
    write_much(&server, &client).await;
    assert!(!server.log().contains("too many client connections"), "{}", server.log());
    Client::connect(&server).await.put("after", "1").await.expect("acknowledged");
    drop(idle);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_connections_than_descriptors_displace_idle_ones_and_nothing_else() {
    use_all_descriptors().expect("it may");
    let server = Setup::new().flag("--snapshot-count=20").after_shell("ulimit -n 512").start();
    // Idle between its requests, but not one that never had any.
    let client = Client::connect(&server).await;
    client.put("before", "1").await.expect("acknowledged");
    let idle = open_idle(server.address(), 2000).await;
    assert!(server.descriptors() < 512 - 100, "some are left for files: {}", server.descriptors());
    write_much(&server, &client).await;
    server.wait_for_line("too many client connections");
    // A new client is served, too.
    Client::connect(&server).await.put("after", "1").await.expect("acknowledged");
    drop(idle);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_waits_for_a_descriptor_instead_of_stopping() {
    let mut server = Setup::new().flag("--snapshot-count=20").start();
    let client = Client::connect(&server).await;
    client.put("before", "1").await.expect("acknowledged");
    server.limit_descriptors(Some(1));
    let writes = tokio::spawn(async move {
        for number in 0..100 {
            client.put("key", number.to_string()).await.expect("acknowledged");
        }
    });
    server.wait_for_line("no file descriptor is left to open a file with");
    server.limit_descriptors(None);
    in_time("the writes", writes).await.expect("no panic");
    assert!(server.is_running());
}
