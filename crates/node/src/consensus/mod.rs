//! Consensus: the only module that uses raft-rs.
//!
//! [`Consensus`] turns messages, ticks and proposals into [`Output`]: what to persist, what to send, what to apply.
//! It guarantees:
//!
//! * Everything is persisted in the order in which it is returned, and a message that promises durability is returned
//!   only after [`Consensus::persisted`] has confirmed what it promises. A leader's entries are sent to its followers
//!   while its own disk still writes them.
//! * A membership change keeps etcd's encoding; raft-rs sees a translation ([`convert`]).
//! * Each read-index request has a context that was never used before. With a repeated context, a former leader could
//!   confirm a read with the answers of an old round.
//! * Each message of a peer is checked by [`validate`] before it reaches raft-rs.
//! * Equal inputs give equal outputs: the election timeout is derived from a seed.

mod commit_index;
mod convert;
mod degradation;
mod election_timeout;
mod join;
mod lease_timing;
mod log;
mod logger;
mod proposal_buffer;
mod read_contexts;
mod removal;
mod shortcuts;
mod step_down;
#[cfg(test)]
mod tests;
mod transfer;
mod validate;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use proto::raftpb;
use raft::eraftpb::{self, EntryType};
use raft::{GetEntriesContext, RawNode, StateRole};
use storage::LogPosition;

use self::commit_index::SentCommits;
pub(crate) use self::convert::InvalidMessage;
pub(crate) use self::degradation::{Campaigns, Degradation, Heartbeats};
use self::lease_timing::Stamps;
pub(crate) use self::log::FETCH_BYTES;
use self::log::Log;
use self::proposal_buffer::ProposalBuffer;
use self::read_contexts::ReadContexts;
use self::step_down::StepDown;
pub(crate) use self::transfer::Rank;
use crate::Failure;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// The size of entries in one message, as in etcd.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// The number of unanswered messages with entries per follower, as in etcd.
const APPENDS_IN_FLIGHT_MAX: usize = 512;

/// The size of the log in memory while no follower needs more. A new leader sends its first entries from there.
const REPLICATED_BYTES_MAX: usize = 2 << 20;

/// Ticks between heartbeats.
const HEARTBEAT_TICKS: usize = 1;

/// The settings of raft on this member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// This member's id.
    pub(crate) id: u64,
    /// The minimum number of ticks without a leader before an election; the maximum is twice as high.
    pub(crate) election_ticks: usize,
    /// Whether to ask for pre-votes before raising the term.
    pub(crate) pre_vote: bool,
    /// What election timeouts are derived from.
    pub(crate) seed: u64,
}

/// The durable state that raft starts from; empty for a new member that joins a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveredLog {
    /// The last durable term, vote and commit index.
    pub(crate) hard_state: raftpb::HardState,
    /// The configuration at `applied`.
    pub(crate) conf_state: raftpb::ConfState,
    /// The position before the first of `entries`.
    pub(crate) start: LogPosition,
    /// The durable entries after `start`.
    pub(crate) entries: Vec<raftpb::Entry>,
    /// How many of the first entries are applied and have no data, which stays in the WAL.
    pub(crate) emptied: usize,
    /// The applied index.
    pub(crate) applied: u64,
}

/// The raft state machine of one member.
pub(crate) struct Consensus {
    raw: RawNode<Log>,
    options: Options,
    term: TermState,
    /// What was returned for persisting and is not confirmed, in order.
    persisting: VecDeque<Persisting>,
    /// The last term and vote that were returned for persisting.
    voted: (u64, u64),
    /// A hard state whose commit index is not durable. It need not be, and is written with the next job.
    lazy_commit: Option<raftpb::HardState>,
    read_contexts: ReadContexts,
    /// Set when this member has stepped down as the leader, until it has a successor.
    step_down: Option<StepDown>,
    buffer: ProposalBuffer,
    /// The highest term that messages may raise the term to before the next tick.
    term_max: u64,
    /// The last pre-vote request that was ignored because there was a leader.
    ignored_vote: Option<raftpb::Message>,
    /// The reachable voters, on a leader. Raft does not know them, since it resets their activity at each check of the quorum.
    pub(crate) ranks: BTreeMap<u64, Rank>,
    pub(crate) degradation: Degradation,
    commits: SentCommits,
    stamps: Stamps,
    /// If set, this member does not campaign, and votes for no other member than that one.
    only_candidate: Option<u64>,
}

/// Ticks in which a leader applies what its followers have applied.
const SETTLED_TICKS: u32 = 2;

/// State that a new term resets.
#[derive(Debug, Default)]
struct TermState {
    term: u64,
    /// The number of elections that have timed out.
    attempts: u64,
    /// Whether this member has started to transfer its leadership because it is to be removed.
    has_transferred: bool,
    /// Whether this member has let an election timeout pass since it last had a leader.
    has_skipped: bool,
    /// Ticks since this member has applied an entry of the term.
    settled_ticks: u32,
}

/// One of raft's `Ready`s that waits for the disk.
#[derive(Debug)]
struct Persisting {
    job: u64,
    number: u64,
    first: u64,
    last: u64,
    /// Whether it contains a snapshot that replaces the log.
    is_restoring: bool,
    /// Whether all messages wait for it, even those that do not promise its durability.
    keeps_all: bool,
    messages: Vec<raftpb::Message>,
}

/// What [`Consensus::advance`] asks for, each list in order.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// To be made durable.
    pub(crate) persist: Option<Persist>,
    /// To be sent now.
    pub(crate) messages: Vec<raftpb::Message>,
    /// To be applied now.
    pub(crate) committed: Vec<Committed>,
    /// Contexts of [`Consensus::read_index`], with the index that has to be applied before the read.
    pub(crate) reads: Vec<(u64, u64)>,
    /// The position of a snapshot that was accepted and replaces the log.
    pub(crate) restored: Option<LogPosition>,
}

/// What has to be made durable.
#[derive(Debug, Default)]
pub(crate) struct Persist {
    /// Entries, which replace those at their indexes and after.
    pub(crate) entries: Vec<raftpb::Entry>,
    /// Term, vote and commit index, if one has changed.
    pub(crate) hard_state: Option<raftpb::HardState>,
}

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) payload: Payload,
}

/// The content of a proposal and of a committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A request; empty in the first entry of a term.
    Request(Bytes),
    /// An encoded `raftpb.ConfChange`.
    ConfChange(Bytes),
}

impl Payload {
    pub(crate) fn data(&self) -> &Bytes {
        match self {
            Self::Request(data) | Self::ConfChange(data) => data,
        }
    }
}

/// The raft status of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) term: u64,
    /// The leader's id, or 0.
    pub(crate) leader: u64,
    pub(crate) role: Role,
    pub(crate) commit: u64,
    /// Whether this member is the only voter.
    pub(crate) is_lone: bool,
    /// Whether an entry of the current term is committed, which reads have to wait for.
    pub(crate) has_committed_in_term: bool,
}

/// The role of this member in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    /// A voter that is not the leader.
    Follower,
    /// A member without a vote.
    Learner,
}

impl Status {
    /// Returns whether this member is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}

/// Why raft cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The log contains an invalid entry.
    #[error("log entry {index}: {reason}")]
    Entry {
        index: u64,
        #[source]
        reason: InvalidMessage,
    },
    /// A membership change is impossible.
    #[error("configuration change cannot be applied: {0}")]
    ConfChange(String),
    /// The parts of the durable state contradict each other.
    #[error("{0}")]
    Inconsistent(String),
}

/// A proposal was not accepted: there is no leader, or a transfer is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dropped;

impl Consensus {
    /// Starts from the durable state.
    pub(crate) fn new(options: Options, recovered: RecoveredLog) -> Result<Self, Error> {
        let RecoveredLog { mut hard_state, conf_state, start, entries, emptied, applied } =
            recovered;
        let last = start.index + entries.len() as u64;
        if applied < start.index || applied > last {
            return Err(Error::Inconsistent(format!(
                "applied index {applied} is outside of the log ({}..={last})",
                start.index
            )));
        }
        // The commit index is written late, but applied entries were committed.
        hard_state.commit = hard_state.commit.max(applied);
        if hard_state.term > validate::TERM_START_MAX {
            return Err(Error::Inconsistent(format!(
                "term {} leaves too few for elections; --force-new-cluster goes back to the term of the last entry",
                hard_state.term
            )));
        }
        if hard_state.commit > last {
            return Err(Error::Inconsistent(format!(
                "commit index {} is beyond the end of the log, {last}",
                hard_state.commit
            )));
        }
        let mut log = Log::new(
            start,
            convert::hard_state_in(hard_state),
            convert::conf_state_in(&conf_state),
        );
        log.recover(entries, emptied)?;
        let raw = RawNode::new(&config(options, applied), log, &logger::logger())
            .map_err(|error| Error::Inconsistent(error.to_string()))?;
        let mut consensus = Self {
            raw,
            options,
            term: TermState::default(),
            persisting: VecDeque::new(),
            voted: (hard_state.term, hard_state.vote),
            lazy_commit: None,
            read_contexts: ReadContexts::default(),
            step_down: None,
            buffer: ProposalBuffer::default(),
            term_max: validate::term_max(hard_state.term),
            ignored_vote: None,
            ranks: BTreeMap::new(),
            degradation: Degradation::default(),
            commits: SentCommits::default(),
            stamps: Stamps::default(),
            only_candidate: None,
        };
        consensus.set_election_timeout();
        Ok(consensus)
    }

    /// Advances raft's time by one tick.
    pub(crate) fn tick(&mut self) {
        self.drop_silent_leader();
        self.skip_campaign();
        if self.may_be_elected() && self.raw.tick() && !self.status().is_leader() {
            self.term.attempts += 1;
        }
        self.term_max = validate::term_max(self.raw.raft.term);
        self.announce_step_down();
        // A transfer that fails takes one election timeout.
        let dropped = self.buffer.tick(2 * self.options.election_ticks);
        if dropped > 0 {
            tracing::warn!(dropped, "dropped proposals of peers: there is no leader");
        }
        self.set_election_timeout();
        self.term.settled_ticks += u32::from(self.raw.raft.apply_to_current_term());
    }

    /// Counts `ticks` towards the election timeout; used at start, when this member has not heard from a leader yet.
    pub(crate) fn hasten_election(&mut self, ticks: usize) {
        if self.raw.raft.state == StateRole::Follower {
            let elapsed = &mut self.raw.raft.election_elapsed;
            *elapsed = (*elapsed).max(ticks.min(self.options.election_ticks));
        }
    }

    /// Stops refusing votes because of the current leader, and answers the last pre-vote request that was refused:
    /// its sender noticed the loss of the leader earlier, and waits.
    pub(crate) fn forget_leader(&mut self) {
        if self.raw.raft.state == StateRole::Follower {
            let elapsed = &mut self.raw.raft.election_elapsed;
            *elapsed = (*elapsed).max(self.options.election_ticks);
            if let Some(request) = self.ignored_vote.take()
                && let Err(reason) = self.step_checked(request)
            {
                tracing::debug!(%reason, "dropped a pre-vote request");
            }
        }
    }

    /// Returns whether there is no leader: none was heard from for an election timeout, it was forgotten, or an
    /// election is in progress.
    pub(crate) fn is_leaderless(&self) -> bool {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Follower => {
                raft.leader_id == raft::INVALID_ID
                    || raft.election_elapsed >= self.options.election_ticks
            }
            StateRole::PreCandidate | StateRole::Candidate => true,
            StateRole::Leader => false,
        }
    }

    /// Keeps this member from campaigning, and from voting for any other than `candidate`; `None` lets it again.
    pub(crate) fn set_only_candidate(&mut self, candidate: Option<u64>) {
        self.only_candidate = candidate;
    }

    /// Starts an election immediately, if this member can win one.
    pub(crate) fn campaign(&mut self) {
        let is_willing = self.degradation.campaigns != Campaigns::Never;
        if is_willing && self.raw.raft.promotable() && self.may_be_elected() {
            // Raft refuses while a committed membership change is not applied; the election timeout starts another
            // attempt.
            if let Err(error) = self.raw.campaign() {
                tracing::warn!(%error, "cannot campaign");
            }
        }
        self.set_election_timeout();
    }

    /// Proposes requests as one message.
    pub(crate) fn propose(
        &mut self,
        requests: impl IntoIterator<Item = Bytes>,
    ) -> Result<(), Dropped> {
        let entries = requests
            .into_iter()
            .map(|data| eraftpb::Entry { data, ..Default::default() })
            .collect();
        self.propose_entries(entries)
    }

    /// Proposes an encoded `raftpb.ConfChange`. While another one is not committed, raft replaces it by an empty entry.
    /// A leader first transfers its leadership if the change removes it.
    pub(crate) fn propose_conf_change(&mut self, change: Bytes) -> Result<(), Dropped> {
        let entry = raftpb::Entry {
            r#type: raftpb::EntryType::EntryConfChange.into(),
            data: change,
            ..Default::default()
        };
        if self.transfer_before_removal(std::slice::from_ref(&entry)) || !self.accepts_changes() {
            return Err(Dropped);
        }
        let entry = convert::entry_in(entry).map_err(|_own_mistake| Dropped)?;
        self.propose_entries(vec![entry])
    }

    fn propose_entries(&mut self, entries: Vec<eraftpb::Entry>) -> Result<(), Dropped> {
        let Some(first) = entries.first() else { return Ok(()) };
        if self.follows_removal(self.options.id, &first.data) {
            return Err(Dropped);
        }
        let message = eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgPropose.into(),
            from: self.options.id,
            entries,
            ..Default::default()
        };
        let result = self.raw.step(message);
        self.set_election_timeout();
        result.map_err(|_no_leader| Dropped)
    }

    /// Requests a read index. `context` must never have been used before, on any member. There may be no answer.
    pub(crate) fn read_index(&mut self, context: u64) {
        self.raw.read_index(context.to_be_bytes().to_vec());
        self.set_election_timeout();
    }

    fn local_state(&self) -> validate::LocalState {
        let status = self.status();
        validate::LocalState {
            id: self.options.id,
            term: status.term,
            term_max: self.term_max,
            last: self.last(),
            is_leader: status.is_leader(),
            is_persisting: self.is_persisting(),
            must_not_campaign: self.is_restoring() || (status.is_lone && self.is_persisting()),
        }
    }

    /// Refuses entries that contradict committed ones, since raft would panic. They come from a member that was
    /// restored from an old log, or that is faulty.
    fn check_committed(&self, message: &raftpb::Message) -> Result<(), InvalidMessage> {
        let log = &self.raw.raft.raft_log;
        let previous = (message.log_term != 0).then_some((message.index, message.log_term));
        let entries =
            previous.into_iter().chain(message.entries.iter().map(|it| (it.index, it.term)));
        for (index, theirs) in entries.take_while(|(index, _)| *index <= log.committed) {
            if log.term(index).is_ok_and(|term| term != 0 && term != theirs) {
                return Err(InvalidMessage::Contradiction);
            }
        }
        Ok(())
    }

    /// Handles a message of a peer. `context` was never used before; it is for a read that the peer forwards.
    pub(crate) fn step(
        &mut self,
        mut message: raftpb::Message,
        context: u64,
    ) -> Result<(), InvalidMessage> {
        let status = self.status();
        let kind = validate::check(&message, self.local_state())?;
        if message.term > self.term_max {
            tracing::warn!(
                from = format!("{:x}", message.from),
                term = message.term,
                "a message has a term that no election can have reached"
            );
            let raising = validate::catch_up(&message, self.term_max, self.is_leaderless());
            return self.step_checked(raising);
        }
        self.stamps.observe(&message);
        if self.ignores(&message) {
            return Ok(());
        }
        if kind == raftpb::MessageType::MsgApp {
            self.check_committed(&message)?;
        }
        if kind == raftpb::MessageType::MsgAppResp && self.is_stale_rejection(&message) {
            return Ok(());
        }
        if kind == raftpb::MessageType::MsgPreVote && !self.is_leaderless() {
            let raftpb::Message { r#type, to, from, term, log_term, index, .. } = message;
            let request =
                raftpb::Message { r#type, to, from, term, log_term, index, ..Default::default() };
            self.ignored_vote = Some(request);
        }
        if kind == raftpb::MessageType::MsgReadIndex && status.is_leader() {
            // Before the term's first commit raft drops reads, and the follower repeats them.
            self.read_contexts.replace(&mut message, context, status.term)?;
            return self.step_read(message);
        }
        if kind == raftpb::MessageType::MsgApp && message.entries.is_empty() {
            return self.step_empty_append(message);
        }
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::SecondVote) && kind == raftpb::MessageType::MsgVote {
            self.raw.raft.vote = raft::INVALID_ID;
        }
        if kind == raftpb::MessageType::MsgProp {
            // It was meant for an earlier process of this member. Its sender takes the end of that
            // process as proof that the proposal is lost.
            if !self.buffer.has_led {
                return Ok(());
            }
            self.transfer_before_removal(&message.entries);
            // Proposals stay in order.
            if self.must_wait(&message) || !self.buffer.is_empty() {
                // One without room times out at its proposer.
                self.buffer.push(message);
                return Ok(());
            }
            self.commits.await_entry(message.from, self.last() + message.entries.len() as u64);
        }
        self.step_checked(message)
    }

    fn is_stale_rejection(&self, message: &raftpb::Message) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader
            && message.term == raft.term
            && raft
                .prs()
                .get(message.from)
                .is_some_and(|progress| validate::is_stale_rejection(message, progress.matched))
    }

    fn step_checked(&mut self, message: raftpb::Message) -> Result<(), InvalidMessage> {
        use raftpb::MessageType::{MsgPreVote, MsgProp, MsgTimeoutNow, MsgVote};
        let abstains = self.only_candidate.is_some_and(|candidate| match message.r#type() {
            MsgPreVote | MsgVote => message.from != candidate,
            kind => kind == MsgTimeoutNow,
        });
        let is_too_late = message.r#type() == MsgProp
            && self.follows_removal(message.from, &message.entries[0].data);
        if abstains || is_too_late {
            return Ok(());
        }
        if let Err(error) = self.raw.step(convert::message_in(message)?) {
            // A dropped proposal times out at its proposer. Messages of unknown peers are dropped, too.
            tracing::debug!(%error, "message dropped by raft");
        }
        self.set_election_timeout();
        Ok(())
    }

    /// Returns whether raft would drop a proposal: a transfer is in progress, or no leader is known.
    fn is_between_leaders(&self) -> bool {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => raft.lead_transferee.is_some(),
            StateRole::Follower => raft.leader_id == raft::INVALID_ID,
            StateRole::PreCandidate | StateRole::Candidate => true,
        }
    }

    /// Returns whether the leader would accept a membership change. Until a new leader has applied an entry of its own
    /// term, raft replaces changes by empty entries, since one of an earlier term may not be applied yet. A follower cannot
    /// know when another leader has, and leaves it some time.
    fn accepts_changes(&self) -> bool {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => {
                // A follower with a faster disk may have applied the pending change, and proposed the next one. While the pending
                // change is uncommitted, raft drops another one as in etcd: its quorum check has used the old membership.
                let is_behind =
                    raft.has_pending_conf() && raft.pending_conf_index <= raft.raft_log.committed;
                raft.apply_to_current_term() && !is_behind
            }
            _ => self.term.settled_ticks >= SETTLED_TICKS,
        }
    }

    fn must_wait(&self, message: &raftpb::Message) -> bool {
        let has_change = proposal_buffer::has_conf_change(&message.entries);
        self.is_between_leaders() || (has_change && !self.accepts_changes())
    }

    /// Gives buffered proposals to the leader.
    fn release_buffered(&mut self) {
        while self.buffer.first().is_some_and(|message| !self.must_wait(message)) {
            let Some(mut message) = self.buffer.pop() else { return };
            if self.raw.raft.state != StateRole::Leader {
                // The new leader may be the member that it came from.
                message.from = self.options.id;
            }
            if let Err(reason) = self.step_checked(message) {
                tracing::warn!(%reason, "dropped a proposal of a peer");
            }
        }
    }

    /// Returns whether proposals of peers wait for a leader, or messages for the disk.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.buffer.is_empty() || self.persisting.iter().any(|ready| !ready.messages.is_empty())
    }

    /// Handles a snapshot whose database is available. It is accepted if [`Output::restored`] contains it.
    pub(crate) fn step_snapshot(&mut self, message: raftpb::Message) -> Result<(), InvalidMessage> {
        validate::check_snapshot(&message, self.local_state())?;
        if let Err(error) = self.raw.step(convert::message_in(message)?) {
            tracing::debug!(%error, "snapshot dropped by raft");
        }
        self.set_election_timeout();
        Ok(())
    }

    /// Reports that messages to a peer are being lost.
    pub(crate) fn unreachable(&mut self, peer: u64) {
        self.raw.report_unreachable(peer);
        self.set_election_timeout();
    }

    /// Checks whether a learner has caught up and may be promoted, which only a leader knows.
    pub(crate) fn check_ready(&self, learner: u64) -> Result<(), Failure> {
        if !self.status().is_leader() {
            return Err(Failure::NotLeader);
        }
        let theirs = self.matched_by(learner).ok_or(Failure::MemberNotFound)?;
        let ours = self.matched_by(self.options.id).unwrap_or_default();
        // Nine tenths, as in etcd.
        if u128::from(theirs) * 10 < u128::from(ours) * 9 {
            return Err(Failure::LearnerNotReady);
        }
        Ok(())
    }

    /// Reports whether a snapshot has reached a peer.
    pub(crate) fn snapshot_sent(&mut self, peer: u64, is_done: bool) {
        let status =
            if is_done { raft::SnapshotStatus::Finish } else { raft::SnapshotStatus::Failure };
        self.raw.report_snapshot(peer, status);
        self.set_election_timeout();
    }

    /// Offers a snapshot at `applied` if a follower needs one. Raft sends it after the follower's next response.
    pub(crate) fn offer_snapshot(&mut self, applied: LogPosition) {
        if self.raw.store().takes_offer() {
            let conf_state = self.raw.raft.prs().conf().to_conf_state();
            self.raw.mut_store().offer(applied, conf_state);
        }
    }

    /// Keeps the entries after `index` in the log, for a follower.
    pub(crate) fn hold_log(&mut self, index: Option<u64>) {
        self.raw.mut_store().hold(index);
    }

    /// Returns ranges of entries to be read from the WAL for followers, each once.
    pub(crate) fn take_wanted(&mut self) -> Vec<Range<u64>> {
        if self.raw.raft.state != StateRole::Leader {
            self.raw.mut_store().forget_pieces();
        }
        self.raw.mut_store().take_wanted()
    }

    /// Handles entries that were read from `index` on. If there are none, or they do not match the log, the followers
    /// that need them get a snapshot.
    pub(crate) fn log_read(&mut self, index: u64, entries: Vec<raftpb::Entry>) {
        let entries = entries.into_iter().map(convert::entry_in).collect::<Result<_, _>>();
        let entries = entries.unwrap_or_else(|reason| {
            tracing::warn!(index, %reason, "the WAL contains an entry that cannot be sent to followers");
            Vec::new()
        });
        for context in self.raw.mut_store().fetched(index, entries) {
            self.raw.on_entries_fetched(context);
        }
        self.set_election_timeout();
    }

    /// Returns everything that is to be done. `job` is the number of the WAL job for [`Output::persist`].
    pub(crate) fn advance(&mut self, job: u64) -> Output {
        let mut output = Output::default();
        self.release_buffered();
        self.commits.send_awaited(&mut self.raw.raft);
        while self.raw.has_ready() {
            self.take_ready(job, &mut output);
        }
        self.set_election_timeout();
        output
    }

    fn take_ready(&mut self, job: u64, output: &mut Output) {
        self.buffer.has_led |= self.raw.raft.state == StateRole::Leader;
        let mut ready = self.raw.ready();
        if let Some(position) = position_of(ready.snapshot()) {
            self.raw.mut_store().restart_at(position);
            output.restored = Some(position);
            output.persist.get_or_insert_default();
        }
        let mut messages = join::appends(self.read_contexts.restore(ready.take_messages()));
        self.commits.record(&messages);
        output.committed.extend(ready.take_committed_entries().into_iter().map(committed));
        for read in ready.take_read_states() {
            self.stamps.confirm(&read.request_ctx);
            if let Ok(context) = <[u8; 8]>::try_from(read.request_ctx.as_slice()) {
                output.reads.push((u64::from_be_bytes(context), read.index));
            }
        }
        let must_persist = ready.must_sync() || output.restored.is_some();
        let mut is_vote = false;
        if let Some(hard_state) = ready.hs() {
            let hard_state = convert::hard_state_out(hard_state);
            let voted = (hard_state.term, hard_state.vote);
            is_vote = std::mem::replace(&mut self.voted, voted) != voted;
            self.lazy_commit = Some(hard_state);
        }
        // Raft reads entries from the log from now on, whether they are durable or not.
        self.raw.mut_store().append(ready.entries());
        let first = ready.entries().first().map_or(u64::MAX, |entry| entry.index);
        let last = ready.entries().last().map_or(0, |entry| entry.index);
        if must_persist {
            let persist = output.persist.get_or_insert_default();
            persist.entries.extend(ready.take_entries().into_iter().map(convert::entry_out));
            persist.hard_state = self.lazy_commit.take().or(persist.hard_state);
        }
        // The messages of a leader do not wait for its disk: the others were asked for their votes only when term and
        // vote were durable. But the only voter elects itself, and its learners must not learn of a term that it
        // would start again after a crash, with other entries.
        let keeps_all = is_vote || self.persisting.iter().any(|ready| ready.keeps_all);
        if !keeps_all {
            output.messages.append(&mut messages);
        }
        messages.extend(self.read_contexts.restore(ready.take_persisted_messages()));
        if self.degradation.bypasses_disk {
            let released = messages.extract_if(.., |it| self.degradation.releases(it, !keeps_all));
            output.messages.extend(released);
        }
        #[cfg(feature = "planted-faults")]
        let messages = if is_planted(Planted::EarlyMessages) {
            output.messages.extend(messages);
            Vec::new()
        } else {
            messages
        };
        let number = ready.number();
        self.raw.advance_append_async(ready);
        let job = match self.persisting.back() {
            _ if must_persist => job,
            Some(before) => before.job,
            None => {
                self.raw.on_persist_ready(number);
                output.messages.extend(messages);
                return;
            }
        };
        let is_restoring = output.restored.is_some();
        let persisting = Persisting { job, number, first, last, is_restoring, keeps_all, messages };
        self.persisting.push_back(persisting);
    }

    /// Removes and returns a commit index that was not returned for persisting; it need not be synced.
    pub(crate) fn take_lazy_commit(&mut self) -> Option<raftpb::HardState> {
        self.lazy_commit.take()
    }

    /// Returns the current term, vote and commit index, if term and vote were returned for persisting.
    pub(crate) fn hard_state(&self) -> Option<raftpb::HardState> {
        let state = convert::hard_state_out(&self.raw.raft.hard_state());
        (!self.raw.has_ready()).then_some(state)
    }

    /// Handles the durability of all jobs up to `job`; returns the messages that waited for it.
    pub(crate) fn persisted(&mut self, job: u64) -> Vec<raftpb::Message> {
        let mut messages = Vec::new();
        let mut number = None;
        let mut last = 0;
        let mut restored = None;
        while let Some(mut ready) = self.persisting.pop_front_if(|ready| ready.job <= job) {
            messages.append(&mut ready.messages);
            number = Some(ready.number);
            if ready.is_restoring {
                // Earlier entries are not part of the log any more.
                restored = number;
                last = 0;
            }
            last = if ready.last == 0 { last } else { ready.last };
        }
        // Entries that are being replaced must not count as durable: they could be lost in a crash between the two
        // writes. The confirmation of the replacement covers both.
        let is_replaced = self.persisting.iter().any(|ready| ready.first <= last);
        // A snapshot is never replaced.
        if let Some(number) = if is_replaced { restored } else { number } {
            self.raw.on_persist_ready(number);
        }
        self.set_election_timeout();
        messages
    }

    /// Returns the data of the entries that are not applied yet, committed or not; `None` if they cannot be read now.
    pub(crate) fn unapplied(&self) -> Option<Vec<Bytes>> {
        let log = &self.raw.raft.raft_log;
        let (first, end) = (log.applied() + 1, log.last_index() + 1);
        let entries = log.slice(first, end, None, GetEntriesContext::empty(false)).ok()?;
        Some(entries.into_iter().map(|entry| entry.data).collect())
    }

    /// Reports that everything up to `index` is applied.
    pub(crate) fn applied_to(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
    }

    /// Applies a committed membership change that was accepted.
    pub(crate) fn apply_conf_change(&mut self, change: &raftpb::ConfChange) -> Result<(), Error> {
        let translated = convert::conf_change_in(change)
            .map_err(|error| Error::ConfChange(error.to_string()))?;
        #[cfg(feature = "planted-faults")]
        let translated = translated.map(|mut change| {
            let is_learner =
                change.change_type == i32::from(eraftpb::ConfChangeType::AddLearnerNode);
            if is_learner && is_planted(Planted::VotingLearner) {
                change.change_type = eraftpb::ConfChangeType::AddNode.into();
            }
            change
        });
        if let Some(translated) = translated {
            self.raw
                .apply_conf_change(&translated)
                .map_err(|error| Error::ConfChange(error.to_string()))?;
        }
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(self.options.id).is_none() {
            self.step_down();
        }
        self.set_election_timeout();
        Ok(())
    }

    /// Adds those of `learners` that raft does not know.
    pub(crate) fn add_learners(&mut self, learners: &[u64]) {
        let r#type = raftpb::ConfChangeType::ConfChangeAddLearnerNode.into();
        for &node_id in learners {
            let change = raftpb::ConfChange { r#type, node_id, ..Default::default() };
            if let Err(error) = self.apply_conf_change(&change) {
                tracing::error!(%error, "raft refuses a learner");
            }
        }
    }

    /// Returns the current configuration.
    pub(crate) fn conf_state(&self) -> raftpb::ConfState {
        let mut state = convert::conf_state_out(&self.raw.raft.prs().conf().to_conf_state());
        state.voters.sort_unstable();
        state.learners.sort_unstable();
        state
    }

    /// Limits the applied entries in the log to `entries_max`, and the size of those in memory to `bytes_max`.
    pub(crate) fn trim(&mut self, entries_max: u64, bytes_max: usize) {
        let applied = self.raw.raft.raft_log.applied();
        let durable = self.raw.raft.raft_log.persisted;
        let raft = &self.raw.raft;
        let members = raft.prs().iter().filter(|_| raft.state == StateRole::Leader);
        let replicated =
            members.map(|(_, member)| member.matched).fold(applied.min(durable), u64::min);
        self.raw.mut_store().trim(replicated, u64::MAX, REPLICATED_BYTES_MAX);
        self.raw.mut_store().trim(applied.min(durable), entries_max, bytes_max);
    }

    /// Returns the current status.
    pub(crate) fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let is_learner = raft.prs().conf().learners().contains(&self.options.id);
        let role = match raft.state {
            StateRole::Leader => Role::Leader,
            _ if is_learner => Role::Learner,
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => Role::Follower,
        };
        Status {
            term: raft.term,
            leader: raft.leader_id,
            role,
            commit: raft.raft_log.committed,
            is_lone: raft.prs().is_singleton() && raft.promotable(),
            has_committed_in_term: raft.commit_to_current_term(),
        }
    }

    /// Returns the index of the last entry, durable or not.
    pub(crate) fn last(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns whether [`Consensus::send_commit`] has to follow soon.
    pub(crate) fn has_unsent_commit(&self) -> bool {
        self.commits.has_unsent(&self.raw.raft)
    }

    /// Sends the commit index to all members that were not sent it.
    pub(crate) fn send_commit(&mut self) {
        self.commits.send(&mut self.raw.raft);
    }

    #[cfg(test)]
    pub(crate) fn entries_in_memory(&self) -> usize {
        self.raw.raft.store().len()
    }

    /// Returns whether a snapshot has replaced the log, and its state is not installed yet.
    fn is_restoring(&self) -> bool {
        self.raw.raft.raft_log.applied < self.raw.raft.store().start().index
    }

    /// Returns whether the log contains entries that are not durable.
    fn is_persisting(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted != log.last_index() || self.persisting.iter().any(|ready| ready.last != 0)
    }

    /// Returns whether an election may start. The only voter wins it in the same call, for which raft requires a
    /// durable log. And a member whose state is older than its snapshot must not win: raft would look for the entries
    /// in between, which do not exist.
    fn may_be_elected(&self) -> bool {
        if self.is_restoring() || self.only_candidate.is_some() {
            return false;
        }
        let is_leader = self.raw.raft.state == StateRole::Leader;
        let is_durable = self.persisting.is_empty() && !self.is_persisting();
        is_leader || !self.raw.raft.prs().is_singleton() || is_durable
    }

    /// Replaces the election timeout, which raft may have drawn from the randomness of the operating system. Called
    /// after everything that may have changed the term.
    fn set_election_timeout(&mut self) {
        let term = self.raw.raft.term;
        if self.term.term != term {
            self.term = TermState { term, ..TermState::default() };
        }
        let Options { seed, id, election_ticks, .. } = self.options;
        let attempts = self.term.attempts;
        let timeout = election_timeout::election_timeout(seed ^ id, term, attempts, election_ticks);
        self.raw.raft.set_randomized_election_timeout(timeout);
    }
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus")
            .field("status", &self.status())
            .field("persisting", &self.persisting.len())
            .finish_non_exhaustive()
    }
}

fn config(options: Options, applied: u64) -> raft::Config {
    raft::Config {
        id: options.id,
        election_tick: options.election_ticks,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: APPEND_BYTES_MAX,
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: options.pre_vote,
        skip_bcast_commit: true,
        ..raft::Config::default()
    }
}

/// Returns the position of a snapshot, or `None` if it is empty.
fn position_of(snapshot: &eraftpb::Snapshot) -> Option<LogPosition> {
    let metadata = snapshot.get_metadata();
    (metadata.index != 0).then_some(LogPosition { index: metadata.index, term: metadata.term })
}

fn committed(entry: eraftpb::Entry) -> Committed {
    let payload = match entry.entry_type() {
        EntryType::EntryConfChange => Payload::ConfChange(entry.context),
        EntryType::EntryNormal | EntryType::EntryConfChangeV2 => Payload::Request(entry.data),
    };
    Committed { index: entry.index, term: entry.term, payload }
}
