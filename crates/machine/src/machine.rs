//! The write side: one thread owns it and applies the committed entries in order.
//!
//! Guarantees: equal entries give equal state and equal outcomes on all members (except that exceeding the quota, which is
//! local, changes the answer of a request, but not its effect). Changes and the applied index that covers them become
//! durable in one commit. Applying fails only if this member has to stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use proto::raftpb;
use storage::LogPosition;
use storage::backend::{Backend, DefragmentFault, Op, TableId};

use crate::apply::{AppliedEntry, Applier, Progress};
use crate::backend_job::{
    BackendDone, BackendJob, CompactStep, CountStep, Defragmentation, Done, NewBase, Scrub, Stepped,
};
use crate::command;
use crate::commit::{self, Commit, Records};
use crate::committed::Committed;
use crate::fault::{EntryFault, Fault};
use crate::label::{EntrySum, History, Label};
use crate::lease::Lessor;
use crate::membership::{Membership, Verdict};
use crate::mvcc::compact::{Compaction, Step};
use crate::mvcc::event::EventBatch;
use crate::mvcc::heartbeat::is_heartbeat;
use crate::mvcc::record::KeyValue;
use crate::mvcc::recount::{self, Stamp};
use crate::mvcc::shared::{CurrentStore, SharedStore};
use crate::options::Options;
use crate::outcome::Reply;
use crate::proposed;
use crate::reader::Reader;
use crate::recover;
use crate::revision::Revision;
use crate::schema::{self, ConfState};
use crate::slice::Slice;

/// Cached records that [`Machine::forget_written`] frees at once; that takes a few dozen microseconds.
const FORGOTTEN_AT_ONCE: usize = 500;

/// The node thread itself copies and drops the changes of a commit of fewer slices than this. The backend thread has a
/// lower priority: if it loses its processor while it holds the store's lock, all requests wait.
const COMMIT_SLICES_MAX: usize = 8;

/// The checkpoint gets a new base after changes for this part of all records. Replaying them takes a start about as long as
/// loading the base.
const JOURNAL_PART_MAX: u64 = 16;
/// The same for a convenient time.
const JOURNAL_PART_MIN: u64 = 64;

/// More changes of leases fill enough pages for a commit.
const WAITING_LEASES_MAX: usize = 256;

/// The usage of prefixes is saved after so many revisions, which bounds the scan after a crash.
const UNSAVED_REVISIONS_MAX: i64 = 100_000;

/// The replicated state, and its way to the disk.
#[derive(Debug)]
pub struct Machine {
    applier: Applier,
    /// What readers see.
    current: Arc<CurrentStore>,
    /// The last entry that a commit was taken for, and the main revision after it.
    committed: LogPosition,
    committed_revision: i64,
    is_committing: bool,
    /// The last finished compaction when the last checkpoint was taken, or at the start.
    checkpointed_compaction: i64,
    /// The number of records, and the size of an efficient commit, as of the last commit.
    records: u64,
    commit_bytes_min: u64,
    /// Written with each commit; `None` outside of a member.
    label: Option<Label>,
    /// The last request since the last commit. Its checksum is computed once per commit.
    last_request: Option<(LogPosition, Bytes)>,
    /// Whether the backend thread has a step of the scan for the usage of prefixes.
    is_counting: bool,
    saved_usage: Stamp,
}

impl Machine {
    /// Rebuilds the state that `backend` holds. A compaction that was not finished is done again.
    pub fn recover(backend: Backend, options: Options) -> Result<Self, Fault> {
        recover::recover(backend, None, options).map(Self::new)
    }

    pub(crate) fn new(applier: Applier) -> Self {
        Self {
            current: Arc::new(CurrentStore::new(&applier.store.shared)),
            committed: applier.applied,
            committed_revision: applier.store.shared.current(),
            is_committing: false,
            checkpointed_compaction: applier.compactions.finished(),
            records: applier.store.shared.backend.usage(schema::KEY).records,
            commit_bytes_min: 0,
            label: None,
            last_request: None,
            is_counting: false,
            saved_usage: Stamp::default(),
            applier,
        }
    }

    /// Returns the label that [`Machine::set_label`] has set, as it is now.
    pub fn label(&self) -> Option<&Label> {
        self.label.as_ref()
    }

    /// Sets the label, which the next commit writes.
    pub fn set_label(&mut self, label: Label) {
        if self.label.replace(label) != Some(label) {
            self.applier.pending.push(label_op(&label));
        }
    }

    /// Returns the history that this state belongs to.
    pub fn history(&self) -> History {
        self.label.map_or_default(|label| label.history)
    }

    /// Returns the orders for a new cluster that the member has seen.
    pub fn marks(&self) -> crate::Marks {
        self.label.map_or_default(|label| label.marks)
    }

    /// Fills the unknown parts of the history from the `leader`'s.
    pub fn learn_history(&mut self, leader: History) {
        if let Some(label) = self.label {
            // A member that will apply the first request compares it instead.
            let first_request = if label.awaits_first_request { 0 } else { leader.first_request };
            let history = label.history.or(History { first_request, ..leader });
            self.set_label(Label { history, ..label });
        }
    }

    /// Makes everything that is applied durable, on this thread.
    pub fn commit(&mut self) -> Result<(), Fault> {
        self.take_commit().map_or(Ok(()), |job| self.backend_done(job.run()).map(drop))
    }

    /// Returns the shared read side.
    pub fn reader(&self) -> Reader {
        Reader {
            current: Arc::clone(&self.current),
            auth: Arc::clone(&self.applier.auth),
            quota: self.applier.quota,
            hidden: &[],
            is_continuing: false,
            ttl_min: self.applier.options.lease.ttl_min,
        }
    }

    /// Takes over the readers of `former`: from now on they see this state, which comes from a snapshot and includes
    /// everything that `former` has applied. Results of jobs that `former` has handed out are ignored.
    pub fn replace(&mut self, former: &Self) {
        assert!(
            former.applied().index <= self.applied().index,
            "a state is not replaced by an older one"
        );
        let shared = self.shared();
        shared.counters.continue_from(&former.shared().counters);
        // First: a read of the new state is checked again after it, and then refused if permissions have changed.
        former.applier.auth.replace(self.applier.auth.take());
        former.current.replace(shared);
        self.current = Arc::clone(&former.current);
        self.applier.auth = Arc::clone(&former.applier.auth);
        self.learn_history(former.history());
        if let Some((label, former)) = self.label.zip(former.label) {
            let marks = label.marks.merged(former.marks);
            self.set_label(Label { marks, has_lost_entries: former.has_lost_entries, ..label });
        }
    }

    /// Returns the last entry that was applied wholly.
    pub fn applied(&self) -> LogPosition {
        self.applier.applied
    }

    /// Returns the consensus group as of the applied entry.
    pub fn conf_state(&self) -> &ConfState {
        &self.applier.conf_state
    }

    /// Returns the membership as of the applied entry.
    pub fn membership(&self) -> &Membership {
        &self.applier.membership
    }

    /// Returns whether authentication is enabled as of the applied entry.
    pub fn is_auth_enabled(&self) -> bool {
        self.applier.auth.is_enabled()
    }

    /// Returns the auth revision as of the applied entry.
    pub fn auth_revision(&self) -> u64 {
        self.applier.auth.revision()
    }

    /// Returns the leases.
    pub fn lessor(&self) -> &Lessor {
        &self.applier.lessor
    }

    /// Returns the leases, for what a primary does without the log: promotion, renewal, expiry. They are granted and
    /// revoked by entries only.
    pub fn lessor_mut(&mut self) -> &mut Lessor {
        &mut self.applier.lessor
    }

    /// Checks an entry that another member wants to propose: an entry that cannot be applied stops every member.
    pub fn check_proposed(&self, entry: &raftpb::Entry) -> Result<(), EntryFault> {
        proposed::check(entry, self.membership(), self.applier.options.server_version)
    }

    /// Returns whether an entry is applied in part. The next call of [`Machine::apply`] then has to be for the same one.
    pub fn has_unfinished(&self) -> bool {
        self.applier.has_unfinished()
    }

    /// Returns what may be done before other work gets its turn.
    pub fn new_slice(&self) -> Slice {
        Slice::new(self.applier.options.slice_keys)
    }

    /// Applies the entry at `at`, as far as `slice` allows. One that was applied before has no effect and an empty outcome.
    /// After a fault the machine is unusable.
    pub fn apply(
        &mut self,
        at: LogPosition,
        data: &Bytes,
        slice: &mut Slice,
    ) -> Result<Progress, Fault> {
        slice.take(1);
        if self.has_unfinished() {
            return self.applier.resume(slice);
        }
        let request = command::decode_committed(data)
            .map_err(|reason| Fault::Entry { index: at.index, reason })?;
        if !self.applier.is_next(at.index)? {
            let entry = self.applier.without_effect(request.id, Ok(Reply::Empty));
            return Ok(Progress::Applied(entry));
        }
        if let Some(label) = self.label.as_mut().filter(|_| !data.is_empty()) {
            if std::mem::take(&mut label.awaits_first_request) {
                label.history.first_request = EntrySum::of(at, data).sum;
            }
            self.last_request = Some((at, data.clone()));
        }
        let author = self.is_auth_enabled().then(|| command::author(data));
        self.applier.apply(at, request, author.as_ref(), slice)
    }

    /// Checks a conf change entry, before consensus gets it.
    pub fn check_conf_change(
        &mut self,
        index: u64,
        change: &raftpb::ConfChange,
    ) -> Result<Verdict, Fault> {
        self.applier.check_conf_change(index, change, self.label.map(|label| label.member))
    }

    /// Applies a conf change entry with the result of [`Machine::check_conf_change`]. `conf_state` is the consensus group
    /// after it.
    pub fn apply_conf_change(
        &mut self,
        at: LogPosition,
        request_id: u64,
        verdict: Verdict,
        conf_state: &ConfState,
    ) -> Result<AppliedEntry, Fault> {
        self.applier.apply_conf_change(at, request_id, verdict, conf_state)
    }

    /// Sets whether requests are checked against the quota, as they are at first. That changes only their answers.
    pub fn enforce_quota(&mut self, is_enforced: bool) {
        let bytes = if is_enforced { self.applier.options.quota_bytes } else { -1 };
        self.applier.quota = crate::quota::Quota::new(bytes);
    }

    /// Returns whether a request has exceeded this member's quota since the last call. The member then proposes a NOSPACE
    /// alarm for itself.
    pub fn needs_nospace_alarm(&mut self) -> bool {
        std::mem::take(&mut self.applier.exceeds_quota)
    }

    /// Returns whether the write-behind tail is full. The caller then begins no entry until a commit is done. An unfinished one
    /// goes on: its changes can leave the tail only afterwards.
    pub fn tail_is_full(&self) -> bool {
        // It has room for the commit in progress and the next one.
        self.tail_bytes() >= self.applier.options.tail_bytes_max.max(2 * self.commit_bytes_min())
    }

    /// Returns the size of the write-behind tail, and of the users and roles that wait with it.
    pub fn tail_bytes(&self) -> usize {
        let auth = usize::try_from(self.applier.pending_auth_bytes).expect("they are in memory");
        self.shared().state.read().tail.bytes() + auth
    }

    /// Returns the number of records in the write-behind tail.
    pub fn tail_records(&self) -> usize {
        self.shared().state.read().tail.len()
    }

    /// Returns the size of the tail below which a commit is inefficient.
    pub fn commit_bytes_min(&self) -> usize {
        let Options { tail_bytes_max, tail_growth_max, .. } = self.applier.options;
        let half = tail_bytes_max.saturating_mul(tail_growth_max) / 2;
        usize::try_from(self.commit_bytes_min).map_or(half, |bytes| bytes.min(half))
    }

    /// Returns whether there are applied changes for which no commit was taken.
    pub fn has_commit(&self) -> bool {
        self.committed != self.applied() || !self.applier.pending.is_empty()
    }

    /// Returns whether a reader waits for the next commit.
    pub fn is_commit_awaited(&self) -> bool {
        self.shared().is_commit_awaited.load(Ordering::Relaxed)
    }

    /// Returns whether the next commit has heartbeats of Kubernetes, and nothing else but a few
    /// leases.
    pub fn has_only_heartbeats(&self) -> bool {
        let pending = &self.applier.pending;
        if pending.len() > WAITING_LEASES_MAX
            || pending.iter().any(|(table, _)| *table != schema::LEASE)
        {
            return false;
        }
        let state = self.shared().state.read();
        let mut has_heartbeat = false;
        for slot in state.tail.iter_from(Revision::new(self.committed_revision + 1, 0)) {
            let record = slot.whole().and_then(|change| KeyValue::decode(&change.record));
            if !record.is_some_and(|it| is_heartbeat(&it)) {
                return false;
            }
            has_heartbeat = true;
        }
        has_heartbeat
    }

    /// Takes a commit of everything that was applied wholly; `None` while another one is being done, or if nothing has changed. The caller
    /// decides when: periodically, when the tail has grown, and at once when something waits for durability.
    pub fn take_commit(&mut self) -> Option<BackendJob> {
        if self.is_committing || !self.has_commit() {
            return None;
        }
        self.is_committing = true;
        self.shared().is_commit_awaited.store(false, Ordering::Relaxed);
        let applied = self.applied();
        let previous_index = std::mem::replace(&mut self.committed, applied).index;
        assert!(previous_index <= applied.index, "a commit never lowers the applied index");
        self.save_usage(UNSAVED_REVISIONS_MAX);
        let mut ops = std::mem::take(&mut self.applier.pending);
        self.applier.pending_auth_bytes = 0;
        let meta = |key, value| (schema::META, Op::Put(Bytes::from_static(key), value));
        gofail::reach("commitBeforePreCommitHook");
        ops.push(meta(schema::CONSISTENT_INDEX, schema::number_value(applied.index)));
        if applied.term > 0 {
            ops.push(meta(schema::TERM, schema::number_value(applied.term)));
        }
        ops.push(meta(schema::CONF_STATE, schema::conf_state_value(self.conf_state())));
        gofail::reach("commitAfterPreCommitHook");
        if let Some((label, (at, data))) = self.label.as_mut().zip(self.last_request.take()) {
            label.last_request = Some(EntrySum::of(at, &data));
            ops.push(label_op(label));
        }
        let shared = Arc::clone(self.shared());
        let last = shared.current();
        let first = std::mem::replace(&mut self.committed_revision, last) + 1;
        assert!(first <= last + 1, "a commit never lowers the revision");
        let revisions = first..=last;
        let slices = shared.state.read().tail.len() / self.applier.options.slice_keys.max(1);
        let records = if self.applier.store.last_long >= first {
            Records::Long
        } else if slices < COMMIT_SLICES_MAX {
            Records::Copied(commit::copy_changes(&shared, &revisions))
        } else {
            Records::Many
        };
        let op_revisions = std::mem::take(&mut self.applier.pending_revisions);
        let content = Committed {
            previous_index,
            index: applied.index,
            revision: last,
            ops,
            op_revisions,
            stored: None,
        };
        Some(BackendJob::Commit(Commit {
            shared,
            checkpoint: Arc::clone(&self.applier.checkpoint),
            content,
            revisions,
            records,
            applied,
        }))
    }

    fn save_usage(&mut self, revisions_min: i64) {
        if !self.has_unfinished() && self.applier.compactions.is_idle() {
            let shared = &self.applier.store.shared;
            self.applier.pending.extend(recount::save(
                shared,
                &mut self.saved_usage,
                revisions_min,
            ));
        }
    }

    /// Takes the next step of the scan for the usage of prefixes; `None` if no record waits for
    /// one, and while another step is being done.
    pub fn take_count_step(&mut self) -> Option<BackendJob> {
        if self.is_counting || self.shared().rules_version() == 0 {
            return None;
        }
        let committed = self.committed_revision;
        self.shared().state.read().ledger.scan_start().filter(|start| start.main <= committed)?;
        self.is_counting = true;
        let (shared, batch) = (Arc::clone(self.shared()), self.applier.options.compaction_batch);
        Some(BackendJob::CountStep(CountStep { shared, committed, batch: batch.max(1) }))
    }

    /// Gives up compacted history that no [`crate::Pin`] needs, or that has been kept for too long
    /// at the time `now`. Later steps of compactions free it.
    pub fn release_history(&self, now: Duration) {
        let shared = self.shared();
        if shared.retention.oldest() < shared.compacted() {
            shared.retention.release(now);
        }
    }

    /// Takes the next step of a compaction; `None` if there is none, while another step is being done, and while its entry is
    /// not durable. The caller leaves time between steps for other work.
    pub fn take_compact_step(&mut self) -> Option<BackendJob> {
        let shared = Arc::clone(self.shared());
        let compaction = Box::new(self.applier.compactions.take(&shared)?);
        let batch_max = self.applier.options.compaction_batch.max(1);
        let checkpoint = Arc::clone(&self.applier.checkpoint);
        Some(BackendJob::CompactStep(CompactStep { shared, checkpoint, compaction, batch_max }))
    }

    /// Takes a checkpoint of the key index if a start would take long without it. At a time that `is_convenient`, a
    /// smaller gain is enough.
    pub fn take_checkpoint(&mut self, is_convenient: bool) -> Option<BackendJob> {
        let Options { journal_changes_min, convenient_changes_min, .. } = self.applier.options;
        let backlog_max = if is_convenient {
            (self.records / JOURNAL_PART_MIN).max(convenient_changes_min)
        } else {
            (self.records / JOURNAL_PART_MAX).max(journal_changes_min)
        };
        let is_worth_it = self.applier.checkpoint.backlog() > backlog_max
            || is_convenient && self.checkpointed_compaction != self.finished_compaction();
        if is_worth_it { self.save_index() } else { None }
    }

    fn save_index(&mut self) -> Option<BackendJob> {
        // The new file could not be used before the end of that entry.
        if self.has_unfinished() {
            return None;
        }
        self.checkpointed_compaction = self.finished_compaction();
        self.applier.checkpoint.clear_backlog();
        let (shared, checkpoint) =
            (Arc::clone(self.shared()), Arc::clone(&self.applier.checkpoint));
        Some(BackendJob::Checkpoint(NewBase { shared, checkpoint }))
    }

    /// Fails if a read has met a damaged page. The backend then refuses all work, so the member has to stop.
    pub fn check_backend(&self) -> Result<(), Fault> {
        self.shared().backend.damage().map_or(Ok(()), |fault| Err(fault.into()))
    }

    /// Takes the next step of a scrub, or the first of a new one.
    pub fn take_scrub_step(&self) -> BackendJob {
        BackendJob::ScrubStep(self.shared().backend.clone())
    }

    /// Drops some records from the cache that were written some time ago and not read since.
    pub fn forget_written(&self) {
        self.shared().cache.forget_written(FORGOTTEN_AT_ONCE);
    }

    /// Takes the last jobs. They make everything applied durable, and save what the next start would otherwise compute from
    /// all records.
    pub fn finish(&mut self) -> Vec<BackendJob> {
        // Jobs are done in order, so this commit need not wait for the current one.
        self.is_committing = false;
        self.save_usage(1);
        let commit = self.take_commit();
        let finish = BackendJob::Finish(self.shared().backend.clone());
        commit.into_iter().chain(self.save_index()).chain([finish]).collect()
    }

    /// Takes the next step of a defragmentation, or the first of a new one. Commits and steps of a compaction are possible
    /// between the steps.
    pub fn take_defragment_step(&self) -> BackendJob {
        BackendJob::DefragmentStep(self.shared().backend.clone())
    }

    /// Returns the revision up to which compactions are finished, or −1. A caller of a physical compaction waits for it.
    pub fn finished_compaction(&self) -> i64 {
        self.applier.compactions.finished()
    }

    /// Takes the result of a job, and returns the state of a defragmentation or scrub if it was a step of one. After a fault the
    /// member has to stop: applied changes may not be durable, or a restart may not find them.
    pub fn backend_done(&mut self, done: BackendDone) -> Result<Option<Stepped>, Fault> {
        match done.0 {
            Done::Commit { shared, applied, result } => {
                let records = result?;
                if self.is_current(&shared) {
                    self.commit_done(applied, records);
                }
            }
            Done::CompactStep { shared, compaction, result } => {
                let step = result?;
                if self.is_current(&shared) {
                    self.compact_step_done(*compaction, step);
                }
            }
            Done::CountStep { shared, result } => {
                result?;
                self.is_counting &= !self.is_current(&shared);
            }
            Done::Saved => {}
            Done::ScrubStep(backend, result) => {
                let is_current = self.shared().backend.is(&backend);
                return Ok(is_current.then(|| Stepped::Scrub(self.scrub_step_done(&result))));
            }
            Done::InstallFile(result) => {
                result?;
                tracing::info!("installed the database of a snapshot");
            }
            Done::RemoveFile(result) => {
                if let Err(fault) = result {
                    // The next start removes it.
                    tracing::warn!(%fault, "could not remove the database of a snapshot");
                }
            }
            Done::DefragmentStep(backend, result) => {
                return Ok(self
                    .defragment_step_done(&backend, result)?
                    .map(Stepped::Defragmentation));
            }
        }
        Ok(None)
    }

    pub(crate) fn shared(&self) -> &Arc<SharedStore> {
        &self.applier.store.shared
    }

    /// Returns whether a job was for this state, and not for one that it has replaced.
    fn is_current(&self, shared: &Arc<SharedStore>) -> bool {
        Arc::ptr_eq(shared, self.shared())
    }

    fn commit_done(&mut self, applied: LogPosition, records: usize) {
        self.is_committing = false;
        self.records = self.shared().backend.usage(schema::KEY).records;
        self.commit_bytes_min = self.shared().backend.commit_bytes_min();
        let shared = self.shared();
        shared.count_beside_keys();
        shared.counters.commit(records as u64);
        shared.set_durable_index(applied.index);
        commit::drop_changes(shared, self.committed_revision);
    }

    fn compact_step_done(&mut self, compaction: Compaction, step: Step) {
        let is_last = step.is_last;
        let shared = self.shared();
        shared.counters.compaction_step(step.removed, is_last);
        shared.sub_live_bytes(step.removed_bytes);
        if is_last {
            tracing::info!(
                "compact-revision" = compaction.revision,
                "finished scheduled compaction"
            );
            shared.set_finished_compaction(compaction.revision);
        }
        self.applier.compactions.step_done(compaction, is_last);
    }

    fn scrub_step_done(&self, result: &Result<bool, storage::Fault>) -> Scrub {
        let state = match result {
            Ok(false) => return Scrub::Continues,
            Ok(true) => {
                tracing::info!("scrubbed the database; all pages are intact");
                Scrub::Ended
            }
            Err(fault @ storage::Fault::Damaged { .. }) => {
                tracing::error!(error = %fault, "the scrub found damage");
                Scrub::Damaged(fault.clone())
            }
            // Such an error may pass.
            Err(fault) => {
                tracing::error!(error = %fault, "the scrub could not read the database; check the disk");
                Scrub::Ended
            }
        };
        self.shared().counters.scrub(result.is_ok());
        state
    }

    fn defragment_step_done(
        &self,
        backend: &Backend,
        result: Result<bool, DefragmentFault>,
    ) -> Result<Option<Defragmentation>, Fault> {
        let state = match result {
            Err(DefragmentFault::Unknown(fault)) => return Err(fault.into()),
            Err(DefragmentFault::Abandoned(fault)) => Defragmentation::Abandoned(fault),
            Ok(true) => Defragmentation::Done,
            Ok(false) => Defragmentation::Continues,
        };
        Ok(self.shared().backend.is(backend).then_some(state))
    }

    /// Takes the events of everything applied since the last call; `None` if there are none.
    pub fn take_events(&mut self) -> Option<Arc<EventBatch>> {
        self.applier.store.take_events().map(Arc::new)
    }
}

fn label_op(label: &Label) -> (TableId, Op) {
    (schema::LABEL, Op::Put(schema::LABEL_KEY.into(), label.encode()))
}
