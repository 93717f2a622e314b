//! The last repairs of a member, in `<data-dir>/repair`. Layout: `docs/formats/repair.md`.
//!
//! Safety never depends on this file. Without it a repair begins again, and may take one more id.

use std::path::Path;

use machine::EntrySum;
use serde::{Deserialize, Serialize};
use storage::datadir::replace_file;
use storage::{Disk, Fault, LogPosition, OpenMode, OrFault as _};

use super::protocol::Replacement;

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
pub(super) struct Pending {
    #[serde(flatten)]
    pub(super) record: Record,
    /// Whether the running member has found the cause, which a start may not notice.
    pub(super) is_forced: bool,
    /// The URLs of the other members.
    pub(super) peers: Vec<String>,
    pub(super) approved: Option<Replacement>,
    /// Whether `member.damaged` has files of this repair, and none of an earlier one.
    pub(super) has_set_aside: bool,
}

/// The content of the file.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    /// The oldest first.
    pub(super) finished: Vec<Record>,
    pub(super) pending: Option<Pending>,
}

impl Journal {
    /// Reads the file. One that is missing or damaged is empty.
    pub(super) fn load(disk: &dyn Disk, path: &Path) -> Result<Self, Fault> {
        if !disk.exists(path).or_fault("look for", path)? {
            return Ok(Self::default());
        }
        let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
        let len = file.len().or_fault("measure", path)?.min(BYTES_MAX);
        let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
        file.read_exact_at(0, &mut bytes).or_fault("read", path)?;
        Ok(Self::decode(&bytes).unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "ignoring a damaged journal of repairs");
            Self::default()
        }))
    }

    pub(super) fn save(&self, disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
        replace_file(disk, path, |file| file.write_all_at(0, self.encode().as_bytes()))
    }

    /// Ends the pending repair. One that has changed nothing leaves no record.
    pub(super) fn close(&mut self) {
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
