//! The health of this member's disk, by the age of unfinished work. Finished syncs say nothing about one that hangs.
//!
//! Only time in which the process ran counts, and only time without progress: a paused machine has no bad disk, and a
//! large job takes long by right.

use std::collections::VecDeque;
use std::time::Duration;

use super::Stopwatch;
use crate::{DiskThread, Effects, Health};

/// Multiples of the stall timeout for the backend and for reads of the log, whose single calls move many megabytes: while
/// entries wait for them, and otherwise.
const AWAITED_FACTOR: u32 = 3;
const BACKGROUND_FACTOR: u32 = 30;

/// The time for which jobs have to be on time before a stall is over.
const STALL_END: Duration = Duration::from_secs(5);

/// The number of syncs whose median counts.
const SYNCS: usize = 7;

/// A disk with faster syncs is never slow.
pub(super) const SLOW_SYNC_MIN: Duration = Duration::from_millis(50);

/// A disk becomes slow when its syncs take this many times as long as those of a majority, for this long.
const SLOW_BEGIN: (u32, Duration) = (5, Duration::from_secs(10));

/// It is healthy again after this long below this multiple.
const SLOW_END: (u32, Duration) = (2, Duration::from_mins(1));

/// The jobs of one thread.
#[derive(Debug, Default, Clone, Copy)]
struct Jobs {
    started: u64,
    finished: u64,
    /// Whether the thread was idle or has made progress since the last tick.
    has_moved: bool,
    waited: Stopwatch,
}

/// The work of the disk, and the state that follows from it.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    stall_timeout: Duration,
    /// By [`DiskThread`].
    jobs: [Jobs; 3],
    /// The durations of the last syncs.
    syncs: VecDeque<Duration>,
    /// The time since the last sync has ended.
    since_sync: Duration,
    /// The longest wait, scaled to compare with the stall timeout.
    lateness: Duration,
    /// The time until the stall is over.
    stall_left: Duration,
    is_slow: bool,
    /// The time for which the syncs have contradicted `is_slow`.
    contradicted: Stopwatch,
}

impl DiskHealth {
    pub(super) fn new(stall_timeout: Duration) -> Self {
        Self { stall_timeout, ..Self::default() }
    }

    /// Counts the jobs among `effects`.
    pub(crate) fn started(&mut self, effects: &Effects) {
        for (thread, count) in [
            (DiskThread::Wal, effects.wal.len()),
            (DiskThread::Backend, effects.backend.len()),
            (DiskThread::LogRead, effects.log_reads.len()),
        ] {
            let jobs = &mut self.jobs[thread as usize];
            jobs.has_moved |= jobs.started <= jobs.finished;
            jobs.started += count as u64;
        }
    }

    pub(crate) fn progressed(&mut self, thread: DiskThread) {
        self.jobs[thread as usize].has_moved = true;
    }

    /// Records the end of one job.
    pub(crate) fn finished(&mut self, thread: DiskThread) {
        self.jobs[thread as usize].finished += 1;
        self.progressed(thread);
    }

    /// Records the end of all WAL jobs up to `job`.
    pub(crate) fn wal_finished(&mut self, job: u64, sync_time: Option<Duration>) {
        let wal = &mut self.jobs[DiskThread::Wal as usize];
        wal.finished = wal.finished.max(job);
        self.progressed(DiskThread::Wal);
        if let Some(sync_time) = sync_time {
            self.syncs.truncate(SYNCS - 1);
            self.syncs.push_front(sync_time);
            self.since_sync = Duration::ZERO;
        }
    }

    /// Lets the unfinished jobs age. `awaits_backend` says whether committed entries wait for the backend.
    pub(super) fn tick(&mut self, passed: Duration, awaits_backend: bool) {
        for jobs in &mut self.jobs {
            let has_moved = std::mem::take(&mut jobs.has_moved);
            jobs.waited.advance(!has_moved && jobs.started > jobs.finished, passed);
        }
        self.since_sync += passed;
        let backend_factor = if awaits_backend { AWAITED_FACTOR } else { BACKGROUND_FACTOR };
        self.lateness = (self.waited(DiskThread::Wal))
            .max(self.waited(DiskThread::Backend) / backend_factor)
            .max(self.waited(DiskThread::LogRead) / AWAITED_FACTOR);
        self.stall_left =
            if self.is_overdue() { STALL_END } else { self.stall_left.saturating_sub(passed) };
    }

    /// Compares the syncs with those of a `majority` of the voters, if they are known.
    pub(super) fn compare(&mut self, majority: Option<Duration>, passed: Duration) {
        let own = self.sync_median();
        let (factor, time) = if self.is_slow { SLOW_END } else { SLOW_BEGIN };
        let is_slower = majority.map_or(self.is_slow, |theirs| own > theirs.saturating_mul(factor));
        let is_slow = own > SLOW_SYNC_MIN && is_slower;
        if self.contradicted.advance(is_slow != self.is_slow, passed) >= time {
            self.is_slow = is_slow;
            self.contradicted = Stopwatch::default();
        }
    }

    pub(super) fn health(&self) -> Health {
        if !self.stall_left.is_zero() {
            Health::Stalled
        } else if self.is_slow {
            Health::Slow
        } else {
            Health::Healthy
        }
    }

    /// Returns whether a job is beyond its timeout.
    pub(super) fn is_overdue(&self) -> bool {
        self.lateness >= self.stall_timeout
    }

    /// Returns whether a job has used half of its timeout.
    pub(super) fn is_late(&self) -> bool {
        self.lateness >= self.stall_timeout / 2
    }

    /// Returns whether no job is overdue, and the last sync was not either.
    pub(super) fn is_on_time(&self) -> bool {
        !self.is_overdue() && self.last_sync() < self.stall_timeout
    }

    /// Returns the time for which a thread has made no progress with its job.
    pub(super) fn waited(&self, thread: DiskThread) -> Duration {
        self.jobs[thread as usize].waited.0
    }

    /// Returns the longest such time.
    pub(super) fn oldest_job(&self) -> Duration {
        self.jobs.iter().map(|jobs| jobs.waited.0).max().unwrap_or_default()
    }

    /// Returns how long ago the disk has last shown that it works: when the last finished sync began.
    pub(super) fn proof_age(&self) -> Duration {
        (self.since_sync + self.last_sync()).max(self.oldest_job())
    }

    /// Returns whether the WAL has no job, and has not been synced for `interval`.
    pub(super) fn is_idle_for(&self, interval: Duration) -> bool {
        let wal = self.jobs[DiskThread::Wal as usize];
        wal.started <= wal.finished && self.since_sync >= interval
    }

    pub(super) fn sync_median(&self) -> Duration {
        let mut syncs = Vec::from(self.syncs.clone());
        syncs.sort_unstable();
        syncs.get(syncs.len() / 2).copied().unwrap_or_default()
    }

    pub(super) fn last_sync(&self) -> Duration {
        self.syncs.front().copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WalJob;

    const TICK: Duration = Duration::from_millis(100);

    fn with_job(thread: DiskThread) -> DiskHealth {
        let mut disk = DiskHealth::new(Duration::from_secs(1));
        disk.jobs[thread as usize].started = 1;
        disk
    }

    fn ticks_until(
        disk: &mut DiskHealth,
        health: Health,
        tick: impl Fn(&mut DiskHealth),
    ) -> Option<u32> {
        (1..1000).find(|_| {
            tick(disk);
            disk.health() == health
        })
    }

    #[test]
    fn a_stall_begins_after_the_timeout_and_ends_after_five_seconds() {
        let mut disk = DiskHealth::new(Duration::from_secs(1));
        let tick = |disk: &mut DiskHealth| disk.tick(TICK, false);
        assert_eq!(ticks_until(&mut disk, Health::Stalled, tick), None, "it is idle");
        disk.started(&Effects { wal: vec![WalJob::default()], ..Effects::default() });
        assert_eq!(ticks_until(&mut disk, Health::Stalled, tick), Some(11));
        disk.wal_finished(1, Some(Duration::from_secs(2)));
        disk.wal_finished(0, None);
        assert_eq!(ticks_until(&mut disk, Health::Healthy, tick), Some(50));
    }

    #[test]
    fn the_backend_has_more_time_and_any_time_while_it_makes_progress() {
        for (is_awaited, ticks) in [(true, 30), (false, 300)] {
            let mut disk = with_job(DiskThread::Backend);
            let working = |disk: &mut DiskHealth| {
                disk.progressed(DiskThread::Backend);
                disk.tick(TICK, is_awaited);
            };
            assert_eq!(ticks_until(&mut disk, Health::Stalled, working), None);
            let hung = |disk: &mut DiskHealth| disk.tick(TICK, is_awaited);
            assert_eq!(ticks_until(&mut disk, Health::Stalled, hung), Some(ticks));
        }
    }

    #[test]
    fn slowness_is_relative_and_ends_later_than_it_begins() {
        let syncs = |own, theirs| {
            move |disk: &mut DiskHealth| {
                disk.wal_finished(0, Some(Duration::from_millis(own)));
                disk.compare(Some(Duration::from_millis(theirs)), TICK);
            }
        };
        let mut disk = DiskHealth::new(Duration::from_secs(1));
        assert_eq!(ticks_until(&mut disk, Health::Slow, syncs(40, 1)), None);
        assert_eq!(ticks_until(&mut disk, Health::Slow, syncs(400, 100)), None);
        assert_eq!(ticks_until(&mut disk, Health::Slow, syncs(400, 70)), Some(100));
        assert_eq!(ticks_until(&mut disk, Health::Healthy, syncs(400, 100)), None);
        assert_eq!(ticks_until(&mut disk, Health::Healthy, syncs(400, 300)), Some(600));
    }
}
