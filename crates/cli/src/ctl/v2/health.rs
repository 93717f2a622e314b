//! `cluster-health`: whether there is a leader, the log grows, and the leader hears from the other members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::Method;
use serde::Deserialize;
use tools::command::Flag;
use tools::exit::Failure;
use tools::session::print;

use super::choice::HEAD_START;
use super::cluster::{Cluster, Query};
use super::node::Answer;
use super::{Call, Command, FAILED};

/// Time between two looks at the log.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks with `--forever`.
const INTERVAL: Duration = Duration::from_secs(10);

pub(super) const FOREVER: Flag =
    Flag::switch("forever", "forever check the health every 10 second until CTRL+C").short('f');

pub(super) const CLUSTER_HEALTH: Command =
    Command::new("cluster-health", "check the health of the etcd cluster", &[FOREVER], |call| {
        Box::pin(run(call))
    });

/// The leader's view of the cluster.
#[derive(Debug, Deserialize)]
struct Leader {
    leader: String,
    followers: BTreeMap<String, Follower>,
}

#[derive(Debug, Deserialize)]
struct Follower {
    counts: Counts,
}

#[derive(Debug, Deserialize)]
struct Counts {
    success: u64,
}

async fn run(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    loop {
        match check(&cluster).await {
            Ok(()) | Err(Failure { code: FAILED, .. }) if call.values.bool(&FOREVER) => {}
            outcome => return outcome,
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn check(cluster: &Cluster) -> Result<(), Failure> {
    let unhealthy = || {
        print("cluster is unhealthy\n")?;
        Err(Failure::silent(FAILED))
    };
    // Waits for the next leader if the last one has just failed.
    cluster.choose(cluster.timeout).await;
    let Some(before) = find_leader(cluster).await else { return unhealthy() };
    let Some(after) = leader_after_growth(cluster).await else { return unhealthy() };
    let mut members = BTreeMap::from([(&after.leader, true)]);
    for (id, follower) in &before.followers {
        let Some(later) = after.followers.get(id) else {
            print("Cluster configuration changed during health checking. Please retry.\n")?;
            return Err(Failure::silent(FAILED));
        };
        members.insert(id, later.counts.success > follower.counts.success);
    }
    let members = members.iter().map(|(id, is_healthy)| {
        format!("member {id} is {}\n", if *is_healthy { "healthy" } else { "unhealthy" })
    });
    print(&format!("cluster is healthy\n{}", members.collect::<String>()))
}

/// Returns the leader's view once the log has grown within one term; `None` if the log does not.
///
/// An idle member adds an entry half a second after a request for that view. With a slow disk, one
/// pause may be too short for the entry, so the check goes on until `--timeout`.
async fn leader_after_growth(cluster: &Cluster) -> Option<Leader> {
    let (term, index) = progress(cluster).await?;
    let started = Instant::now();
    loop {
        tokio::time::sleep(PAUSE).await;
        let (later_term, later_index) = progress(cluster).await?;
        let leader = find_leader(cluster).await.filter(|_| later_term == term)?;
        if later_index != index {
            return Some(leader);
        }
        if started.elapsed() >= cluster.timeout {
            return None;
        }
    }
}

/// Makes the leader the present member, and returns its view. Only that one answers.
async fn find_leader(cluster: &Cluster) -> Option<Leader> {
    let query = Query::new(Method::GET, "/v2/stats/leader");
    let found = cluster.first(&query, HEAD_START, |head| head.status.is_success());
    let (index, (_, body)) = tokio::time::timeout(cluster.timeout, found).await.ok()?.ok()?;
    cluster.present.set(index);
    serde_json::from_slice(&body).ok()
}

/// Returns the term and the index of the log.
async fn progress(cluster: &Cluster) -> Option<(u64, u64)> {
    let response = cluster.open(&Query::node(Method::GET, "/")).await.ok()?;
    let (head, body) = response.whole().await.ok()?;
    let answer = Answer::read(&head, &body).ok()?;
    Some((answer.raft_term, answer.raft_index))
}
