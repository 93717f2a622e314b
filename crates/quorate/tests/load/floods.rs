//! Floods of HTTP/2 frames: each ends the connection that sends it, is slowed down, or costs next
//! to nothing.

use std::time::Duration;

use lab::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, ENHANCE_YOUR_CALM, HEADERS, PING, PRIORITY,
    RST_STREAM, SETTINGS, UNKNOWN, WINDOW_UPDATE, block, call, frame, message,
};
use lab::testing::client::{Client, in_time};
use lab::testing::healthy_clients::with_healthy_clients;
use lab::testing::http2::{Connection, assert_open};
use lab::testing::server::Setup;
use lab::testing::watch::open_watch;
use proto::etcdserverpb::WatchCreateRequest;
use rustix::process::Signal;
use tokio::task::JoinSet;

/// What a flood may cost the process at most, in resident memory.
const MEMORY_MAX: u64 = 64 << 20;
/// Frames of a flood.
const FLOOD: usize = 200_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ping_flood_ends_its_connection() {
    let server = Setup::new().start();
    with_healthy_clients(&server, MEMORY_MAX, async {
        let mut connection = Connection::open(server.address()).await;
        connection.repeat(&frame(PING, 0, 0, &[0; 8]), FLOOD).await;
        connection.closed().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_pings_too_often_gets_a_goaway() {
    let server = Setup::new().start();
    let mut connection = Connection::open(server.address()).await;
    connection.send(&frame(PING, 0, 0, &[0; 8]).repeat(4)).await;
    let heard = connection.closed().await;
    // Clients of grpc-go slow down on exactly this.
    assert_eq!(heard.goaway, Some((ENHANCE_YOUR_CALM, "too_many_pings".to_owned())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_settings_flood_ends_its_connection() {
    let server = Setup::new().start();
    with_healthy_clients(&server, MEMORY_MAX, async {
        let mut connection = Connection::open(server.address()).await;
        connection.repeat(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0xff, 0xff]), FLOOD).await;
        connection.closed().await
    })
    .await;
}

/// GHSA-hrxh-6v49-42gf.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rapid_resets_are_bounded() {
    let server = Setup::new().start();
    with_healthy_clients(&server, MEMORY_MAX / 4, async {
        for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch", "/no.Such/Method"] {
            let mut connection = Connection::open(server.address()).await;
            for first in (0..5000).step_by(64) {
                connection.send(&opened_and_reset(path, first)).await;
            }
            assert_open(connection).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_run_out_of_time_during_a_pause_of_the_server_leave_their_connection_alone() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let request = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let mut watch = open_watch(&client, request).await;
    server.signal(Signal::STOP);
    // On a busy machine, its threads go on for a moment.
    while tokio::time::timeout(Duration::from_millis(20), client.get("key")).await.is_ok() {}
    // Few at a time, so that the server reads their beginnings and their ends together.
    for _ in 0..20 {
        let mut calls = JoinSet::new();
        for _ in 0..40 {
            let client = client.clone();
            let call = async move { client.get("key").await };
            calls.spawn(tokio::time::timeout(Duration::from_millis(20), call));
        }
        let results = calls.join_all().await;
        assert!(results.iter().all(Result::is_err), "the server is paused");
    }
    server.signal(Signal::CONT);
    client.put("key", "value").await.expect("the connection is still there");
    let response = in_time("an event", watch.message()).await.expect("the watch is, too");
    assert_eq!(response.expect("open").events.len(), 1);
}

/// Streams number `first` and the next 63, each reset as soon as it is open.
pub(crate) fn opened_and_reset(path: &str, first: u32) -> Vec<u8> {
    let headers = call(path);
    let mut bytes = Vec::new();
    for stream in (first..first + 64).map(|number| 1 + 2 * number) {
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &headers));
        bytes.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_header_blocks_are_refused() {
    let server = Setup::new().start();
    with_healthy_clients(&server, MEMORY_MAX, async {
        // Pieces of one header, and pieces of nothing.
        for piece in [&[b'a'; 1000][..], &[]] {
            let mut connection = Connection::open(server.address()).await;
            connection.send(&frame(HEADERS, 0, 1, &call("/etcdserverpb.KV/Put"))).await;
            connection.repeat(&frame(CONTINUATION, 0, 1, piece), FLOOD / 4).await;
            connection.closed().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_header_lists_are_refused() {
    let server = Setup::new().start();
    with_healthy_clients(&server, MEMORY_MAX, async {
        let value = "v".repeat(16_000);
        for round in 0..20 {
            let mut connection = Connection::open(server.address()).await;
            connection.send(&frame(HEADERS, 0, 1, &call("/etcdserverpb.KV/Put"))).await;
            let mut pieces = (0..60).map(|number| {
                let name = format!("name-{round}-{number}");
                frame(CONTINUATION, 0, 1, &block(&[(name.as_str(), value.as_str())]))
            });
            while let Some(piece) = pieces.next()
                && connection.send(&piece).await
            {}
            connection.send(&frame(CONTINUATION, END_HEADERS, 1, &[])).await;
            connection.close().await;
        }
    })
    .await;
}

/// RUSTSEC-2026-0258.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_and_tiny_data_frames_take_no_more_memory_than_their_content() {
    let server = Setup::new().start();
    // Kept one by one, either kind would take 25 MB.
    with_healthy_clients(&server, MEMORY_MAX / 4, async {
        let mut connection = Connection::open(server.address()).await;
        // Without a window for its response, a snapshot never ends. It reads only one message.
        connection.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).await;
        let headers = call("/etcdserverpb.Maintenance/Snapshot");
        for (stream, content) in [(1, &[][..]), (3, &[0])] {
            connection.send(&frame(HEADERS, END_HEADERS, stream, &headers)).await;
            // A large message opens the window of the stream. It has one unknown field of 9,000
            // bytes.
            let request = [&[0x0a, 0xa8, 0x46][..], &[0; 9000]].concat();
            connection.send(&frame(DATA, 0, stream, &message(&request))).await;
            connection.heard(HEADERS, u64::from(stream).div_ceil(2)).await;
            connection.repeat(&frame(DATA, 0, stream, content), FLOOD / 2).await;
        }
        assert_open(connection).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_without_effect_are_cheap() {
    let server = Setup::new().start();
    let floods = [
        frame(DATA, 0, 1, &[]),
        frame(WINDOW_UPDATE, 0, 0, &1_u32.to_be_bytes()),
        frame(WINDOW_UPDATE, 0, 1, &1_u32.to_be_bytes()),
        frame(PRIORITY, 0, 1, &[0, 0, 0, 3, 7]),
        frame(UNKNOWN, 0, 1, &[1; 100]),
    ];
    with_healthy_clients(&server, MEMORY_MAX, async {
        for flood in floods {
            let mut connection = Connection::open(server.address()).await;
            let headers = call("/etcdserverpb.Watch/Watch");
            connection.send(&frame(HEADERS, END_HEADERS, 1, &headers)).await;
            connection.repeat(&flood, FLOOD / 2).await;
            connection.close().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_frames_end_their_connection() {
    let server = Setup::new().start();
    let headers = call("/etcdserverpb.KV/Put");
    let oversized = [0xff, 0xff, 0xff, DATA, 0, 0, 0, 0, 1];
    let broken = [
        oversized.to_vec(),
        frame(DATA, 0, 0, b"on no stream"),
        frame(DATA, 0, 5, b"on an idle stream"),
        frame(HEADERS, END_HEADERS, 2, &headers),
        frame(CONTINUATION, END_HEADERS, 1, &headers),
        frame(HEADERS, END_HEADERS, 1, &[0xff; 100]),
        frame(SETTINGS, 0, 0, &[0, 4, 0xff, 0xff, 0xff, 0xff]),
        frame(SETTINGS, 0, 0, &[1, 2, 3]),
        frame(PING, 0, 0, &[1, 2, 3]),
        frame(WINDOW_UPDATE, 0, 0, &0_u32.to_be_bytes()),
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
    ];
    with_healthy_clients(&server, MEMORY_MAX, async {
        for bytes in broken {
            let mut connection = Connection::open(server.address()).await;
            connection.send(&bytes).await;
            connection.closed().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_open_streams_are_bounded() {
    let server = Setup::new().start();
    with_healthy_clients(&server, 4 * MEMORY_MAX, async {
        let mut connection = Connection::open(server.address()).await;
        let headers = call("/etcdserverpb.Watch/Watch");
        let create = message(&[0x0a, 3, 0x0a, 1, b'a']);
        for number in 0..10_000 {
            let stream = 1 + 2 * number;
            let mut bytes = frame(HEADERS, END_HEADERS, stream, &headers);
            bytes.extend(frame(DATA, 0, stream, &create));
            assert!(connection.send(&bytes).await, "closed at stream {number}");
        }
        // Unary calls that never get a message, and some that never get their answer read.
        let headers = call("/etcdserverpb.KV/Range");
        for number in 10_000..15_000 {
            let stream = 1 + 2 * number;
            let mut bytes = frame(HEADERS, END_HEADERS, stream, &headers);
            bytes.extend(frame(DATA, END_STREAM & (number % 2) as u8, stream, &[0, 0, 0]));
            assert!(connection.send(&bytes).await, "closed at stream {number}");
        }
        connection.close().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_never_end_are_bounded() {
    let server = Setup::new().start();
    // The server's bound on incomplete messages, and room for what the flood itself costs.
    with_healthy_clients(&server, (256 << 20) + 3 * MEMORY_MAX, async {
        // The frame of a message of 1.5 MB, of which the first window comes.
        let mut part = vec![0, 0, 0x16, 0xe3, 0x60];
        part.resize(16_000, b'x');
        let mut connections = Vec::new();
        for _ in 0..4 {
            let mut connection = Connection::open(server.address()).await;
            let headers = call("/etcdserverpb.KV/Put");
            let mut is_open = true;
            let mut streams = (0..1500).map(|number| 1 + 2 * number);
            // A connection that goes on after many refusals is closed in the end.
            while is_open && let Some(stream) = streams.next() {
                is_open = connection.room(4 * part.len() as i64).await;
                let mut bytes = frame(HEADERS, END_HEADERS, stream, &headers);
                bytes.extend(frame(DATA, 0, stream, &part).repeat(4));
                is_open &= connection.send(&bytes).await;
            }
            connections.push(connection);
        }
        // Those that had no room were refused, the others still wait.
        let mut refused = 0;
        for connection in connections {
            refused += connection.close().await.frames[usize::from(HEADERS)];
        }
        assert!((1..6000).contains(&refused), "{refused} of 6000 refused");
    })
    .await;
}
