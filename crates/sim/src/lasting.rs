//! Scenarios with a fault that lasts for as long as clients work.
//!
//! A quarter of the seeds have one. Nothing else goes wrong in them, so the healthy members have no excuse for a call that
//! fails or waits (`world/liveness.rs`).

use std::time::Duration;

use rpc::fair_queue::{Bounds, THREAD_UNITS};
use service::queues::Sizes;

use crate::rng::Rng;
use crate::scenario::{self, Hang, Isolation, Network, Scenario};

/// A fault that does not end by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasting {
    /// Calls to the disk do not return.
    Hung(Hang),
    /// The WAL hangs, and the member reaches one of the others no more.
    HungAndCut,
    /// The disk is a hundred times slower.
    Slow,
    /// The link to one other member is cut.
    Cut(Isolation),
    /// All links of the member are cut.
    Isolated(Isolation),
    /// The process does not run.
    Paused,
    /// Each step of every disk takes this long.
    AllSlow(Duration),
    /// The WALs of all members hang.
    AllHung,
    /// The disk of whichever member leads is slow.
    SlowWhileLeading,
    /// Nothing is broken, but the members have different priorities.
    Priorities,
}

impl Lasting {
    /// All of them.
    pub const ALL: [Self; 17] = [
        Self::Hung(Hang::Wal),
        Self::Hung(Hang::Backend),
        Self::Hung(Hang::Everything),
        Self::HungAndCut,
        Self::Slow,
        Self::Cut(Isolation::Whole),
        Self::Cut(Isolation::Deaf),
        Self::Cut(Isolation::Mute),
        Self::Isolated(Isolation::Whole),
        Self::Isolated(Isolation::Deaf),
        Self::Isolated(Isolation::Mute),
        Self::Paused,
        Self::AllSlow(Duration::from_millis(200)),
        Self::AllSlow(Duration::from_millis(900)),
        Self::AllHung,
        Self::SlowWhileLeading,
        Self::Priorities,
    ];

    /// Returns whether the fault affects all disks alike, so that no other leader would be better.
    pub fn is_shared(self) -> bool {
        matches!(self, Self::AllSlow(_) | Self::AllHung)
    }
}

/// What happens in a seed with a lasting fault.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The fault.
    pub fault: Lasting,
    /// Whether it strikes the leader, or a follower.
    pub strikes_leader: bool,
    /// What hangs at another follower, in a cluster of five.
    pub second: Option<Hang>,
    /// Whether there are no reports, as among members of etcd.
    pub is_mixed: bool,
    /// When a stalled member exits.
    stall_exit: Option<Duration>,
    /// When the fault begins.
    pub begin: Duration,
    /// When the clients stop.
    pub end: Duration,
    members: u64,
}

impl Plan {
    /// Returns the plan of `seed`, if it has a lasting fault.
    pub fn of(seed: u64) -> Option<Self> {
        let mut rng = Rng::new(seed).fork(12);
        if !rng.chance(25) {
            return None;
        }
        let fault = rng.pick(&Lasting::ALL);
        let members = rng.pick(&[3, 3, 3, 3, 4, 5, 5]);
        let has_second = members == 5 && matches!(fault, Lasting::Hung(_) | Lasting::Paused);
        let begin = rng.micros(6_000_000..8_000_000);
        let seconds = match fault {
            Lasting::SlowWhileLeading => 100,
            Lasting::Priorities => 75,
            _ => 25,
        };
        let is_of_one_disk = matches!(fault, Lasting::Hung(_) | Lasting::Slow) && !has_second;
        Some(Self {
            fault,
            strikes_leader: rng.chance(70),
            second: has_second.then(|| rng.pick(&[Hang::Wal, Hang::Backend, Hang::Everything])),
            is_mixed: is_of_one_disk && rng.chance(30),
            stall_exit: rng.chance(30).then_some(Duration::from_secs(15)),
            begin,
            end: begin + Duration::from_secs(seconds),
            members,
        })
    }

    /// Removes all other faults from `scenario`, and the limits at which a healthy member refuses calls.
    pub fn adapt(&self, mut scenario: Scenario) -> Scenario {
        let mut base = scenario.configs[0].clone();
        // Clients write several times as much.
        base.proposals = node::Limits { bytes_max: 48 << 10, ..node::Limits::default() };
        base.machine.tail_bytes_max = 8 << 10;
        base.machine.quota_bytes = 0;
        // A member that installs a snapshot fails its open writes.
        base.snapshots.catch_up_entries = base.snapshots.catch_up_entries.max(40);
        // Commits and hashes are frequent so that crashes hit them. Here they would only take most of the run's time.
        base.backend.commit_interval = Duration::from_secs(2);
        base.backend.commit_bytes = 4 << 10;
        base.snapshots.count = base.snapshots.count.max(60);
        base.machine.compaction_batch = 1000;
        if let Some(corruption) = &mut scenario.serving.corruption {
            corruption.all = corruption.all.and(Some(Duration::from_secs(5)));
        }
        base.health.stall_exit = self.stall_exit;
        let member = |number| {
            let mut config = scenario::for_member(&base, number, self.members);
            if self.fault == Lasting::Priorities {
                config.health.priority = u32::try_from(number - 1).unwrap_or_default();
            }
            config
        };
        scenario.serving.rejected_permille = 0;
        scenario.serving.queues = Sizes {
            log: Bounds::of(512),
            thread: Bounds::of(THREAD_UNITS),
            forwarded: Bounds::of(16),
        };
        let delay_max = scenario.network.delay_max.min(20_000);
        Scenario {
            configs: (1..=self.members).map(member).collect(),
            network: Network { delay_max, lost_permille: 0, late_permille: 0, ..scenario.network },
            clients: 4,
            sessions: scenario.sessions.min(2),
            requests: u64::MAX,
            // About 400 requests, however long the run is.
            pause_max: self.end.as_secs() * 20_000,
            disk_pause_max: scenario.disk_pause_max.min(5_000),
            faults: Vec::new(),
            changes: 0,
            bad_starts: 0,
            is_damaged: false,
            ..scenario
        }
    }
}
