//! How a leader gives up: the choice of its successor, and the transfer.

use std::collections::BTreeMap;

use identity::{LogEnd, LogStatus};
use proto::raftpb;
use raft::StateRole;

use super::step_down::StepDown;
use super::{Consensus, proposal_buffer};

/// How good a leader a voter would be. Earlier fields count more.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Whether its disk is not stalled.
    pub(crate) is_working: bool,
    /// Whether it has nearly all entries, so that a transfer is short.
    pub(crate) has_kept_up: bool,
    pub(crate) is_healthy: bool,
    /// The number of voters that it is in contact with.
    pub(crate) reach: usize,
    pub(crate) priority: u32,
}

impl Consensus {
    /// Returns the best other voter: by its rank, and then by its log.
    pub(crate) fn successor(&self) -> Option<u64> {
        let progress = self.raw.raft.prs();
        let voters = progress.conf().voters().ids();
        let order = |id| {
            let progress = progress.get(id)?;
            Some((self.ranks.get(&id), progress.recent_active, progress.matched, id))
        };
        voters.iter().filter(|&id| id != self.options.id).filter_map(order).max().map(|(.., id)| id)
    }

    /// Returns the last durable index of each voter, which only a leader knows.
    pub(crate) fn matched(&self) -> BTreeMap<u64, u64> {
        let progress = self.raw.raft.prs();
        let is_leader = self.raw.raft.state == StateRole::Leader;
        let voters =
            progress.iter().filter(|(id, _)| is_leader && progress.conf().voters().contains(**id));
        voters.map(|(id, progress)| (*id, progress.matched)).collect()
    }

    /// The same for one member, which may be a learner.
    pub(crate) fn matched_by(&self, id: u64) -> Option<u64> {
        self.raw.raft.prs().get(id).map(|progress| progress.matched)
    }

    /// Returns the term, the end of the log, and what a leader knows of the other logs.
    pub(crate) fn log_status(&self) -> LogStatus {
        let raft = &self.raw.raft;
        let followers = raft.prs().iter().filter(|_| raft.state == StateRole::Leader);
        LogStatus {
            term: raft.term,
            end: LogEnd { term: raft.raft_log.last_term(), index: self.last() },
            acknowledged: followers.map(|(id, progress)| (*id, progress.matched)).collect(),
        }
    }

    /// Returns the lowest such index among the `chosen` followers that the log can still serve.
    pub(crate) fn lowest_match(&self, chosen: impl Fn(u64) -> bool) -> Option<u64> {
        let (raft, start) = (&self.raw.raft, self.raw.store().start().index);
        let followers =
            raft.prs().iter().filter(|(id, _)| raft.state == StateRole::Leader && chosen(**id));
        followers.map(|(_, progress)| progress.matched).filter(|matched| *matched >= start).min()
    }

    /// Transfers leadership to the best voter, if there is another one.
    pub(crate) fn transfer_leadership(&mut self) {
        if let Some(id) = self.successor() {
            self.raw.transfer_leader(id);
        }
        self.set_election_timeout();
    }

    /// Transfers leadership to the voter `to`.
    pub(crate) fn transfer_to(&mut self, to: u64) {
        self.raw.transfer_leader(to);
        self.set_election_timeout();
    }

    /// Returns whether a transfer is in progress. Raft abandons it after an election timeout.
    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Transfers leadership, once in a term, if this member is the leader and one of `entries` removes it. Otherwise
    /// there would be no leader from the moment when the removal is applied. Returns whether a transfer is in
    /// progress.
    pub(super) fn transfer_before_removal(&mut self, entries: &[raftpb::Entry]) -> bool {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader
            || self.term.has_transferred
            || !proposal_buffer::removes(entries, self.options.id)
        {
            return false;
        }
        if raft.lead_transferee.is_some() {
            return true;
        }
        self.term.has_transferred = true;
        let Some(successor) = self.successor() else { return false };
        tracing::info!(
            to = format!("{successor:x}"),
            "transferring leadership, because this member is to be removed"
        );
        self.transfer_to(successor);
        true
    }

    /// Makes this leader a follower in its own term, and asks the voters to campaign.
    pub(crate) fn step_down(&mut self) {
        self.step_down = Some(StepDown::begin(&mut self.raw.raft));
        self.announce_step_down();
        self.set_election_timeout();
    }

    /// Returns whether this member has stepped down, and has no successor yet.
    pub(crate) fn is_stepping_down(&self) -> bool {
        self.step_down.is_some()
    }

    pub(super) fn announce_step_down(&mut self) {
        let raft = &mut self.raw.raft;
        self.step_down.take_if(|step_down| !step_down.announce(raft));
    }
}
