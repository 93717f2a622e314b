//! Why a member does not start, and what an operator can do about it.

use std::path::PathBuf;

use storage::Fault;

use super::{Files, Peers, Startup};
use crate::{AutoRepair, FirstStart, Split, StartError, check_command};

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
    /// It is to force a new cluster of nothing.
    ForcedWithoutData,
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
}

/// What the text of a refusal advises, for the simulator's operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Give the member its own files. If they are lost, remove it, and add it again with an empty directory.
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

/// Why a member exits or waits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refused {
    /// The cause and the remedy, for people.
    pub text: String,
    /// The remedy.
    pub remedy: Remedy,
}

impl From<machine::Fault> for Refused {
    fn from(fault: machine::Fault) -> Self {
        Self { text: fault.to_string(), remedy: Remedy::MendDisk }
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Self {
        machine::Fault::from(fault).into()
    }
}

impl Reason {
    fn remedy(self) -> Remedy {
        match self {
            Self::Files
            | Self::Emptied
            | Self::HasRun
            | Self::ReplicaVotes
            | Self::NoMember
            | Self::OtherHistory
            | Self::Superseded
            | Self::LeftBehind => Remedy::AddAgain,
            Self::NotNew | Self::OtherCluster | Self::NoCluster | Self::Silent => {
                Remedy::NameMembers
            }
            Self::ForcedWithoutData => Remedy::RemoveForce,
            Self::NoQuorum | Self::RemovalUnexplained => Remedy::RecoverMajority,
        }
    }
}

impl Startup {
    pub(super) fn explain(&self, reason: Reason) -> Refused {
        Refused { text: self.text(reason), remedy: reason.remedy() }
    }

    fn text(&self, reason: Reason) -> String {
        let (root, heard) = (self.config.data_dir.display(), &self.outcome.summary);
        let (problem, id) = (&self.directory.problem, self.outcome.listed_id);
        let (add_again, files) = (self.add_again(), self.places());
        match reason {
            Reason::Files | Reason::LeftBehind => {
                self.failure.clone().unwrap_or_else(|| self.left_behind())
            }
            Reason::Emptied => format!(
                "{root} has no data, but this member has run before, so it founds no cluster. Put `member` back, or mount its \
                 volume. If it is lost, {add_again}. To begin a new cluster, empty the whole directory, and start again"
            ),
            Reason::HasRun if self.config.repair.first_start == FirstStart::Joins => format!(
                "member {id:x} has run before, but has no log: its data was lost, or --data-dir or --wal-dir is wrong; if \
                 it is lost, {add_again}"
            ),
            Reason::HasRun => format!(
                "member {id:x} has already been bootstrapped; check --data-dir and its volume. If its data is lost, \
                 {add_again}. To begin a new cluster, stop the old members, and empty {root} ({heard})"
            ),
            Reason::NotNew => format!(
                "this member would found an empty cluster beside one that exists or has restored data ({heard}). To join \
                 that, set --initial-cluster-state=existing and list its members in --initial-cluster; or restore the \
                 same snapshot here. To begin a new cluster, stop its members first"
            ),
            Reason::ForcedWithoutData => format!(
                "--force-new-cluster is set, but {root} has no data. Remove the flag here, and set it only on the one \
                 member that has the data"
            ),
            Reason::ReplicaVotes => StartError::ReplicaVotes.to_string(),
            Reason::NoMember => format!(
                "{problem}, and this member is not part of the cluster: it was removed, or never added ({heard}). Run \
                 `quorate ctl member add`, and start it with the settings that this prints"
            ),
            Reason::NoCluster => {
                "no other member has a cluster to join (--initial-cluster-state=existing)"
                    .to_owned()
            }
            Reason::Silent if self.directory.files == Files::Emptied => {
                format!("{heard}. {}", self.text(Reason::Emptied))
            }
            Reason::Silent => format!(
                "{problem}, and a member may have this cluster's data but did not answer ({heard}); with --auto-repair=full \
                 a cluster forms only when all its members are up. Start them, or list the current members in --initial-cluster"
            ),
            Reason::NoQuorum => format!("{heard}. {}", self.without_majority()),
            Reason::OtherCluster => format!(
                "a cluster lists this member's URL, but --initial-cluster does not show that it is this member's ({heard}). \
                 List the current members there, with --initial-cluster-state=existing; or stop the cluster that is obsolete"
            ),
            Reason::OtherHistory => format!(
                "{problem}. The member does not repair itself: its data is of another history than that of its peers \
                 ({heard}). If they run on the wrong directories, correct that. To give up this data, move {files} away"
            ),
            Reason::Superseded => format!(
                "{root} is out of date: member {id:x} has replaced this one, and has run on another directory or volume, \
                 where the newer data is ({heard}). Start the member on that one again. If it is lost, {add_again}"
            ),
            Reason::RemovalUnexplained => format!(
                "this member was removed, and no majority says whether it was replaced ({heard}). If it has run on another \
                 directory or volume since, the newer data is there. Otherwise start it again when the cluster serves"
            ),
        }
    }

    /// Names all that has the member's data. A log that stayed would bring the database back.
    fn places(&self) -> String {
        let root = self.config.data_dir.display();
        let with_log = |dir: &PathBuf| format!("{root} and the files in {}", dir.display());
        self.config.wal_dir.as_ref().map_or_else(|| root.to_string(), with_log)
    }

    fn add_again(&self) -> String {
        let mut text = "stop this member, ".to_owned();
        if self.config.forces_new_cluster {
            text += "take --force-new-cluster out of its settings, ";
        }
        text += "remove it from the cluster (`quorate ctl member remove`), and add it again with empty directories and the \
                 settings that `member add` prints";
        if self.outcome.peers == Peers::KnownWithoutQuorum {
            text += "; if the others cannot make a majority, first go on with --force-new-cluster on one of them";
        } else if self.config.repair.mode != AutoRepair::Full {
            text += "; --auto-repair=full does that by itself if another member is a Quorate";
        }
        text
    }

    pub(super) fn without_majority(&self) -> String {
        format!(
            "If the others cannot return, go on with --force-new-cluster on one intact member, a restored backup, or \
             `quorate utl salvage`; see {}",
            check_command(&self.config.data_dir, self.config.wal_dir.as_deref())
        )
    }

    fn left_behind(&self) -> String {
        let (files, journal) = (self.places(), self.config.directories().journal());
        let (problem, journal) = (&self.directory.problem, journal.display());
        let add_again = self.add_again();
        match self.directory.left_behind.as_ref().map(|it| it.split) {
            Some(Split::Promotion) => format!(
                "{problem}. Nothing was deleted. To use this member there, move {files} away, run `quorate ctl member add` \
                 there, and start it with the settings that this prints. To give up that cluster instead, stop its \
                 members, and remove {journal}"
            ),
            Some(Split::SecondCluster | Split::OldCopy) => format!(
                "{problem}. Nothing was deleted. To go on with that cluster, correct --data-dir or mount the volume; if the \
                 files are lost, move {files} away, then {add_again}. To go on with this member's data instead, stop those \
                 members, remove {journal}, and start once with --force-new-cluster"
            ),
            None => format!("{problem}; {add_again}"),
        }
    }
}
