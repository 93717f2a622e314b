//! Why a member does not start, and the way out that its message names.

/// What keeps a member from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Its files cannot be used, and no repair is possible or allowed.
    Files,
    /// It has no data, but its directory shows that it has run.
    Emptied,
    /// It has no data, but its peers know that it has run.
    HasRun,
    /// It is to found a cluster that exists.
    NotNew,
    /// An operator has added it, and has yet to empty its directory.
    Unprepared,
    /// It was restored, but the cluster of that restore has run without this data.
    RestoredAgain,
    /// It was restored, and no majority of that restore answers.
    FewRestored,
    /// It is to force a new cluster of nothing.
    ForcedWithoutData,
    /// It is to force a new cluster, but a majority of its cluster serves.
    ForcedBesideMajority,
    /// It is to force a new cluster, but another member has done so, and serves.
    ForcedBesideForced,
    /// It is a new replica, and was added as a voter.
    ReplicaVotes,
    /// The cluster does not list it.
    NoMember,
    /// It is to join, but all its peers are empty.
    NoCluster,
    /// An initial member does not answer.
    Silent,
    /// Too few peers have their data.
    NoQuorum,
    /// It cannot tell which cluster is its own.
    OtherCluster,
    /// Its peers are of another history than its files.
    OtherHistory,
    /// Another id has run at its URLs since these files were written.
    Superseded,
    /// It was removed, and cannot learn whether it has a successor.
    RemovalUnexplained,
    /// Another cluster goes on without it.
    LeftBehind,
    /// It may be a second cluster.
    Paused,
    /// Its files were deleted or moved while it ran.
    Vanished,
    /// Its files were replaced by older ones while it ran.
    Exchanged,
    /// Its log has lost entries, and not all voters answer.
    LostEntries,
}

/// What the text of a refusal advises. The simulator and the search follow it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Give the member its own files. If they are lost, remove it, and add it again without data.
    AddAgain,
    /// Set `--initial-cluster-state=existing`, and the current members in `--initial-cluster`.
    NameMembers,
    /// Check the disk, and run `member replace`.
    Replace,
    /// Remove `--force-new-cluster`.
    RemoveForce,
    /// Start the other members. If a majority is lost, force a new cluster or restore a backup.
    RecoverMajority,
    /// Free space, or correct what else the operating system has refused.
    MendDisk,
}

impl Reason {
    /// Returns the first advice of the message. Without a majority, each message also advises
    /// [`Remedy::RecoverMajority`].
    pub fn remedy(self) -> Remedy {
        match self {
            Self::Files
            | Self::Emptied
            | Self::HasRun
            | Self::Unprepared
            | Self::RestoredAgain
            | Self::FewRestored
            | Self::ReplicaVotes
            | Self::NoMember
            | Self::OtherHistory
            | Self::Superseded
            | Self::Paused
            | Self::Vanished
            | Self::Exchanged
            | Self::LostEntries
            | Self::LeftBehind => Remedy::AddAgain,
            Self::NotNew | Self::OtherCluster | Self::NoCluster | Self::Silent => {
                Remedy::NameMembers
            }
            Self::ForcedWithoutData | Self::ForcedBesideMajority | Self::ForcedBesideForced => {
                Remedy::RemoveForce
            }
            Self::NoQuorum | Self::RemovalUnexplained => Remedy::RecoverMajority,
        }
    }
}
