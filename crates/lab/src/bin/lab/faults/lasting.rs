//! Faults that last until the cluster has got over them: hung and slow disks, and single cut links.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::api::Api;
use lab::cluster::own_id;
use lab::device::Condition;
use lab::disk::delay_syncs;
use lab::network::Link;
use lab::process::Process;
use rustix::process::Signal;
use tokio::time::sleep;

use super::go_client::GoClient;
use super::probe::Probe;
use super::table::{DURATION_MAX, Figures};
use super::{CALM, MEMBERS, Run};

const HUNG_SYNC: Duration = Duration::from_mins(10);
const SLOW_SYNC: Duration = Duration::from_millis(400);
const PAUSE: Duration = Duration::from_secs(3);
/// The shortest duration of a fault.
const DURATION_MIN: Duration = Duration::from_secs(5);
/// The request timeout, after which a stalled member closes its connections.
const SHED_AFTER: Duration = Duration::from_secs(7);
/// A call at a member that serves is faster: it waits for no slow sync.
const CALL_MAX: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(20);

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lasting {
    Hung(Role),
    Slow(Role),
    /// The link to a follower, in both directions.
    Cut(Role),
    AllSlow,
    AllPaused,
}

/// The role of the member that a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
}

impl Lasting {
    pub(super) const ALL: [Self; 8] = [
        Self::Hung(Role::Leader),
        Self::Hung(Role::Follower),
        Self::Slow(Role::Leader),
        Self::Slow(Role::Follower),
        Self::Cut(Role::Leader),
        Self::Cut(Role::Follower),
        Self::AllSlow,
        Self::AllPaused,
    ];

    /// Returns `None` if the fault strikes all members.
    pub(super) fn role(self) -> Option<Role> {
        match self {
            Self::Hung(role) | Self::Slow(role) | Self::Cut(role) => Some(role),
            Self::AllSlow | Self::AllPaused => None,
        }
    }
}

impl fmt::Display for Lasting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let member = if self.role() == Some(Role::Leader) { "the leader" } else { "a follower" };
        match self {
            Self::Hung(_) => write!(f, "syncs of {member} hang"),
            Self::Slow(_) => write!(f, "syncs of {member} take 400 ms"),
            Self::Cut(_) => write!(f, "link from {member} to a follower cut"),
            Self::AllSlow => f.write_str("all syncs take 400 ms"),
            Self::AllPaused => f.write_str("all members paused for 3 s"),
        }
    }
}

impl Run {
    /// Runs a round in which `fault` strikes the member `victim`.
    pub(super) async fn lasting_round(&mut self, fault: Lasting, victim: usize) -> Result<Figures> {
        self.give_role(victim, fault.role().unwrap_or(Role::Leader)).await?;
        let load = self.start_load().await?;
        let figures = self.endure(fault, victim).await?;
        self.wait_until_healthy().await?;
        sleep(CALM).await;
        self.check_load(load, false).await?;
        Ok(figures)
    }

    /// Moves the leadership so that the member `victim` has `role`.
    pub(super) async fn give_role(&mut self, victim: usize, role: Role) -> Result<()> {
        // Running members would keep the pause after an earlier hand-over.
        for number in 0..MEMBERS {
            self.cluster.kill(number).await?;
        }
        (0..MEMBERS).try_for_each(|number| self.cluster.rerun(number))?;
        self.wait_until_healthy().await?;
        let leader = (victim + usize::from(role == Role::Follower)) % MEMBERS;
        self.cluster.lead(leader).await
    }

    /// Begins the fault, measures, and ends it.
    async fn endure(&self, fault: Lasting, victim: usize) -> Result<Figures> {
        let members = self.cluster.endpoints(&[]);
        let others = [1, 2].map(|step| members[(victim + step) % MEMBERS].clone());
        let go_client = self.go_client.as_ref().filter(|_| matches!(fault, Lasting::Hung(_)));
        let mut go_client = go_client
            .map(|binary| GoClient::start(binary, &members, &self.directory))
            .transpose()?;
        let probe = Probe::start(&others, self.rounds);
        sleep(CALM).await;
        let before = members[victim].status().await?;
        let began = Instant::now();
        let tracers = self.begin_lasting(fault, victim).await?;
        let is_subject = |number: usize| self.cluster.members[number].software.is_subject();
        let (mut figures, are_all_ours) = (Figures::new(), (0..MEMBERS).all(is_subject));
        match fault {
            Lasting::Hung(Role::Leader) | Lasting::Slow(Role::Leader) => {
                let took = time_until_served(&others, Some(own_id(&before)), began).await;
                ensure!(took.is_some() || !is_subject(victim), "no other member has taken over");
                figures.push(("another leader; puts and leases at normal speed", took));
            }
            Lasting::Cut(Role::Leader) => {
                let took = time_until_served(&members, None, began).await;
                ensure!(took.is_some() || !are_all_ours, "not all members serve");
                figures.push(("all three members serve", took));
            }
            // Longer than it takes a single slow leader to hand over.
            Lasting::AllSlow => sleep(3 * DURATION_MIN).await,
            _ => {}
        }
        let duration =
            if matches!(fault, Lasting::Hung(_)) { SHED_AFTER + PAUSE } else { DURATION_MIN };
        sleep(duration.saturating_sub(began.elapsed())).await;
        if let Some(client) = &mut go_client {
            while client.left_after(began)?.is_none() && began.elapsed() < DURATION_MAX {
                sleep(POLL).await;
            }
            let took = client.left_after(began)?;
            ensure!(took.is_some() || !is_subject(victim), "puts of the Go client still fail");
            figures.push(("last failed put of a Go client with all endpoints", took));
        }
        let what = if fault.role().is_some() {
            "longest pause of puts at the other members"
        } else {
            "longest pause of puts"
        };
        figures.push((what, Some(probe.stop(began))));
        if fault.role() != Some(Role::Leader) && are_all_ours {
            ensure!(
                others[0].status().await?.raft_term == before.raft_term,
                "the leader has changed"
            );
        }
        drop(tracers);
        if let Some(device) = self.devices.get(victim) {
            device.set(Condition::Healthy);
        }
        self.cluster.network.heal();
        Ok(figures)
    }

    async fn begin_lasting(&self, fault: Lasting, victim: usize) -> Result<Vec<Process>> {
        let pids: Vec<u32> = self.cluster.pids().collect();
        match fault {
            Lasting::Hung(_) if let Some(device) = self.devices.get(victim) => {
                device.set(Condition::Hung)
            }
            Lasting::Slow(_) if let Some(device) = self.devices.get(victim) => {
                device.set(Condition::Slow(SLOW_SYNC))
            }
            Lasting::Hung(_) => return delay_syncs(&[pids[victim]], HUNG_SYNC).await,
            Lasting::Slow(_) => return delay_syncs(&[pids[victim]], SLOW_SYNC).await,
            Lasting::AllSlow => return delay_syncs(&pids, SLOW_SYNC).await,
            Lasting::Cut(_) => {
                let follower = (victim + 2) % MEMBERS;
                self.cluster.network.set(victim, follower, Link::Cut);
                self.cluster.network.set(follower, victim, Link::Cut);
            }
            Lasting::AllPaused => {
                (0..MEMBERS).try_for_each(|number| self.cluster.signal(number, Signal::STOP))?;
                sleep(PAUSE).await;
                (0..MEMBERS).try_for_each(|number| self.cluster.signal(number, Signal::CONT))?;
            }
        }
        Ok(Vec::new())
    }
}

/// Returns how long after `began` all `members` serve, under another leader than the `former` one.
pub(super) async fn time_until_served(
    members: &[Api],
    former: Option<u64>,
    began: Instant,
) -> Option<Duration> {
    while began.elapsed() < DURATION_MAX {
        if serve(members, former).await.is_ok() {
            return Some(began.elapsed());
        }
        sleep(POLL).await;
    }
    None
}

async fn serve(members: &[Api], former: Option<u64>) -> Result<()> {
    for member in members.iter().map(|api| api.within(CALL_MAX)) {
        ensure!(Some(member.status().await?.leader) != former, "the former leader");
        member.put("served", "").await?;
        ensure!(member.renew(member.grant(DURATION_MAX).await?).await?, "an unknown lease");
    }
    Ok(())
}
