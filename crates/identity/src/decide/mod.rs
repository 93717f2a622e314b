//! The one decision of a start. `docs/decisions/0023-one-decision-per-start.md` shows it as tables.

#[cfg(test)]
mod tests;

use machine::Marks;

use crate::planted::{self, Planted, is_planted};
use crate::{AutoRepair, CatchUp, FirstStart, Reason, Recheck};

/// All that the decision depends on.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// `--auto-repair`.
    pub mode: AutoRepair,
    /// `--initial-cluster-state` and `--restore-from-backup`.
    pub first_start: FirstStart,
    /// Whether `--initial-cluster` names no other member.
    pub is_alone: bool,
    /// `--force-new-cluster`.
    pub force: Force,
    /// What the data directory holds.
    pub files: Files,
    /// What other members say.
    pub peers: Peers,
    /// What they say about [`Files::EntriesLost`].
    pub recheck: Recheck,
    /// Whether the directory has the note of [`notes_claim`].
    pub was_claimed: bool,
    /// Whether `--restore-from-backup` has found nothing to restore.
    pub is_backup_empty: bool,
}

/// Whether `--force-new-cluster` is set.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Force {
    /// It is not.
    #[default]
    No,
    /// It is, and was not at the previous start.
    Ordered,
    /// The previous start had it too. It may have been left in, and so has no effect.
    Repeated,
}

/// What the data directory holds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Files {
    /// No note speaks against them. An attempt to resume checks them before it changes anything.
    #[default]
    Unchecked,
    /// A restore, on which no election has taken place.
    Restored,
    /// A whole log, and a database that was just copied from a peer.
    Refilled,
    /// A replica's data, with the order for its promotion.
    PromotionOrdered,
    /// No data, and no sign that a member has run.
    Empty,
    /// No data, but a journal or files that were set aside show that the member has run.
    Emptied,
    /// This process has run, and its log was deleted or moved since.
    Vanished,
    /// The member was removed, and its log was deleted since, while this process ran.
    VanishedAfterRemoval,
    /// This process has run, and older data has taken the place of its files.
    Exchanged,
    /// The data of a lone voter that has paused.
    Paused,
    /// Intact files, but a leader has missed acknowledged entries in the log.
    EntriesLost,
    /// No data, and the member has been given its id.
    IdAssigned,
    /// A whole log, without a usable database.
    DatabaseLost,
    /// A log that may lack promises, or that of a second cluster which no client has written to.
    LogLost,
    /// The data of an id that was removed.
    Removed,
    /// The same, by a `member replace` that this member has agreed to.
    Replaced,
    /// Data that another cluster has left behind.
    LeftBehind,
    /// Something that no other member can repair.
    Unusable,
}

/// What other members say about this member's URLs.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Peers {
    /// They have not been asked, or not for long enough.
    #[default]
    Unasked,
    /// All have never run, or wait for this member in the cluster that it would found.
    New,
    /// The same for a majority of the initial members, which no cluster has claimed.
    MostNew,
    /// The same for some.
    FewNew,
    /// The same for none, and no cluster answers.
    Silent,
    /// They list an id that has never started, from a plain `member add`.
    Added,
    /// The same, from a rejoin, `member replace`, `--promote` or a restore, or for a replica.
    Reserved,
    /// The same, but it has a vote, and this member has `--replica`.
    AddedAsVoter,
    /// A majority works, and lists an id that has run.
    KnownToQuorum,
    /// They list such an id, and have no quorum.
    KnownWithoutQuorum,
    /// They list no id. A majority works, or the member is to join anyway.
    Unlisted,
    /// They seem to list no id that has run, but too few answer to be sure.
    Unsure,
    /// A cluster lists the URLs that need not be this member's.
    OtherCluster,
    /// Another member runs, and was forced or is about to be. Set only for a forced start.
    Forced,
}

/// What a member does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// It runs under the id that it has.
    Resume,
    /// It resumes, although its log has lost entries.
    CatchUp(CatchUp),
    /// It resumes as the only member.
    Force,
    /// It begins the cluster of its settings, without data.
    Bootstrap,
    /// The same with the data of a backup.
    Restore,
    /// It takes the id that its peers list, and sets any files aside.
    Join,
    /// It joins as etcd does, with etcd's checks and errors.
    LookUp,
    /// It copies a peer's database.
    Refill,
    /// It has its id replaced.
    Rejoin,
    /// It carries out its promotion.
    Promote,
    /// It asks its peers.
    Ask,
    /// It asks them again after a pause.
    Wait(Reason),
    /// It exits with an error.
    Refuse(Reason),
    /// It exits without an error, because an operator has removed it.
    Exit,
}

impl Decision {
    /// Returns whether the next step is an attempt to start the node.
    pub fn starts_node(self) -> bool {
        matches!(self, Self::Resume | Self::CatchUp(_) | Self::Force | Self::Bootstrap)
    }
}

/// Decides which cluster a starting member belongs to, and how it gets there.
pub fn decide(facts: Facts) -> Decision {
    use AutoRepair::{Data, Full, Off};
    use Force::{No, Ordered, Repeated};
    if let Some(decision) = planted::decision(facts) {
        return decision;
    }
    let bootstraps_alone = facts.is_alone && facts.first_start != FirstStart::Joins;
    match (facts.files, facts.force, facts.mode) {
        (Files::PromotionOrdered, _, _) => Decision::Promote,
        (Files::Unchecked | Files::IdAssigned, No | Repeated, _) | (Files::Refilled, _, _) => {
            Decision::Resume
        }
        (Files::Restored, _, _) => after_restore(facts),
        (Files::Unchecked | Files::Removed, Ordered, _) => match facts.peers {
            Peers::Unasked => Decision::Ask,
            // The others would be told that they are removed, and may have more writes.
            Peers::KnownToQuorum if facts.files == Files::Unchecked => {
                Decision::Refuse(Reason::ForcedBesideMajority)
            }
            Peers::Forced => Decision::Refuse(Reason::ForcedBesideForced),
            _ => Decision::Force,
        },
        (Files::Replaced | Files::LeftBehind, Ordered, _) => Decision::Force,
        (Files::Empty | Files::Emptied, Ordered, _) if bootstraps_alone => without_data(facts, Off),
        (Files::Empty | Files::Emptied | Files::IdAssigned, Ordered, _) => {
            Decision::Refuse(Reason::ForcedWithoutData)
        }
        (Files::Empty | Files::Emptied, No | Repeated, _) => without_data(facts, facts.mode),
        (Files::Vanished, _, _) => after_vanishing(facts),
        (Files::Exchanged, _, _) => Decision::Wait(Reason::Exchanged),
        (Files::Paused, _, _) if facts.peers == Peers::Unasked => Decision::Ask,
        (Files::Paused, _, _) => Decision::Wait(Reason::Paused),
        (Files::EntriesLost, No | Repeated, _) => with_lost_entries(facts),
        (Files::DatabaseLost, No | Repeated, Data | Full) => Decision::Refill,
        (Files::LogLost | Files::Removed, No | Repeated, Full)
        | (Files::Replaced, No | Repeated, _) => without_id(facts),
        (Files::Removed, No | Repeated, Off | Data) | (Files::VanishedAfterRemoval, _, _) => {
            Decision::Exit
        }
        (Files::LeftBehind, No | Repeated, _) => Decision::Refuse(Reason::LeftBehind),
        (Files::DatabaseLost | Files::LogLost | Files::EntriesLost, Ordered, _)
        | (Files::DatabaseLost, _, Off)
        | (Files::LogLost, _, Off | Data)
        | (Files::Unusable, _, _) => Decision::Refuse(Reason::Files),
    }
}

/// Rule 5: returns whether a member that has never run stores that it has met a cluster.
///
/// That cluster may be down at the next start. For example, two of three members lose their disks,
/// and refuse to start beside the third. The third restarts, and so does the supervisor of the two.
/// The note lapses when all initial members, and all members of that cluster, answer that they have
/// never run. With only one initial member, it never does.
pub fn notes_claim(facts: Facts) -> bool {
    matches!(facts.files, Files::Empty | Files::Restored)
        && !facts.peers.has_no_cluster()
        && matches!(decide(facts), Decision::Wait(_) | Decision::Refuse(_) | Decision::Rejoin)
        && !is_planted(Planted::ClaimForgotten)
}

/// Returns whether `token` orders a new cluster on an empty directory with a note. `noted` has the
/// token with which the member has written the note.
pub fn voids_note(token: &str, noted: Marks) -> bool {
    noted.tokens.lacks_any_of(&Marks::of_token(token).tokens)
}

impl Peers {
    /// Returns whether the answers show no cluster that has run without this member.
    pub fn has_no_cluster(self) -> bool {
        matches!(self, Self::Unasked | Self::New | Self::MostNew | Self::FewNew | Self::Silent)
    }
}

/// Never refuses, because a supervisor would then start a process that may bootstrap (rule 7).
fn after_vanishing(facts: Facts) -> Decision {
    match (facts.peers, facts.mode) {
        (Peers::Unasked, _) => Decision::Ask,
        (Peers::Unlisted, _) => Decision::Exit,
        (Peers::KnownToQuorum, AutoRepair::Full) => Decision::Rejoin,
        (Peers::Reserved, AutoRepair::Full) => Decision::Join,
        _ => Decision::Wait(Reason::Vanished),
    }
}

fn with_lost_entries(facts: Facts) -> Decision {
    match facts.recheck {
        _ if facts.peers == Peers::Unasked => Decision::Ask,
        Recheck::Lapsed(limits) => Decision::CatchUp(limits),
        _ if facts.mode == AutoRepair::Full => without_id(facts),
        Recheck::Stands => Decision::Refuse(Reason::Files),
        // The silent voter may have lost entries too, and then needs this member's answer.
        Recheck::Open => Decision::Wait(Reason::LostEntries),
    }
}

/// A restored member is a founder too. For example, a start script restores a snapshot whenever the
/// volume is empty, and a member that has run loses its volume. It must not vote under its old id.
/// It never rejoins either, because an operator may be restoring one member after the other.
/// A force flag may be older than the restore, so it never removes the others of that restore.
fn after_restore(facts: Facts) -> Decision {
    let has_lapsed = facts.peers == Peers::New && !facts.is_alone;
    match facts.peers {
        Peers::Unasked => Decision::Ask,
        peers if !peers.has_no_cluster() || (facts.was_claimed && !has_lapsed) => {
            Decision::Wait(Reason::RestoredAgain)
        }
        _ if facts.force == Force::Ordered && facts.is_alone => Decision::Force,
        Peers::New | Peers::MostNew => Decision::Resume,
        _ => Decision::Wait(Reason::FewRestored),
    }
}

/// Decides for a member that is new, or has lost all its data. A forced start allows no `repairs`.
fn without_data(facts: Facts, repairs: AutoRepair) -> Decision {
    use AutoRepair::{Data, Full, Off};
    use FirstStart::{Joins, Restores};
    use Peers::{FewNew, KnownToQuorum, KnownWithoutQuorum, MostNew, New};
    match (facts.peers, repairs, facts.first_start) {
        (Peers::Unasked, _, _) => Decision::Ask,
        (Peers::AddedAsVoter, _, _) => Decision::Refuse(Reason::ReplicaVotes),
        (KnownToQuorum, Full, _) => Decision::Rejoin,
        (KnownToQuorum, Off | Data, _) | (KnownWithoutQuorum, Off | Data, Joins) => {
            Decision::Refuse(Reason::HasRun)
        }
        // A founder with `new` may be waiting for this member's answer.
        (New | MostNew | FewNew, _, Joins) if repairs == Full || !facts.is_alone => {
            Decision::Wait(Reason::NoCluster)
        }
        // The URL may still match by its addresses.
        (_, Off | Data, Joins) | (Peers::Unlisted, Full, Joins) => Decision::LookUp,
        // After a plain `member add`, the operator may have yet to empty the directory.
        (Peers::Reserved, Full, _) | (Peers::Added, Full, Joins) => Decision::Join,
        (Peers::Added | Peers::Reserved, _, _) => Decision::Refuse(Reason::NotNew),
        (New, _, _) | (MostNew, Off | Data, _) => bootstrap(facts),
        (KnownWithoutQuorum | Peers::Unsure, Full, _) => Decision::Wait(Reason::NoQuorum),
        (Peers::OtherCluster, Full, _) => Decision::Wait(Reason::OtherCluster),
        // Several members restore only a point that an operator has named, and the remains
        // of the old cluster must not stop them. They ask again afterward.
        (_, Off | Data, Restores) if !facts.is_alone && !facts.is_backup_empty => bootstrap(facts),
        (MostNew | FewNew | Peers::Silent, _, _) => Decision::Wait(Reason::Silent),
        (KnownWithoutQuorum, Off | Data, _) => Decision::Refuse(Reason::HasRun),
        (Peers::Unsure, Off | Data, _) => Decision::Refuse(Reason::NotNew),
        (Peers::OtherCluster, Off | Data, _) => Decision::Refuse(Reason::OtherCluster),
        (Peers::Unlisted | Peers::Forced, _, _) => Decision::Refuse(Reason::NoMember),
    }
}

fn bootstrap(facts: Facts) -> Decision {
    if facts.files == Files::Emptied || (facts.was_claimed && facts.is_alone) {
        Decision::Refuse(Reason::Emptied)
    } else if facts.was_claimed && facts.peers != Peers::New {
        Decision::Wait(Reason::Silent)
    } else if facts.first_start == FirstStart::Restores && !facts.is_backup_empty {
        Decision::Restore
    } else {
        Decision::Bootstrap
    }
}

/// Decides for a member that has data, and must not use its id again.
fn without_id(facts: Facts) -> Decision {
    let was_removed = matches!(facts.files, Files::Removed | Files::Replaced);
    match facts.peers {
        Peers::Unasked => Decision::Ask,
        Peers::Reserved => Decision::Join,
        Peers::Added => Decision::Refuse(Reason::Unprepared),
        Peers::AddedAsVoter => Decision::Refuse(Reason::ReplicaVotes),
        Peers::KnownToQuorum if facts.mode == AutoRepair::Full => Decision::Rejoin,
        Peers::KnownToQuorum => Decision::Refuse(Reason::Superseded),
        Peers::KnownWithoutQuorum if was_removed => Decision::Wait(Reason::Superseded),
        Peers::Unlisted if was_removed => Decision::Exit,
        Peers::Unlisted => Decision::Refuse(Reason::NoMember),
        Peers::OtherCluster => Decision::Refuse(Reason::OtherHistory),
        _ if was_removed => Decision::Refuse(Reason::RemovalUnexplained),
        _ => Decision::Wait(Reason::NoQuorum),
    }
}
