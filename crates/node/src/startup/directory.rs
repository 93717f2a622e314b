//! Turns a data directory into the fact [`Files`]. Changes nothing.

use machine::Label;
use storage::datadir::DataDir;
use storage::{Disk, Fault};

use super::decide::Files;
use crate::open::beginning;
use crate::repair::Cause;
use crate::repair::evidence::{self, Evidence, cause_of};
use crate::repair::journal::{Finding, Journal};
use crate::standby::{Stage, record};
use crate::{LeftBehind, Split};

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
    pub(super) left_behind: Option<LeftBehind>,
    successor_urls: Vec<String>,
    data_dir: DataDir,
    segment_bytes: u64,
}

impl Directory {
    /// Reads what earlier processes have noted.
    pub fn read(disk: &dyn Disk, data_dir: DataDir, segment_bytes: u64) -> Result<Self, Fault> {
        let journal = Journal::load(disk, &data_dir.journal())?;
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
        let is_ordered = record::load(disk, &data_dir.standby())?.stage() == Stage::Ordered;
        let mut directory = Self {
            files: if is_ordered { Files::PromotionOrdered } else { Files::Unchecked },
            problem: String::new(),
            journal,
            evidence: Evidence::default(),
            left_behind: None,
            successor_urls: Vec::new(),
            data_dir,
            segment_bytes,
        };
        if let Some(verdict) = verdict.filter(|_| !is_ordered) {
            directory.read_evidence(disk)?;
            directory.take_finding(verdict.finding);
        }
        Ok(directory)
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
                    (Split::OldCopy, _) => "has served an old copy of its data, apart from",
                    (Split::SecondCluster, false) => "has founded an empty second cluster beside",
                    (Split::SecondCluster, true) => {
                        "has founded a second cluster on an empty disk, and has acknowledged writes that are not in"
                    }
                };
                let (cluster, peers) = (other.by.cluster, other.peers.join(", "));
                let needs_person = has_writes || other.split == Split::Promotion;
                let files = if needs_person { Files::LeftBehind } else { Files::LogLost };
                self.set(files, &format!("this member {what} the cluster {cluster:x} at {peers}"));
                self.evidence.lineage = other.by;
                self.left_behind = Some(other);
            }
        }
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
            _ => self.set(Files::LogLost, problem),
        }
    }

    fn set(&mut self, files: Files, problem: &str) {
        (self.files, self.problem) = (files, problem.to_owned());
    }

    /// Returns the member's own peer URLs by its files.
    pub(super) fn own_urls(&self) -> impl Iterator<Item = &String> {
        self.successor_urls.iter().chain(self.evidence.own_urls())
    }

    /// Returns those of the other members.
    pub(super) fn peers(&self) -> impl Iterator<Item = &String> {
        let noted = self.journal.pending.iter().flat_map(|it| &it.peers);
        let others = self.left_behind.iter().flat_map(|it| &it.peers);
        noted.chain(others).chain(self.evidence.peers())
    }
}
