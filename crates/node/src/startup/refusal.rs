//! Why a member does not start, and what an operator can do about it.

use std::path::PathBuf;
use std::time::Duration;

use identity::{Peers, Reason, Remedy, Split};
use storage::{Fault, OpenMode};

use super::Startup;
use super::survey::VANISHED_TIMEOUTS;
use crate::{AutoRepair, FirstStart, StartError, check_command, repair};

const NEW_TOKEN: &str = "set a new --initial-cluster-token that no member has run with (with \
    kubeadm, under etcd.local.extraArgs), after stopping any old members of etcd";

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

impl Startup {
    /// Refuses to wait for a directory that can never have files again. `waited` is the time since
    /// the start began to ask its peers.
    ///
    /// For example, an operator runs `rm -rf /var/lib/etcd` on the host of a running pod, and
    /// restores a snapshot to that path. The pod's mount still shows the deleted directory, and
    /// only a new container sees the new one. The pause leaves time for the restore, because a
    /// container that starts too early begins an empty store. etcd exits within 30 s too.
    pub fn check_volumes(&self, waited: Duration) -> Result<(), Refused> {
        if waited < VANISHED_TIMEOUTS * self.config.raft.election_timeout() {
            return Ok(());
        }
        let directories = std::iter::once(&self.config.data_dir).chain(&self.config.wal_dir);
        for path in directories.flat_map(|directory| directory.ancestors()) {
            let has_name = self.disk.open(path, OpenMode::Read).and_then(|it| it.has_name());
            if matches!(has_name, Ok(false)) {
                let text = format!(
                    "{} is a mount of a directory that was deleted, so no files can return there; \
                     restart the container, which mounts the host's directory again",
                    path.display()
                );
                return Err(Refused { text, remedy: Remedy::MendDisk });
            }
        }
        Ok(())
    }

    pub(super) fn explain(&self, reason: Reason) -> Refused {
        let (mut text, remedy) = (self.text(reason), reason.remedy());
        let has_quorum = self.heard.outcome.view.is_confirmed;
        let is_about_settings =
            reason.remedy() == Remedy::RemoveForce || reason == Reason::ReplicaVotes;
        let is_founding =
            self.problem().is_none() && matches!(reason, Reason::Silent | Reason::FewRestored);
        let needs_majority = !is_about_settings && !is_founding && reason != Reason::Files;
        if !has_quorum && needs_majority && self.knows_peers() {
            text = format!("{text}. {}", self.without_majority());
        }
        Refused { text, remedy }
    }

    pub(super) fn explain_failed_repair(&self, error: &repair::Error) -> Refused {
        let problem = &self.directory.problem;
        let check = check_command(&self.config.data_dir, self.config.wal_dir.as_deref());
        let remedy = match error {
            repair::Error::Fault(_) => Remedy::MendDisk,
            repair::Error::GivenUp(_) => Remedy::AddAgain,
            repair::Error::TooOften(_) => Remedy::Replace,
        };
        let text = format!(
            "{problem}. The member does not repair itself: {error}. For details and the commands to run: {check}"
        );
        Refused { text, remedy }
    }

    fn text(&self, reason: Reason) -> String {
        let (root, heard) = (self.config.data_dir.display(), &self.heard.summary);
        let (problem, id) = (&self.directory.problem, self.heard.outcome.listed_id);
        let add_again = self.add_again();
        match reason {
            Reason::Files | Reason::LeftBehind => {
                self.failure.clone().unwrap_or_else(|| self.left_behind())
            }
            Reason::Emptied => format!(
                "{root} has no data, but this member has run before or has met its peers, so it \
                 refuses to bootstrap a new cluster. Put `member` back, or mount its volume. If it is lost, \
                 {add_again}. To begin a new cluster, empty the whole directory, and {NEW_TOKEN}"
            ),
            Reason::HasRun if self.config.repair.first_start == FirstStart::Joins => format!(
                "member {id:x} has run before, but has no log: its data was lost, or --data-dir or --wal-dir is wrong; if \
                 it is lost, {add_again}"
            ),
            Reason::HasRun => format!(
                "member {id:x} has already been bootstrapped; check --data-dir and its volume. If its data is lost, \
                 {add_again}. To begin a new cluster instead, {NEW_TOKEN}. The peers: {heard}"
            ),
            Reason::NotNew => format!(
                "this member would bootstrap an empty cluster beside one that exists or has \
                 restored data ({heard}). To join that, set --initial-cluster-state=existing and \
                 list its members in --initial-cluster, after `quorate ctl member add` if it does \
                 not list this member; or restore the same snapshot here. To \
                 begin a new cluster, {NEW_TOKEN}"
            ),
            Reason::RestoredAgain => format!(
                "{root} is restored, but a cluster with the IDs of this restore has run without this data ({heard}). If a \
                 script has restored a lost volume, turn that off, {add_again}. To restore the whole cluster, stop all its \
                 members first, and then restore each again"
            ),
            Reason::FewRestored => format!(
                "{root} is restored, and too few members of that restore answer ({heard}). Restore the same snapshot on them, \
                 and start them. To continue with this member alone, restore it with no other member in \
                 --initial-cluster. If only this member has lost its data, {add_again}"
            ),
            Reason::ForcedWithoutData
            | Reason::ForcedBesideMajority
            | Reason::ForcedBesideForced => self.refused_force(reason),
            Reason::ReplicaVotes => StartError::ReplicaVotes.to_string(),
            Reason::NoMember => format!(
                "{problem}, and this member is not part of the cluster: it was removed, or never added ({heard}). Run \
                 `quorate ctl member add`, and start it with the settings that this prints"
            ),
            Reason::NoCluster => {
                format!(
                    "no other member has a cluster to join (--initial-cluster-state=existing): {heard}"
                )
            }
            Reason::Silent if self.problem().is_some() => format!(
                "{heard}. {}, or start all its members without data",
                self.text(Reason::Emptied)
            ),
            Reason::Silent => self.awaiting_founders(),
            Reason::NoQuorum => heard.clone(),
            Reason::Paused | Reason::Vanished | Reason::Exchanged | Reason::LostEntries => {
                self.staying_up(reason)
            }
            Reason::OtherCluster => format!(
                "a cluster lists this member's URL, but --initial-cluster does not show that it is this member's ({heard}). \
                 List the current members there, with --initial-cluster-state=existing; or stop the cluster that is obsolete. \
                 To begin a new cluster, {NEW_TOKEN}"
            ),
            Reason::Unprepared
            | Reason::OtherHistory
            | Reason::Superseded
            | Reason::RemovalUnexplained => self.uncertain_data(reason),
        }
    }

    /// Explains why a member keeps data that may not be its cluster's current data.
    fn uncertain_data(&self, reason: Reason) -> String {
        let (root, heard) = (self.config.data_dir.display(), &self.heard.summary);
        let (problem, id) = (&self.directory.problem, self.heard.outcome.listed_id);
        let (add_again, files) = (self.add_again(), self.places());
        match reason {
            Reason::Unprepared => format!(
                "{problem}. `member add` has made the ID {id:x} for this member: empty {files}, and start it with the \
                 settings that this command has printed"
            ),
            Reason::OtherHistory => format!(
                "{problem}. The member does not repair itself: its data belongs to another \
                 timeline than that of its peers ({heard}). If they run on the wrong directories, \
                 correct that. To give up this data, move {files} away"
            ),
            Reason::Superseded => format!(
                "{root} is out of date: member {id:x} has replaced this one, and has run on another directory or volume, \
                 where the newer data is ({heard}). Start the member on that one again. If it is lost, {add_again}"
            ),
            _ => format!(
                "this member was removed, and no majority says whether it was replaced ({heard}). If it has run on another \
                 directory or volume since, the newer data is there. Otherwise start it again when the cluster serves"
            ),
        }
    }

    fn refused_force(&self, reason: Reason) -> String {
        if reason == Reason::ForcedWithoutData {
            return format!(
                "--force-new-cluster is set, but {} has no data. Remove the flag here, and set it \
                 only on the one member that has the data",
                self.config.data_dir.display()
            );
        }
        if reason == Reason::ForcedBesideForced {
            return format!(
                "--force-new-cluster is set, but another member was forced already, or is starting \
                 with the flag ({}). Force only one member, and add the others with `quorate ctl \
                 member join`; or, to give up the other member, stop it first",
                self.heard.summary
            );
        }
        format!(
            "--force-new-cluster is set, but a majority of the cluster serves, and may have writes \
             that this member lacks ({}). Remove the flag; or, to give up the other members, stop \
             them first",
            self.heard.summary
        )
    }

    fn awaiting_founders(&self) -> String {
        let Self { directory, heard, config, .. } = self;
        let rule = if config.repair.mode == AutoRepair::Full {
            "with --auto-repair=full a cluster forms only when all its members are up"
        } else {
            "a cluster forms only when a majority of its members is up"
        };
        format!(
            "{}, and too few members have answered that they are new too ({}); {rule}. Start them, or list the current members \
             in --initial-cluster. A member that serves a cluster is not new: to join it, run `quorate ctl member add`, and use \
             the settings that this prints, without another --initial-cluster-token",
            directory.problem, heard.summary
        )
    }

    /// Explains why a member neither serves nor exits.
    fn staying_up(&self, reason: Reason) -> String {
        let (problem, heard) = (&self.directory.problem, &self.heard.summary);
        let heard = if heard.is_empty() { "no peer is known" } else { heard };
        let (add_again, root) = (self.add_again(), self.config.data_dir.display());
        let pause = (VANISHED_TIMEOUTS * self.config.raft.election_timeout()).as_secs();
        let rejoins = self.config.repair.mode == AutoRepair::Full
            && self.heard.outcome.peers == Peers::KnownToQuorum;
        match reason {
            Reason::Vanished if rejoins => format!(
                "{problem}. It rejoins its cluster {pause} s after that, unless you stop it or move its files back"
            ),
            Reason::Vanished if !self.knows_peers() => format!(
                "{problem}, so it serves nothing. Move its files back into {root}, or stop it and restore a backup. A restart \
                 without them begins an empty store"
            ),
            Reason::Vanished => format!(
                "{problem}, so it serves nothing ({heard}). Move its files back into {root}. If they are lost, {add_again}. If \
                 you have deleted them on purpose, restart the member"
            ),
            Reason::Exchanged => format!(
                "{problem}. It serves nothing, because the other members would overwrite that \
                 data. To restore the cluster, stop all members, and then start them on that data"
            ),
            Reason::Paused => format!(
                "{problem} ({heard}). It serves nothing, and has changed nothing. If it runs on an empty disk or an old copy, \
                 restart it on its own volume; if that is lost, {add_again}. If the other cluster is obsolete, stop its \
                 members, and restart this one"
            ),
            _ => format!(
                "{problem}. It can catch up only when all other voters answer ({heard}). Start them; or {add_again}"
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
        if self.heard.outcome.peers != Peers::KnownWithoutQuorum
            && self.config.repair.mode != AutoRepair::Full
        {
            text += "; --auto-repair=full does that by itself if another member is a Quorate";
        }
        text
    }

    pub(super) fn without_majority(&self) -> String {
        format!(
            "If no majority can return, stop all members, and continue with --force-new-cluster on \
             one intact member, a restored backup, or `quorate utl salvage`; see {}",
            check_command(&self.config.data_dir, self.config.wal_dir.as_deref())
        )
    }

    fn left_behind(&self) -> String {
        let (files, journal) = (self.places(), self.config.directories().pending_journal());
        let (problem, journal) = (&self.directory.problem, journal.display());
        let add_again = self.add_again();
        match self.directory.left_behind.as_ref().map(|it| it.split) {
            Some(Split::Promotion) => format!(
                "{problem}. Nothing was deleted. To use this member there, move {files} away, run `quorate ctl member add` \
                 there, and start it with the settings that this prints. To give up that cluster instead, stop its \
                 members, and remove {journal}"
            ),
            Some(Split::SecondCluster) => format!(
                "{problem}. Nothing was deleted. To continue with that cluster, correct --data-dir \
                 or mount the volume; if the files are lost, move {files} away, then {add_again}. \
                 To continue with this member's data instead, stop those members, remove \
                 {journal}, and start once with --force-new-cluster. To begin a new cluster, move \
                 the files away, and {NEW_TOKEN}"
            ),
            None => format!("{problem}; {add_again}"),
        }
    }
}
