//! The member itself: takes events and returns effects.
//!
//! [`Node::handle`] only takes events in; [`Node::advance`] works on everything that was taken in since the last
//! time, so that a burst of events becomes one proposal, one WAL job and one batch of answers. Requests that need no
//! log entry may be answered by `handle`.
//!
//! Guarantees: an outcome is returned only for an entry that is committed and applied here; a message that promises
//! durability, only after the WAL thread has confirmed it; after a fault, nothing but [`Stop::Fault`].

mod health;
mod milestones;
mod move_leader;
mod peers;
mod stop;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::membership::{MembershipChange, Verdict};
use machine::schema::ConfState;
use machine::{Machine, Outcome, Progress, Reader, Reply, Scrub, Slice, Stepped};
use prost::Message as _;
use proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use proto::raftpb;
use storage::{Disk, LogPosition};

use crate::apply_queue::ApplyQueue;
use crate::backend_scheduler::BackendScheduler;
use crate::clock::Clock;
use crate::config::MemberConfig;
use crate::consensus::{self, Committed, Consensus, FETCH_BYTES, Payload, Role};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::health::HealthMonitor;
use crate::identity_exchange::IdentityExchange;
use crate::internal::{InternalRequests, encode};
use crate::leadership::{LeaderChange, Leadership};
use crate::message_filter::MessageFilter;
use crate::requests::Requests;
use crate::requests::leases::{LeaseContext, LeaseRequests};
use crate::requests::proposals::{self, APPLY_LAG_MAX, Purpose, Waiter};
use crate::requests::read_index::ReadRequest;
use crate::snapshot::Snapshots;
use crate::snapshot::install::PendingSnapshot;
use crate::snapshot::trigger::SnapshotRecord;
use crate::status::{Alarms, StatusUpdate};
use crate::wal_jobs::WalJobs;
use crate::{
    Answer, ApplyObserver, AutoRepair, Completion, Config, DiskThread, Effects, Event, Failure,
    LeaseRequest, LogRead, Now, PreparedState, Proposal, RequestIds, SharedStatus, SnapshotConfig,
    StartError, Started, Stop, Token, WalJob, open,
};

/// The time for which a removed member continues, so that others learn that its removal is committed.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// The number of ticks within which a member has to learn of its removal from its own log, after another member has
/// reported it.
const REMOVAL_TICKS: u32 = 3;

/// The number of expired leases that are revoked in one turn; the lessor has bounds of its own.
const EXPIRED_MAX: usize = 500;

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
    /// Recovers the member in the data directory, or creates it, and starts it. A member that is the only voter
    /// becomes leader as soon as its first WAL job is done.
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

    /// Applies what is committed already, and starts an election if no other member can be the leader.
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

    /// Works on everything that was taken in: proposes, applies, answers. What takes long to apply continues in later calls
    /// ([`Effects::has_more`]), so that messages to other members never wait for it.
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
        // The stamps of a member that has stepped down no longer limit its renewals, and one may be the next event.
        self.observe_leader(effects);
        self.check_health(passed.min(self.config.raft.lease_step()), effects);
    }

    /// Does everything that follows from a change of the leader, before raft is given anything in a new term. The raft status
    /// changes only between two calls, and while entries are applied.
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
        // Raft drops requests for a read index when the leader changes, and before the first commit of a term.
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

    /// Delays answers for leases until a majority has confirmed that this member is the leader, if so much time has
    /// `passed` since the last tick that another leader may have been elected.
    fn confirm_leadership(&mut self, passed: Duration) {
        let status = self.consensus.status();
        if passed > self.config.raft.pause_max() && status.is_leader() && !status.is_lone {
            tracing::warn!(
                passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX),
                "this member was paused; it answers for leases after a majority has confirmed that it is the leader"
            );
            self.requests.reads.confirm_leader(self.clock.now());
        }
    }

    fn propose(
        &mut self,
        proposals: Vec<Proposal>,
        content: impl Fn(Bytes) -> Payload,
        effects: &mut Effects,
    ) {
        let is_lagging = self.apply_lag() > APPLY_LAG_MAX || self.is_apply_queue_full();
        let (log_bytes, now) = (self.wal.pending_bytes(), self.clock.now());
        for Proposal { token, id, data } in proposals {
            // A refused revocation would keep a lock or a leadership until its lease expires.
            let has_priority =
                || self.apply_lag() <= 2 * APPLY_LAG_MAX && machine::revokes_lease(&data);
            let admitted = if is_lagging && !has_priority() {
                Err(Failure::TooManyRequests)
            } else {
                let waiter = Waiter::Caller(token);
                self.requests.proposals.admit(id, waiter, content(data), log_bytes, now)
            };
            match admitted {
                Ok(()) => self.requests.lost.admitted(id),
                Err(failure) => effects.fail([token], failure),
            }
        }
    }

    fn propose_conf_change(
        &mut self,
        proposal: Proposal,
        promotes: Option<u64>,
        effects: &mut Effects,
    ) {
        match promotes.map_or(Ok(()), |learner| self.consensus.check_ready(learner)) {
            Ok(()) => self.propose(vec![proposal], Payload::ConfChange, effects),
            Err(failure) => effects.fail([proposal.token], failure),
        }
    }

    fn propose_internal_requests(&mut self) {
        let status = self.consensus.status();
        for (purpose, request) in self.internal.due(&self.config, &status, &self.machine) {
            self.propose_internal(purpose, request);
        }
    }

    /// Revokes expired leases, by the applied state. Log entries that are not applied yet may have ended such a lease and granted
    /// another one with its id, which must stay. So nothing may come between the look at the log and the proposal: raft is given
    /// the revocations at once, or not at all.
    fn revoke_expired(&mut self) {
        let status = self.consensus.status();
        let is_lessor = status.is_leader() && status.has_committed_in_term;
        #[cfg(feature = "planted-faults")]
        let is_lessor = is_lessor
            || (is_planted(Planted::DeposedPrimary) && status.leader != 0 && !status.is_leader());
        // A stalled leader may not have applied what keeps a lease alive.
        if !is_lessor
            || self.is_impaired()
            || self.requests.proposals.has_queue()
            || !self.requests.reads.is_leader_confirmed()
        {
            return;
        }
        let now = self.clock.lease_now();
        let expired = self.machine.lessor_mut().expired(now, EXPIRED_MAX);
        if expired.is_empty() {
            return;
        }
        let Some(unapplied) = self.consensus.unapplied() else {
            // Any of them may have been granted again.
            self.machine.lessor_mut().put_off(&expired);
            return;
        };
        let granted: BTreeSet<i64> = unapplied.iter().filter_map(machine::granted_lease).collect();
        let is_refused = |lease: &i64| {
            granted.contains(lease)
                || !self.propose_internal(Purpose::LeaseRevoke, encode::lease_revoke(*lease))
        };
        let refused: Vec<i64> = expired.into_iter().filter(is_refused).collect();
        self.machine.lessor_mut().put_off(&refused);
        self.propose_queued();
        self.requests.proposals.drop_leader_proposals();
    }

    /// Resets the remaining time of leases in the replicated state, so that a new leader does not restore it after
    /// their renewal.
    fn clear_checkpoints(&mut self, leases: &[i64]) {
        self.propose_checkpoints(leases.iter().map(|&lease| (lease, 0)).collect());
    }

    fn propose_checkpoints(&mut self, checkpoints: Vec<(i64, i64)>) {
        if !checkpoints.is_empty() {
            self.propose_internal(Purpose::LeaseCheckpoint, encode::lease_checkpoint(checkpoints));
        }
    }

    /// Queues an internal request; returns whether there was room. A request without room is dropped, since its
    /// reason persists.
    fn propose_internal(&mut self, purpose: Purpose, request: InternalRaftRequest) -> bool {
        let (id, data) = self.internal.encode(request, &self.machine);
        let (waiter, content) = (Waiter::Internal(purpose), Payload::Request(data));
        let (log_bytes, now) = (self.wal.pending_bytes(), self.clock.now());
        let admitted = self.requests.proposals.admit(id, waiter, content, log_bytes, now);
        match admitted {
            Ok(()) => {
                self.internal.proposed(purpose);
                if let Some(observer) = &mut self.apply_queue.observer {
                    observer.internal_proposed(id);
                }
            }
            Err(failure) => tracing::warn!(?purpose, ?failure, "cannot propose"),
        }
        admitted.is_ok()
    }

    /// Gives queued proposals to raft: requests in batches, membership changes one by one. They stay in the queue
    /// while there is no leader.
    fn propose_queued(&mut self) {
        let status = self.consensus.status();
        if !self.requests.proposals.has_queue() || status.leader == 0 {
            return;
        }
        let is_leader = status.is_leader();
        let mut queue = self.requests.proposals.take_queue(is_leader);
        while let Some((_, content)) = queue.front() {
            let result = if let Payload::ConfChange(change) = content {
                #[cfg(feature = "planted-faults")]
                if is_planted(Planted::ChangeTwice)
                    && is_leader
                    && let Ok(change) = raftpb::ConfChange::decode(change.clone())
                {
                    drop(self.consensus.apply_conf_change(&change));
                }
                self.consensus.propose_conf_change(change.clone()).map(|()| 1)
            } else {
                let requests = proposals::first_batch(&queue);
                let count = requests.len();
                #[cfg(feature = "planted-faults")]
                let requests = if is_planted(Planted::DoubleProposal) && !is_leader {
                    [requests.clone(), requests].concat()
                } else {
                    requests
                };
                self.consensus.propose(requests).map(|()| count)
            };
            match result {
                Ok(count) => drop(queue.drain(..count)),
                Err(consensus::Dropped) => break,
            }
        }
        self.requests.proposals.put_back(queue);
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
            // Every acknowledged write is committed here. It may not be applied yet: a learner, or a member that was
            // just removed, may be ahead.
            requests.reads.confirm_all(self.consensus.status().commit);
        } else if let Some(context) = requests.reads.request(now, || self.internal.ids.next()) {
            self.consensus.read_index(context);
        }
    }

    fn admit_lease_requests(&mut self, requests: Vec<LeaseRequest>, effects: &mut Effects) {
        let completions = &mut effects.completions;
        let clear =
            self.with_leases(|waiting, context| waiting.admit(requests, context, completions));
        self.clear_checkpoints(&clear);
    }

    fn with_leases<T>(
        &mut self,
        work: impl FnOnce(&mut LeaseRequests, &mut LeaseContext<'_>) -> T,
    ) -> T {
        let mut context = LeaseContext {
            now: self.clock.now(),
            lease_now: self.clock.lease_now(),
            revision: self.machine.reader().revision(),
            committed: self.consensus.status().commit,
            applied: self.machine.applied().index,
            is_applying: self.machine.has_unfinished(),
            must_confirm: !self.requests.reads.is_leader_confirmed()
                || !self.consensus.may_renew(self.clock.now(), self.config.raft.election_timeout()),
            reads: &mut self.requests.reads,
            lessor: self.machine.lessor_mut(),
        };
        work(&mut self.requests.leases, &mut context)
    }

    fn wal_done(&mut self, job: u64, sync_time: Option<Duration>, effects: &mut Effects) {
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

    fn log_read(&mut self, index: u64, result: Result<Vec<raftpb::Entry>, storage::Fault>) {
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

    fn backend_done(&mut self, done: machine::BackendDone, effects: &mut Effects) {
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

    /// Returns whether this member votes. The settings or the disk of another one must not stop the cluster.
    fn may_raise_alarms(&self) -> bool {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::LearnerRaisesAlarm) {
            return true;
        }
        self.machine.membership().is_voter(self.config.id)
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

    /// Returns whether the write-behind tail has room for another entry.
    fn may_apply(&self) -> bool {
        // Entries that are committed during the installation of a snapshot are part of it.
        !self.snapshots.install.is_in_progress()
            && (self.machine.has_unfinished() || !self.machine.tail_is_full())
    }

    /// Applies committed entries until the slice is over; returns whether any was finished.
    fn apply(&mut self, slice: &mut Slice, effects: &mut Effects) -> Result<bool, machine::Fault> {
        let mut has_applied = false;
        while !slice.is_over()
            && self.may_apply()
            && let Some(entry) = self.apply_queue.pop_front()
        {
            let Committed { index, term, ref payload } = entry;
            let at = LogPosition { index, term };
            if let Some(observer) = &mut self.apply_queue.observer
                && !self.machine.has_unfinished()
            {
                observer.apply_started(index, term, payload.data());
            }
            match payload {
                Payload::Request(data) => {
                    if !self.apply_request(at, data, slice, effects)? {
                        self.apply_queue.push_front(entry);
                        break;
                    }
                }
                Payload::ConfChange(data) => self.apply_conf_change(at, data.clone(), effects)?,
            }
            self.consensus.applied_to(index);
            has_applied = true;
        }
        Ok(has_applied)
    }

    /// Returns whether the entry is finished.
    fn apply_request(
        &mut self,
        at: LogPosition,
        data: &Bytes,
        slice: &mut Slice,
        effects: &mut Effects,
    ) -> Result<bool, machine::Fault> {
        let former_term = self.machine.applied().term;
        let is_first_of_term = at.term != former_term;
        #[cfg(feature = "planted-faults")]
        let is_first_of_term = is_first_of_term || is_planted(Planted::LeasesBeginAgain);
        gofail::reach("beforeApplyOneEntryNormal");
        self.machine.enforce_quota(self.may_raise_alarms());
        let learners = self.machine.conf_state().learners.len();
        let Progress::Applied(applied) = self.machine.apply(at, data, slice)? else {
            return Ok(false);
        };
        if self.machine.conf_state().learners.len() > learners {
            // The attributes of a learner that this member had refused show that the others have added it.
            self.consensus.add_learners(&self.machine.conf_state().learners);
        }
        if let Some(observer) = &mut self.apply_queue.observer {
            observer.applied(applied.kind, data, &applied.outcome);
        }
        self.snapshots.trigger.add(data.len());
        if data.is_empty() {
            // Raft also replaces a membership change by an empty entry while another one is pending. That entry does
            // not start a term, so it must not renew leases.
            if is_first_of_term {
                self.term_started(at.term, former_term, effects);
            }
            return Ok(true);
        }
        if applied.forces_snapshot {
            self.snapshots.trigger.force();
        }
        if self.machine.needs_nospace_alarm() && self.internal.needs_no_space_alarm(&self.machine) {
            tracing::warn!(
                error = "etcdserver: no space",
                "message exceeded backend quota; raising alarm"
            );
            self.propose_internal(
                Purpose::NoSpaceAlarm,
                encode::alarm(self.config.id, AlarmType::Nospace),
            );
        }
        if applied.outcome.result == Ok(Reply::Compaction) {
            // The compaction on disk waits until its entry is durable.
            self.backend.request_commit();
        }
        self.answer(applied.request_id, applied.outcome, effects);
        Ok(true)
    }

    /// Handles the first applied entry of `term`: its leader has applied all entries of earlier terms.
    fn term_started(&mut self, term: u64, former_term: u64, effects: &mut Effects) {
        let status = self.consensus.status();
        if status.is_leader() && status.term == term {
            let timeout = self.config.raft.election_timeout();
            let overlap = self.consensus.lease_overlap(former_term, timeout);
            let lessor = self.machine.lessor_mut();
            lessor.promote(self.clock.lease_now(), overlap.max(timeout));
            lessor.begin_overlap(overlap);
        }
        let aborted = self.requests.lost.first_entry_applied(term, &mut self.requests.proposals);
        self.abort(aborted, effects);
    }

    fn apply_conf_change(
        &mut self,
        at: LogPosition,
        data: Bytes,
        effects: &mut Effects,
    ) -> Result<(), machine::Fault> {
        gofail::reach("beforeApplyOneConfChange");
        let index = at.index;
        let change = raftpb::ConfChange::decode(data).map_err(|error| machine::Fault::Entry {
            index,
            reason: machine::EntryFault::no_conf_change(error),
        })?;
        let verdict = self.machine.check_conf_change(index, &change)?;
        if !matches!(verdict, Verdict::Refused(_))
            && let Err(error) = self.consensus.apply_conf_change(&change)
        {
            tracing::error!(index, %error, "raft refuses a membership change");
            let reason = machine::EntryFault::ConfChangeType(change.r#type);
            return Err(machine::Fault::Entry { index, reason });
        }
        if let Verdict::Accepted(change) = &verdict {
            milestones::membership_changed(&self.status, change);
        }
        let removes_self = matches!(
            verdict,
            Verdict::Accepted(MembershipChange::Remove(id)) if id == self.config.id
        );
        let raftpb::ConfState { voters, learners, .. } = self.consensus.conf_state();
        let conf_state = ConfState { voters, learners };
        let applied = self.machine.apply_conf_change(at, change.id, verdict, &conf_state)?;
        if removes_self {
            tracing::warn!("this member was removed from the cluster");
            self.stop_by(Stop::Removed, REMOVED_GRACE);
        }
        self.answer(change.id, applied.outcome, effects);
        Ok(())
    }

    /// Answers the request `id`, if it waits here.
    fn answer(&mut self, id: u64, outcome: Outcome, effects: &mut Effects) {
        match self.requests.proposals.finish(id) {
            Some(Waiter::Caller(token)) => {
                effects.completions.push(Completion { token, answer: Answer::Applied(outcome) });
            }
            Some(Waiter::Internal(purpose)) => {
                if let Some(observer) = &mut self.apply_queue.observer {
                    observer.internal_answered(id);
                }
                self.internal.applied(purpose, &outcome, self.clock.now());
                if purpose == Purpose::Attributes {
                    // The logins before this entry may be so old that their tokens have expired at the other members.
                    self.machine.reader().auth().forget_tokens();
                    tracing::info!(name = self.config.name, "published local member to cluster");
                }
            }
            None => {
                if let Some(observer) = &mut self.apply_queue.observer
                    && self.internal.ids.has_issued(id)
                {
                    observer.applied_late(id, &outcome);
                }
            }
        }
    }

    fn abort(&mut self, requests: Vec<u64>, effects: &mut Effects) {
        let internal = self.requests.abort(requests, effects);
        self.internal.timed_out(internal);
    }

    /// Captures a snapshot when one is due, and writes its record when the backend is durable up to its index.
    fn write_snapshot_record(&mut self, effects: &mut Effects) {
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
    fn write_lazy_commit(&mut self, effects: &mut Effects) {
        let hard_state = self.consensus.take_lazy_commit();
        if hard_state.is_some() {
            self.wal.push(WalJob { hard_state, ..WalJob::default() }, effects);
        }
    }

    /// Keeps the entries that followers need after their snapshots, and those for followers that answer but lag. At a high
    /// rate, `--snapshot-catchup-entries` last for a fraction of a second, and each snapshot makes a busy follower busier.
    /// Only a snapshot makes the WAL grow: the others are served from the files that `--max-wals` keeps anyway.
    fn hold_log(&mut self) {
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

    fn applied(&self) -> u64 {
        self.machine.applied().index
    }

    fn apply_lag(&self) -> u64 {
        self.consensus.status().commit.saturating_sub(self.applied())
    }

    fn is_apply_queue_full(&self) -> bool {
        self.apply_queue.bytes() > self.requests.proposals.bytes_max()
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

/// Returns whether every acknowledged write is committed here: this member is the leader and the only voter, and has
/// applied the first entry of its term, which follows all earlier entries.
fn is_lone_leader(consensus: &Consensus, machine: &Machine) -> bool {
    let status = consensus.status();
    status.is_lone && status.is_leader() && machine.applied().term == status.term
}
