//! Faults of processes and networks that end soon after the first write that is acknowledged in spite of them.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use lab::network::Link;
use rustix::process::Signal;

use super::probe::Probe;
use super::table::Figures;
use super::{CALM, MEMBERS, Run};

/// How long a fault lasts if no write is acknowledged during it.
const FAULT_TIMEOUT: Duration = Duration::from_secs(15);
const JITTER: Duration = Duration::from_millis(200);

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    LeaderKilled,
    LeaderPaused,
    LeaderIsolated,
    FollowerIsolated,
    /// What the leader sends is lost.
    LeaderMute,
    /// What is sent to the leader is lost.
    LeaderDeaf,
    /// What the leader sends to one follower is lost.
    FollowerDeaf,
    Jitter,
    ProxyKilled,
    ProxyAndLeaderKilled,
}

impl Fault {
    pub(super) const OF_PROXIES: [Self; 2] = [Self::ProxyKilled, Self::ProxyAndLeaderKilled];
    pub(super) const OF_MEMBERS: [Self; 8] = [
        Self::LeaderKilled,
        Self::LeaderPaused,
        Self::LeaderIsolated,
        Self::FollowerIsolated,
        Self::LeaderMute,
        Self::LeaderDeaf,
        Self::FollowerDeaf,
        Self::Jitter,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderKilled => "leader killed",
            Self::LeaderPaused => "leader paused",
            Self::LeaderIsolated => "leader isolated",
            Self::FollowerIsolated => "follower isolated",
            Self::LeaderMute => "all from the leader lost",
            Self::LeaderDeaf => "all to the leader lost",
            Self::FollowerDeaf => "leader to one follower lost",
            Self::Jitter => "200 ms jitter",
            Self::ProxyKilled => "proxy killed",
            Self::ProxyAndLeaderKilled => "proxy and leader killed",
        })
    }
}

impl Run {
    pub(super) async fn brief_round(&mut self, fault: Fault) -> Result<Figures> {
        let load = self.start_load().await?;
        let probe = Probe::start(&self.cluster.endpoints(&self.proxies), self.rounds);
        tokio::time::sleep(CALM).await;
        for proxy in &mut self.proxies {
            proxy.check_sharing(self.is_shared).await?;
        }
        let leader = self.cluster.wait_for_leader().await?;
        let others: Vec<usize> = (0..MEMBERS).filter(|number| *number != leader).collect();
        let follower = self.random.pick(&others);
        let began = Instant::now();
        self.begin(fault, leader, follower).await?;
        let first = probe.first_after(began, FAULT_TIMEOUT).await;
        let first = first.with_context(|| format!("no write within {FAULT_TIMEOUT:?}"))?;
        tokio::time::sleep(CALM.mul_f64(f64::from(u32::try_from(self.random.below(20))?) / 10.0))
            .await;
        self.end(fault, leader, follower)?;
        self.wait_until_healthy().await?;
        tokio::time::sleep(CALM).await;
        let longest = probe.stop(began);
        self.check_load(load, Fault::OF_PROXIES.contains(&fault)).await?;
        Ok(vec![("first write", Some(first)), ("longest pause of puts", Some(longest))])
    }

    /// Begins a fault. A proxy that fails has the number of `follower`, which is random.
    pub(super) async fn begin(
        &mut self,
        fault: Fault,
        leader: usize,
        follower: usize,
    ) -> Result<()> {
        let others = (0..MEMBERS).filter(|number| *number != leader);
        let network = &self.cluster.network;
        match fault {
            Fault::LeaderKilled => self.cluster.kill(leader).await?,
            Fault::LeaderPaused => self.cluster.signal(leader, Signal::STOP)?,
            Fault::LeaderIsolated => self.cluster.isolate(leader),
            Fault::FollowerIsolated => self.cluster.isolate(follower),
            Fault::LeaderMute => others.for_each(|other| network.set(leader, other, Link::Cut)),
            Fault::LeaderDeaf => others.for_each(|other| network.set(other, leader, Link::Cut)),
            Fault::FollowerDeaf => network.set(leader, follower, Link::Cut),
            Fault::ProxyKilled => self.proxies[follower].kill()?,
            Fault::ProxyAndLeaderKilled => {
                self.proxies[follower].kill()?;
                self.cluster.kill(leader).await?;
            }
            Fault::Jitter => {
                for from in 0..MEMBERS {
                    (0..MEMBERS).for_each(|to| network.set(from, to, Link::Late(JITTER)));
                }
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self, fault: Fault, leader: usize, follower: usize) -> Result<()> {
        self.cluster.network.heal();
        match fault {
            Fault::LeaderKilled => self.cluster.rerun(leader)?,
            Fault::LeaderPaused => self.cluster.signal(leader, Signal::CONT)?,
            Fault::ProxyKilled => self.proxies[follower].rerun()?,
            Fault::ProxyAndLeaderKilled => {
                self.proxies[follower].rerun()?;
                self.cluster.rerun(leader)?;
            }
            Fault::LeaderIsolated
            | Fault::FollowerIsolated
            | Fault::LeaderMute
            | Fault::LeaderDeaf
            | Fault::FollowerDeaf
            | Fault::Jitter => {}
        }
        Ok(())
    }
}
