//! Applies log entries: the state that they change, and what each command does.
//!
//! Each command passes the same checks, outermost first: a CORRUPT alarm refuses nearly everything, a NOSPACE alarm
//! everything that takes space, and authentication what the entry's author may not do. A request that exceeds this
//! member's quota takes effect, because it does on the other members, but is answered with "no space".
//!
//! A command whose work depends on how much the store holds is carried out in slices: a deletion or comparison of a range, the
//! revocation of a lease, puts that keep their values. All others are bounded by the size of their entry.

mod commands;
mod membership;
mod txn;

use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use proto::raftpb;
use storage::LogPosition;
use storage::backend::{Op, TableId};

use crate::auth::Auth;
use crate::checkpoint::Checkpoint;
use crate::command::{Author, Command, Request};
use crate::fault::{EntryFault, Fault};
use crate::lease::Lessor;
use crate::membership::{Member, Membership, Verdict};
use crate::mvcc::compact::Compactions;
use crate::mvcc::store::Store;
use crate::options::Options;
use crate::outcome::{KeyChanges, Outcome, Refusal, Reply};
use crate::quota::{self, Quota};
use crate::request_kind::RequestKind;
use crate::schema::ConfState;
use crate::slice::Slice;
use commands::Revocation;
use txn::{RangeDeletion, TxnExecution};

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The request id, by which the proposer finds the waiting caller; 0 for an entry without effect.
    pub request_id: u64,
    /// The kind of the request; [`RequestKind::NoOp`] for a conf change, and for an entry that was applied before.
    pub kind: RequestKind,
    /// The result.
    pub outcome: Outcome,
    /// Whether a snapshot must be taken: the cluster version went down, and older members cannot read earlier entries.
    pub forces_snapshot: bool,
}

/// How far an entry was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Wholly.
    Applied(AppliedEntry),
    /// In part. Readers do not see its changes yet, and commits do not contain them.
    Unfinished,
}

/// `header.revision` and the result.
type Executed = (i64, Result<Reply, Refusal>);

/// How far a command was carried out.
#[derive(Debug)]
enum Step {
    Done(Executed),
    /// The slice is over.
    Unfinished(Work),
}

/// What is left to do of a command.
#[derive(Debug)]
pub(crate) enum Work {
    DeleteRange(Box<RangeDeletion>),
    Txn(Box<TxnExecution>),
    LeaseRevoke(Box<Revocation>),
}

/// An entry that is being applied, without its command.
#[derive(Debug)]
pub(crate) struct EntryHeader {
    at: LogPosition,
    request_id: u64,
    kind: RequestKind,
    exceeds_quota: bool,
    forces_snapshot: bool,
}

/// The replicated state, changed by log entries only, and what applying them needs.
#[derive(Debug)]
pub(crate) struct Applier {
    pub(crate) options: Options,
    pub(crate) quota: Quota,
    pub(crate) store: Store,
    pub(crate) lessor: Lessor,
    pub(crate) auth: Arc<Auth>,
    pub(crate) membership: Membership,
    /// The learners that only this member's own limit has refused, the newest first. They are not stored.
    pub(crate) uncertain_learners: Vec<Member>,
    pub(crate) conf_state: ConfState,
    pub(crate) compactions: Compactions,
    pub(crate) checkpoint: Arc<Checkpoint>,
    /// The last entry that was applied wholly.
    pub(crate) applied: LogPosition,
    /// The next entry, if it was begun.
    pub(crate) unfinished: Option<(EntryHeader, Work)>,
    /// Changes of the small buckets since the last commit was taken.
    pub(crate) pending: Vec<(TableId, Op)>,
    /// The size of the users and roles in `pending`. Each grant adds its whole role.
    pub(crate) pending_auth_bytes: u64,
    /// For the first of `pending`: the revision after the entry that made it.
    pub(crate) pending_revisions: Vec<i64>,
    /// Whether a request has exceeded this member's quota since the node last asked.
    pub(crate) exceeds_quota: bool,
}

impl Applier {
    /// Returns whether the entry at `index` is the next one; false if it was applied before.
    pub(crate) fn is_next(&self, index: u64) -> Result<bool, Fault> {
        let applied = self.applied.index;
        if index > applied + 1 {
            return Err(Fault::Entry { index, reason: EntryFault::OutOfOrder { applied } });
        }
        Ok(index == applied + 1)
    }

    /// Returns whether an entry is applied in part.
    pub(crate) fn has_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Applies the next entry as far as `slice` allows. It has an `author` if authentication is enabled.
    pub(crate) fn apply(
        &mut self,
        at: LogPosition,
        request: Request,
        author: Option<&Author>,
        slice: &mut Slice,
    ) -> Result<Progress, Fault> {
        let Request { id: request_id, kind, command } = request;
        let mut header =
            EntryHeader { at, request_id, kind, exceeds_quota: false, forces_snapshot: false };
        let step = match command {
            Command::ClusterVersion { version } => {
                header.forces_snapshot = membership::set_cluster_version(self, at.index, version)?;
                Step::Done(self.unchanged(Ok(Reply::Empty)))
            }
            command => {
                let cost = cost(&command);
                if let Err(refusal) = self.check(&command, cost, author) {
                    Step::Done(self.unchanged(Err(refusal)))
                } else {
                    let live_bytes = self.store.shared.live_bytes();
                    header.exceeds_quota = !self.quota.has_room(live_bytes, cost);
                    self.execute(at.index, command, slice)?
                }
            }
        };
        Ok(self.end_slice(header, step))
    }

    /// Continues the unfinished entry.
    pub(crate) fn resume(&mut self, slice: &mut Slice) -> Result<Progress, Fault> {
        let (header, work) = self.unfinished.take().expect("the caller has looked");
        let step = match work {
            Work::DeleteRange(deletion) => deletion.run(self, slice)?,
            Work::Txn(execution) => execution.run(self, slice)?,
            Work::LeaseRevoke(revocation) => revocation.run(self, slice)?,
        };
        Ok(self.end_slice(header, step))
    }

    fn end_slice(&mut self, header: EntryHeader, step: Step) -> Progress {
        let (revision, mut result) = match step {
            Step::Done(executed) => executed,
            Step::Unfinished(work) => {
                self.unfinished = Some((header, work));
                return Progress::Unfinished;
            }
        };
        let EntryHeader { at, request_id, kind, exceeds_quota, forces_snapshot } = header;
        self.applied = at;
        self.note_revision();
        if exceeds_quota && result.is_ok() {
            self.exceeds_quota = true;
            result = Err(Refusal::NoSpace);
        }
        let changes = std::mem::take(&mut self.store.finished);
        let outcome = Outcome { revision, result, changes };
        Progress::Applied(AppliedEntry { request_id, kind, outcome, forces_snapshot })
    }

    /// Notes the current revision for the new changes of the small buckets.
    fn note_revision(&mut self) {
        self.pending_revisions.resize(self.pending.len(), self.store.shared.current());
    }

    /// Decodes and checks a conf change, before consensus gets it.
    pub(crate) fn check_conf_change(
        &mut self,
        index: u64,
        change: &raftpb::ConfChange,
        own: Option<u64>,
    ) -> Result<Verdict, Fault> {
        if !self.is_next(index)? {
            return Ok(Verdict::AlreadyApplied);
        }
        membership::check(self, index, change, own)
    }

    /// Applies a conf change with the result of [`Self::check_conf_change`].
    pub(crate) fn apply_conf_change(
        &mut self,
        at: LogPosition,
        request_id: u64,
        verdict: Verdict,
        conf_state: &ConfState,
    ) -> Result<AppliedEntry, Fault> {
        if !self.is_next(at.index)? {
            return Ok(self.without_effect(request_id, Ok(Reply::Empty)));
        }
        self.applied = at;
        let result = match verdict {
            Verdict::AlreadyApplied => Ok(Reply::Empty),
            Verdict::Refused(refusal) => Err(refusal),
            Verdict::Accepted(change) => {
                self.conf_state = conf_state.clone();
                membership::change(self, change);
                self.note_revision();
                Ok(Reply::Empty)
            }
        };
        Ok(self.without_effect(request_id, result))
    }

    /// Makes the answer to an entry that changes no key and is no request.
    pub(crate) fn without_effect(
        &self,
        request_id: u64,
        result: Result<Reply, Refusal>,
    ) -> AppliedEntry {
        let (revision, result) = self.unchanged(result);
        let outcome = Outcome { revision, result, changes: KeyChanges::default() };
        AppliedEntry { request_id, kind: RequestKind::NoOp, outcome, forces_snapshot: false }
    }

    /// Refuses a command because of an alarm or its author's rights.
    fn check(
        &mut self,
        command: &Command,
        cost: u64,
        author: Option<&Author>,
    ) -> Result<(), Refusal> {
        if self.has_alarm(AlarmType::Corrupt) && is_refused_when_corrupt(command) {
            return Err(Refusal::Corrupt);
        }
        if self.has_alarm(AlarmType::Nospace) && cost > 0 {
            return Err(Refusal::NoSpace);
        }
        match author {
            Some(author) => Ok(self.auth.check(author, command, &self.lessor)?),
            None => Ok(()),
        }
    }

    fn execute(&mut self, index: u64, command: Command, slice: &mut Slice) -> Result<Step, Fault> {
        let result = match command {
            Command::Put(request) => return txn::put(self, &request, slice).map(Step::Done),
            Command::Txn(request) => return TxnExecution::new(request).run(self, slice),
            Command::DeepTxn(request) => return txn::deep_txn(self, request, slice),
            Command::DeleteRange(request) => return RangeDeletion::new(request).run(self, slice),
            Command::LeaseRevoke { id } => return Revocation::new(id).run(self, slice),
            Command::Range(request) => txn::range(self, &request),
            Command::Compaction { revision } => commands::compact(self, index, revision),
            Command::LeaseGrant { id, ttl } => commands::grant_lease(self, id, ttl),
            Command::LeaseCheckpoint(checkpoints) => {
                commands::checkpoint_leases(self, &checkpoints);
                Ok(Reply::LeaseCheckpoint)
            }
            Command::Alarm(request) => Ok(Reply::Alarm(commands::change_alarm(self, &request))),
            Command::Auth(request) => commands::change_auth(self, index, request),
            Command::Attributes { id, name, client_urls } => {
                membership::set_attributes(self, id, name, client_urls)
            }
            Command::Downgrade { is_enabled, version } => {
                membership::set_downgrade(self, is_enabled, version);
                Ok(Reply::Empty)
            }
            // The cluster version is set without the checks.
            Command::ClusterVersion { .. } | Command::NoOp => Ok(Reply::Empty),
        };
        Ok(Step::Done(self.unchanged(result)))
    }

    /// Makes the result of a command that changes no key.
    fn unchanged(&self, result: Result<Reply, Refusal>) -> Executed {
        (self.store.shared.current(), result)
    }

    fn has_alarm(&self, kind: AlarmType) -> bool {
        self.store.shared.alarms.read().has(kind)
    }
}

fn is_refused_when_corrupt(command: &Command) -> bool {
    match command {
        Command::Range(_)
        | Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::DeepTxn(_)
        | Command::Compaction { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. } => true,
        Command::NoOp
        | Command::ClusterVersion { .. }
        | Command::Attributes { .. }
        | Command::Downgrade { .. }
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::Auth(_) => false,
    }
}

fn cost(command: &Command) -> u64 {
    match command {
        Command::Put(put) => quota::put_cost(put),
        Command::Txn(txn) => quota::txn_cost(txn),
        // An upper bound: it includes levels whose branch is not taken.
        Command::DeepTxn(txn) => txn.levels().map(quota::txn_cost).sum(),
        Command::LeaseGrant { .. } => quota::LEASE_COST,
        Command::NoOp
        | Command::ClusterVersion { .. }
        | Command::Attributes { .. }
        | Command::Downgrade { .. }
        | Command::Range(_)
        | Command::DeleteRange(_)
        | Command::Compaction { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::Auth(_) => 0,
    }
}
