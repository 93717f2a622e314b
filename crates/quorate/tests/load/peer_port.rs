//! Floods of connections and incomplete messages at the peer port.

use std::time::{Duration, Instant};

use lab::testing::client::{in_time, within};
use lab::testing::healthy_clients::with_healthy_clients;
use lab::testing::http1::{self};
use lab::testing::peer::{Place, nowhere};
use lab::testing::server::{MIB, eventually};
use prost::Message as _;
use proto::raftpb::MessageType;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// More than connections may be at the peer port.
const CONNECTIONS: usize = 700;
/// In this time the peer port answers who asks properly, whatever else goes on.
const PROMPT: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_or_silent_connections_do_not_block_members() {
    let place = Place::start(&nowhere()).await;
    let before = place.server.descriptors();
    with_healthy_clients(&place.server, 64 * MIB, async {
        let mut connections = Vec::new();
        for number in 0..CONNECTIONS {
            let mut stream = TcpStream::connect(place.peer).await.expect("it listens");
            let begun = match number % 3 {
                0 => String::new(),
                1 => "GET /version HTTP/1.1\r\nX-A".to_owned(),
                _ => format!("{}\r\nContent-Length: 1000\r\n\r\nbegun", place.head("POST /raft")),
            };
            // It may have been cut for others already.
            drop(stream.write_all(begun.as_bytes()).await);
            connections.push(stream);
        }
        let probe = within(PROMPT, "a probe", http1::get(place.peer, "/raft/probing")).await;
        assert_eq!(probe.status, 200);
        assert!(place.server.descriptors() < before + CONNECTIONS, "they are bounded");
        // Those that drip are no better off.
        let drip = connections.pop().expect("many");
        let drip = tokio::spawn(dripping(drip));
        for mut stream in connections {
            let mut rest = Vec::new();
            // Closed with or without an answer.
            drop(in_time("an end", stream.read_to_end(&mut rest)).await);
        }
        in_time("an end of what drips", drip).await.expect("no panic");
    })
    .await;
    place.server.wait_for_line("cut a connection of the peer port");
    // Among the lines about so many connections, this one may have been dropped.
    let dropped = "dropped log lines about the peer port";
    place.server.wait_for_any_line(&["error reading raft message", dropped]);
    eventually("all are gone", || place.server.descriptors() <= before + 10);
}

/// Sends something every second until it is cut.
async fn dripping(mut stream: TcpStream) {
    // Each piece comes in time, so only others who want the place, or the time for all of it, end
    // this.
    let deadline = Instant::now() + Duration::from_secs(8);
    while Instant::now() < deadline {
        if stream.write_all(b"x").await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Writes most of a message of 100 MiB; returns whether it was refused as unreadable.
async fn begin_and_stop(mut stream: TcpStream) -> bool {
    let piece = vec![0; 1 << 20];
    let mut pieces = 0;
    while pieces < 99 && stream.write_all(&piece).await.is_ok() {
        pieces += 1;
    }
    let mut answer = Vec::new();
    drop(stream.read_to_end(&mut answer).await);
    String::from_utf8_lossy(&answer).contains("error reading raft message")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_messages_share_a_memory_limit() {
    let place = Place::start(&nowhere()).await;
    // Together four times of what may be held.
    with_healthy_clients(&place.server, 400 * MIB, async {
        let mut streams = Vec::new();
        for _ in 0..8 {
            let mut stream = TcpStream::connect(place.peer).await.expect("it listens");
            let head =
                format!("{}\r\nContent-Length: {}\r\n\r\n", place.head("POST /raft"), 100 << 20);
            drop(stream.write_all(head.as_bytes()).await);
            streams.push(tokio::spawn(begin_and_stop(stream)));
        }
        let mut refused = 0;
        for stream in streams {
            refused += usize::from(in_time("an end", stream).await.expect("no panic"));
        }
        assert!(refused > 0, "some were refused");
    })
    .await;
    // It is given back.
    let small = place.message(MessageType::MsgHeartbeat).encode_to_vec();
    assert_eq!(place.ask("POST /raft", &small).await.status, 204);
}
