//! What a process notes in the journal for later starts.

use std::sync::OnceLock;

use machine::Reader;
use storage::datadir::create_dir_all;
use storage::{Disk, Fault, wal};

use super::{Decision, Files, Force, Startup};
use crate::repair::evidence::cause_of;
use crate::repair::journal::{Finding, Journal, Owner, Pending, Verdict};
use crate::repair::{Cause, Record};
use crate::split_watch::Forced;
use crate::standby::{Stage, record};
use crate::{AutoRepair, Config, FirstStart, Node, Promotion, SharedStatus, SplitWatch, Stop};

impl Startup {
    /// Reports that the node has started, and gives it its [`SplitWatch`].
    pub fn started(self, node: &Node) -> Result<(), Fault> {
        let (status, data_dir, force) =
            (node.status(), self.config.directories(), self.facts().force);
        if force == Force::Repeated && self.decision == Decision::Resume {
            tracing::warn!(
                "ignoring --force-new-cluster, which the previous start had too, because the cluster has a majority; remove \
                 the flag. To force a new cluster again, stop the other members first"
            );
        }
        let was_alone = self.directory.evidence.is_alone();
        let journal = Journal::change(&*self.disk, &data_dir.journal(), |journal| {
            journal.had_force_flag = self.config.forces_new_cluster;
            if force == Force::Ordered && self.decision == Decision::Force {
                journal.forced = Some((
                    Owner::of(&status),
                    if was_alone { Forced::Alone } else { Forced::FromOthers },
                ));
                journal.verdict = None;
            } else if self.decision == Decision::Bootstrap {
                journal.forced = None;
            }
        });
        // The new cluster is forced already, and must not stay down for a note.
        let warn = |fault: &Fault| tracing::warn!(%fault, "cannot note --force-new-cluster in the journal");
        let journal = journal.inspect_err(warn).unwrap_or(self.directory.journal);
        let record = record::load(&*self.disk, &data_dir.standby())?;
        let is_promoted = record.stage() == Stage::Promoted;
        let plan = record.plan.filter(|it| is_promoted && it.cluster_id == status.cluster());
        let promotion = plan.map(|it| Promotion {
            old_cluster: it.old_cluster_id,
            revision_bump: it.revision_bump,
        });
        let forced = journal
            .forced
            .filter(|(owner, _)| node.machine().label().is_some_and(|it| owner.has(it)));
        status.set_split_watch(SplitWatch {
            disk: self.disk,
            data_dir,
            segment_bytes: self.config.wal.segment_bytes,
            forced: forced.map(|(_, forced)| forced),
            promotion,
            awaits_comparison: (status.standby().is_some() || promotion.is_some()).into(),
            shares_history: false.into(),
            successor_urls: None.into(),
            left_behind: OnceLock::new(),
        });
        Ok(())
    }

    /// Keeps an empty member from founding a cluster when those who know it fall silent. A lone founder stores that, because
    /// it has nobody to ask at its next start, and nobody calls it after its removal.
    pub(super) fn note_cluster(&mut self) -> Result<(), Fault> {
        self.directory.files = Files::Emptied;
        if !self.facts().is_alone || self.config.repair.first_start == FirstStart::Joins {
            return Ok(());
        }
        let new = Pending::new(Cause::Disk, self.directory.problem.clone(), self.config.unix_ms);
        let pending = Pending { peers: self.outcome.view.urls().cloned().collect(), ..new };
        create_dir_all(&*self.disk, &self.config.data_dir)?;
        let path = self.config.directories().journal();
        self.directory.journal =
            Journal::change(&*self.disk, &path, |it| it.pending = Some(pending))?;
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
        Journal::change(&*self.disk, &self.config.directories().journal(), forget).map(drop)
    }
}

/// Ends the pending repair of a member that serves, and returns its last repairs, the oldest first.
pub fn finish(disk: &dyn Disk, config: &Config) -> Result<Vec<Record>, Fault> {
    Ok(Journal::change(disk, &config.directories().journal(), Journal::close)?.finished)
}

/// Notes why the node has stopped. Returns whether the process is to begin again, because a start has more to do or to say.
pub fn after_stop(
    disk: &dyn Disk,
    config: &Config,
    stop: &Stop,
    status: &SharedStatus,
    reader: &Reader,
) -> Result<bool, Fault> {
    let (mode, data_dir, membership) =
        (config.repair.mode, config.directories(), reader.membership());
    let successor_urls = status.split_watch().and_then(|it| it.successor_urls.lock().clone());
    let is_alone = membership.is_last_voter(status.member());
    let removed = |finding| (Cause::Removal, "the member was removed".to_owned(), Some(finding));
    let mut begins_again = true;
    let (cause, problem, finding) = match stop {
        Stop::Promotion => return Ok(true),
        Stop::Removed if let Some(urls) = successor_urls => removed(Finding::Replaced(urls)),
        Stop::Removed if mode == AutoRepair::Full => removed(Finding::Removed),
        Stop::LostEntries(_) if mode == AutoRepair::Full => (
            Cause::Log,
            "a leader has found that the log lacks acknowledged entries".to_owned(),
            None,
        ),
        Stop::LeftBehind(other) => {
            let has_writes = reader.revision() > 1 || reader.live_bytes() > 0;
            let finding = Finding::LeftBehind { other: other.clone(), has_writes };
            (Cause::Disk, "the member has served apart from its cluster".to_owned(), Some(finding))
        }
        // The note keeps the next start from founding an empty cluster.
        Stop::Fault(fault) if !wal::exists(disk, data_dir.wal())? => {
            begins_again = mode == AutoRepair::Full && !is_alone;
            (
                Cause::Disk,
                cause_of(fault).map_or_else(|| fault.to_string(), |(_, problem)| problem),
                None,
            )
        }
        Stop::Fault(fault) if mode != AutoRepair::Off && !is_alone => {
            let Some((Cause::Database, problem)) = cause_of(fault) else { return Ok(false) };
            // The next start verifies all pages, but finds no wrong content that has a right checksum.
            let is_hidden = matches!(fault, machine::Fault::Backend { .. });
            (Cause::Database, problem.clone(), is_hidden.then_some(Finding::Damaged(problem)))
        }
        Stop::Requested
        | Stop::Removed
        | Stop::LostEntries(_)
        | Stop::Fault(_)
        | Stop::Stalled(_) => {
            return Ok(false);
        }
    };
    Journal::change(disk, &data_dir.journal(), |journal| {
        // The removal may be the first half of a rejoin that the member has asked for before.
        let approved = journal.approved().filter(|it| it.old == status.member()).cloned();
        let others = membership.members().filter(|it| it.id != status.member());
        let peers = others.flat_map(|it| it.peer_urls.clone()).collect();
        journal.close();
        let is_forced = cause != Cause::Disk;
        journal.pending = Some(Pending {
            is_forced,
            peers,
            approved,
            ..Pending::new(cause, problem, config.unix_ms)
        });
        let members = membership.members().map(|it| it.id).chain(membership.removed()).collect();
        journal.verdict =
            finding.map(|finding| Verdict { owner: Owner::of(status), members, finding });
    })?;
    Ok(begins_again)
}
