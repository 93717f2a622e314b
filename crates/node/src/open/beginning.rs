//! Finds the [`History`] of a database without a label, which etcd or an earlier release has written, in the first
//! segment of its log. What that does not prove stays unknown: a wrong guess would keep a member out of its cluster.

use std::ops::ControlFlow;
use std::path::Path;

use machine::{EntrySum, History, Label};
use proto::raftpb::EntryType;
use storage::wal::{self, Record};
use storage::{Disk, LogPosition};

use super::log::is_of_restore;
use super::new_cluster::BOOTSTRAP_TERM;

/// Returns the label, without ids, of a database that has applied the log in `dir` up to `applied`.
pub(crate) fn label(disk: &dyn Disk, dir: &Path, applied: u64) -> Label {
    let mut found = Beginning::default();
    // The segment may be gone or damaged: nothing else needs it.
    let is_whole =
        wal::visit_first_segment(disk, dir, |record| found.add(&record)).unwrap_or(false);
    let has_applied_no_request =
        is_whole && applied <= found.last && found.request.is_none_or(|it| applied < it.index);
    let awaits_first_request =
        found.history.first_request == 0 && (applied == 0 || has_applied_no_request);
    Label { awaits_first_request, ..Label::new(0, 0, found.history) }
}

/// Returns whether the log in `dir` is that of a restore, and has seen no election since.
pub(crate) fn is_unused_restore(disk: &dyn Disk, dir: &Path) -> bool {
    let mut is_restore = false;
    let until_used = |record| match record {
        Record::Snapshot(record) => {
            is_restore = is_of_restore(&record);
            ControlFlow::Continue(())
        }
        Record::State(state) if state.term > BOOTSTRAP_TERM => ControlFlow::Break(()),
        Record::Entry(_) if is_restore => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    // An attempt to start reports any damage.
    wal::visit_first_segment(disk, dir, until_used).unwrap_or(false) && is_restore
}

/// A log as far as it was read.
#[derive(Debug, Default)]
struct Beginning {
    history: History,
    /// The last index; there is no gap before it.
    last: u64,
    /// The first request. Until it is committed, a leader may replace it.
    request: Option<EntrySum>,
}

impl Beginning {
    /// Breaks when the first request is known, or cannot be known any more.
    fn add(&mut self, record: &Record) -> ControlFlow<()> {
        match record {
            Record::Snapshot(record) if is_of_restore(record) => {
                (self.history.origin, self.last) = (0, record.index);
            }
            Record::Snapshot(record) if record.index > 0 => return ControlFlow::Break(()),
            Record::Entry(entry) if entry.index > self.last + 1 => return ControlFlow::Break(()),
            Record::Entry(entry) => {
                if entry.index == 1 {
                    self.history.origin = History::EMPTY_ORIGIN;
                }
                self.last = entry.index;
                let is_request = entry.r#type() == EntryType::EntryNormal && !entry.data.is_empty();
                let at = LogPosition { index: entry.index, term: entry.term };
                let earlier = self.request.filter(|request| request.index < entry.index);
                self.request =
                    earlier.or_else(|| is_request.then(|| EntrySum::of(at, &entry.data)));
            }
            Record::State(state) => {
                let is_committed = |it: &EntrySum| (it.index..=self.last).contains(&state.commit);
                if let Some(request) = self.request.filter(is_committed) {
                    self.history.first_request = request.sum;
                    return ControlFlow::Break(());
                }
            }
            Record::Snapshot(_) | Record::Metadata(_) | Record::Checksum(_) => {}
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use proto::{raftpb, walpb};

    use super::*;

    fn entry(index: u64, term: u64, data: &'static str) -> Record {
        Record::Entry(raftpb::Entry { index, term, data: data.into(), ..Default::default() })
    }

    fn commit(commit: u64) -> Record {
        Record::State(raftpb::HardState { commit, ..Default::default() })
    }

    fn snapshot(index: u64, term: u64) -> Record {
        Record::Snapshot(walpb::Snapshot { index, term, ..Default::default() })
    }

    fn history(records: &[Record]) -> (u32, u32) {
        let mut found = Beginning::default();
        let _ = records.iter().try_for_each(|record| found.add(record));
        (found.history.origin, found.history.first_request)
    }

    #[test]
    fn only_what_the_log_proves_is_known() {
        let sum = EntrySum::of(LogPosition::default(), b"first").sum;
        let (first, empty) = (entry(1, 1, ""), History::EMPTY_ORIGIN);
        let replaced =
            [first.clone(), entry(2, 2, "lost"), entry(2, 3, ""), entry(3, 3, "first"), commit(3)];
        assert_eq!(history(&replaced), (empty, sum));
        let restored = [first.clone(), commit(1), snapshot(1, 1), entry(2, 2, "first"), commit(2)];
        assert_eq!(history(&restored), (0, sum));
        let overtaken = [first, entry(2, 2, "lost"), snapshot(9, 3), entry(10, 3, "a"), commit(10)];
        assert_eq!(history(&overtaken), (empty, 0));
        let joined = [snapshot(0, 0), snapshot(9, 3), entry(10, 3, "later"), commit(10)];
        assert_eq!(history(&joined), (0, 0));
    }
}
