//! The peer port in the hands of those who are no members, or bad ones: each is refused as etcd refuses it, with a line in the
//! log; memory is bounded; and the member serves on.

use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use lab::testing::client::{Client, in_time};
use lab::testing::cluster::Cluster;
use lab::testing::healthy_clients::with_healthy_clients;
use lab::testing::http1::{self};
use lab::testing::peer::{Place, nowhere};
use lab::testing::server::{MIB, Setup, TIMEOUT};
use prost::Message as _;
use proto::etcdserverpb::PutRequest;
use proto::raftpb::{self, MessageType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::disk_full::Tmpfs;

fn framed(message: &raftpb::Message, database: &[u8]) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u64(message.encoded_len() as u64);
    message.encode_raw(&mut body);
    body.put_slice(database);
    body.freeze()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_peer_requests_are_refused_and_logged() {
    let place = Place::start(&nowhere()).await;
    let swells = [0x3a, 0].repeat(3 << 20);
    let mut to_other = place.message(MessageType::MsgHeartbeat);
    to_other.to = 99;
    let nested = raftpb::Message {
        responses: vec![raftpb::Message::default()],
        ..place.message(MessageType::MsgHeartbeat)
    };
    let long = vec![b'x'; 1 << 20];
    with_healthy_clients(&place.server, 64 * MIB, async {
        for (request, body, status, text) in [
            ("POST /raft", &b"\xff\xff"[..], 400, "error unmarshalling raft message\n"),
            ("POST /raft", &swells, 400, "error unmarshalling raft message\n"),
            ("POST /raft", &nested.encode_to_vec(), 400, "error unmarshalling raft message\n"),
            ("POST /raft", &to_other.encode_to_vec(), 500, "error processing raft message\n"),
            ("PUT /raft", b"", 405, "Method Not Allowed\n"),
            ("POST /raft/stream/msgapp/1", b"", 405, "Method Not Allowed\n"),
            ("GET /raft/stream/msgapp/zz", b"", 404, "invalid from\n"),
            ("GET /raft/stream/message/77", b"", 404, "error sender not found\n"),
            ("POST /leases", b"\xff", 400, "error unmarshalling request\n"),
            ("POST /leases", &long, 400, "error reading body\n"),
            ("POST /leases/internal", b"", 400, "error unmarshalling request\n"),
            ("GET /members/hashkv", b"{", 400, "error unmarshalling request\n"),
            ("GET /members/hashkv", &long, 400, "error reading body\n"),
            ("POST /members/promote/x", b"", 404, "member x not found in cluster\n"),
            ("POST /members/promote/7", b"", 404, "membership: ID not found\n"),
            ("DELETE /version", b"", 405, "Method Not Allowed\n"),
            ("GET /raft/../etc", b"", 404, "404 page not found\n"),
        ] {
            let refused = place.ask(request, body).await;
            assert_eq!((refused.status, &refused.body[..]), (status, text), "{request}");
        }
        for (from, to, text) in [
            ("3.7.5", "2.3.8", "incompatible version\n"),
            ("3.7.5", "not a version", "incompatible version\n"),
            (place.cluster.as_str(), "1", "cluster ID mismatch\n"),
        ] {
            for request in ["POST /raft", "POST /raft/snapshot"] {
                let refused = place.send(&place.head(request).replace(from, to), b"").await;
                assert_eq!((refused.status, &refused.body[..]), (412, text), "{request}");
            }
        }
        for (bytes, status) in [
            ("BOGUS\r\n\r\n".to_owned(), 400),
            ("\u{16}\u{3}\u{1}\u{0}\r\n\r\n".to_owned(), 400),
            (format!("GET /version HTTP/1.1\r\nX-Long: {}\r\n\r\n", "v".repeat(2 << 20)), 431),
            (format!("GET /version HTTP/1.1\r\n{}\r\n", "X-Many: v\r\n".repeat(5000)), 431),
        ] {
            let answer = place.raw(bytes.as_bytes()).await;
            // It may be closed while it still sends, which loses the answer.
            assert!(answer.as_ref().is_none_or(|answer| answer.status == status), "{answer:?}");
        }
    })
    .await;
    place.server.wait_for_line("error unmarshalling raft message");
    place.server.wait_for_line("mismatch member");
    place.server.wait_for_line("cluster ID mismatch");
    place.server.wait_for_line("incompatible version");
    place.server.wait_for_line("invalid from");
    place.server.wait_for_line("error reading body");
    place.server.wait_for_line("refused a connection to the peer port");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_snapshots_change_nothing() {
    let place = Place::start(&nowhere()).await;
    let offer = offered_snapshot(&place);
    let unknown = raftpb::Message { from: 77, ..offer.clone() };
    let huge = [&u64::MAX.to_be_bytes()[..], b"message"].concat();
    let claimed = [&(1_u64 << 20).to_be_bytes()[..], b"message"].concat();
    with_healthy_clients(&place.server, 64 * MIB, async {
        for (body, status, text) in [
            (Bytes::new(), 400, "failed to decode raft message"),
            (huge.into(), 400, "failed to decode raft message"),
            (claimed.into(), 400, "failed to decode raft message"),
            (framed(&place.message(MessageType::MsgApp), b""), 400, "wrong raft message type"),
            (framed(&place.message(MessageType::MsgSnap), b""), 400, "wrong raft message type"),
            (framed(&unknown, b"no database"), 500, "a snapshot is taken of members only"),
            (framed(&offer, b""), 500, ""),
            (framed(&offer, b"no database"), 500, ""),
            (framed(&offer, &vec![0; 1 << 20]), 500, ""),
        ] {
            let refused = place.ask("POST /raft/snapshot", &body).await;
            assert_eq!(refused.status, status, "{refused:?}");
            assert!(refused.body.starts_with(text), "{refused:?}");
        }
        // One that breaks off.
        let head = place.head("POST /raft/snapshot");
        let mut bytes = format!("{head}\r\nContent-Length: 1000000\r\n\r\n").into_bytes();
        bytes.extend_from_slice(&framed(&offer, b"a part"));
        let mut stream = TcpStream::connect(place.peer).await.expect("it listens");
        stream.write_all(&bytes).await.expect("it reads");
        drop(stream);
        // The next one has its turn.
        eventually_async(async || {
            let next = place.ask("POST /raft/snapshot", &framed(&offer, b"no database")).await;
            !next.body.contains("another snapshot is being received")
        })
        .await;
    })
    .await;
    place.server.wait_for_line("failed to save incoming database snapshot");
    let left = place.server.data_dir().join("member/snap");
    let left = std::fs::read_dir(left).expect("it is there").filter_map(Result::ok);
    let left: Vec<_> = left.map(|entry| entry.file_name()).collect();
    let is_left = |name: &std::ffi::OsString| name.to_string_lossy().contains("3e8");
    assert!(!left.iter().any(is_left), "{left:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_leaves_disk_space_for_the_log() {
    let Some(tmpfs) = Tmpfs::mount() else {
        eprintln!("mounting is not permitted here");
        return;
    };
    let setup = Setup::new().data_dir(&tmpfs.path().join("data"));
    let place = Place::start_as(setup, &nowhere()).await;
    std::fs::write(tmpfs.path().join("other"), vec![0; 112_000_000]).expect("room");
    let offer = offered_snapshot(&place);
    let refused = place.ask("POST /raft/snapshot", &framed(&offer, &vec![0; 24 << 20])).await;
    assert_eq!(refused.status, 500);
    assert!(refused.body.contains("not enough free space for the snapshot"), "{}", refused.body);
    Client::connect(&place.server).await.put("after", "x").await.expect("the disk is not full");
}

fn offered_snapshot(place: &Place) -> raftpb::Message {
    let snapshot = raftpb::Snapshot {
        metadata: raftpb::SnapshotMetadata { index: 1000, term: 2, ..Default::default() },
        ..Default::default()
    };
    raftpb::Message { snapshot: Some(snapshot), ..place.message(MessageType::MsgSnap) }
}

async fn eventually_async(mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so().await {
        assert!(Instant::now() < deadline, "it never comes about");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_and_replayed_messages_are_dropped() {
    let place = Place::start(&nowhere()).await;
    let client = Client::connect(&place.server).await;
    client.put("before", "x").await.expect("it serves");
    let proposal = |kind: i32, data: Bytes| raftpb::Message {
        term: 0,
        entries: vec![raftpb::Entry { r#type: kind, data, ..raftpb::Entry::default() }],
        ..place.message(MessageType::MsgProp)
    };
    let unknown = proto::etcdserverpb::InternalRaftRequest { id: 7, ..Default::default() };
    // Any of these in the log would stop every member that has it.
    let fatal = [
        proposal(0, Bytes::from_static(b"garbage")),
        proposal(0, Bytes::from_static(b"\xff\xff\xff")),
        proposal(0, unknown.encode_to_vec().into()),
        proposal(1, Bytes::from_static(b"\xff")),
        proposal(1, Bytes::from_static(b"\x10\x00\x18\x07")),
        proposal(2, Bytes::new()),
    ];
    // What a member of long ago said, and what no member says.
    let entry = raftpb::Entry { term: 1, index: 1, ..raftpb::Entry::default() };
    let append = raftpb::Message {
        term: 1,
        entries: vec![entry],
        commit: 1 << 40,
        ..place.message(MessageType::MsgApp)
    };
    let old = [
        append.clone(),
        raftpb::Message { term: 1, ..place.message(MessageType::MsgHeartbeat) },
        raftpb::Message { term: 1, ..place.message(MessageType::MsgVote) },
        raftpb::Message { term: 1, ..place.message(MessageType::MsgAppResp) },
        raftpb::Message { index: 1 << 61, ..place.message(MessageType::MsgAppResp) },
        raftpb::Message { commit: u64::MAX, ..place.message(MessageType::MsgHeartbeat) },
        place.message(MessageType::MsgHup),
        place.message(MessageType::MsgUnreachable),
        place.message(MessageType::MsgSnap),
        raftpb::Message { from: 0, ..append.clone() },
        raftpb::Message { from: place.own, ..append },
    ];
    with_healthy_clients(&place.server, 32 * MIB, async {
        for message in fatal.iter().chain(&old).chain(&old) {
            let taken = place.ask("POST /raft", &message.encode_to_vec()).await;
            assert_eq!((taken.status, &taken.body[..]), (204, ""), "{message:?}");
        }
    })
    .await;
    place.server.wait_for_line("dropped a proposal of a peer that cannot be applied");
    place.server.wait_for_line("dropped a message of a peer");
    // What can be applied is taken: followers forward in the same way.
    let put = PutRequest { key: "forwarded".into(), value: "x".into(), ..PutRequest::default() };
    let honest = proto::etcdserverpb::InternalRaftRequest { id: 7, put: Some(put), ..unknown };
    let honest = proposal(0, honest.encode_to_vec().into());
    place.ask("POST /raft", &honest.encode_to_vec()).await;
    eventually_async(async || client.get("forwarded").await.expect("it serves").is_some()).await;
    assert!(client.get("before").await.expect("it serves").is_some());
}

/// With one such message no member was ever elected again, not even after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_term_does_not_stop_a_cluster() {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        let flags = ["--heartbeat-interval=50", "--election-timeout=500"];
        place.flags = flags.map(str::to_owned).into();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let own = cluster.id(leader).await;
    let other = cluster.id((leader + 1) % 3).await;
    let peer = cluster.places[leader].peer.trim_start_matches("http://").to_owned();
    let listed = http1::get(peer.parse().expect("an address"), "/members").await;
    let id = listed.header("x-etcd-cluster-id").expect("always there").to_owned();
    let client = cluster.client(leader).await;
    for (kind, from, term) in [
        (MessageType::MsgHeartbeat, 99, 1 << 62),
        (MessageType::MsgAppResp, other, (1 << 63) + 1),
        (MessageType::MsgHeartbeat, other, u64::MAX),
    ] {
        let forged =
            raftpb::Message { r#type: kind.into(), from, to: own, term, ..Default::default() };
        let body = forged.encode_to_vec();
        let mut bytes = format!(
            "POST /raft HTTP/1.1\r\nHost: a\r\nX-Server-From: {from:x}\r\nX-Server-Version: 3.7.1\r\n\
             X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {id}\r\nX-Raft-To: {own:x}\r\n\
             Connection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
        .into_bytes();
        bytes.extend_from_slice(&body);
        let stream = TcpStream::connect(&peer).await.expect("it listens");
        let taken = http1::raw(stream, &bytes).await.expect("an answer");
        assert_eq!(taken.status, 204, "{taken:?}");
        eventually_async(async || client.put("k", format!("{term}")).await.is_ok()).await;
        cluster.wait_for_leader().await;
    }
    for number in 0..3 {
        cluster.kill(number);
    }
    cluster.run_all();
    let client = cluster.client(0).await;
    eventually_async(async || client.put("k", "after a restart").await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_stream_request_replaces_the_former_stream() {
    let place = Place::start(&nowhere()).await;
    let path = format!("GET /raft/stream/message/{:x}", place.other);
    let open = async || {
        let mut stream = TcpStream::connect(place.peer).await.expect("it listens");
        let head = format!("{}\r\n\r\n", place.head(&path));
        stream.write_all(head.as_bytes()).await.expect("it reads");
        let mut begin = [0; 15];
        in_time("an answer", stream.read_exact(&mut begin)).await.expect("it answers");
        assert_eq!(&begin, b"HTTP/1.1 200 OK");
        stream
    };
    with_healthy_clients(&place.server, 32 * MIB, async {
        let mut former = open().await;
        for _ in 0..20 {
            let next = open().await;
            in_time("the end of the former", to_the_end(&mut former)).await;
            former = next;
        }
        let wrong =
            place.head(&path).replace(&format!("X-Raft-To: {:x}", place.own), "X-Raft-To: 7");
        let refused = place.send(&wrong, b"").await;
        assert_eq!((refused.status, &refused.body[..]), (412, "to field mismatch\n"));
        // The stream that is there goes on.
        let mut more = [0; 1];
        in_time("a sign of life", former.read_exact(&mut more)).await.expect("it goes on");
    })
    .await;
}

/// Reads an answer in chunks to its end, in order.
async fn to_the_end(stream: &mut TcpStream) {
    let mut read = Vec::new();
    while !read.ends_with(b"0\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).await.expect("it ends in order");
        read.extend(byte);
    }
}
