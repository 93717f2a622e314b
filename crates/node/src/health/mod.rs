//! Keeps a member that is alive but useless from holding up the others (`docs/decisions/0019-sick-members.md`).
//!
//! At each tick the member looks at its [`disk`] and at the reports of its [`peers`]. From them follow whether it hands
//! over ([`placement`]), campaigns, sheds its clients or exits. Raft's safety depends on none of this.

mod disk;
mod pauses;
mod peers;
mod placement;

use std::time::Duration;

use proto::raftpb::HealthReport;

use self::disk::{DiskHealth, SLOW_SYNC_MIN};
use self::peers::{Peers, Voters};
use self::placement::{Own, Placement};
use crate::consensus::{Campaigns, Consensus, Degradation, Heartbeats};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::{
    Config, DiskThread, HandOver, Health, HealthConfig, HealthStatus, MemberRole, Now, RaftConfig,
    Shedding, Site,
};

/// The time after which an idle member syncs its WAL, so that a dead disk is known before the member is elected.
const IDLE_SYNC: Duration = Duration::from_secs(10);

/// The same while some disk may be slow, so that all members compare recent syncs.
const COMPARING_SYNC: Duration = Duration::from_secs(1);

/// The number of reports per election timeout while nothing changes.
const REPORTS_PER_TIMEOUT: u32 = 4;

/// The election timeouts for which only other members have a leader before this one is cut off. They may take one to notice
/// that their leader is gone.
const CUT_OFF_TIMEOUTS: u32 = 2;

/// Measures for how long a condition has held.
#[derive(Debug, Default, Clone, Copy)]
struct Stopwatch(Duration);

impl Stopwatch {
    fn advance(&mut self, holds: bool, passed: Duration) -> Duration {
        self.0 = if holds { self.0 + passed } else { Duration::ZERO };
        self.0
    }
}

/// The health of this member and its peers, and its consequences.
#[derive(Debug)]
pub(crate) struct HealthMonitor {
    own: u64,
    config: HealthConfig,
    raft: RaftConfig,
    site: Site,
    pub(crate) disk: DiskHealth,
    pub(crate) peers: Peers,
    pub(crate) placement: Placement,
    status: HealthStatus,
    cut_off: Stopwatch,
    since_report: Duration,
    /// The version of the pauses in the last report.
    reported_pauses: u64,
    is_sync_due: bool,
}

impl HealthMonitor {
    pub(crate) fn new(own: u64, node: &Config) -> Self {
        let (config, raft) = (node.health, node.raft);
        let stall_timeout = HealthConfig::stall_timeout_default(raft.election_timeout());
        Self {
            own,
            config,
            raft,
            site: node.site.clone(),
            disk: DiskHealth::new(config.stall_timeout.unwrap_or(stall_timeout)),
            peers: Peers::new(own, raft.election_timeout()),
            placement: Placement::default(),
            status: HealthStatus { config, ..HealthStatus::default() },
            cut_off: Stopwatch::default(),
            since_report: raft.election_timeout(),
            reported_pauses: 0,
            is_sync_due: false,
        }
    }

    pub(crate) fn record_report(&mut self, peer: u64, report: HealthReport) {
        self.placement.pauses.adopt(report.pauses.unwrap_or_default());
        self.peers.record_report(peer, report);
    }

    /// Acts on the health after the process has run for `passed`. Returns a report for the peers if one is due.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        passed: Duration,
        awaits_backend: bool,
        is_replica: bool,
        consensus: &mut Consensus,
    ) -> Option<HealthReport> {
        self.disk.tick(passed, awaits_backend);
        self.peers.tick(passed, consensus);
        let voters = self.peers.voters(consensus, self.disk.sync_median());
        self.disk.compare(voters.sync_of_majority(), passed);
        let leader = consensus.status().leader;
        // A learner keeps the id of a leader that has stepped down.
        let has_leader =
            leader == self.own || (self.peers.is_in_contact(leader) && !consensus.is_leaderless());
        let others_have_leader = self.peers.reports().any(|it| it.has_leader);
        self.cut_off.advance(!has_leader && others_have_leader, passed);
        let is_leaderless = consensus.is_leaderless() && !others_have_leader;
        let (before, impairment) = (self.status, self.impairment(&voters));
        self.status = HealthStatus {
            at: now,
            leaderless: Stopwatch(before.leaderless).advance(is_leaderless, passed),
            health: self.disk.health(),
            impairment,
            shedding: impairment.filter(|it| self.sheds_for(*it, is_replica)),
            oldest_job: self.disk.oldest_job(),
            awaits_disk: self.disk.is_overdue() || !self.disk.waited(DiskThread::Wal).is_zero(),
            sync_median: self.disk.sync_median(),
            ..before
        };
        log_changes(&before, &self.status);
        consensus.degradation = self.degradation(leader);
        if let Some(reason) = self.placement.take_finished(consensus) {
            self.status.hand_overs[reason as usize] += 1;
            self.status.last_hand_over = Some(HandOver { to: leader, reason, at: now });
        }
        let own = Own {
            must_leave: self.status.impairment == Some(Shedding::Stalled),
            is_slow: self.status.health == Health::Slow && self.config.stall_timeout.is_some(),
            priority: self.config.priority,
        };
        self.placement.tick(passed, own, &voters, consensus);
        self.is_sync_due = self.disk.is_idle_for(self.sync_interval());
        self.since_report += passed;
        self.report(&voters, has_leader)
    }

    pub(crate) fn status(&self) -> &HealthStatus {
        &self.status
    }

    /// Returns whether the WAL is to be synced just to test the disk; true once per tick.
    pub(crate) fn take_sync(&mut self) -> bool {
        std::mem::take(&mut self.is_sync_due)
    }

    /// Returns whether clients are better off at another member than waiting at this one.
    fn sheds_for(&self, impairment: Shedding, is_replica: bool) -> bool {
        let lasted = match impairment {
            // A disk whose syncs all take that long must not bring the clients back after each one.
            Shedding::Stalled if self.status.shedding.is_some() => {
                self.disk.oldest_job().max(self.disk.last_sync())
            }
            Shedding::Stalled => self.disk.oldest_job(),
            // etcd has this state too, and tools rely on its status and serializable reads. A
            // replica is ours: etcd's learners send clients elsewhere at all times.
            Shedding::CutOff if !is_replica => return false,
            // The silence began an election timeout before the member noticed it.
            Shedding::CutOff => self.cut_off.0 + self.raft.election_timeout(),
        };
        lasted >= self.raft.request_timeout()
    }

    fn impairment(&self, voters: &Voters) -> Option<Shedding> {
        let is_replaceable = if self.status.impairment == Some(Shedding::Stalled) {
            !self.disk.is_on_time() && voters.has_majority_without(self.own, Duration::MAX)
        } else {
            // All disks may have stopped at about the same time, so the others must have worked well after this one.
            self.config.stall_timeout.is_some()
                && self.disk.is_overdue()
                && voters.has_majority_without(self.own, self.disk.oldest_job() / 2)
        };
        let is_cut_off = self.cut_off.0 >= CUT_OFF_TIMEOUTS * self.raft.election_timeout();
        if is_replaceable {
            Some(Shedding::Stalled)
        } else {
            is_cut_off.then_some(Shedding::CutOff)
        }
    }

    fn degradation(&self, leader: u64) -> Degradation {
        let is_replaced = self.status.impairment == Some(Shedding::Stalled);
        let is_sick = self.status.health != Health::Healthy;
        let waited = self.disk.waited(DiskThread::Wal);
        let is_wal_late = !waited.is_zero();
        // A leader that reads no reports learns of a stall only by silence. And one that can commit nothing in time has to
        // step down, so that probes and watches show it.
        let supports_leader =
            self.peers.report(leader).is_some() && waited < self.raft.request_timeout();
        let campaigns = if is_replaced {
            Campaigns::Never
        } else if is_sick || self.config.priority == 0 {
            Campaigns::Last
        } else {
            Campaigns::Normally
        };
        #[cfg(feature = "planted-faults")]
        let campaigns =
            if is_planted(Planted::PassiveArbiter) && self.site.role == MemberRole::Arbiter {
                Campaigns::Never
            } else {
                campaigns
            };
        let heartbeats = if is_replaced && self.disk.is_overdue() {
            Heartbeats::Ignore
        } else if is_wal_late && supports_leader {
            Heartbeats::AnswerOneAtOnce
        } else {
            Heartbeats::Answer
        };
        Degradation {
            campaigns,
            heartbeats,
            bypasses_disk: is_sick || is_wal_late,
            is_replica: self.site.role == MemberRole::Replica,
        }
    }

    fn sync_interval(&self) -> Duration {
        let may_be_slow =
            |report: &HealthReport| Duration::from_micros(report.sync_median_us) > SLOW_SYNC_MIN;
        // Only a sync in time brings the clients back.
        let is_shedding = self.status.shedding == Some(Shedding::Stalled);
        if is_shedding || self.peers.reports().any(|report| report.needs_proof) {
            Duration::ZERO
        } else if self.disk.last_sync().max(self.status.sync_median) > SLOW_SYNC_MIN
            || self.peers.reports().any(may_be_slow)
        {
            COMPARING_SYNC
        } else {
            IDLE_SYNC
        }
    }

    fn report(&mut self, voters: &Voters, has_leader: bool) -> Option<HealthReport> {
        let needs_proof = self.disk.is_late() && self.status.impairment != Some(Shedding::Stalled);
        let pauses = self.placement.pauses.to_wire();
        let is_due = self.since_report >= self.raft.election_timeout() / REPORTS_PER_TIMEOUT
            || self.disk.is_late()
            || self.peers.reports().any(|report| report.needs_proof)
            || pauses.version != self.reported_pauses;
        if !is_due {
            return None;
        }
        (self.since_report, self.reported_pauses) = (Duration::ZERO, pauses.version);
        Some(HealthReport {
            // The node adds it, as to all messages.
            history: 0,
            is_slow: self.status.health == Health::Slow,
            is_stalled: self.status.health == Health::Stalled,
            priority: self.config.priority,
            sync_median_us: u64::try_from(self.status.sync_median.as_micros()).unwrap_or(u64::MAX),
            proof_age_ms: millis(self.disk.proof_age()),
            needs_proof,
            hears: self.peers.heard(),
            reaches: voters.working().map(|(id, _)| *id).collect(),
            has_leader,
            pauses: Some(pauses),
            zone: self.site.zone.clone(),
            role: self.site.role as u32,
        })
    }
}

fn log_changes(before: &HealthStatus, now: &HealthStatus) {
    let (waited_ms, sync_median_ms) = (millis(now.oldest_job), millis(now.sync_median));
    match now.health {
        health if health == before.health => {}
        Health::Stalled => {
            tracing::warn!(waited_ms, "the disk is stalled: a job makes no progress")
        }
        Health::Slow => tracing::warn!(
            sync_median_ms,
            "the disk is much slower than those of the other members"
        ),
        Health::Healthy => tracing::info!(sync_median_ms, "the disk is healthy again"),
    }
    match now.shedding {
        shedding if shedding == before.shedding => {}
        Some(reason) => tracing::warn!(reason = reason.name(), "sending clients to other members"),
        None => tracing::info!("no longer sending clients to other members"),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
