//! Clients that keep to HTTP/2 keep their connections, however much they resemble a flood.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use lab::frames::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, WINDOW_UPDATE, call, frame, message,
};
use lab::testing::client::in_time;
use lab::testing::http2::{Connection, assert_open};
use lab::testing::server::Setup;
use tokio::net::TcpStream;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const CANCEL: [u8; 4] = 8_u32.to_be_bytes();

#[tokio::test]
async fn a_burst_of_renewals_is_answered_in_order() {
    const RENEWALS: usize = 3000;
    let server = Setup::new().start();
    let socket = TcpStream::connect(server.address()).await.expect("it listens");
    // Until the responses are read, this window keeps the member from reading the renewals.
    let mut builder = h2::client::Builder::new();
    let handshake = builder.initial_window_size(4096).handshake::<_, Bytes>(socket);
    let (mut sender, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    let ids = || (1..=127).cycle().take(RENEWALS);
    let mut calls = Vec::new();
    for _ in 0..4 {
        let request = http::Request::post("http://a/etcdserverpb.Lease/LeaseKeepAlive");
        let request = request.header("content-type", "application/grpc").body(()).expect("valid");
        sender = sender.ready().await.expect("open");
        let (response, mut renewals) = sender.send_request(request, false).expect("open");
        for id in ids() {
            // In two frames, as some libraries send the prefix and the message.
            for part in message(&[8, id]).chunks(5) {
                renewals.send_data(Bytes::copy_from_slice(part), false).expect("open");
            }
        }
        calls.push((response, renewals));
    }
    for (response, _renewals) in calls {
        let mut body = in_time("headers", response).await.expect("open").into_body();
        let mut buffer = BytesMut::new();
        for id in ids() {
            while buffer.get(4).is_none_or(|len| buffer.len() < 5 + usize::from(*len)) {
                let data = in_time("a response", body.data()).await.expect("more").expect("open");
                body.flow_control().release_capacity(data.len()).expect("open");
                buffer.extend(data);
            }
            // The lease does not exist, so its ID is the last field.
            assert_eq!(buffer.split_to(5 + usize::from(buffer[4])).last(), Some(&id));
        }
    }
}

#[tokio::test]
async fn thousands_of_streams_may_be_canceled_at_once() {
    let server = Setup::new().start();
    let mut connection = Connection::open(server.address()).await;
    let streams = || (1..).step_by(2).take(12_000);
    let headers = call(WATCH);
    let opened = streams().flat_map(|stream| frame(HEADERS, END_HEADERS, stream, &headers));
    let canceled = streams().flat_map(|stream| frame(RST_STREAM, 0, stream, &CANCEL));
    connection.send(&opened.chain(canceled).collect::<Vec<u8>>()).await;
    assert_open(connection).await;
}

#[tokio::test]
async fn messages_may_be_followed_by_empty_frames() {
    let server = Setup::new().start();
    let mut connection = Connection::open(server.address()).await;
    for stream in (1..).step_by(2).take(300) {
        let frames = [
            frame(HEADERS, END_HEADERS, stream, &call("/etcdserverpb.KV/Range")),
            frame(DATA, 0, stream, &message(&[0x0a, 1, b'k'])),
            frame(DATA, 0, stream, &[]).repeat(2),
            frame(DATA, END_STREAM, stream, &[]),
        ];
        connection.send(&frames.concat()).await;
    }
    connection.heard(DATA, 300).await;
}

#[tokio::test]
async fn refused_streams_do_not_add_up() {
    let server = Setup::new().flag("--max-concurrent-streams=1").start();
    let mut connection = Connection::open(server.address()).await;
    let headers = call(WATCH);
    for stream in (1..).step_by(2).take(5001) {
        connection.send(&frame(HEADERS, END_HEADERS, stream, &headers)).await;
    }
    connection.heard(RST_STREAM, 5000).await;
}

#[tokio::test]
async fn a_late_answer_to_a_ping_ends_only_a_silent_connection() {
    let setup = Setup::new().flag("--grpc-keepalive-interval=1s");
    let server = setup.flag("--grpc-keepalive-timeout=3s").start();
    let mut busy = Connection::open(server.address()).await;
    busy.heard(PING, 1).await;
    let silent = Connection::open(server.address()).await;
    let sending = async {
        while busy.send(&frame(WINDOW_UPDATE, 0, 0, &1_u32.to_be_bytes())).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        _heard = silent.closed() => {}
        () = sending => panic!("the busy connection was closed"),
    }
}
