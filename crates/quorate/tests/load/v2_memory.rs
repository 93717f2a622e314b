//! The largest requests and responses of the v2 API, and clients that do not read them.

use std::net::SocketAddr;
use std::time::Duration;

use lab::testing::client::in_time;
use lab::testing::http1;
use lab::testing::server::{MIB, Server, Setup};
use lab::testing::v2::{V2, send, send_as};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The memory for responses in these tests.
const BUDGET_BYTES: u64 = 64 << 20;

fn start() -> Server {
    let budget = format!("--answer-memory-bytes={BUDGET_BYTES}");
    Setup::new().flag(V2).flag(budget).start()
}

/// Sends a request, and reads nothing.
pub(crate) async fn unread(address: SocketAddr, line: String) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a small buffer");
    let mut stream = socket.connect(address).await.expect("it listens");
    let request = format!("{line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("room to send");
    stream
}

/// Writes each of eight large nodes in `/d` twice.
pub(crate) async fn fill_directory(server: &Server) {
    // Six times as long in JSON.
    let form = format!("noValueOnSuccess=true&value={}", "<".repeat(1_000_000));
    for number in 0..16 {
        assert!(send(server.address(), "PUT", &format!("/d/{}", number % 8), &form).await.0 < 300);
    }
}

/// Returns how much memory `count` clients take that do not read their responses.
async fn memory_of_unread(line: &str, count: usize) -> u64 {
    let server = start();
    let address = server.address();
    fill_directory(&server).await;
    let before = server.memory().highest;
    let clients = (0..count).map(|_| unread(address, line.to_owned())).collect::<JoinSet<_>>();
    let _open = clients.join_all().await;
    // Longer than a response waits for memory.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(send(address, "PUT", "/small", "value=1").await.0, 201);
    assert_eq!(send(address, "GET", "/small", "").await.0, 200);
    server.growth_over(before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_values_and_errors_that_are_not_read_stay_within_the_budget() {
    for (line, count) in [
        ("GET /v2/keys/d", 40),
        ("GET /v2/keys/d/0", 300),
        ("DELETE /v2/keys/d/0?prevValue=a", 600),
    ] {
        let bytes = memory_of_unread(line, count).await;
        // The allocator keeps some of what encoding has freed.
        assert!(bytes < BUDGET_BYTES + 128 * MIB, "{line}: {} MiB", bytes / MIB);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_are_not_read_add_only_their_queues_to_the_budget() {
    let line = "GET /v2/keys/d?wait=true&stream=true&recursive=true&waitIndex=10";
    let bytes = memory_of_unread(line, 40).await;
    assert!(bytes < BUDGET_BYTES + (64 + 40 * 3) * MIB, "{} MiB", bytes / MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_take_turns_when_their_responses_exceed_the_budget() {
    let server = Setup::new().flag(V2).flag("--answer-memory-bytes=16777216").start();
    let (address, value) = (server.address(), "x".repeat(1_000_000));
    for number in 0..4 {
        send(address, "PUT", &format!("/d/{number}"), &format!("value={value}")).await;
    }
    let mut readers = Vec::new();
    for _ in 0..30 {
        readers.push(unread(address, "GET /v2/keys/d".to_owned()).await);
    }
    // Once the sockets' buffers are full, the budget fills too, and a further list has to wait.
    let wait = Duration::from_millis(700);
    in_time("a list that waits", async {
        while timeout(wait, http1::get(address, "/v2/keys/d")).await.is_ok() {}
    })
    .await;
    let lists = readers.into_iter().map(|mut reader| async move { http1::read(&mut reader).await });
    for response in lists.collect::<JoinSet<_>>().join_all().await {
        let response = response.expect("a response");
        let text = response.unchunked().unwrap_or(response.body);
        let list: serde_json::Value = serde_json::from_str(&text).expect("a whole list");
        let nodes = list["node"]["nodes"].as_array().unwrap_or_else(|| panic!("{list}"));
        let keys: Vec<_> = nodes.iter().map(|node| &node["key"]).collect();
        assert_eq!(keys, ["/d/0", "/d/1", "/d/2", "/d/3"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_documents_cannot_make_long_lists_of_users() {
    let server = start();
    let address = server.address();
    let put = async |path: &str, document: serde_json::Value| {
        send_as(address, "", "PUT", &format!("/auth/{path}"), &document.to_string()).await
    };
    let role = json!({"role": "r", "permissions": {"kv": {"read": ["a".repeat(60_000)]}}});
    assert_eq!(put("roles/r", role).await.0, 201);
    let before = server.memory().highest;
    for number in 0..20 {
        let user =
            json!({"user": format!("u{number}"), "password": "p", "roles": vec!["r"; 12_000]});
        assert_eq!(put(&format!("users/u{number}"), user).await.1["roles"], json!(["r"]));
    }
    assert_eq!(send_as(address, "", "GET", "/auth/users/u0", "").await.1["roles"][0]["role"], "r");
    let (status, refused) = send_as(address, "", "GET", "/auth/users", "").await;
    assert!(status == 500 && refused.to_string().contains("1 MiB"), "{refused}");
    assert!(server.growth_over(before) < 32 * MIB);
    let roles: Vec<_> = (0..257).map(|number| number.to_string()).collect();
    assert_eq!(put("users/v", json!({"user": "v", "password": "p", "roles": roles})).await.0, 400);
    assert_eq!(put("users/v", json!({"user": "v", "password": "p".repeat(73)})).await.0, 400);
    let (status, refused) = put("users/v", json!({"user": "v".repeat(70_000)})).await;
    assert!(status == 400 && refused.to_string().contains("64 KiB"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_too_long_is_the_mistake_of_the_client() {
    let server = start();
    for len in [1_572_850, 1_600_000, 6_300_000] {
        let (status, error) =
            send(server.address(), "PUT", "/a", &format!("value={}", "x".repeat(len))).await;
        assert_eq!((status, &error["errorCode"]), (400, &210.into()), "{len}");
        assert!(error["cause"].to_string().contains("--max-request-bytes"), "{error}");
    }
}
