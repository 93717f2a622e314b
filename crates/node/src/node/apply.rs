//! Applies committed entries, and answers those who wait for them.

use std::time::Duration;

use bytes::Bytes;
use machine::membership::{MembershipChange, Verdict};
use machine::schema::ConfState;
use machine::{Outcome, Progress, Reply, Slice};
use prost::Message as _;
use proto::etcdserverpb::AlarmType;
use proto::raftpb;
use storage::LogPosition;

use super::{Node, milestones};
use crate::consensus::{Committed, Payload};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::internal::encode;
use crate::requests::proposals::{Purpose, Waiter};
use crate::{Answer, Completion, Effects, Stop};

/// The time for which a removed member continues, so that others learn that its removal is
/// committed.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

impl Node {
    /// Returns whether the write-behind tail has room for another entry.
    pub(super) fn may_apply(&self) -> bool {
        // Entries that are committed during the installation of a snapshot are part of it.
        !self.snapshots.install.is_in_progress()
            && (self.machine.has_unfinished() || !self.machine.tail_is_full())
    }

    /// Applies committed entries until the slice is over; returns whether any was finished.
    pub(super) fn apply(
        &mut self,
        slice: &mut Slice,
        effects: &mut Effects,
    ) -> Result<bool, machine::Fault> {
        let mut has_applied = false;
        while !slice.is_over()
            && self.may_apply()
            && let Some(entry) = self.apply_queue.pop_front()
        {
            let Committed { index, term, ref payload } = entry;
            let at = LogPosition { index, term };
            let is_long = self.machine.has_unfinished();
            if let Some(observer) = &mut self.apply_queue.observer
                && !is_long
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
            assert!(!self.machine.has_unfinished(), "raft learns only of whole entries");
            assert!(self.applied() >= index, "the machine has the entry that raft learns of");
            self.consensus.applied_to(index);
            has_applied = true;
            if is_long {
                // Lists of leases are made between entries. Under a stream of long entries, no turn
                // would end there.
                *slice = Slice::new(0);
            }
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
            // The attributes of a learner that this member had refused show that the others have
            // added it.
            self.consensus.add_learners(&self.machine.conf_state().learners);
        }
        if let Some(observer) = &mut self.apply_queue.observer {
            observer.applied(applied.kind, data, &applied.outcome);
        }
        self.snapshots.trigger.add(data.len());
        if data.is_empty() {
            // Raft also replaces a membership change by an empty entry while another one is
            // pending. That entry does not start a term, so it must not renew leases.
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

    /// Handles the first applied entry of `term`: its leader has applied all entries of earlier
    /// terms.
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
        assert!(!self.machine.has_unfinished(), "a long entry ends before the next begins");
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
                    // The logins before this entry may be so old that their tokens have expired at
                    // the other members.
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

    pub(super) fn abort(&mut self, requests: Vec<u64>, effects: &mut Effects) {
        let internal = self.requests.abort(requests, effects);
        self.internal.timed_out(internal);
    }
}
