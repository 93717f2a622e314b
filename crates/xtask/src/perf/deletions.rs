//! `perf-deletions`: what one log entry that deletes very many keys does to three members.
//!
//! The keys are deleted as a range, and in another cluster with their lease. All the time, one client
//! puts at the leader, and one at each member makes serializable gets.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use http_body_util::BodyExt as _;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tonic::Status;

use super::server::Server;
use crate::diff::gateway::Gateway;
use crate::harness::api::Api;
use crate::harness::cluster::own_id;
use crate::harness::options::Options;
use crate::workspace;

const USAGE: &str = "usage: cargo xtask perf-deletions --subject PATH [--keys N]";
const HEAD: &str = "\
| deleted | takes, ms | commits, ms | longest put, ms | p99 of gets, ms | longest get, ms | late heartbeats | elections |
|---|---|---|---|---|---|---|---|";
const LEASE: i64 = 1;
const PUTS_PER_TXN: u64 = 100;
/// Within this time, the backend has committed what was applied.
const COMMIT_TIME: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_mins(1);

/// Measures both kinds of deletion and prints a table.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let options = Options::parse(USAGE, &["--subject", "--keys"], arguments)?;
    let (binary, keys) = (options.path("--subject")?, options.number("--keys", 500_000)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    workspace::say(HEAD);
    for (name, lease) in [("a range", 0), ("a lease", LEASE)] {
        let row = LocalSet::new().block_on(&runtime, measure(&binary, keys, lease))?;
        workspace::say(&format!("| {name} with {keys} keys {row}"));
    }
    Ok(())
}

async fn measure(binary: &Path, keys: u64, lease: i64) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let server = Server::start_members(binary, directory.path(), 3)?;
    let (mut members, mut leader) = (Vec::new(), None);
    for port in server.ports() {
        let api = Api::new((Ipv4Addr::LOCALHOST, port).into(), TIMEOUT)?;
        api.put("other", "value").await?;
        let status = api.status().await?;
        if status.leader == own_id(&status) {
            leader = Some((api.clone(), port, status.raft_term));
        }
        members.push(api);
    }
    let (leader, port, term) = leader.context("no leader")?;
    fill(&leader, keys, lease).await?;
    tokio::time::sleep(COMMIT_TIME).await;

    let before = counters(port).await?;
    let (is_deleted, is_committed) = (Rc::<Cell<bool>>::default(), Rc::<Cell<bool>>::default());
    let mut readers = JoinSet::new();
    for api in members.clone() {
        let get = RangeRequest { key: "other".into(), serializable: true, ..Default::default() };
        let get = async move || api.range(get.clone()).await;
        readers.spawn_local(repeat(get, Rc::clone(&is_deleted)));
    }
    let api = leader.clone();
    let put = async move || api.put("other", "value").await;
    let writer = spawn_local(repeat(put, Rc::clone(&is_committed)));

    let started = Instant::now();
    delete(&leader, &members, lease).await?;
    let took = started.elapsed();
    is_deleted.set(true);
    tokio::time::sleep(COMMIT_TIME).await;
    is_committed.set(true);

    let longest_put = writer.await??.into_iter().max().context("no put")?;
    let mut gets = readers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    gets.sort_unstable();
    let longest_get = *gets.last().context("no get")?;
    let after = counters(port).await?;
    let [commits, late] = [0, 1].map(|each| after[each] - before[each]);
    let elections = leader.status().await?.raft_term - term;
    let p99 = gets[gets.len() * 99 / 100];
    let times = [took, Duration::from_secs_f64(commits), longest_put, p99, longest_get];
    let times = times.map(|time| format!("{:.1}", time.as_secs_f64() * 1e3)).join(" | ");
    Ok(format!("| {times} | {late} | {elections} |"))
}

async fn fill(api: &Api, keys: u64, lease: i64) -> Result<()> {
    api.call(api.lease().lease_grant(LeaseGrantRequest { id: LEASE, ttl: 3600 })).await?;
    for txn in 0..keys.div_ceil(PUTS_PER_TXN) {
        let puts = (txn * PUTS_PER_TXN..keys.min((txn + 1) * PUTS_PER_TXN)).map(|number| {
            let key = format!("keys/{number:012}").into();
            let put = PutRequest { key, value: "value".into(), lease, ..PutRequest::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        });
        let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        api.call(api.kv().txn(txn)).await?;
    }
    Ok(())
}

/// Deletes the keys, and returns when all members have applied that.
async fn delete(leader: &Api, members: &[Api], lease: i64) -> Result<()> {
    if lease == 0 {
        let range =
            DeleteRangeRequest { key: "keys/".into(), range_end: "keys0".into(), prev_kv: false };
        unless_timed_out(leader.call(leader.kv().delete_range(range)).await)?;
    } else {
        let revoke = LeaseRevokeRequest { id: lease };
        unless_timed_out(leader.call(leader.lease().lease_revoke(revoke)).await)?;
    }
    for api in members {
        while unless_timed_out(api.get("other").await)?.is_none() {}
        ensure!(api.get("keys/000000000000").await?.kvs.is_empty(), "a key is left");
    }
    Ok(())
}

/// Makes a call every millisecond until `is_done` is set; returns how long each took.
async fn repeat<T>(
    call: impl AsyncFn() -> Result<T, Status>,
    is_done: Rc<Cell<bool>>,
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while !is_done.get() {
        let started = Instant::now();
        while unless_timed_out(call().await)?.is_none() {}
        latencies.push(started.elapsed());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(latencies)
}

/// Millions of keys take longer than a member lets a request wait.
fn unless_timed_out<T>(answer: Result<T, Status>) -> Result<Option<T>, Status> {
    match answer {
        Err(status) if status.message().contains("timed out") => Ok(None),
        answer => answer.map(Some),
    }
}

/// Returns the seconds of all commits, and the number of heartbeats later than two intervals.
async fn counters(port: u16) -> Result<[f64; 2]> {
    let response = Gateway::open(port).await?.begin(Method::GET, "/metrics", "", "").await?;
    let body = response.into_body().collect().await?.to_bytes();
    let text = String::from_utf8_lossy(&body);
    let value = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.with_context(|| format!("no metric {name}"))
    };
    Ok([
        value("etcd_disk_backend_commit_duration_seconds_sum")?,
        value("etcd_server_heartbeat_send_failures_total")?,
    ])
}
