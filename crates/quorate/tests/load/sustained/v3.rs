//! Floods of connections, HTTP/2 frames, gRPC calls and messages of peers.

use std::time::Duration;

use bytes::Bytes;
use lab::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PING, PRIORITY, RST_STREAM, SETTINGS,
    UNKNOWN, WINDOW_UPDATE, call, frame, message, opening,
};
use lab::testing::client::{Client, fill, op, txn};
use lab::testing::cluster::PAUSE;
use lab::testing::http2::Connection;
use lab::testing::server::Server;
use lab::watch::PATH as WATCH;
use lab::{grpc, process};
use prost::Message as _;
use proto::etcdserverpb::{RangeRequest, StatusRequest, request_op};
use proto::raftpb::{Message, MessageType};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{FLOOD, Flood, Refusal, Target, exchange, request};
use crate::budgets::compressed_txn;
use crate::floods::opened_and_reset;

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const SEVERAL: Flood = Flood { tasks: 8, ..FLOOD };
/// Between two huge transactions of one task. The tasks take turns.
const TXN_INTERVAL: Duration = Duration::from_secs(3);

/// As in etcd, the first one causes an election. The others must have no effect.
#[tokio::test]
async fn heartbeats_of_unknown_peers_from_a_far_term() {
    let round = async |target: Target| {
        let client = Client::connect_to(&format!("http://{}", target.client)).await;
        let status = client.maintenance().status(StatusRequest {}).await.expect("it serves");
        let header = status.into_inner().header.expect("always there");
        for from in 1..u64::MAX {
            let (kind, to) = (MessageType::MsgHeartbeat.into(), header.member_id);
            let forged = Message { r#type: kind, to, from, term: 1 << 62, ..Message::default() };
            let head = format!(
                "POST /raft HTTP/1.1\r\nX-Server-From: {from:x}\r\nX-Server-Version: 3.7.1\r\n\
                 X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {:x}\r\nX-Raft-To: {to:x}",
                header.cluster_id
            );
            exchange(target.peer, &request(&head, &forged.encode_to_vec())).await?;
            sleep(10 * PAUSE).await;
        }
        Ok(())
    };
    Flood { members: 3, causes_election: true, ..FLOOD }.check(round).await;
}

#[tokio::test]
async fn idle_connections_beyond_the_limit_on_descriptors() {
    process::use_all_descriptors().expect("it may");
    let round = async |target: Target| {
        // All tasks together open about 500 connections in a second.
        sleep(Duration::from_millis(2) * target.task).await;
        let first = if target.task.is_multiple_of(2) { opening() } else { Vec::new() };
        exchange(target.client, &first).await
    };
    Flood { limit: "ulimit -n 400", tasks: 1000, ..FLOOD }.check(round).await;
}

/// Begins `count` calls on one connection, and then one more after each pause. None of them ends:
/// a whole message gets no window for its response.
async fn hold_calls(
    target: Target,
    count: usize,
    path: &str,
    is_whole: bool,
    body: impl Fn(usize) -> Bytes,
) -> Result<(), Refusal> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(if is_whole { 0 } else { 1 << 20 });
    let (mut sender, connection) =
        builder.handshake(TcpStream::connect(target.client).await?).await?;
    tokio::spawn(connection);
    let mut held = Vec::new();
    loop {
        let request = http::Request::post(format!("http://a{path}"));
        let request = request.header("content-type", "application/grpc").body(())?;
        sender = sender.ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(body(held.len()), is_whole)?;
        held.push((response, stream));
        if held.len() > count {
            sleep(PAUSE).await;
        }
    }
}

#[tokio::test]
async fn messages_without_their_last_bytes() {
    let part = grpc::frame(&vec![b'x'; 1_500_000]).slice(..1_450_000);
    let put = "/etcdserverpb.KV/Put";
    FLOOD.check(async move |at| hold_calls(at, 129, put, false, |_| part.clone()).await).await;
}

fn get(key: &'static str) -> Bytes {
    grpc::frame(&RangeRequest { key: key.into(), ..Default::default() }.encode_to_vec())
}

#[tokio::test]
async fn unread_responses() {
    let prepare = async |server: &Server| {
        let client = Client::connect(server).await;
        for (key, bytes) in [("1 MiB", 1 << 20), ("20 KiB", 20 << 10), ("16 KB", 16_000)] {
            client.put(key, vec![b'v'; bytes]).await.expect("acknowledged");
        }
    };
    // The smaller ones fill what the large ones leave of the budget.
    let large = |number| get(if number < 268 { "1 MiB" } else { "20 KiB" });
    let round = async move |target| hold_calls(target, 289, RANGE, true, large).await;
    FLOOD.check_after(prepare, round).await;
    let round = async |target| hold_calls(target, 15_000, RANGE, true, |_| get("16 KB")).await;
    FLOOD.check_after(prepare, round).await;
}

/// A busy client does this when the deadline of its calls passes. It has to keep its connection.
#[tokio::test]
async fn thirty_calls_canceled_at_once_beside_a_watch() {
    let round = async |target: Target| {
        let mut connection = Connection::open(target.client).await;
        connection.send(&frame(HEADERS, END_HEADERS, 1, &call(WATCH))).await;
        connection.send(&frame(DATA, 0, 1, &message(&[0x0a, 3, 0x0a, 1, b'k']))).await;
        for first in (3..u32::MAX).step_by(60) {
            let calls = (first..first + 60).step_by(2).flat_map(|stream| {
                [
                    frame(HEADERS, END_HEADERS, stream, &call(RANGE)),
                    frame(DATA, END_STREAM, stream, &get("small")),
                    frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()),
                ]
            });
            connection.send(&calls.flatten().collect::<Vec<_>>()).await;
            sleep(25 * PAUSE).await;
            assert!(!connection.is_closed(), "it was cut off");
        }
        Ok(())
    };
    FLOOD.check(round).await;
}

#[tokio::test]
async fn transactions_of_very_many_operations() {
    let compressed = [opening(), compressed_txn(1)].concat();
    let document = format!("{{\"success\":[{}{{}}]}}", "{},".repeat(600_000));
    for bytes in [compressed, request("POST /v3/kv/txn HTTP/1.1", document.as_bytes())] {
        let round = async move |target: Target| {
            let offset = TXN_INTERVAL / SEVERAL.tasks * target.task;
            sleep(offset).await;
            let mut stream = TcpStream::connect(target.client).await?;
            stream.write_all(&bytes).await?;
            sleep(TXN_INTERVAL.saturating_sub(offset)).await;
            Ok(())
        };
        SEVERAL.check(round).await;
    }
}

/// Makes one call after the other.
async fn call_on(target: Target, path: &str, request: &[u8]) -> Result<(), Refusal> {
    let connection = grpc::Connection::open_at(target.client, None).await?;
    loop {
        connection.call(path, request, None).await?;
    }
}

#[tokio::test]
async fn hashes() {
    let prepare = async |at: &Server| fill(&Client::connect(at).await, "hashed/", 8000, 5000).await;
    let round = async |target| call_on(target, "/etcdserverpb.Maintenance/HashKV", &[]).await;
    SEVERAL.check_after(prepare, round).await;
}

#[tokio::test]
async fn deeply_nested_transactions() {
    let nest = |inner, _| txn([op(request_op::Request::RequestTxn(inner))]);
    let nested = (0..500).fold(txn([]), nest).encode_to_vec();
    SEVERAL.check(async move |target| call_on(target, TXN, &nested).await).await;
}

/// Sends `first`, and then numbered blocks as fast as the member takes them.
async fn send_blocks(
    target: Target,
    first: &[u8],
    block: impl Fn(u32) -> Vec<u8>,
) -> Result<(), Refusal> {
    let mut connection = Connection::open(target.client).await;
    connection.send(first).await;
    let mut number = 0;
    while !connection.is_closed() && connection.send(&block(number)).await {
        number += 1;
        // Writing to a socket with room never waits.
        tokio::task::yield_now().await;
    }
    Err("the member has closed the connection".into())
}

#[tokio::test]
async fn frames_of_one_kind() {
    for (kind, stream, payload) in [
        (CONTINUATION, 1, &[b'a'; 1000][..]),
        (PING, 0, &[0; 8]),
        (SETTINGS, 0, &[0, 4, 0, 0, 0xff, 0xff]),
        (DATA, 1, &[]),
        (WINDOW_UPDATE, 0, &[0, 0, 0, 1]),
        (PRIORITY, 1, &[0, 0, 0, 3, 7]),
        (UNKNOWN, 1, &[1; 100]),
    ] {
        let flags = if kind == CONTINUATION { 0 } else { END_HEADERS };
        let first = frame(HEADERS, flags, 1, &call(WATCH));
        let block = frame(kind, 0, stream, payload).repeat(500);
        FLOOD.check(async move |target| send_blocks(target, &first, |_| block.clone()).await).await;
    }
}

#[tokio::test]
async fn rapid_resets() {
    let block = |number| opened_and_reset(WATCH, 64 * number);
    FLOOD.check(async move |target| send_blocks(target, &[], block).await).await;
}
