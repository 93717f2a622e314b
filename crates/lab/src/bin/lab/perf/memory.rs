//! What a member takes without requests, and how long it takes to start with a large store.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use lab::grpc::{Connection, Frames};
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use rustix::process::Signal;

use super::Pair;
use super::server::{Server, Target};
use super::table::{Row, Table};

const LOAD: &str = "put --keys=1000000 --total=1000000 --clients=512 --connections=32";
/// Freed memory takes a second to go back to the system. The caches are still full after this time.
const SETTLES: Duration = Duration::from_secs(3);
const IDLE: Duration = Duration::from_secs(10);
const CONNECTIONS: u32 = 1000;
const WATCHERS_PER_CONNECTION: u32 = 100;
const STARTS: usize = 3;

pub(super) async fn measure(pair: &Pair) -> Result<Table> {
    let mut table = Table::new(&["figure", ""], pair);
    let start = async |side| Server::start(pair, side, 1, Target::All).await;
    let start_three = async |side| Server::start(pair, side, 3, Target::Certificates).await;
    table.add(async |side| rewritten(start(side).await?).await).await?;
    table.add(async |side| large(start(side).await?).await).await?;
    table.add(async |side| clients(start(side).await?).await).await?;
    table.add(async |side| cluster(start_three(side).await?).await).await?;
    Ok(table)
}

fn row(name: &str, figure: f64) -> Row {
    (name.to_owned(), vec![figure])
}

async fn rewritten(server: Server) -> Result<Vec<Row>> {
    server.bench(Target::All, "put --total=120000").await?;
    Ok(vec![row(
        "memory that no file backs after 120,000 puts to 10,000 keys, MiB",
        server.anonymous_mib()?,
    )])
}

async fn large(mut server: Server) -> Result<Vec<Row>> {
    server.bench(Target::All, LOAD).await?;
    tokio::time::sleep(SETTLES).await;
    let mut rows = vec![
        row("resident memory with a million keys of 256 B, MiB", server.resident_mib()?),
        row("of that, not backed by files, MiB", server.anonymous_mib()?),
    ];
    for (end, signal) in [("`kill -9`", Signal::KILL), ("a graceful stop", Signal::TERM)] {
        let mut starts = Vec::new();
        for _ in 0..STARTS {
            server.stop(signal).await?;
            starts.push(server.start_again().await?);
        }
        starts.sort_unstable();
        rows.push(row(
            &format!("start after {end} with these keys, s"),
            starts[STARTS / 2].as_secs_f64(),
        ));
    }
    Ok(rows)
}

async fn clients(server: Server) -> Result<Vec<Row>> {
    let settled_kib = async || {
        tokio::time::sleep(SETTLES).await;
        Ok::<_, anyhow::Error>(server.anonymous_mib()? * 1024.0)
    };
    let empty = settled_kib().await?;
    let get = RangeRequest { key: "any".into(), ..RangeRequest::default() }.encode_to_vec();
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let connection = Connection::open(server.port(0)).await?;
        connection.drain("/etcdserverpb.KV/Range", &get).await?;
        connections.push(connection);
    }
    let connected = settled_kib().await?;
    let mut streams = Vec::new();
    for (number, connection) in connections.iter().enumerate() {
        let (mut sender, response) = connection.stream("/etcdserverpb.Watch/Watch").await?;
        for watcher in 0..WATCHERS_PER_CONNECTION {
            let key = format!("/registry/{number:06}/{watcher:06}").into();
            let create =
                RequestUnion::CreateRequest(WatchCreateRequest { key, ..Default::default() });
            sender.send(&WatchRequest { request_union: Some(create) }.encode_to_vec())?;
        }
        let mut responses = Frames::new(response.await?.into_body());
        for _ in 0..WATCHERS_PER_CONNECTION {
            let created = WatchResponse::decode(responses.next().await?.context("no response")?)?;
            ensure!(created.created && !created.canceled, "{created:?}");
        }
        streams.push((sender, responses));
    }
    let watching = settled_kib().await?;
    let watchers = f64::from(CONNECTIONS * WATCHERS_PER_CONNECTION);
    let rows = vec![
        row("memory per idle connection, KiB", (connected - empty) / f64::from(CONNECTIONS)),
        row("memory per idle watcher, 100 to a stream, KiB", (watching - connected) / watchers),
    ];
    drop(streams);
    Ok(rows)
}

async fn cluster(server: Server) -> Result<Vec<Row>> {
    let before = server.cpu_seconds()?;
    tokio::time::sleep(IDLE).await;
    let idle = (server.cpu_seconds()? - before) * 1e3 / IDLE.as_secs_f64();
    server.bench(Target::Certificates, "kubernetes --connections=9 --total=40000").await?;
    tokio::time::sleep(SETTLES).await;
    Ok(vec![
        row("CPU of three members without clients, ms per s", idle),
        row(
            "resident memory of one of three after the Kubernetes load, MiB",
            server.resident_mib()? / 3.0,
        ),
        row("of that, not backed by files, MiB", server.anonymous_mib()? / 3.0),
    ])
}
