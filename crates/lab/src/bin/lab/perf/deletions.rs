//! What one log entry that deletes very many keys does to three members.
//!
//! The keys are deleted as a range, and in another cluster with their lease. All the time, one client
//! puts at the leader, and one at each member makes serializable gets.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::api::Api;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest,
};
use tokio::task::{JoinSet, spawn_local};
use tonic::{Code, Status};

use super::Pair;
use super::server::{Server, Target};
use super::table::{Table, percentile_ms};

const KEYS: usize = 500_000;
const LEASE: i64 = 1;
/// Within this time, the backend has committed what was applied.
const COMMIT_TIME: Duration = Duration::from_secs(4);

pub(super) async fn measure(pair: &Pair) -> Result<Table> {
    let headings =
        &["500,000 keys of", "takes, s", "longest put, ms", "longest get, ms", "elections"];
    let mut table = Table::new(headings, pair);
    for (name, lease) in [("a range", 0), ("a lease", LEASE)] {
        let row = async |side| {
            let server = Server::start(pair, side, 3, Target::All).await?;
            Ok(vec![(name.to_owned(), figures(&server, lease).await?)])
        };
        table.add(row).await?;
    }
    Ok(table)
}

async fn figures(server: &Server, lease: i64) -> Result<Vec<f64>> {
    let members = (0..3).map(|number| server.api(number)).collect::<Result<Vec<_>>>()?;
    let leader = members[server.cluster.wait_for_leader().await?].clone();
    let term = leader.status().await?.raft_term;
    leader.call(leader.lease().lease_grant(LeaseGrantRequest { id: LEASE, ttl: 3600 })).await?;
    server.fill("keys/", KEYS, 5, lease).await?;
    tokio::time::sleep(COMMIT_TIME).await;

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

    let mut gets = readers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let longest = [percentile_ms(&mut writer.await??, 1000), percentile_ms(&mut gets, 1000)];
    let elections = u32::try_from(leader.status().await?.raft_term - term)?;
    Ok(vec![took.as_secs_f64(), longest[0], longest[1], elections.into()])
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

/// The deletion may take longer than a member lets a request wait, or cause an election.
fn unless_timed_out<T>(answer: Result<T, Status>) -> Result<Option<T>, Status> {
    match answer {
        Err(status) if status.code() == Code::Unavailable => Ok(None),
        answer => answer.map(Some),
    }
}
