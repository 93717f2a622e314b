//! The health of a member as other threads see it, and its settings.

use std::time::Duration;

use crate::Now;

/// How a member reacts to a bad disk, and how much it wants to lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthConfig {
    /// Healthy voters with a higher priority get the leadership. With 0, a member leads only if no other can.
    pub priority: u32,
    /// The time without progress after which the WAL is stalled. With `None`, the member only reports a bad disk.
    pub stall_timeout: Option<Duration>,
    /// The time without progress after which a stalled member exits, if the others can do without it.
    pub stall_exit: Option<Duration>,
}

impl HealthConfig {
    /// The priority of members that state none.
    pub const PRIORITY_DEFAULT: u32 = 1;

    /// Returns the stall timeout for an election timeout. A short one says that the network is fast, not that the disk is.
    pub fn stall_timeout_default(election_timeout: Duration) -> Duration {
        election_timeout.max(Duration::from_secs(1))
    }
}

impl Default for HealthConfig {
    fn default() -> Self {
        let stall_timeout = Some(Self::stall_timeout_default(Duration::ZERO));
        Self { priority: Self::PRIORITY_DEFAULT, stall_timeout, stall_exit: None }
    }
}

/// The state of a member's disk.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// Neither of the following.
    #[default]
    Healthy,
    /// Its syncs take much longer than those of a majority.
    Slow,
    /// A job makes no progress, or made none a moment ago.
    Stalled,
}

impl Health {
    /// All states.
    pub const ALL: [Self; 3] = [Self::Healthy, Self::Slow, Self::Stalled];

    /// Returns the name in metrics.
    pub fn name(self) -> &'static str {
        ["healthy", "slow", "stalled"][self as usize]
    }
}

/// Why a member sends its clients to other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Shedding {
    /// Its disk is stalled, and a majority works without it.
    Stalled,
    /// It has no contact with the leader, while another member has. Only a replica sheds for that.
    CutOff,
}

impl Shedding {
    /// All reasons.
    pub const ALL: [Self; 2] = [Self::Stalled, Self::CutOff];

    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        ["stalled", "cut_off"][self as usize]
    }
}

/// Why a leader hands over by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandOverReason {
    /// Its disk is stalled.
    Stalled,
    /// Its disk is slow.
    Slow,
    /// The successor reaches more voters.
    Connectivity,
    /// The successor has a higher priority.
    Priority,
}

impl HandOverReason {
    /// All reasons.
    pub const ALL: [Self; 4] = [Self::Stalled, Self::Slow, Self::Connectivity, Self::Priority];

    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        ["stalled", "slow", "connectivity", "priority"][self as usize]
    }
}

/// A finished hand-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandOver {
    /// The next leader.
    pub to: u64,
    /// Why this member gave up.
    pub reason: HandOverReason,
    /// When it learned of the next leader.
    pub at: Now,
}

/// The health of a member at its last tick.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct HealthStatus {
    /// The settings in force.
    pub config: HealthConfig,
    /// The time of the tick.
    pub at: Now,
    /// The state of the disk.
    pub health: Health,
    /// Why the cluster goes on without this member, if it does.
    pub impairment: Option<Shedding>,
    /// The same once it has lasted for the request timeout. Until then, clients are better off waiting.
    pub shedding: Option<Shedding>,
    /// The time for which neither this member nor one that it hears has had a leader.
    pub leaderless: Duration,
    /// The longest time for which an unfinished job of the disk has made no progress.
    pub oldest_job: Duration,
    /// Whether a write that arrives now would wait behind a job that makes no progress.
    pub awaits_disk: bool,
    /// The median of the last syncs of the WAL.
    pub sync_median: Duration,
    /// The number of hand-overs, by [`HandOverReason`].
    pub hand_overs: [u64; HandOverReason::ALL.len()],
    /// The last of them.
    pub last_hand_over: Option<HandOver>,
}

impl HealthStatus {
    /// Returns whether the disk has been stalled for so long that the member exits.
    pub fn must_exit(&self) -> bool {
        self.impairment == Some(Shedding::Stalled)
            && self.config.stall_exit.is_some_and(|exit| self.oldest_job >= exit)
    }
}
