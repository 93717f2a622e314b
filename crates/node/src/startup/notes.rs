//! What a process notes in the journal for later starts.

use std::sync::OnceLock;

use identity::{Decision, Files, Force, Identity, Outcome, Promotion};
use machine::MarkSet;
use storage::datadir::create_dir_all;
use storage::{Disk, Fault, OrFault as _};

use super::Startup;
use super::survey::HEARD_MAX;
use crate::repair::journal::{Journal, Pending};
use crate::repair::{Cause, Record};
use crate::standby::{Stage, record};
use crate::{Config, MemberRole, Node, SplitWatch};

impl Startup {
    /// Reports that the node has started, and gives it its [`SplitWatch`].
    pub fn started(self, node: &Node) -> Result<(), Fault> {
        assert!(self.decision.starts_node(), "{:?} starts no node", self.decision);
        let (status, data_dir, force) = (node.status(), self.config.directories(), self.force);
        if force == Force::Repeated {
            tracing::warn!(
                "ignoring --force-new-cluster, because the previous start had it too; remove the flag. To force a new \
                 cluster again, start once without it"
            );
        } else if force == Force::Ordered
            && self.directory.files == Files::Restored
            && self.decision == Decision::Resume
        {
            tracing::warn!(
                "ignoring --force-new-cluster, because several members were restored; remove the flag"
            );
        }
        let identity = Identity { member: status.member(), cluster: status.cluster() };
        let forces = node.machine().marks().forces;
        let noted = Journal::change(&*self.disk, &data_dir, |journal| {
            journal.had_force_flag = self.config.forces_new_cluster;
            journal.forced_as = journal.had_force_flag.then_some(self.started_as);
            journal.forced = None;
            journal.forces = (forces != MarkSet::default()).then_some((identity, forces));
            if force == Force::Ordered && self.decision == Decision::Force {
                journal.verdict = None;
            }
        });
        // The new cluster is forced already, and must not stay down for a note.
        if let Err(fault) = noted {
            tracing::warn!(%fault, "cannot note --force-new-cluster in the journal");
        }
        let record = record::load(&*self.disk, &data_dir.standby(&*self.disk)?)?;
        let is_promoted = record.stage() == Stage::Promoted;
        let plan = record.plan.filter(|it| is_promoted && it.cluster_id == status.cluster());
        let promotion = plan.map(|it| Promotion {
            old_cluster: it.old_cluster_id,
            revision_bump: it.revision_bump,
        });
        status.set_split_watch(SplitWatch {
            disk: self.disk,
            data_dir,
            segment_bytes: self.config.wal.segment_bytes,
            urls: self.config.own_urls(),
            name: self.config.name,
            token: self.config.bootstrap.cluster_token,
            promotion,
            awaits_comparison: (status.standby().is_some() || promotion.is_some()).into(),
            successor_urls: None.into(),
            reaction: OnceLock::new(),
        });
        Ok(())
    }

    /// Stores that this member, which has never run, has met a cluster ([`identity::notes_claim`]).
    pub(super) fn note_claim(&mut self) -> Result<(), Fault> {
        let new = Pending::new(Cause::Disk, self.directory.problem.clone(), &self.config);
        let Outcome { view, listed_id, claimants, .. } = &self.heard.outcome;
        // The members of a cluster that does not list this one are none of its peers.
        let peers = view.urls().filter(|_| *listed_id != 0).cloned().collect();
        let pending = Pending { peers, ..new };
        let data_dir = self.config.directories();
        create_dir_all(&*self.disk, &data_dir.member())?;
        let note = |journal: &mut Journal| {
            // A rejoin that has begun keeps its approval, which explains the removal of the old ID.
            let noted = &mut journal.pending.get_or_insert(pending).claimants;
            // The cluster may have grown since the first note.
            for url in claimants {
                if !noted.contains(url) && noted.len() < HEARD_MAX {
                    noted.push(url.clone());
                }
            }
        };
        self.directory.journal = Journal::change(&*self.disk, &data_dir, note)?;
        Ok(())
    }

    /// Lets the next start go by the files alone. If the member is still removed, its peers say so again.
    pub(super) fn forget_verdict(&self) -> Result<(), Fault> {
        let forget = |journal: &mut Journal| {
            journal.verdict = None;
            if journal.approved().is_none() {
                journal.close();
            }
        };
        Journal::change(&*self.disk, &self.config.directories(), forget).map(drop)
    }
}

/// Ends the pending repair of a member that serves, and returns its last repairs, the oldest first.
/// Nothing is left outside of `member` then, also in a directory of an earlier release.
pub fn finish(disk: &dyn Disk, config: &Config) -> Result<Vec<Record>, Fault> {
    let data_dir = config.directories();
    let (mut journal, outer) = (Journal::load(disk, &data_dir)?, data_dir.pending_journal());
    if journal.pending.is_some() || disk.exists(&outer).or_fault("look for", &outer)? {
        journal.close();
        journal.save(disk, &data_dir)?;
    }
    let mut settled = data_dir.settle_repair(disk);
    // Removing the flag is the last step of a promotion.
    if config.site.role != MemberRole::Replica {
        settled = settled.and_then(|()| data_dir.settle_promotion(disk));
    }
    if let Err(fault) = settled {
        tracing::warn!(%fault, "cannot move old files into `member`; move them away before a restore");
    }
    Ok(journal.finished)
}
