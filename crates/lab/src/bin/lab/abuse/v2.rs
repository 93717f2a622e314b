//! Attacks through the v2 API: each route with the largest bodies, and readers that never read.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// One way to misbehave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    ListsUnread,
    ValuesUnread,
    EventsUnread,
    UserLists,
    LargeBodies,
    Rewrites,
    AbandonedWrites,
}

/// The flags of an attacked member. Rewriting one node would fill this quota within an attack.
pub(super) const FLAGS: [&str; 3] =
    ["--enable-v2", "--bcrypt-cost=4", "--quota-backend-bytes=67108864"];
/// Bytes of a large value. Its character takes six in JSON.
const VALUE_BYTES: usize = 1_000_000;
/// How long a client keeps a connection on which it does not read.
const HOLD: Duration = Duration::from_secs(6);

fn request(line: &str, body: &str) -> Vec<u8> {
    let kind = if body.starts_with('{') { "json" } else { "x-www-form-urlencoded" };
    let len = body.len();
    format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: application/{kind}\r\nContent-Length: {len}\r\n\r\n{body}").into()
}

fn large_write(path: &str, len: usize) -> Vec<u8> {
    request(
        &format!("PUT /v2/keys{path}"),
        &format!("noValueOnSuccess=true&value={}", "<".repeat(len)),
    )
}

/// Sends a request, and returns whether it has succeeded.
async fn exchange(address: SocketAddr, request: &[u8]) -> Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(response.starts_with(b"HTTP/1.1 2"))
}

/// Writes what the attack reads.
pub(super) async fn prepare(way: Way, address: SocketAddr) -> Result<()> {
    let requests: Vec<_> = match way {
        Way::ListsUnread | Way::ValuesUnread | Way::EventsUnread => {
            (0..16).map(|number| large_write(&format!("/d/{}", number % 8), VALUE_BYTES)).collect()
        }
        Way::UserLists => {
            let role = format!(
                r#"{{"role":"r","permissions":{{"kv":{{"read":["{}"]}}}}}}"#,
                "a".repeat(60_000)
            );
            let roles = vec![r#""r""#; 12_000].join(",");
            let users = (0..16).map(|number| {
                let user = format!(r#"{{"user":"u{number}","password":"p","roles":[{roles}]}}"#);
                request(&format!("PUT /v2/auth/users/u{number}"), &user)
            });
            users.chain([request("PUT /v2/auth/roles/r", &role)]).collect()
        }
        Way::LargeBodies | Way::Rewrites | Way::AbandonedWrites => Vec::new(),
    };
    for request in requests {
        ensure!(exchange(address, &request).await?, "the member refuses to prepare {way:?}");
    }
    Ok(())
}

/// Attacks without end.
pub(super) async fn misbehave(way: Way, address: SocketAddr) -> Result<()> {
    let get = |path: &str| request(&format!("GET /v2{path}"), "");
    let long = format!(r#"{{"user":"{}"}}"#, "u".repeat(1 << 20));
    // The connections, their requests, and how long each waits without reading.
    let (connections, requests, hold) = match way {
        Way::ListsUnread => (40, vec![get("/keys/d")], Some(HOLD)),
        Way::ValuesUnread => (700, vec![get("/keys/d/0")], Some(HOLD)),
        Way::EventsUnread => (
            100,
            vec![get("/keys/d?wait=true&stream=true&recursive=true&waitIndex=10")],
            Some(HOLD),
        ),
        Way::UserLists => (
            300,
            ["users", "users/u0", "roles", "roles/r"]
                .map(|path| get(&format!("/auth/{path}")))
                .into(),
            Some(HOLD),
        ),
        Way::LargeBodies => {
            let others = ["PUT /v2/auth/users/u", "PUT /v2/auth/roles/r", "POST /v2/members"];
            let others = others.into_iter().map(|line| request(line, &long));
            (8, others.chain([large_write("/a", 6_000_000)]).collect(), None)
        }
        Way::Rewrites => (1, vec![large_write("/a", 100_000)], None),
        Way::AbandonedWrites => {
            (4, vec![request("PUT /v2/keys/a", "ttl=86400")], Some(Duration::from_millis(1)))
        }
    };
    let mut clients = JoinSet::new();
    for request in requests.into_iter().cycle().take(connections) {
        clients.spawn_local(async move {
            loop {
                // The member should refuse attackers.
                drop(match hold {
                    Some(hold) => unread(address, &request, hold).await,
                    None => exchange(address, &request).await.map(drop),
                });
            }
        });
    }
    clients.join_all().await;
    Ok(())
}

async fn unread(address: SocketAddr, request: &[u8], hold: Duration) -> Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(4096)?;
    let mut stream = socket.connect(address).await?;
    stream.write_all(request).await?;
    tokio::time::sleep(hold).await;
    Ok(())
}
