//! Floods of the v2 API: each route with the largest bodies, and readers that never read.

use std::time::Duration;

use lab::testing::server::Server;
use lab::testing::v2::{V2, send, send_as};
use serde_json::json;

use super::{FLOOD, Flood, Target, exchange, request};
use crate::v2_memory::{fill_directory, unread};

/// The member has 1 GiB of memory, and rewriting one node would fill its quota.
const ON_V2: Flood =
    Flood { flags: &[V2, "--quota-backend-bytes=67108864"], limit: "ulimit -d 1048576", ..FLOOD };
/// How long a client keeps a connection on which it does not read.
const HOLD: Duration = Duration::from_secs(6);

async fn hold(target: Target, line: String, time: Duration) -> Result<(), super::Refusal> {
    let _open = unread(target.client, line).await;
    tokio::time::sleep(time).await;
    Ok(())
}

#[tokio::test]
async fn unread_lists_values_and_events() {
    let events = "d?wait=true&stream=true&recursive=true&waitIndex=10";
    for (path, tasks) in [("d", 40), ("d/0", 700), (events, 100)] {
        let round = async move |target| hold(target, format!("GET /v2/keys/{path}"), HOLD).await;
        Flood { tasks, ..ON_V2 }.check_after(fill_directory, round).await;
    }
}

#[tokio::test]
async fn unread_lists_of_users() {
    let prepare = async |server: &Server| {
        let role = json!({"role": "r", "permissions": {"kv": {"read": ["a".repeat(60_000)]}}});
        let users = (0..16).map(|number| {
            let name = format!("u{number}");
            let user = json!({"user": name, "password": "p", "roles": vec!["r"; 12_000]});
            (format!("/auth/users/{name}"), user)
        });
        for (path, body) in users.chain([("/auth/roles/r".to_owned(), role)]) {
            assert!(send_as(server.address(), "", "PUT", &path, &body.to_string()).await.0 < 300);
        }
    };
    let round = async |target: Target| {
        let path = ["users", "users/u0", "roles", "roles/r"][target.task as usize % 4];
        hold(target, format!("GET /v2/auth/{path}"), HOLD).await
    };
    Flood { tasks: 300, ..ON_V2 }.check_after(prepare, round).await;
}

#[tokio::test]
async fn bodies_that_are_too_long() {
    let document = json!({"user": "u".repeat(1 << 20)}).to_string();
    let form = format!("noValueOnSuccess=true&value={}", "<".repeat(6_000_000));
    let requests = [
        ("PUT /v2/auth/users/u", "json", &document),
        ("PUT /v2/auth/roles/r", "json", &document),
        ("POST /v2/members", "json", &document),
        ("PUT /v2/keys/a", "x-www-form-urlencoded", &form),
    ];
    let requests = requests.map(|(line, kind, body)| {
        request(&format!("{line} HTTP/1.1\r\nContent-Type: application/{kind}"), body.as_bytes())
    });
    let round = async move |at: Target| exchange(at.client, &requests[at.task as usize % 4]).await;
    Flood { tasks: 8, ..ON_V2 }.check(round).await;
}

#[tokio::test]
async fn rewrites_of_one_node() {
    let form = format!("noValueOnSuccess=true&value={}", "<".repeat(100_000));
    let round = async move |target: Target| {
        send(target.client, "PUT", "/a", &form).await;
        Ok(())
    };
    ON_V2.check(round).await;
}

#[tokio::test]
async fn abandoned_writes_with_a_ttl() {
    let line = "PUT /v2/keys/a?ttl=86400";
    let round = async |target| hold(target, line.to_owned(), Duration::from_millis(1)).await;
    Flood { tasks: 4, ..ON_V2 }.check(round).await;
}
