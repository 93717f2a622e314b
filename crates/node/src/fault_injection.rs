//! Deliberate faults that the simulator has to find. Compiled only with the feature `planted-faults`, and disabled
//! until a run enables one for its thread.

use std::cell::Cell;

/// A fault that can be planted in the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// Entries count as durable as soon as they are handed to the WAL thread.
    EarlyAcknowledgement,
    /// Messages are sent before what they promise is durable.
    EarlyMessages,
    /// A leader answers reads without confirming its leadership.
    UnconfirmedReads,
    /// A member votes for each candidate of a term.
    SecondVote,
    /// A learner is added as a voter.
    VotingLearner,
    /// A learner raises alarms because of its own quota or disk.
    LearnerRaisesAlarm,
    /// A membership change takes effect when it is proposed, and again when it is committed.
    ChangeTwice,
    /// A former leader continues to revoke expired leases.
    DeposedPrimary,
    /// A leader renews leases although no majority has answered it for long.
    UnconfirmedRenewals,
    /// A restart skips the first entry to be applied.
    SkippedEntry,
    /// A write fails when a new term begins, although the former leader may still pass it on.
    EarlyFailure,
    /// A follower forwards its proposals twice.
    DoubleProposal,
    /// The index of a snapshot is not compared with the one in its database.
    UncheckedSnapshot,
    /// Every empty entry renews all leases, not only the first one of a term.
    LeasesBeginAgain,
    /// Messages do not say which history their sender belongs to.
    UncheckedHistory,
    /// A sick leader stays.
    NoHandOver,
    /// One hand-over follows the other without a pause.
    NoPause,
    /// A stalled leader's lessor stays primary after the hand-over.
    StalledPrimary,
    /// A member that has lost its log joins again under its old id.
    RejoinWithOldId,
    /// A refill drops the entries after the copy's position.
    RefillDropsTail,
    /// A refill forgets the vote.
    RefillResetsVote,
    /// A replica answers linearizable reads without a read index.
    ReplicaReadsLocally,
    /// An arbiter never campaigns.
    PassiveArbiter,
    /// A promoted standby continues with the next revision.
    NoRevisionBump,
    /// A member has its id removed without checking for space.
    RemovalBeforeChecks,
    /// A verdict also applies to other files than it names.
    VerdictOutranksFiles,
    /// A rejoining learner is ready before it votes.
    ReadyBeforeVote,
}

thread_local! {
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Enables a fault for this thread, or disables all.
pub fn plant(fault: Option<Planted>) {
    PLANTED.set(fault);
}

/// Returns whether `fault` is enabled.
pub(crate) fn is_planted(fault: Planted) -> bool {
    PLANTED.get() == Some(fault)
}
