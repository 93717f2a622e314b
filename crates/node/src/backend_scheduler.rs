//! Decides when the backend thread gets work.
//!
//! Commits are batched: one follows another only after an interval, when enough has accumulated, or when something
//! waits for the durability of what it writes. The steps of a compaction and of a defragmentation are rate-limited,
//! so that commits and reads are not starved of a processor. A defragmentation has one step in progress at a time,
//! and a due commit comes before the next step. The key index is saved occasionally, so that a start after a crash
//! has little to add to it.

use std::time::Duration;

use machine::{BackendJob, Defragmentation, Machine};
use storage::Fault;

use crate::config::BackendConfig;
use crate::scrub::ScrubSchedule;
use crate::{Answer, Completion, Failure, Now, Token};

/// The number of callers that may wait for a defragmentation; further ones are refused.
const DEFRAGMENT_WAITING_MAX: usize = 1024;

/// The number of records from which on a commit does not wait for the interval. During a commit, a
/// small record takes several times its size in memory, and a longer batch saves little CPU time.
const COMMIT_RECORDS: usize = 3000;

/// A commit of fewer bytes writes more overhead than records.
const SMALL_COMMIT_BYTES: usize = 64 << 10;

/// The longest commit interval while a snapshot or another reader waits for a commit.
const AWAITED_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The time without commits after which the key index is saved regardless of the interval: the disk is idle.
const IDLE: Duration = Duration::from_secs(2);

/// The time after the last commit for which values that were never read stay in memory.
const UNREAD_KEPT: Duration = Duration::from_secs(10);

/// The time between two steps of the scan for the usage of prefixes.
const COUNT_PAUSE: Duration = Duration::from_millis(10);

/// Hands out backend jobs when they are due, and holds the callers that wait for a defragmentation.
#[derive(Debug, Default)]
pub(crate) struct BackendScheduler {
    config: BackendConfig,
    last_commit: Now,
    last_checkpoint: Now,
    is_commit_requested: bool,
    pub(crate) scrub: ScrubSchedule,
    compact_steps: TokenBucket,
    defragment_steps: TokenBucket,
    count_steps: TokenBucket,
    /// Callers of the defragmentation in progress; empty if there is none.
    defragmenting: Vec<Token>,
    /// Whether the backend thread works on a step of it.
    is_stepping: bool,
    /// Later callers, who share the next defragmentation.
    defragment_next: Vec<Token>,
}

impl BackendScheduler {
    pub(crate) fn new(config: BackendConfig, tick: Duration, now: Now) -> Self {
        let compact_steps = TokenBucket::new(tick, config.compaction_pause);
        let defragment_steps = TokenBucket::new(tick, config.defragment_pause);
        let count_steps = TokenBucket::new(tick, COUNT_PAUSE);
        let scrub = ScrubSchedule::new(&config, now);
        Self { config, scrub, compact_steps, defragment_steps, count_steps, ..Self::default() }
    }

    /// Makes the next commit due immediately.
    pub(crate) fn request_commit(&mut self) {
        self.is_commit_requested = true;
    }

    /// Requests a defragmentation that starts after this call.
    pub(crate) fn request_defragment(&mut self, token: Token) -> Result<(), Failure> {
        if self.defragmenting.len() + self.defragment_next.len() >= DEFRAGMENT_WAITING_MAX {
            return Err(Failure::TooManyRequests);
        }
        self.defragment_next.push(token);
        Ok(())
    }

    /// Allows the steps of another tick.
    pub(crate) fn tick(&mut self) {
        self.compact_steps.refill();
        self.defragment_steps.refill();
        self.count_steps.refill();
    }

    /// Returns the jobs that are due.
    pub(crate) fn jobs(&mut self, machine: &mut Machine, now: Now) -> Vec<BackendJob> {
        let mut jobs = Vec::new();
        jobs.extend(self.commit(machine, now));
        let is_idle = now.since(self.last_commit) >= IDLE;
        if now.since(self.last_commit) >= UNREAD_KEPT {
            machine.forget_written();
        }
        let is_convenient =
            is_idle || now.since(self.last_checkpoint) >= self.config.checkpoint_interval;
        if is_convenient {
            self.last_checkpoint = now;
        }
        jobs.extend(machine.take_checkpoint(is_convenient));
        if self.scrub.take_step(now) {
            jobs.push(machine.take_scrub_step());
        }
        machine.release_history(now.0);
        if self.compact_steps.left > 0
            && let Some(step) = machine.take_compact_step()
        {
            self.compact_steps.left -= 1;
            jobs.push(step);
        }
        if self.count_steps.left > 0
            && let Some(step) = machine.take_count_step()
        {
            self.count_steps.left -= 1;
            jobs.push(step);
        }
        if self.defragmenting.is_empty() {
            self.defragmenting = std::mem::take(&mut self.defragment_next);
        }
        if !self.defragmenting.is_empty() && !self.is_stepping && self.defragment_steps.left > 0 {
            self.defragment_steps.left -= 1;
            self.is_stepping = true;
            jobs.push(machine.take_defragment_step());
        }
        jobs
    }

    /// Takes a commit if one is due.
    fn commit(&mut self, machine: &mut Machine, now: Now) -> Option<BackendJob> {
        let bytes = machine.tail_bytes();
        let is_batch_full =
            bytes >= self.config.commit_bytes || machine.tail_records() >= COMMIT_RECORDS;
        let is_immediate = self.is_commit_requested
            || (is_batch_full && bytes >= machine.commit_bytes_min())
            || machine.tail_is_full();
        let waited = now.since(self.last_commit);
        let may_wait = if machine.is_commit_awaited() {
            waited < self.config.commit_interval.min(AWAITED_INTERVAL_MAX)
        } else {
            waited < self.config.commit_interval
                || (self.config.trickle_interval.is_some_and(|it| waited < it)
                    && bytes < SMALL_COMMIT_BYTES
                    && machine.has_only_heartbeats())
        };
        if may_wait && !is_immediate {
            return None;
        }
        let commit = machine.take_commit()?;
        self.last_commit = now;
        self.is_commit_requested = false;
        Some(commit)
    }

    /// Begins the pause after a step of a compaction.
    pub(crate) fn compact_stepped(&mut self) {
        self.compact_steps.begin_pause();
    }

    /// Handles the result of a defragmentation step; answers go to `completions`.
    pub(crate) fn defragment_stepped(
        &mut self,
        step: Defragmentation,
        completions: &mut Vec<Completion>,
    ) {
        self.is_stepping = false;
        let cause = match step {
            Defragmentation::Continues => return,
            Defragmentation::Done => None,
            Defragmentation::Abandoned(fault) => {
                let cause = abandoned_cause(&fault);
                tracing::warn!(fault = cause, "the defragmentation was abandoned");
                Some(cause)
            }
        };
        completions.extend(self.defragmenting.drain(..).map(|token| {
            let answer = cause.clone().map_or(Answer::Defragmented, Answer::DefragmentAbandoned);
            Completion { token, answer }
        }));
    }

    /// Forgets the work in progress of a state that was replaced. Callers of its defragmentation wait for one of the
    /// new state.
    pub(crate) fn reset(&mut self, now: Now) {
        self.scrub = ScrubSchedule::new(&self.config, now);
        self.is_stepping = false;
        let mut waiting = std::mem::take(&mut self.defragmenting);
        waiting.append(&mut self.defragment_next);
        self.defragment_next = waiting;
    }

    /// Removes and returns all waiting callers.
    pub(crate) fn drain(&mut self) -> Vec<Token> {
        self.defragmenting.drain(..).chain(self.defragment_next.drain(..)).collect()
    }
}

/// Explains why a defragmentation was abandoned. The usual text for a full disk asks for a restart,
/// but this member goes on serving.
fn abandoned_cause(fault: &Fault) -> String {
    match fault {
        Fault::Full { path, .. } => format!(
            "no space left for {}, the new copy of the database; the database is unchanged. Free \
             disk space or raise the user's disk quota, then defragment again",
            path.display()
        ),
        other => other.to_string(),
    }
}

/// A rate limit for steps. It is refilled by ticks: each allows as many steps as fit between two ticks with their
/// pauses. A few unused steps are kept, so that small work is done without a pause.
#[derive(Debug, Default)]
struct TokenBucket {
    per_tick: u32,
    left: u32,
    /// The ticks to skip after a step; 0 if the pause is shorter than a tick.
    pause_ticks: u128,
    pause_ticks_left: u128,
}

/// The number of unused steps that are kept, unless a tick allows more.
const STEPS_KEPT_MAX: u32 = 4;

impl TokenBucket {
    fn new(tick: Duration, pause: Duration) -> Self {
        let steps = tick.as_nanos().checked_div(pause.as_nanos());
        let per_tick =
            steps.map_or(u32::MAX, |steps| u32::try_from(steps).unwrap_or(u32::MAX).max(1));
        let pause_ticks =
            if pause < tick { 0 } else { pause.as_nanos().div_ceil(tick.as_nanos().max(1)) };
        Self { per_tick, left: per_tick.max(STEPS_KEPT_MAX), pause_ticks, pause_ticks_left: 0 }
    }

    /// A pause of a tick or more is waited for in full, from the end of the step.
    fn begin_pause(&mut self) {
        if self.pause_ticks > 0 {
            self.left = 0;
            self.pause_ticks_left = self.pause_ticks;
        }
    }

    fn refill(&mut self) {
        if self.pause_ticks_left > 0 {
            self.pause_ticks_left -= 1;
            return;
        }
        let kept = self.left.saturating_add(self.per_tick);
        self.left = kept.min(self.per_tick.max(STEPS_KEPT_MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use storage::LogPosition;
    use storage::backend::Backend;
    use storage::mem::MemDisk;

    use super::*;

    const TICK: Duration = Duration::from_millis(100);
    const LEASE_OBJECT: &str = "/registry/leases/kube-node-lease/node1";

    struct Member {
        scheduler: BackendScheduler,
        machine: Machine,
        now: Now,
    }

    impl Member {
        /// Returns a member that has a `Lease` object, and has just committed.
        fn after_trickle() -> Self {
            let config = BackendConfig::default();
            let (disk, tables) = (Arc::new(MemDisk::new()), machine::schema::TABLES);
            let backend = Backend::open(disk, Path::new("/db"), tables, config.options).unwrap();
            let machine = Machine::recover(backend, machine::Options::default()).unwrap();
            let scheduler = BackendScheduler::new(config, TICK, Now::default());
            let mut member = Self { scheduler, machine, now: Now::default() };
            member.put(100);
            member.ticks_until_durable();
            member
        }

        fn apply(&mut self, request: pb::InternalRaftRequest) {
            let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
            let data = pb::InternalRaftRequest { header, ..request }.encode_to_vec().into();
            let at = LogPosition { index: self.machine.applied().index + 1, term: 1 };
            let mut slice = self.machine.new_slice();
            self.machine.apply(at, &data, &mut slice).unwrap();
        }

        fn put(&mut self, bytes: usize) {
            self.put_to(LEASE_OBJECT, bytes);
        }

        fn put_to(&mut self, key: &'static str, bytes: usize) {
            let (key, value) = (key.into(), [b"k8s".to_vec(), vec![0; bytes]].concat().into());
            let put = Some(pb::PutRequest { key, value, ..Default::default() });
            self.apply(pb::InternalRaftRequest { put, ..Default::default() });
        }

        fn tick(&mut self) {
            self.now = self.now + TICK;
            for job in self.scheduler.jobs(&mut self.machine, self.now) {
                self.machine.backend_done(job.run()).unwrap();
            }
        }

        fn ticks_until_durable(&mut self) -> u32 {
            let mut ticks = 0;
            while self.machine.reader().durable_index() < self.machine.applied().index {
                self.tick();
                ticks += 1;
            }
            ticks
        }
    }

    #[test]
    fn a_trickle_waits_for_ten_seconds_at_most() {
        let mut member = Member::after_trickle();
        member.put(100);
        assert_eq!(member.ticks_until_durable(), 100);
    }

    #[test]
    fn only_heartbeats_wait() {
        let mut member = Member::after_trickle();
        for _ in 0..100 {
            member.put(100);
            member.put_to("counter", 100);
            assert_eq!(member.ticks_until_durable(), 5);
        }
        let lease_grant = Some(pb::LeaseGrantRequest { id: 7, ttl: 60 });
        member.apply(pb::InternalRaftRequest { lease_grant, ..Default::default() });
        assert_eq!(member.ticks_until_durable(), 5, "a lease without a heartbeat");
        let key = LEASE_OBJECT.into();
        let delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() });
        member.apply(pb::InternalRaftRequest { delete_range, ..Default::default() });
        assert_eq!(member.ticks_until_durable(), 5);
        member.put(100);
        assert_eq!(member.ticks_until_durable(), 5, "the key is created again");
    }

    #[test]
    fn a_defragmentation_without_space_asks_for_no_restart() {
        let fault = Fault::io("write", Path::new("db.tmp"), std::io::ErrorKind::StorageFull.into());
        let cause = abandoned_cause(&fault);
        assert!(
            cause.contains("no space left for db.tmp") && !cause.contains("restart"),
            "{cause}"
        );
    }

    #[test]
    fn many_small_records_do_not_wait_for_the_interval() {
        let mut member = Member::after_trickle();
        for (records, ticks) in [(COMMIT_RECORDS - 1, 5), (COMMIT_RECORDS, 1)] {
            for _ in 0..records {
                member.put(100);
            }
            assert_eq!(member.ticks_until_durable(), ticks);
        }
    }

    #[test]
    fn a_reader_much_data_and_a_new_role_end_the_wait() {
        let mut member = Member::after_trickle();
        member.put(100);
        assert!(!member.machine.reader().poll_durable(member.machine.applied().index));
        assert_eq!(member.ticks_until_durable(), 5);
        member.put(SMALL_COMMIT_BYTES);
        assert_eq!(member.ticks_until_durable(), 5);
        member.put(100);
        let auth_role_add = Some(pb::AuthRoleAddRequest { name: "role".into() });
        member.apply(pb::InternalRaftRequest { auth_role_add, ..Default::default() });
        assert_eq!(member.ticks_until_durable(), 5);
        member.put(100);
        assert_eq!(member.ticks_until_durable(), 100, "the trickle goes on");
    }
}
