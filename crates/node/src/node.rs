//! The member itself: takes events and returns effects.
//!
//! [`Node::handle`] only takes events in; [`Node::advance`] works on everything that was taken in
//! since the last time, so that a burst of events becomes one proposal, one WAL job and one batch
//! of answers. Requests that need no log entry may be answered by `handle`.
//!
//! Guarantees: an outcome is returned only for an entry that is committed and applied here; a
//! message that promises durability, only after the WAL thread has confirmed it; after a fault,
//! nothing but [`Stop::Fault`].

mod apply;
mod disk;
mod health;
mod leases;
mod milestones;
mod move_leader;
mod peers;
mod propose;
mod stop;

use std::sync::Arc;

use machine::{Machine, Reader};
use proto::etcdserverpb::AlarmType;
use storage::Disk;

use crate::apply_queue::ApplyQueue;
use crate::backend_scheduler::BackendScheduler;
use crate::clock::Clock;
use crate::config::MemberConfig;
use crate::consensus::{Consensus, FETCH_BYTES, Payload, Role};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::health::HealthMonitor;
use crate::identity_exchange::IdentityExchange;
use crate::internal::{InternalRequests, encode};
use crate::leadership::{LeaderChange, Leadership};
use crate::message_filter::MessageFilter;
use crate::requests::Requests;
use crate::requests::proposals::Purpose;
use crate::requests::read_index::ReadRequest;
use crate::snapshot::Snapshots;
use crate::snapshot::trigger::SnapshotRecord;
use crate::status::{Alarms, StatusUpdate};
use crate::wal_jobs::WalJobs;
use crate::{
    Answer, ApplyObserver, Config, Effects, Event, Failure, LogRead, Now, RequestIds, SharedStatus,
    SnapshotConfig, StartError, Started, Stop, Token, WalJob, open,
};

/// The number of ticks within which a member has to learn of its removal from its own log, after
/// another member has reported it.
const REMOVAL_TICKS: u32 = 3;

/// The number of checkpoints in one entry.
const CHECKPOINTS_MAX: usize = 1000;

/// One member of a cluster. See the module's documentation.
#[derive(Debug)]
pub struct Node {
    config: MemberConfig,
    clock: Clock,
    consensus: Consensus,
    leadership: Leadership,
    health: HealthMonitor,
    filter: MessageFilter,
    exchange: IdentityExchange,
    requests: Requests,
    internal: InternalRequests,
    machine: Machine,
    apply_queue: ApplyQueue,
    backend: BackendScheduler,
    snapshots: Snapshots,
    wal: WalJobs,
    status: Arc<SharedStatus>,
    lifecycle: Lifecycle,
}

/// Whether the member runs.
#[derive(Debug)]
enum Lifecycle {
    Running,
    /// The member stops as soon as no other member needs it, and at the latest at `deadline`.
    Stopping {
        why: Stop,
        deadline: Now,
        /// Whether it also waits for the outcomes of its proposals.
        awaits_outcomes: bool,
    },
    /// Nothing is taken in or returned any more.
    Stopped,
}

impl Node {
    /// Recovers the member in the data directory, or creates it, and starts it. A member that is
    /// the only voter becomes leader as soon as its first WAL job is done.
    pub fn start(disk: &Arc<dyn Disk>, config: Config, now: Now) -> Result<Started, StartError> {
        open::start(disk, config, now, None)
    }

    /// Like [`Node::start`], with an observer that also sees the entries applied during the start.
    pub fn start_observed(
        disk: &Arc<dyn Disk>,
        config: Config,
        now: Now,
        observer: Box<dyn ApplyObserver>,
    ) -> Result<Started, StartError> {
        open::start(disk, config, now, Some(observer))
    }

    pub(crate) fn new(
        config: Config,
        status: SharedStatus,
        consensus: Consensus,
        machine: Machine,
        snapshots: Snapshots,
        now: Now,
    ) -> Self {
        let member = status.member();
        let ids = RequestIds::new(member, &[config.raft.seed, config.unix_ms, consensus.last()]);
        let revision = machine.reader().revision();
        Self {
            clock: Clock::new(now),
            consensus,
            leadership: Leadership::new(member, config.raft.election_timeout()),
            health: HealthMonitor::new(member, &config),
            filter: MessageFilter::new(config.repair.decided.catch_up),
            exchange: IdentityExchange::new(&machine),
            requests: Requests::new(&config),
            internal: InternalRequests::new(ids, config.auto_compaction, now, revision),
            machine,
            apply_queue: ApplyQueue::default(),
            backend: BackendScheduler::new(config.backend.clone(), config.raft.tick, now),
            snapshots,
            wal: WalJobs::default(),
            status: Arc::new(status),
            lifecycle: Lifecycle::Running,
            config: MemberConfig::new(member, config),
        }
    }

    /// Applies what is committed already, and starts an election if no other member can be the
    /// leader.
    pub(crate) fn begin(&mut self) -> Effects {
        self.status.publish_health(*self.health.status(), Vec::new());
        let mut effects = self.advance();
        while effects.has_more {
            effects.append(self.advance());
        }
        self.check_identity();
        let raft = self.config.raft;
        if self.consensus.status().is_lone {
            self.consensus.campaign();
        } else if raft.hasten_first_election {
            self.consensus.hasten_election(raft.election_ticks.saturating_sub(1) as usize);
        }
        effects.append(self.advance());
        effects
    }

    /// Reports all entries that are applied from now on to `observer`.
    pub fn set_observer(&mut self, observer: Box<dyn ApplyObserver>) {
        self.apply_queue.observer = Some(observer);
    }

    /// Returns the read side of the store, for any thread.
    pub fn reader(&self) -> Reader {
        self.machine.reader()
    }

    /// Returns the published status, for any thread.
    pub fn status(&self) -> Arc<SharedStatus> {
        Arc::clone(&self.status)
    }

    /// Returns the generator of request ids, for any thread.
    pub fn request_ids(&self) -> Arc<RequestIds> {
        Arc::clone(&self.internal.ids)
    }

    /// Returns the machine, for state that only the thread of the node may read.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    #[cfg(test)]
    pub(crate) fn entries_in_memory(&self) -> usize {
        self.consensus.entries_in_memory()
    }

    /// Takes in one event. [`Node::advance`] has to follow, after this or further events.
    pub fn handle(&mut self, event: Event) -> Effects {
        let mut effects = Effects::default();
        if matches!(self.lifecycle, Lifecycle::Stopped) {
            effects.fail(event.into_callers(), Failure::Stopped);
            return effects;
        }
        match event {
            Event::PeerReport { .. } | Event::RemovedFromCluster { .. } if self.is_detached() => {}
            Event::Tick { now } => self.tick(now, &mut effects),
            Event::Propose(_) | Event::ProposeConfChange { .. } | Event::Read(_)
                if let Some(reason) = self.health.status().shedding =>
            {
                effects.fail(event.into_callers(), Failure::Shedding(reason));
            }
            Event::Propose(proposals) => self.propose(proposals, Payload::Request, &mut effects),
            Event::ProposeConfChange { proposal, promotes } => {
                self.propose_conf_change(proposal, promotes, &mut effects);
            }
            Event::Withdraw(ids) => {
                self.requests.withdraw(ids, self.consensus.status().leader, &mut effects);
            }
            Event::MoveLeader { token, to } => self.move_leader(token, to, &mut effects),
            Event::Read(tokens) => {
                let (reads, now) = (&mut self.requests.reads, self.clock.now());
                let is_refused = |token: &Token| !reads.admit(ReadRequest::Read(*token), now);
                effects.fail(tokens.into_iter().filter(is_refused), Failure::TooManyRequests);
            }
            Event::Lease(requests) => self.admit_lease_requests(requests, &mut effects),
            Event::Step(messages) => self.step(messages),
            Event::PeerUnreachable { peer } => self.consensus.unreachable(peer),
            Event::InstallSnapshot { token, message, prepared } => {
                if self.admits(&message) {
                    let install = &mut self.snapshots.install;
                    install.offer(token, *message, prepared, &mut self.consensus, &mut effects);
                } else {
                    self.snapshots.install.reject(token, prepared, &mut effects);
                }
            }
            Event::SnapshotSent { peer, is_done } => {
                self.consensus.snapshot_sent(peer, is_done);
                self.snapshots.outgoing.end(peer, is_done, self.clock.now());
                self.hold_log();
            }
            Event::PeerReport { peer, report } => self.record_report(peer, *report),
            Event::PeerDisconnected { peer } => self.peer_disconnected(peer),
            Event::PeerVersions { lowest } => self.internal.set_peer_versions(lowest),
            Event::RemovedFromCluster { by, history, has_leader } => {
                self.removed_from_cluster(by, history, has_leader)
            }
            Event::PeerOfOtherCluster { peer } => {
                self.filter.record_foreign(peer, false, &self.machine)
            }
            Event::DiskProgress(thread) => self.health.disk.progressed(thread),
            Event::WalDone { job, result: Ok(sync_time) } => {
                self.wal_done(job, sync_time, &mut effects)
            }
            Event::WalDone { result: Err(fault), .. } => self.fail(fault.into(), &mut effects),
            Event::LogRead { index, result } => self.log_read(index, result),
            Event::BackendDone(done) => self.backend_done(done, &mut effects),
            Event::Defragment(token) => {
                if let Err(failure) = self.backend.request_defragment(token) {
                    effects.fail([token], failure);
                }
            }
            Event::SendCommit => self.consensus.send_commit(),
            Event::Stop => self.stop(Stop::Requested),
        }
        self.health.disk.started(&effects);
        self.with_identity(effects)
    }

    /// Works on everything that was taken in: proposes, applies, answers. What takes long to apply
    /// continues in later calls ([`Effects::has_more`]), so that messages to other members never
    /// wait for it.
    pub fn advance(&mut self) -> Effects {
        let mut effects = Effects::default();
        if matches!(self.lifecycle, Lifecycle::Stopped) {
            return effects;
        }
        match self.work(&mut effects) {
            Ok(()) => self.finish_stop(&mut effects),
            Err(fault) => self.fail(fault, &mut effects),
        }
        self.health.disk.started(&effects);
        self.with_identity(effects)
    }

    fn work(&mut self, effects: &mut Effects) -> Result<(), machine::Fault> {
        let mut slice = self.machine.new_slice();
        loop {
            self.observe_leader(effects);
            self.propose_internal_requests();
            self.propose_queued();
            self.revoke_expired();
            self.request_read_index();
            let job = self.wal.next();
            let output = self.consensus.advance(job);
            let install = &mut self.snapshots.install;
            let record = install.decide(output.restored, job, &self.consensus, effects)?;
            if let Some(persist) = output.persist {
                let job = WalJob {
                    entries: persist.entries,
                    hard_state: persist.hard_state,
                    snapshot: record.map(SnapshotRecord::into_files),
                    must_sync: true,
                    ..WalJob::default()
                };
                self.wal.push(job, effects);
                #[cfg(feature = "planted-faults")]
                if is_planted(Planted::EarlyAcknowledgement) {
                    effects.messages.extend(self.consensus.persisted(self.wal.next() - 1));
                }
            }
            if self.snapshots.record_sent(&output.messages) {
                // The database of a snapshot is read from the backend.
                self.backend.request_commit();
            }
            self.hold_log();
            effects.messages.extend(output.messages);
            for (context, index) in output.reads {
                self.requests.reads.confirm(context, index);
            }
            let has_committed = !output.committed.is_empty();
            self.apply_queue.extend(output.committed);
            if !self.apply(&mut slice, effects)? && !has_committed {
                break;
            }
        }
        effects.has_more = self.may_apply() && !self.apply_queue.is_empty();
        self.finish_turn(effects);
        Ok(())
    }

    /// Returns the effects of all entries that were applied in this turn.
    fn finish_turn(&mut self, effects: &mut Effects) {
        self.wal.committed(self.consensus.status().commit);
        effects.events.extend(self.machine.take_events());
        self.write_snapshot_record(effects);
        self.probe_disk(effects);
        effects.backend.extend(self.backend.jobs(&mut self.machine, self.clock.now()));
        let mut leases = Vec::new();
        for request in self.requests.reads.ready(self.applied()) {
            match request {
                ReadRequest::Read(token) => effects.complete([token], || Answer::ReadReady),
                ReadRequest::Lease(request) => leases.push(request),
            }
        }
        let completions = &mut effects.completions;
        let clear = self.with_leases(|requests, context| {
            let mut clear = requests.admit_confirmed(leases, context, completions);
            clear.append(&mut requests.retry(context, completions));
            clear
        });
        self.clear_checkpoints(&clear);
        self.consensus.offer_snapshot(self.machine.applied());
        let SnapshotConfig { catch_up_entries, log_bytes_max, .. } = self.config.snapshots;
        self.consensus.trim(catch_up_entries, log_bytes_max);
        let reads = self.consensus.take_wanted().into_iter();
        effects.log_reads.extend(reads.map(|range| LogRead { range, bytes_max: FETCH_BYTES }));
        effects.has_unsent_commit = self.consensus.has_unsent_commit();
        self.publish();
    }

    fn tick(&mut self, now: Now, effects: &mut Effects) {
        // Without writes, nothing else would notice it.
        if let Err(fault) = self.machine.check_backend() {
            return self.fail(fault, effects);
        }
        let passed = self.clock.advance(now, self.config.raft.lease_step());
        self.confirm_leadership(passed);
        let (now, lease_now) = (self.clock.now(), self.clock.lease_now());
        self.machine.lessor_mut().tick(lease_now);
        self.consensus.tick();
        self.consensus.stamp_heartbeats(now);
        self.leadership.tick(&mut self.consensus);
        self.leadership.warn_without_leader(self.machine.membership(), now);
        self.check_identity();
        self.hold_log();
        let failure_since = |since| self.leadership.timeout_failure(since, now, &self.consensus);
        let timed_out = self.requests.expire(now, &self.config.raft, failure_since, effects);
        self.internal.timed_out(timed_out);
        effects.fail(self.requests.reads.abort_round(now), Failure::LeaderChanged);
        self.write_lazy_commit(effects);
        let checkpoints = self.machine.lessor_mut().checkpoints(lease_now, CHECKPOINTS_MAX);
        self.propose_checkpoints(checkpoints);
        self.backend.tick();
        let (revision, is_leader) = (self.reader().revision(), self.consensus.status().is_leader());
        if let Some(target) = self.internal.compaction(now, revision, is_leader) {
            self.propose_internal(Purpose::Compaction(target), encode::compaction(target));
        }
        // The stamps of a member that has stepped down no longer limit its renewals, and one may be
        // the next event.
        self.observe_leader(effects);
        self.check_health(passed.min(self.config.raft.lease_step()), effects);
    }

    /// Does everything that follows from a change of the leader, before raft is given anything in a
    /// new term. The raft status changes only between two calls, and while entries are applied.
    fn observe_leader(&mut self, effects: &mut Effects) {
        let (status, now) = (self.consensus.status(), self.clock.now());
        let Some(change) = self.leadership.observe(&status, now) else { return };
        let LeaderChange { former, leader, stepped_down } = change;
        let Requests { proposals, lost, reads, transfers, .. } = &mut self.requests;
        lost.observe(status.term, leader, self.config.id, proposals);
        if stepped_down {
            proposals.drop_leader_proposals();
            effects.fail(reads.step_down(), Failure::NotPrimary);
        }
        if former != 0 && former != leader {
            reads.leader_lost(now);
        }
        // Raft drops requests for a read index when the leader changes, and before the first commit
        // of a term.
        reads.retry();
        let moved = transfers.arrived(leader);
        let is_stopping = matches!(self.lifecycle, Lifecycle::Stopping { .. });
        if !moved.is_empty() || (is_stopping && stepped_down) {
            milestones::transfer_finished(self.config.id);
        }
        effects.complete(moved, || Answer::LeaderMoved);
        #[cfg(feature = "planted-faults")]
        let stepped_down = stepped_down
            && !is_planted(Planted::DeposedPrimary)
            && !(is_planted(Planted::StalledPrimary) && self.is_impaired());
        if stepped_down {
            // Requests that wait for the primary lessor are answered at the end of the turn.
            self.machine.lessor_mut().demote();
        }
    }

    fn request_read_index(&mut self) {
        let (requests, now) = (&mut self.requests, self.clock.now());
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::UnconfirmedReads) && self.consensus.status().is_leader()
            || is_planted(Planted::ReplicaReadsLocally) && self.status.is_replica()
        {
            requests.reads.confirm_all(self.machine.applied().index);
        }
        if is_lone_leader(&self.consensus, &self.machine) {
            // Every acknowledged write is committed here. It may not be applied yet: a learner, or
            // a member that was just removed, may be ahead.
            requests.reads.confirm_all(self.consensus.status().commit);
        } else if let Some(context) = requests.reads.request(now, || self.internal.ids.next()) {
            self.consensus.read_index(context);
        }
    }

    /// Returns whether this member votes. The settings or the disk of another one must not stop the
    /// cluster.
    fn may_raise_alarms(&self) -> bool {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::LearnerRaisesAlarm) {
            return true;
        }
        self.machine.membership().is_voter(self.config.id)
    }

    fn applied(&self) -> u64 {
        self.machine.applied().index
    }

    fn publish(&self) {
        let (status, applied, reader) =
            (self.consensus.status(), self.machine.applied(), self.reader());
        // Not only at the next tick: the first clients bind themselves to the history.
        if self.status.history() != self.machine.history() {
            self.status.publish_identity(&self.machine, self.consensus.log_status());
        }
        self.status.publish(StatusUpdate {
            now: self.clock.now(),
            term: status.term,
            leader: status.leader,
            is_learner: status.role == Role::Learner,
            committed: status.commit,
            applied: applied.index,
            applied_term: applied.term,
            // Reads have to wait until everything committed is applied.
            is_lone_leader: is_lone_leader(&self.consensus, &self.machine) && self.apply_lag() == 0,
            is_announced: self.internal.is_announced(),
            alarms: Alarms {
                has_no_space: reader.has_alarm(AlarmType::Nospace),
                is_corrupt: reader.has_alarm(AlarmType::Corrupt),
            },
            finished_compaction: self.machine.finished_compaction(),
            pending_proposals: self.requests.proposals.len() as u64,
        });
    }
}

/// Returns whether every acknowledged write is committed here: this member is the leader and the
/// only voter, and has applied the first entry of its term, which follows all earlier entries.
fn is_lone_leader(consensus: &Consensus, machine: &Machine) -> bool {
    let status = consensus.status();
    status.is_lone && status.is_leader() && machine.applied().term == status.term
}
