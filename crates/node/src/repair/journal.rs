//! The last repairs of a member, and what its processes have noted for later starts. Layout:
//! `docs/formats/repair.md`.
//!
//! Raft's safety never depends on this file. Without it a repair begins again, and a member learns its verdict again.

use std::path::Path;

use identity::LeftBehind;
use machine::{EntrySum, Label, MarkSet, Marks};
use serde::{Deserialize, Serialize};
use storage::datadir::{DataDir, replace_file, sync_parent};
use storage::{Disk, Fault, LogPosition, OpenMode, OrFault as _};

use super::protocol::Replacement;
use crate::{Config, Identity, Lineage};

const SIGNATURE: &str = "quorate repairs 1";
const BYTES_MAX: u64 = 1 << 20;
const FINISHED_MAX: usize = 10;

/// What a member has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// Its database.
    Database,
    /// Its log, or a part of it.
    Log,
    /// All files.
    Disk,
    /// Its id, by a removal.
    Removal,
}

impl Cause {
    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Log => "log",
            Self::Disk => "disk",
            Self::Removal => "removal",
        }
    }
}

/// One repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What was lost.
    pub cause: Cause,
    /// How the member has noticed it.
    pub problem: String,
    /// Seconds since 1970.
    pub began: u64,
    /// The URL of the member that has given the copy or the place, once that is done.
    pub source: Option<String>,
}

/// A repair after which the member has not served yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending {
    #[serde(flatten)]
    pub(crate) record: Record,
    /// Whether the running member has found the cause, which a start may not notice.
    pub(crate) is_forced: bool,
    /// The URLs of the other members.
    pub(crate) peers: Vec<String>,
    /// See [`identity::Survey::claimants`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) claimants: Vec<String>,
    pub(crate) approved: Option<Replacement>,
    /// Whether `member.damaged` has files of this repair, and none of an earlier one.
    pub(crate) has_set_aside: bool,
    /// The mark of the member's token at that time. Releases up to 0.10.0 have not noted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<Marks>,
}

impl Pending {
    pub(crate) fn new(cause: Cause, problem: String, config: &Config) -> Self {
        let record = Record { cause, problem, began: config.unix_ms / 1000, source: None };
        Self {
            record,
            is_forced: false,
            peers: Vec::new(),
            claimants: Vec::new(),
            approved: None,
            has_set_aside: false,
            token: Some(Marks::of_token(&config.bootstrap.cluster_token)),
        }
    }
}

/// Names the files that a note is about. An operator may have exchanged them since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) member: u64,
    pub(crate) lineage: Lineage,
}

impl Owner {
    /// Returns whether the database with `label` is among the files.
    pub(crate) fn has(&self, label: &Label) -> bool {
        let lineage = Lineage { cluster: label.cluster, history: label.history };
        self.member == label.member && !self.lineage.contradicts(lineage)
    }
}

/// Why a member must not resume on files that pass every check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) owner: Owner,
    /// The ids of the members that the files know. They tell an old copy from the current files.
    pub(crate) members: Vec<u64>,
    pub(crate) finding: Finding,
}

/// What a running member has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Finding {
    Removed,
    /// It was removed by a `member replace` that it has agreed to, and its successor has these URLs.
    Replaced(Vec<String>),
    /// The content of the database is wrong.
    Damaged(String),
    LeftBehind {
        other: LeftBehind,
        has_writes: bool,
    },
}

/// The content of the file.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// The oldest first.
    pub(crate) finished: Vec<Record>,
    pub(crate) pending: Option<Pending>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verdict: Option<Verdict>,
    /// The files on which release 0.10.0 has forced a new cluster. The next start makes it a mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forced: Option<(Owner, String)>,
    /// A copy of the force marks in the label, which a conversion to etcd's format drops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forces: Option<(Identity, MarkSet)>,
    /// Whether the last node was started with `--force-new-cluster` set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_force_flag: bool,
    /// The name and peer URLs of that start. A clone of the disk with others is forced on purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forced_as: Option<String>,
}

impl Journal {
    /// Reads the file. One that is missing or damaged is empty.
    pub(crate) fn load(disk: &dyn Disk, data_dir: &DataDir) -> Result<Self, Fault> {
        let path = &data_dir.journal(disk)?;
        if !disk.exists(path).or_fault("look for", path)? {
            return Ok(Self::default());
        }
        let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
        let len = file.len().or_fault("measure", path)?.min(BYTES_MAX);
        let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
        let decoded = match file.read_exact_at(0, &mut bytes).or_damage(path, "remove it") {
            Err(fault) if fault.is_about_content() => None,
            read => read.map(|()| Self::decode(&bytes))?,
        };
        Ok(decoded.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "ignoring a damaged journal of repairs");
            Self::default()
        }))
    }

    /// Writes the file to the one place that fits its content.
    pub(crate) fn save(&self, disk: &dyn Disk, data_dir: &DataDir) -> Result<(), Fault> {
        let (pending, settled) = (data_dir.pending_journal(), data_dir.settled_journal());
        let write =
            |path| replace_file(disk, path, |it| it.write_all_at(0, self.encode().as_bytes()));
        if self.is_repairing() {
            write(&pending)?;
            return remove(disk, &settled);
        }
        let member = data_dir.member();
        if *self != Self::default() && disk.exists(&member).or_fault("look for", &member)? {
            write(&settled)?;
        } else {
            remove(disk, &settled)?;
        }
        remove(disk, &pending)
    }

    /// Edits the file, and returns its new content. Writes only if that differs.
    pub(crate) fn change(
        disk: &dyn Disk,
        data_dir: &DataDir,
        edit: impl FnOnce(&mut Self),
    ) -> Result<Self, Fault> {
        let before = Self::load(disk, data_dir)?;
        let mut journal = before.clone();
        edit(&mut journal);
        if journal != before {
            journal.save(disk, data_dir)?;
        }
        Ok(journal)
    }

    /// Returns the force marks that the label may lack, and whose they are.
    pub(crate) fn forces(&self) -> Option<(Identity, MarkSet)> {
        let Some((Owner { member, lineage }, _)) = self.forced else { return self.forces };
        // All copies of a directory of release 0.10.0 get the same mark, so that an old copy does
        // not overrule the cluster that has grown from it.
        let forces = Marks::default().with_force(member).forces;
        Some((Identity { member, cluster: lineage.cluster }, forces))
    }

    /// Returns whether a repair has begun or is due. The mere note of a claim is neither: it stands
    /// where etcd would have bootstrapped, and goes away with `member`.
    fn is_repairing(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| {
            let has_begun = it.approved.is_some() || it.has_set_aside;
            has_begun || it.record.cause != Cause::Disk || self.verdict.is_some()
        })
    }

    /// Returns whether `token` orders a new cluster, whatever the journal says of the old one.
    pub(crate) fn is_void_for(&self, token: &str) -> bool {
        let noted = self.pending.as_ref().and_then(|pending| pending.token);
        noted.is_some_and(|noted| identity::voids_note(token, noted))
    }

    /// Returns whether a member of some cluster has had trouble in this directory.
    pub(crate) fn shows_a_member(&self) -> bool {
        self.is_repairing() || !self.finished.is_empty()
    }

    /// Returns whether a start without data has met a cluster ([`identity::notes_claim`]).
    pub(crate) fn has_claim(&self) -> bool {
        self.pending.is_some() && !self.is_repairing()
    }

    /// Returns the members of the clusters that such a start has met.
    pub(crate) fn claimants(&self) -> &[String] {
        self.pending.as_ref().map_or(&[], |it| &it.claimants)
    }

    /// Returns whether a running member has found damage in pages that a start does not read.
    pub(crate) fn suspects_database(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| it.is_forced && it.record.cause == Cause::Database)
    }

    /// Returns whether a removed member has begun to set its files aside.
    pub(crate) fn is_replacing(&self) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|it| it.has_set_aside && it.record.cause == Cause::Removal)
    }

    pub(crate) fn approved(&self) -> Option<&Replacement> {
        self.pending.as_ref()?.approved.as_ref()
    }

    /// Ends the pending repair. One that has changed nothing leaves no record.
    pub(crate) fn close(&mut self) {
        let record = self.pending.take().map(|pending| pending.record);
        self.finished.extend(record.filter(|record| record.source.is_some()));
        self.finished.drain(..self.finished.len().saturating_sub(FINISHED_MAX));
    }

    fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("texts and numbers") + "\n";
        format!("{}\n{json}", head(&json))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (found, json) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str(json).ok().filter(|_| found == head(json))
    }
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    if disk.exists(path).or_fault("look for", path)? {
        disk.remove_file(path).or_fault("remove", path)?;
        sync_parent(disk, path)?;
    }
    Ok(())
}

fn head(json: &str) -> String {
    format!("{SIGNATURE} {:08x}", EntrySum::of(LogPosition::default(), json.as_bytes()).sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_has_the_documented_bytes_and_no_changed_one_is_read() {
        let golden = include_str!("../../testdata/repair/journal");
        let journal = Journal::decode(golden.as_bytes()).expect("intact");
        assert_eq!(journal.encode(), golden);
        assert_eq!(journal.finished[0].cause, Cause::Database);
        for at in 0..golden.len() {
            let mut flipped = golden.as_bytes().to_vec();
            flipped[at] ^= 1;
            assert_eq!(Journal::decode(&flipped), None, "byte {at}");
        }
    }
}
