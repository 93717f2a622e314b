//! Gives work to the threads that use the disk, and takes their results.

use std::time::Duration;

use machine::{Scrub, Stepped};
use proto::raftpb;

use super::Node;
use crate::snapshot::install::PendingSnapshot;
use crate::{AutoRepair, DiskThread, Effects, PreparedState, Stop, WalJob};

impl Node {
    pub(super) fn wal_done(
        &mut self,
        job: u64,
        sync_time: Option<Duration>,
        effects: &mut Effects,
    ) {
        self.health.disk.wal_finished(job, sync_time);
        self.wal.persisted(job);
        effects.messages.extend(self.consensus.persisted(job));
        if let Some(index) = self.snapshots.trigger.saved(job) {
            tracing::info!("snapshot-index" = index, "saved snapshot to disk");
        }
        if let Some(snapshot) = self.snapshots.install.ready(job) {
            gofail::reach("raftBeforeApplySnap");
            self.install_snapshot(snapshot, effects);
            gofail::reach("raftAfterApplySnap");
        }
    }

    pub(super) fn log_read(
        &mut self,
        index: u64,
        result: Result<Vec<raftpb::Entry>, storage::Fault>,
    ) {
        self.health.disk.finished(DiskThread::LogRead);
        let entries = result.unwrap_or_else(|fault| {
            tracing::warn!(
                index,
                error = %fault,
                "cannot read the WAL for a follower, which gets a snapshot instead"
            );
            Vec::new()
        });
        self.consensus.log_read(index, entries);
    }

    pub(super) fn backend_done(&mut self, done: machine::BackendDone, effects: &mut Effects) {
        self.health.disk.finished(DiskThread::Backend);
        if done.is_compact_step() {
            self.backend.compact_stepped();
        }
        let is_snapshot_file = done.settles_install();
        match self.machine.backend_done(done) {
            Ok(_) if is_snapshot_file => self.snapshots.install.file_done(effects),
            Ok(Some(Stepped::Scrub(state))) => {
                self.backend.scrub.stepped(&state, self.clock.now());
                let Scrub::Damaged(fault) = state else { return };
                let is_alone = self.machine.membership().is_last_voter(self.config.id);
                if is_alone
                    || (self.config.auto_repair == AutoRepair::Off && self.may_raise_alarms())
                {
                    self.internal.raise_corrupt_alarm();
                } else {
                    self.stop(Stop::Fault(fault.into()));
                }
            }
            Ok(Some(Stepped::Defragmentation(step))) => {
                self.backend.defragment_stepped(step, &mut effects.completions)
            }
            Ok(None) => {}
            Err(fault) => self.fail(fault, effects),
        }
    }

    /// Replaces the state by that of a snapshot whose record is durable.
    fn install_snapshot(&mut self, snapshot: PendingSnapshot, effects: &mut Effects) {
        let PendingSnapshot { token, position, prepared } = snapshot;
        let PreparedState { mut machine, backend } = *prepared;
        machine.replace(&self.machine);
        effects.events.extend(self.machine.take_events());
        effects.events_lost = true;
        self.machine = machine;
        self.machine.lessor_mut().tick(self.clock.lease_now());
        self.apply_queue.clear();
        let aborted = self.requests.lost.snapshot_installed(&self.requests.proposals);
        self.abort(aborted, effects);
        self.consensus.applied_to(position.index);
        self.snapshots.installed(position.index);
        self.backend.reset(self.clock.now());
        self.snapshots.install.keep(token, backend, effects);
        tracing::info!(index = position.index, term = position.term, "applied snapshot");
    }

    /// Captures a snapshot when one is due, and writes its record when the backend is durable up to
    /// its index.
    pub(super) fn write_snapshot_record(&mut self, effects: &mut Effects) {
        if self.snapshots.install.is_in_progress() {
            // Its record has a higher index than any that this state could have.
            return;
        }
        if self.snapshots.capture(&self.machine, &self.consensus) {
            self.backend.request_commit();
        }
        let (durable, now) = (self.reader().durable_index(), self.clock.now());
        if let Some((index, job)) = self.snapshots.write(durable, &mut self.consensus, now) {
            let job = self.wal.push(job, effects);
            self.snapshots.trigger.saving(job, index);
        }
    }

    /// Writes a commit index that no other job contains, without a sync.
    pub(super) fn write_lazy_commit(&mut self, effects: &mut Effects) {
        let hard_state = self.consensus.take_lazy_commit();
        if hard_state.is_some() {
            self.wal.push(WalJob { hard_state, ..WalJob::default() }, effects);
        }
    }

    /// Keeps the entries that followers need after their snapshots, and those for followers that
    /// answer but lag. At a high rate, `--snapshot-catchup-entries` last for a fraction of a
    /// second, and each snapshot makes a busy follower busier. Only a snapshot makes the WAL grow:
    /// the others are served from the files that `--max-wals` keeps anyway.
    pub(super) fn hold_log(&mut self) {
        let kept_from = self.applied().saturating_sub(self.config.snapshots.catch_up_entries);
        let (outgoing, now) = (&mut self.snapshots.outgoing, self.clock.now());
        outgoing.follow(|peer| self.consensus.matched_by(peer), kept_from, now);
        let answers = |peer| {
            // Its responses wait for its disk, but its reports do not.
            let reports = self.health.peers.report(peer).is_some();
            let silence_max =
                if reports { Duration::MAX } else { self.config.raft.election_timeout() };
            self.leadership.is_reachable(peer, now, silence_max)
        };
        // etcd's tests reach the failpoints of snapshots by cutting a follower off for a fraction
        // of a second. That follower still counts as one that answers, and would get no snapshot.
        let lagging = self.consensus.lowest_match(answers).filter(|_| !gofail::is_listening());
        let held = [outgoing.log_held_from(now), lagging];
        self.consensus.hold_log(held.into_iter().flatten().min());
    }
}
