//! How long the calls of a quiet client take while a noisy one floods the member.
//!
//! The quiet client puts, gets and renews a lease on a schedule, whether its last calls are answered or not. The run fails if the
//! subject refuses one of them, or loses the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::grpc::Connection;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::task::JoinSet;

use super::Pair;
use super::flood_sender::{Flood, Progress, WATCH};
use super::server::{Server, Target};
use super::table::{Table, percentile_ms};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const QUIET_PAUSE: Duration = Duration::from_millis(10);
/// Quiet calls of each kind while the flood builds up. They have to succeed, but are not measured.
const EARLY_CALLS: u32 = 100;
const MEASURED_CALLS: u32 = 300;
/// Shorter than a flood, in seconds.
const TTL: i64 = 3;

pub(super) async fn measure(pair: &Pair) -> Result<Table> {
    let headings = &[
        "in flight",
        "p99 of a put, ms",
        "of a get",
        "of a keep-alive",
        "noisy calls per second",
        "CPU for each, µs",
    ];
    let mut table = Table::new(headings, pair);
    for (name, flood) in floods() {
        for (host, which) in [(2, "another"), (1, "the same")] {
            let row = async |side| {
                // A new one each time: etcd refuses writes for a while after a flood.
                let server = Server::start(pair, side, 1, Target::All).await?;
                server.fill("list/", 10_000, 256, 0).await?;
                let figures = figures(&server, flood.clone(), host, side == 1).await?;
                Ok(vec![(format!("{name}, from {which} address"), figures)])
            };
            table.add(row).await?;
        }
    }
    Ok(table)
}

/// Returns the part that the manual shows: puts, and the floods in which etcd is ahead or comes closest.
pub(super) fn excerpt(table: &Table) -> Table {
    let rows = [
        "16,384 puts, from another address",
        "512 puts of 200 KB, from another address",
        "512 puts of 200 KB, from the same address",
        "64 lists of 10,000 keys, from another address",
        "64 lists of 10,000 keys, from the same address",
        "16,384 creations of watchers, from another address",
    ];
    table.excerpt(&["in flight", "p99 of a put, ms", "noisy calls per second"], &rows)
}

fn floods() -> [(&'static str, Flood); 6] {
    let create = pb::WatchCreateRequest { key: "idle".into(), watch_id: 1, ..Default::default() };
    let cancel = pb::WatchCancelRequest { watch_id: 1 };
    let watch = [RequestUnion::CreateRequest(create), RequestUnion::CancelRequest(cancel)]
        .map(|request| pb::WatchRequest { request_union: Some(request) }.encode_to_vec());
    [
        ("512 puts", Flood::new(512, PUT, &[put("noisy", 256)])),
        ("16,384 puts", Flood::new(16_384, PUT, &[put("noisy", 256)])),
        ("16,384 gets", Flood::new(16_384, RANGE, &[range("quiet", "")])),
        ("512 puts of 200 KB", Flood::new(512, PUT, &[put("noisy", 200_000)])),
        ("64 lists of 10,000 keys", Flood::new(64, RANGE, &[range("list/", "list0")])),
        ("16,384 creations of watchers", Flood::new(16_384, WATCH, &watch)),
    ]
}

fn put(key: &'static str, bytes: usize) -> Vec<u8> {
    pb::PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..Default::default() }
        .encode_to_vec()
}

fn range(key: &'static str, end: &'static str) -> Vec<u8> {
    pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
        .encode_to_vec()
}

/// Measures beside a flood from the loopback address that ends in `host`.
async fn figures(server: &Server, flood: Flood, host: u8, must_serve: bool) -> Result<Vec<f64>> {
    let (api, port) = (server.api(0)?, server.port(0));
    let id = api.call(api.lease().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: TTL })).await?.id;
    let connection = Connection::open(port).await?;
    let progress = Arc::new(Progress::default());
    let own = Arc::clone(&progress);
    let (started, cpu_before) = (Instant::now(), server.cpu_seconds()?);
    let sender = tokio::task::spawn_blocking(move || flood.send(host, port, &own));
    let latencies = tokio::try_join!(
        p99_ms(&connection, PUT, put("quiet", 256), must_serve),
        p99_ms(&connection, RANGE, range("quiet", ""), must_serve),
        p99_ms(
            &connection,
            KEEP_ALIVE,
            pb::LeaseKeepAliveRequest { id }.encode_to_vec(),
            must_serve
        ),
    );
    progress.is_over.store(true, Ordering::Relaxed);
    sender.await??;
    let (put, get, keep_alive) = latencies?;
    let served = f64::from(progress.served.load(Ordering::Relaxed));
    ensure!(served > 0.0, "no call of the flood was served");
    let cpu = server.cpu_seconds()? - cpu_before;
    Ok(vec![put, get, keep_alive, served / started.elapsed().as_secs_f64(), cpu * 1e6 / served])
}

async fn p99_ms(
    connection: &Connection,
    path: &'static str,
    message: Vec<u8>,
    must_serve: bool,
) -> Result<f64> {
    let (mut calls, mut schedule) = (JoinSet::new(), tokio::time::interval(QUIET_PAUSE));
    for number in 0..EARLY_CALLS + MEASURED_CALLS {
        schedule.tick().await;
        let (connection, message, started) = (connection.clone(), message.clone(), Instant::now());
        calls.spawn_local(async move {
            let answer = connection.call(path, &message, None).await;
            (answer, (number >= EARLY_CALLS).then(|| started.elapsed()))
        });
    }
    let mut latencies = Vec::new();
    for (answer, latency) in calls.join_all().await {
        latencies.extend(latency);
        if !must_serve {
            continue;
        }
        let answer = answer?;
        ensure!(answer.code == "0", "a quiet call of {path} was refused: {}", answer.text);
        if path == KEEP_ALIVE {
            let renewed = pb::LeaseKeepAliveResponse::decode(&answer.messages.concat()[..])?;
            ensure!(renewed.ttl == TTL, "the quiet client's lease was lost");
        }
    }
    Ok(percentile_ms(&mut latencies, 990))
}
