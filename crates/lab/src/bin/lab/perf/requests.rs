//! The cost, rate and latency of requests.
//!
//! The speed of a virtual machine changes by a third from one minute to the next. So both servers run side by side, and get
//! each load in alternating bursts.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Pair;
use super::server::{Server, Target};
use super::table::Table;

const BURSTS: usize = 3;
const HEADINGS: &[&str] = &["load", "CPU, µs", "per second", "p99, ms"];

/// The name of a row, where it connects, and the arguments of `bench` for one burst.
type Load = (&'static str, Target, &'static str);

pub(super) const ONE_MEMBER: &[Load] = &[
    ("put, 512 in flight", Target::All, "put --clients=512 --connections=32 --total=30000"),
    ("put, 512 in flight, TLS", Target::Tls, "put --clients=512 --connections=32 --total=20000"),
    (
        "put of 200 KB, 64 in flight",
        Target::All,
        "put --clients=64 --value-bytes=200000 --total=1000",
    ),
    ("linearizable get, 256 in flight", Target::All, "get --connections=32 --total=50000"),
    ("linearizable get, 256 in flight, TLS", Target::Tls, "get --connections=32 --total=30000"),
    (
        "serializable get, 256 in flight",
        Target::All,
        "get --serializable --connections=32 --total=50000",
    ),
    (
        "get, one on each of 64 connections",
        Target::All,
        "get --clients=64 --connections=64 --total=30000",
    ),
    ("compare-and-put, 64 in flight", Target::All, "txn --total=15000"),
    ("80 % gets, 20 % compare-and-put", Target::All, "txn --get-percent=80 --total=30000"),
    ("list of 10,000 × 1 KiB", Target::All, "list --total=40"),
    ("event for one of 1,000 watchers", Target::All, "watch --connections=10 --total=500"),
    ("lease keep-alive, 64 in flight", Target::All, "lease --total=60000"),
    ("Kubernetes, 64 in flight", Target::All, "kubernetes --compact --duration=9s"),
];

pub(super) const THREE_MEMBERS: &[Load] = &[
    ("put, 256 in flight", Target::All, "put --connections=33 --total=20000"),
    ("linearizable get, 256 in flight", Target::All, "get --connections=33 --total=50000"),
    (
        "put, one client, at the leader",
        Target::Leader,
        "put --clients=1 --connections=1 --total=1500",
    ),
    (
        "put, one client, at a follower",
        Target::Follower,
        "put --clients=1 --connections=1 --total=1500",
    ),
    (
        "get, one client, at the leader",
        Target::Leader,
        "get --clients=1 --connections=1 --keys=400 --total=4000",
    ),
    (
        "get, one client, at a follower",
        Target::Follower,
        "get --clients=1 --connections=1 --keys=400 --total=4000",
    ),
];

/// Gets are linearizable and of different keys, so that neither proxy can save a call. Each lease is renewed once, by many clients:
/// etcd's proxy answers the first renewal within half a second, and the next after a third of the TTL.
pub(super) const PROXY: &[Load] = &[
    ("put, 256 in flight", Target::Proxy, "put --connections=32 --total=15000"),
    ("linearizable get, 256 in flight", Target::Proxy, "get --connections=32 --total=20000"),
    (
        "first keep-alive of a lease, 1,000 in flight",
        Target::Proxy,
        "lease --clients=1000 --connections=32 --keys=8000 --total=8000",
    ),
    (
        "event for one of 1,000 watchers on 10 connections",
        Target::Proxy,
        "watch --connections=10 --total=200 --rate=50",
    ),
    (
        "event for one of 1,000 watchers on 1,000 connections",
        Target::Proxy,
        "watch --connections=1000 --total=40 --rate=10",
    ),
];

/// Measures three members with mutual TLS: at their highest rates, and then both sides at the same rate.
pub(super) async fn measure_cluster(pair: &Pair) -> Result<Table> {
    const KUBERNETES: &str = "kubernetes --compact --connections=9 --duration=9s";
    const PUT: &str = "put --connections=33";
    let mut table = Table::new(HEADINGS, pair);
    // Returns the reference's rate.
    let mut add = async |name: &str, arguments: &str| {
        let row @ [_, [rate, _], _] = compare(pair, 3, Target::Certificates, arguments).await?;
        table.push(name.to_owned(), row.into());
        anyhow::Ok(rate)
    };
    let kubernetes_rate = add("Kubernetes, 64 in flight", KUBERNETES).await?;
    let put_rate = add("put, 256 in flight", &format!("{PUT} --total=20000")).await?;
    add("linearizable get, 256 in flight", "get --connections=33 --total=50000").await?;
    let reference = if pair[0].is_ours { "the reference" } else { "etcd" };
    for (name, arguments, rate) in [
        ("Kubernetes", KUBERNETES, kubernetes_rate),
        ("put", &format!("{PUT} --duration=4s"), put_rate),
    ] {
        let name = format!("{name}, at half of {reference}'s highest rate");
        add(&name, &format!("{arguments} --rate={}", (rate / 2.0).ceil())).await?;
    }
    Ok(table)
}

pub(super) async fn measure(pair: &Pair, members: usize, loads: &[Load]) -> Result<Table> {
    let mut table = Table::new(HEADINGS, pair);
    for &(name, target, arguments) in loads {
        table.push(name.to_owned(), compare(pair, members, target, arguments).await?.into());
    }
    Ok(table)
}

/// Measures a load on fresh servers. Returns each of the [`figures`] for both sides, as the median of the bursts.
async fn compare(
    pair: &Pair,
    members: usize,
    target: Target,
    arguments: &str,
) -> Result<[[f64; 2]; 3]> {
    let start = async |side| Server::start(pair, side, members, target).await;
    let servers = <[Server; 2]>::from(tokio::try_join!(start(0), start(1))?);
    let mut bursts = [Vec::new(), Vec::new()];
    for burst in 0..BURSTS {
        for side in [burst % 2, 1 - burst % 2] {
            let report = servers[side].bench(target, arguments).await?;
            bursts[side].push(figures(&report).with_context(|| format!("{arguments}: {report}"))?);
        }
    }
    for proxy in servers.iter().filter_map(|server| server.proxy.as_ref()) {
        let is_shared = proxy.shared_events().await? > 0.0;
        ensure!(is_shared || !arguments.starts_with("watch"), "{arguments}: no event was shared");
    }
    let median = |bursts: &Vec<[f64; 3]>, figure: usize| {
        let mut all: Vec<f64> = bursts.iter().map(|figures| figures[figure]).collect();
        all.sort_by(f64::total_cmp);
        all[BURSTS / 2]
    };
    Ok([0, 1, 2].map(|figure| bursts.each_ref().map(|bursts| median(bursts, figure))))
}

/// Returns CPU time, rate, and the p99 of the operation that the row is about: in a mix, that of the transactions.
fn figures(report: &Value) -> Option<[f64; 3]> {
    let operations = report["operations"].as_array()?;
    let named = |name: &str| operations.iter().find(|operation| operation["name"] == name);
    let main = named("txn").or_else(|| named("event")).or_else(|| operations.first())?;
    Some([
        report["server_cpu_us"].as_f64()?,
        report["per_second"].as_f64()?,
        main["p99_ms"].as_f64()?,
    ])
}
