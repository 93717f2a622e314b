//! Turns a data directory into the fact [`Files`]. Changes nothing.

use identity::{Files, Force, Forcing, Identity, LeftBehind, Lineage, ShortLog, Split, Stored};
use machine::Label;
use machine::membership::Member;
use storage::backend::is_missing;
use storage::datadir::DataDir;
use storage::{Disk, Fault, OpenMode, wal};

use super::restart::{EarlierRun, Ending};
use crate::Config;
use crate::open::beginning;
use crate::repair::Cause;
use crate::repair::evidence::{self, Evidence, cause_of};
use crate::repair::journal::{Finding, Journal, Owner};
use crate::standby::{Stage, record};

/// What is known of a data directory.
#[derive(Debug)]
pub struct Directory {
    /// The fact.
    pub files: Files,
    /// What is wrong, for people.
    pub problem: String,
    pub(super) journal: Journal,
    /// Empty while the files are sound, because it takes a pass over the log.
    pub(super) evidence: Evidence,
    /// What the files say before `--force-new-cluster`.
    before_force: Evidence,
    pub(super) left_behind: Option<LeftBehind>,
    successor_urls: Vec<String>,
    data_dir: DataDir,
    segment_bytes: u64,
    /// The lengths of the files at the last call of [`Self::is_being_filled`].
    lengths: Vec<Option<u64>>,
}

impl Directory {
    /// Reads what earlier processes have noted.
    pub fn read(disk: &dyn Disk, data_dir: DataDir, segment_bytes: u64) -> Result<Self, Fault> {
        let journal = Journal::load(disk, &data_dir)?;
        let verdict = journal.verdict.clone().filter(|verdict| {
            #[cfg(feature = "planted-faults")]
            if crate::fault_injection::is_planted(
                crate::fault_injection::Planted::VerdictOutranksFiles,
            ) {
                return true;
            }
            let remains = evidence::remains(disk, &data_dir);
            // A database has its whole history only after its first commit.
            let logged = beginning::label(disk, data_dir.wal(), 0).history;
            let label = remains.label.map(|it| Label { history: it.history.or(logged), ..it });
            label.is_some_and(|it| verdict.owner.has(&it))
                && remains.membership.members().all(|it| verdict.members.contains(&it.id))
        });
        let is_ordered = record::load(disk, &data_dir.standby(disk)?)?.stage() == Stage::Ordered;
        let mut directory = Self {
            files: if is_ordered { Files::PromotionOrdered } else { Files::Unchecked },
            problem: String::new(),
            journal,
            evidence: Evidence::default(),
            before_force: Evidence::default(),
            left_behind: None,
            successor_urls: Vec::new(),
            data_dir,
            segment_bytes,
            lengths: Vec::new(),
        };
        if let Some(verdict) = verdict.filter(|_| !is_ordered) {
            directory.read_evidence(disk)?;
            directory.take_finding(verdict.finding);
        } else if !is_ordered {
            directory.look_for_restore(disk)?;
        }
        Ok(directory)
    }

    /// Notices a restore on which no member has run.
    pub(super) fn look_for_restore(&mut self, disk: &dyn Disk) -> Result<(), Fault> {
        if beginning::is_unused_restore(disk, self.data_dir.wal()) {
            self.read_evidence(disk)?;
            if self.restored_members().len() > 0 {
                self.set(Files::Restored, "the data directory is restored, and has not been used");
            }
        }
        Ok(())
    }

    /// Returns the initial members of [`Files::Restored`], which the settings need not name.
    pub(super) fn restored_members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.evidence.memberships[1].members()
    }

    pub(super) fn read_evidence(&mut self, disk: &dyn Disk) -> Result<(), Fault> {
        self.evidence = Evidence::read(disk, &self.data_dir, self.segment_bytes)?;
        Ok(())
    }

    pub(super) fn take_finding(&mut self, finding: Finding) {
        match finding {
            Finding::Removed => self.set(Files::Removed, "the member was removed"),
            Finding::Replaced(urls) => {
                self.successor_urls = urls;
                self.set(Files::Replaced, "the member was removed");
            }
            Finding::Damaged(problem) => self.take_loss(Cause::Database, &problem),
            Finding::LeftBehind { other, has_writes } => {
                let what = match (other.split, has_writes) {
                    (Split::Promotion, _) => "was left out of the promotion of",
                    (Split::SecondCluster, false) => {
                        "has bootstrapped an empty second cluster beside"
                    }
                    (Split::SecondCluster, true) => {
                        "has bootstrapped a second cluster on an empty disk, or has run on an old \
                         copy. Perhaps it has acknowledged writes that are not in"
                    }
                };
                let (cluster, peers) = (other.by.cluster, other.peers.join(", "));
                let needs_person = has_writes || other.split == Split::Promotion;
                let files = if needs_person { Files::LeftBehind } else { Files::LogLost };
                self.set(files, &format!("this member {what} the cluster {cluster:x} at {peers}"));
                self.left_behind = Some(other);
            }
        }
    }

    /// Adds what this process knows from before it has restarted itself.
    pub(super) fn record_earlier_run(
        &mut self,
        disk: &dyn Disk,
        earlier: &EarlierRun,
    ) -> Result<(), Fault> {
        let has_log = wal::exists(disk, self.data_dir.wal())?;
        // `rm -r` may be halfway through the directory.
        let is_whole = has_log
            && self.journal.verdict.is_some()
            && !is_missing(disk, &self.data_dir.database())?;
        if earlier.ending == Ending::Removed && !is_whole {
            self.set(Files::VanishedAfterRemoval, "the member was removed");
        } else if !has_log || earlier.ending == Ending::Vanished {
            let Owner { member, lineage } = earlier.owner;
            self.evidence = Evidence { member: Some(member), lineage, ..Evidence::default() };
            self.set(
                Files::Vanished,
                "the log is gone: it was removed while the member was running",
            );
        } else if earlier.ending == Ending::Paused {
            self.read_evidence(disk)?;
            self.set(
                Files::Paused,
                "this member is its cluster's only voter, but another cluster lists it",
            );
        }
        Ok(())
    }

    /// Checks the files that have appeared where those of the `earlier` run had vanished.
    pub(super) fn check_returned(
        &mut self,
        disk: &dyn Disk,
        earlier: &EarlierRun,
    ) -> Result<(), Fault> {
        let found = Evidence::read(disk, &self.data_dir, self.segment_bytes)?;
        if found.applied_index < earlier.durable_index
            && !earlier.peers.is_empty()
            && identity::awaits_restart(earlier.owner.lineage, found.lineage)
        {
            self.set(Files::Exchanged, "older data has replaced the files of this running member");
        }
        Ok(())
    }

    /// Notes that there is no data, and that a new token makes all traces of a member obsolete.
    pub(super) fn record_new_token(&mut self) {
        (self.evidence, self.journal) = Default::default();
        self.set(Files::Empty, "the data directory is empty");
    }

    /// Notes that an inspection has found no data.
    pub fn record_no_data(&mut self, disk: &dyn Disk) -> Result<(), Fault> {
        self.evidence = Evidence::default();
        let has_traces = self.journal.shows_a_member() || self.data_dir.has_files_aside(disk)?;
        if self.journal.is_replacing() {
            self.take_finding(Finding::Replaced(Vec::new()));
        } else if has_traces {
            self.set(Files::Emptied, "the data directory is empty, but this member has run before");
        } else {
            self.set(Files::Empty, "the data directory is empty");
        }
        Ok(())
    }

    /// Notes that an inspection has refused the files.
    pub fn record_fault(&mut self, disk: &dyn Disk, fault: &machine::Fault) -> Result<(), Fault> {
        let Some((cause, problem)) = cause_of(fault) else {
            self.set(Files::Unusable, &fault.to_string());
            return Ok(());
        };
        self.read_evidence(disk)?;
        if self.journal.is_replacing() && !self.evidence.has_run {
            self.take_finding(Finding::Replaced(Vec::new()));
        } else {
            self.take_loss(cause, &problem);
        }
        Ok(())
    }

    fn take_loss(&mut self, cause: Cause, problem: &str) {
        // The id may be removed at any time after an approval.
        let is_given_up =
            self.journal.approved().is_some_and(|it| Some(it.old) == self.evidence.member);
        match (cause, &self.evidence.log_loss) {
            _ if self.evidence.is_etcds || self.evidence.is_alone() => {
                self.set(Files::Unusable, problem)
            }
            (Cause::Database, None) if !is_given_up => self.set(Files::DatabaseLost, problem),
            (Cause::Database, Some(loss)) => {
                self.set(Files::LogLost, &format!("{problem}, and {loss}"))
            }
            (Cause::Log, _) if self.evidence.short_log.is_some() && !is_given_up => {
                self.set(Files::EntriesLost, problem)
            }
            _ => self.set(Files::LogLost, problem),
        }
    }

    fn set(&mut self, files: Files, problem: &str) {
        (self.files, self.problem) = (files, problem.to_owned());
    }

    /// A member that was left behind belongs to the other cluster, whatever its files say.
    pub(super) fn stored(&self) -> Stored {
        let lineage: Option<Lineage> = self.left_behind.as_ref().map(|it| it.by);
        Stored {
            files: self.files,
            member: self.evidence.member,
            lineage: lineage.unwrap_or(self.evidence.lineage),
            has_approval: self.journal.approved().is_some(),
            forcing: self.forcing(),
        }
    }

    /// Returns what is left of the log, while the member may still keep its ID.
    pub(super) fn short_log(&self) -> Option<ShortLog> {
        let keeps_id = self.files == Files::EntriesLost
            && self.journal.approved().is_none_or(|it| Some(it.old) != self.evidence.member);
        let log = self.evidence.short_log.clone().filter(|_| keeps_id)?;
        Some(ShortLog { lineage: self.evidence.lineage, log })
    }

    /// Returns whether files have appeared or grown since the last call, or have yet to return.
    pub(super) fn is_being_filled(&mut self, disk: &dyn Disk) -> bool {
        let before = std::mem::take(&mut self.lengths);
        for dir in [self.data_dir.wal(), self.data_dir.snap()] {
            for name in disk.list(dir).unwrap_or_default() {
                let file = disk.open(&dir.join(name), OpenMode::Read);
                self.lengths.push(file.and_then(|it| it.len()).ok());
            }
        }
        let lacks_database = is_missing(disk, &self.data_dir.database()).unwrap_or(true);
        self.lengths != before || (self.files == Files::Vanished && lacks_database)
    }

    /// Tells a leftover `--force-new-cluster` from an order, which a clone of the disk may have.
    pub(super) fn force(&self, disk: &dyn Disk, config: &Config, started_as: &str) -> Force {
        if !config.forces_new_cluster {
            return Force::No;
        }
        // The member's own settings change too, for example after `member update`. Client URLs
        // prove nothing, because many settings advertise `0.0.0.0` or a shared name.
        let is_listed = || {
            let remains = evidence::remains(disk, &self.data_dir);
            remains.label.and_then(|it| remains.membership.member(it.member)).is_none_or(|own| {
                own.peer_urls.iter().any(|url| config.repair.peer_urls.contains(url))
                    || (self.journal.forced_as.is_none() && own.name == config.name)
            })
        };
        let is_unchanged = self.journal.forced_as.as_deref() == Some(started_as);
        if self.journal.had_force_flag && (is_unchanged || is_listed()) {
            Force::Repeated
        } else {
            Force::Ordered
        }
    }

    /// Reads the member's ID and peers for the checks of `--force-new-cluster`, because
    /// `--initial-cluster` lacks the members that were added later. A copy of the directory with
    /// other peer `urls` skips this, so that it can be forced while the original cluster serves.
    pub(super) fn prepare_force(&mut self, disk: &dyn Disk, urls: &[String]) {
        // The attempt to start reports files that cannot be read.
        if let Ok(found) = Evidence::read(disk, &self.data_dir, self.segment_bytes)
            && (self.files == Files::Removed || found.own_urls().any(|url| urls.contains(url)))
        {
            self.before_force = found;
        }
    }

    /// Returns what the member is, if it is about to be forced.
    pub(super) fn forcing(&self) -> Option<Forcing> {
        let Evidence { member, lineage, marks, .. } = self.before_force;
        Some(Forcing { identity: Identity { member: member?, cluster: lineage.cluster }, marks })
    }

    /// Returns the member's own peer URLs by its files.
    pub(super) fn own_urls(&self) -> impl Iterator<Item = &String> {
        self.successor_urls.iter().chain(self.evidence.own_urls())
    }

    /// Returns those of the other members.
    pub(super) fn peers(&self) -> impl Iterator<Item = &String> {
        let noted = self.journal.pending.iter().flat_map(|it| &it.peers);
        let others = self.left_behind.iter().flat_map(|it| &it.peers);
        noted.chain(others).chain(self.evidence.peers()).chain(self.before_force.peers())
    }
}
