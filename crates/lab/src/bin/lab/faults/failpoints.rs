//! Rounds in which a failpoint first delays a member, and crashes it when it is reached again.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::cluster::{Cluster, own_id};
use lab::process;
use proto::etcdserverpb::MemberUpdateRequest;
use tokio::time::sleep;

use super::probe::Probe;
use super::table::Figures;
use super::{CALM, MEMBERS, Run};

/// The log that members keep. A follower that misses a few times as much needs a snapshot.
pub(super) const LOG_ENTRIES: u64 = 100;
/// Each member has a network namespace of its own.
const PORT: u16 = 22381;
const TERMS: &str = "1*sleep(300)->panic";
/// How often the cause of a failpoint is repeated.
const TRIGGERS_MAX: i64 = 30;
const TRIGGER_PAUSE: Duration = Duration::from_millis(500);

/// What makes a member reach a failpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Load,
    Compaction,
    Defragmentation,
    MembershipChange,
    LeaderSnapshot,
    LeaseRenewal,
}

impl Trigger {
    fn of(name: &str) -> Self {
        match name {
            _ if name.starts_with("compact") => Self::Compaction,
            _ if name.starts_with("defrag") => Self::Defragmentation,
            _ if name.contains("Snap") || name == "raftAfterWALRelease" => Self::LeaderSnapshot,
            _ if name.starts_with("snapDB") => Self::LeaderSnapshot,
            "beforeCheckpointInLeaseRenew" => Self::LeaseRenewal,
            "beforeApplyOneConfChange" => Self::MembershipChange,
            _ => Self::Load,
        }
    }
}

fn address(cluster: &Cluster, number: usize) -> SocketAddr {
    SocketAddr::new(cluster.network.place(number).client.ip(), PORT)
}

/// Makes the members listen for gofail's protocol.
pub(super) fn listen(cluster: &mut Cluster) {
    for number in 0..cluster.members.len() {
        let address = address(cluster, number).to_string();
        cluster.members[number].variables.push(("GOFAIL_HTTP", address));
    }
}

/// Returns the failpoints of the first member, without those that plant a bug.
pub(super) async fn names(cluster: &Cluster) -> Result<Vec<String>> {
    let remedy = "the server has no failpoints: build it with --features failpoints";
    let page = process::page(address(cluster, 0), "/").await.context(remedy)?;
    let names = page.lines().filter_map(|line| line.strip_suffix('='));
    let names: Vec<String> =
        names.filter(|name| !name.starts_with("planted")).map(str::to_owned).collect();
    ensure!(!names.is_empty(), remedy);
    Ok(names)
}

impl Run {
    /// Runs a round that strikes the first member, which is never one of `--beside`.
    pub(super) async fn failpoint_round(&mut self, name: &str) -> Result<Figures> {
        let trigger = Trigger::of(name);
        let leader = match name {
            "raftBeforeLeaderSend" | "beforeCheckpointInLeaseRenew" => 0,
            _ if trigger == Trigger::LeaderSnapshot || name == "raftBeforeFollowerSend" => 1,
            _ => self.random.below(2),
        };
        if trigger == Trigger::LeaderSnapshot {
            // After the snapshot of an earlier round, it would keep its whole log for 30 s.
            self.cluster.kill(leader).await?;
            self.cluster.rerun(leader)?;
            self.wait_until_healthy().await?;
        }
        self.cluster.lead(leader).await?;
        // Revisions to compact, because the watchers need all that come later.
        let mut revisions = Vec::new();
        for _ in 0..TRIGGERS_MAX {
            revisions.push(self.cluster.members[leader].api.put("compacted", "").await?);
        }
        let load = self.start_load().await?;
        let probe = Probe::start(&self.cluster.endpoints(&self.proxies), self.rounds);
        sleep(CALM).await;
        let (began, crashes_before) = (Instant::now(), self.crashes_at(name)?);
        if trigger == Trigger::LeaderSnapshot {
            self.fall_behind(name).await?;
        } else {
            process::request(address(&self.cluster, 0), "PUT", &format!("/{name}"), TERMS).await?;
        }
        let (mut revisions, mut outcome) = (revisions.into_iter(), Ok(()));
        while self.crashes_at(name)? == crashes_before {
            let revision = revisions
                .next()
                .with_context(|| format!("it was not reached; its trigger: {outcome:?}"))?;
            // The call fails if it crashes the member.
            outcome = self.trigger(trigger, revision).await;
            sleep(TRIGGER_PAUSE).await;
        }
        self.cluster.wait_for_end(0).await?;
        self.cluster.rerun(0)?;
        self.wait_until_healthy().await?;
        sleep(CALM).await;
        let longest = probe.stop(began);
        self.check_load(load, false).await?;
        Ok(vec![("longest pause of puts", Some(longest))])
    }

    fn crashes_at(&self, name: &str) -> Result<usize> {
        let log = std::fs::read(&self.cluster.members[0].log)?;
        Ok(String::from_utf8_lossy(&log).matches(&format!("failpoint panic at {name}\n")).count())
    }

    async fn trigger(&self, trigger: Trigger, revision: i64) -> Result<()> {
        let [victim, other] = [0, MEMBERS - 1].map(|number| &self.cluster.members[number].api);
        match trigger {
            Trigger::Load | Trigger::LeaderSnapshot => {}
            Trigger::LeaseRenewal => {
                victim.renew(victim.grant(Duration::from_mins(1)).await?).await?;
            }
            Trigger::Compaction => other.compact(revision).await?,
            Trigger::Defragmentation => victim.defragment().await?,
            Trigger::MembershipChange => {
                let (id, url) =
                    (own_id(&other.status().await?), self.cluster.peer_url(MEMBERS - 1));
                other
                    .call(
                        other
                            .cluster()
                            .member_update(MemberUpdateRequest { id, peer_urls: vec![url] }),
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Restarts the first member when it needs a snapshot. After a short partition, TCP would still deliver the entries.
    async fn fall_behind(&mut self, name: &str) -> Result<()> {
        self.cluster.kill(0).await?;
        let other = &self.cluster.members[MEMBERS - 1].api;
        let first = other.put("missed", "").await?;
        // The load adds revisions too.
        while other.put("missed", "").await?.abs_diff(first) < 4 * LOG_ENTRIES {}
        // The snapshot comes once, and before a request could set the failpoint.
        self.cluster.members[0].variables.push(("GOFAIL_FAILPOINTS", format!("{name}=panic")));
        self.cluster.rerun(0)?;
        self.cluster.members[0].variables.pop();
        self.cluster.wait_for_end(0).await.map(drop)
    }
}
