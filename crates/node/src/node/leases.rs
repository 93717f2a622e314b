//! What the leader does for leases: renewals, checkpoints and expiry.

use std::collections::BTreeSet;
use std::time::Duration;

use machine::{EmptyRevocation, UsedLeases};

use super::Node;
use crate::consensus::Payload;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::internal::encode;
use crate::requests::leases::{LeaseContext, LeaseRequests};
use crate::requests::proposals::{Purpose, Queue};
use crate::{Effects, LeaseRequest};

/// The number of expired leases that are revoked in one turn; the lessor has bounds of its own.
const EXPIRED_MAX: usize = 500;

impl Node {
    /// Delays answers for leases until a majority has confirmed that this member is the leader, if
    /// so much time has `passed` since the last tick that another leader may have been elected.
    pub(super) fn confirm_leadership(&mut self, passed: Duration) {
        let status = self.consensus.status();
        if passed > self.config.raft.pause_max() && status.is_leader() && !status.is_lone {
            tracing::warn!(
                passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX),
                "this member was paused; it answers for leases after a majority has confirmed that \
                 it is the leader"
            );
            self.requests.reads.confirm_leader(self.clock.now());
        }
    }

    /// Revokes expired leases, by the applied state. Log entries that are not applied yet may have
    /// ended such a lease and granted another one with its id, which must stay. So nothing may come
    /// between the look at the log and the proposal: raft is given the revocations at once, or not
    /// at all.
    pub(super) fn revoke_expired(&mut self) {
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

    /// Takes the effect from each [`EmptyRevocation`] whose lease has a key, or may get one from an
    /// earlier entry. Raft has to be given `queue` at once. A later put fails for lack of its
    /// lease.
    pub(super) fn check_empty_revocations(&self, queue: &mut Queue, is_leader: bool) {
        if queue.iter().all(|(_, content)| EmptyRevocation::of(content.data()).is_none()) {
            return;
        }
        // A follower does not know which entries the leader will put first.
        let unapplied = self.consensus.unapplied().filter(|_| is_leader);
        let mut used = UsedLeases::default();
        for data in unapplied.iter().flatten() {
            used.add(data);
        }
        for (_, content) in queue {
            let Payload::Request(data) = content else { continue };
            let Some(revocation) = EmptyRevocation::of(data) else {
                used.add(data);
                continue;
            };
            let has_keys = self.machine.lessor().keys(revocation.lease).next().is_some();
            if unapplied.is_none() || has_keys || used.may_contain(revocation.lease) {
                *data = revocation.without_effect();
            }
        }
    }

    /// Resets the remaining time of leases in the replicated state, so that a new leader does not
    /// restore it after their renewal.
    pub(super) fn clear_checkpoints(&mut self, leases: &[i64]) {
        self.propose_checkpoints(leases.iter().map(|&lease| (lease, 0)).collect());
    }

    pub(super) fn propose_checkpoints(&mut self, checkpoints: Vec<(i64, i64)>) {
        if !checkpoints.is_empty() {
            self.propose_internal(Purpose::LeaseCheckpoint, encode::lease_checkpoint(checkpoints));
        }
    }

    pub(super) fn admit_lease_requests(
        &mut self,
        requests: Vec<LeaseRequest>,
        effects: &mut Effects,
    ) {
        let completions = &mut effects.completions;
        let clear =
            self.with_leases(|waiting, context| waiting.admit(requests, context, completions));
        self.clear_checkpoints(&clear);
    }

    pub(super) fn with_leases<T>(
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
}
