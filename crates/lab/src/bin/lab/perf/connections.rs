//! The memory that a member or a proxy needs for a connection with one watcher.

use std::time::Duration;

use anyhow::{Result, ensure};
use lab::grpc::{Connection, TIMEOUT};
use lab::watch::Watch;
use prost::Message as _;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};

use super::Pair;
use super::server::{Server, Target};
use super::table::{Row, Table};

const RANGE: &str = "/etcdserverpb.KV/Range";
const CONNECTIONS: u32 = 2000;
/// Freed memory takes a second to go back to the system.
const SETTLES: Duration = Duration::from_secs(2);
const VALUE_BYTES: usize = 4000;
/// Keys of a response that fits into one frame of HTTP/2, and of one that takes many.
const LIST_KEYS: [usize; 2] = [3, 25];

pub(super) async fn measure(pair: &Pair) -> Result<Table> {
    let mut table = Table::new(&["KiB per connection", ""], pair);
    for (name, target, lists) in [
        ("member", Target::All, &LIST_KEYS[..]),
        ("member, TLS with client certificates", Target::Certificates, &LIST_KEYS[1..]),
        ("proxy", Target::Proxy, &LIST_KEYS[..]),
        ("proxy, TLS with client certificates", Target::ProxyWithCertificates, &LIST_KEYS[1..]),
    ] {
        let start = async |side| Server::start(pair, side, 1, target).await;
        table.add(async |side| rows(&start(side).await?, name, lists).await).await?;
    }
    Ok(table)
}

async fn rows(server: &Server, name: &str, lists: &[usize]) -> Result<Vec<Row>> {
    let settled_kib = async || {
        tokio::time::sleep(SETTLES).await;
        Ok::<_, anyhow::Error>(server.anonymous_mib()? * 1024.0 / f64::from(CONNECTIONS))
    };
    server.fill("list/", LIST_KEYS[1], VALUE_BYTES, 0).await?;
    // What only the first client costs is not counted.
    let first = client(server).await?;
    list(&first.0, LIST_KEYS[1]).await?;
    let before = settled_kib().await?;
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        clients.push(client(server).await?);
    }
    server.api(0)?.put("watched", "value").await?;
    for (_, watch) in &mut clients {
        let response = tokio::time::timeout(TIMEOUT, watch.next()).await??;
        ensure!(response.events.len() == 1, "{response:?}");
    }
    let mut rows = vec![(name.to_owned(), vec![settled_kib().await? - before])];
    for keys in lists {
        for (connection, _) in &clients {
            list(connection, *keys).await?;
        }
        let name = format!("{name}, after a response of {} KB", keys * VALUE_BYTES / 1000);
        rows.push((name, vec![settled_kib().await? - before]));
    }
    Ok(rows)
}

async fn client(server: &Server) -> Result<(Connection, Watch)> {
    let connection = server.connect().await?;
    // The pages of a read buffer become resident only when they are used, so a new connection looks cheaper than an old one.
    let get = RangeRequest { key: vec![b'k'; 5000].into(), ..RangeRequest::default() };
    for _ in 0..2 {
        connection.drain(RANGE, &get.encode_to_vec()).await?;
    }
    let create = WatchCreateRequest { key: "watched".into(), ..WatchCreateRequest::default() };
    let watch = Watch::open(&connection, create).await?;
    Ok((connection, watch))
}

async fn list(connection: &Connection, keys: usize) -> Result<()> {
    let (key, range_end) = ("list/".into(), format!("list/{keys:012}").into());
    let list = RangeRequest { key, range_end, ..RangeRequest::default() };
    let bytes = connection.drain(RANGE, &list.encode_to_vec()).await?;
    ensure!(bytes > keys * VALUE_BYTES, "a list of {keys} keys has {bytes} bytes");
    Ok(())
}
