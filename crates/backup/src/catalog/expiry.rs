//! Finds the files that no restore within the retention needs.
//!
//! Files expire only if a complete snapshot of a later state replaces them that is itself older than the retention. So an
//! outage deletes nothing early, and neither does another history, such as a cluster that has come back empty. Ages are by
//! the store's clock, and count only the time in which a member was writing.

use std::time::Duration;

use super::{Batch, File, total_bytes};
use crate::format::names::Kind;
use crate::format::notes::Note;
use crate::{Catalog, Chain, Error, HistoryId, Store, Time};

/// The part of a chain that can be deleted.
#[derive(Debug)]
pub struct Expired<'a> {
    /// The chain.
    pub chain: &'a Chain,
    /// The sequence number of the first snapshot that stays.
    pub(crate) end: u64,
    notes: Vec<Note>,
}

impl Catalog {
    /// Returns what `history` does not need to restore the `retention` before `now`.
    pub fn expired(&self, history: HistoryId, now: Time, retention: Duration) -> Vec<Expired<'_>> {
        let cutoff = self.cutoff(history, now, retention);
        // A time in the future is by a clock that was wrong, and must not keep a file for ever.
        let is_recent = |file: &File| cutoff < file.modified && file.modified <= now;
        let old_snapshot = |chain| old_snapshot(chain, cutoff, &is_recent);
        let bases = self.chains_of(history).filter_map(|chain| {
            let snapshot = old_snapshot(chain)?;
            Some(((snapshot.name.position(), snapshot.files[0].modified), chain.name))
        });
        // The snapshot from which the beginning of the window is restored.
        let Some((base, base_chain)) = bases.max() else { return Vec::new() };
        let mut expired = Vec::new();
        for chain in self.chains.iter().filter(|chain| chain.name.cluster == history.cluster) {
            let written = chain.files.iter().max_by_key(|file| file.name.batch.sequence);
            let written = written.map_or_else(|| chain.written(), |file| file.modified);
            let is_covered = if chain.history == history && !chain.files.is_empty() {
                chain.name != base_chain && (chain.end(), written) < base
            } else {
                self.history(chain.history)
                    .is_none_or(|other| other.is_replaced || other.id == history)
                    && written < base.1
            };
            if is_covered && !chain.files.iter().any(is_recent) {
                expired.push(self.whole(chain));
            } else if chain.history == history {
                expired
                    .extend(old_snapshot(chain).map(|snapshot| Expired::before(chain, &snapshot)));
            }
        }
        expired.retain(|it| it.size().0 > 0 || !it.notes.is_empty());
        expired
    }

    /// Returns the time from which files are kept. The pauses between chains are left out: a clock
    /// that is ahead at a start looks like a long pause, and a directory has that clock too.
    fn cutoff(&self, history: HistoryId, now: Time, retention: Duration) -> Time {
        let run = |chain: &Chain| {
            let times = chain.files.iter().map(|file| file.modified.min(now));
            times.clone().max().zip(times.min())
        };
        let mut runs: Vec<(Time, Time)> = self.chains_of(history).filter_map(run).collect();
        runs.sort_unstable();
        let (mut cutoff, mut reached) = (now.before(retention), runs.last().map_or(now, |it| it.0));
        for (end, start) in runs.into_iter().rev() {
            if end < reached && cutoff < reached {
                cutoff = Time(cutoff.0.saturating_sub(reached.0.saturating_sub(end.0)));
            }
            reached = reached.min(start);
        }
        cutoff
    }

    /// The notes that replace other chains stay as long as those do, with the note that names their history.
    fn whole<'a>(&self, chain: &'a Chain) -> Expired<'a> {
        let is_in_force = |note: &Note| matches!(note, Note::Replaces { chain, .. } if self.chains().any(|other| other.name.random == *chain));
        let mut whole = Expired::whole(chain);
        if whole.notes.iter().any(is_in_force) {
            whole.notes.retain(|note| !is_in_force(note) && !matches!(note, Note::History(_)));
        }
        whole
    }
}

/// Returns the last snapshot from before `cutoff`. One that follows a recent file only looks old, by a clock that was behind.
fn old_snapshot<'a>(
    chain: &'a Chain,
    cutoff: Time,
    is_recent: &dyn Fn(&File) -> bool,
) -> Option<Batch<'a>> {
    let recent =
        chain.files.iter().filter(|file| is_recent(file)).map(|file| file.name.batch.sequence);
    let end = recent.min().unwrap_or(u64::MAX);
    let is_old = |batch: &Batch<'_>| batch.files.iter().all(|file| file.modified <= cutoff);
    chain.batches(Kind::Snapshot).filter(|batch| batch.name.sequence <= end && is_old(batch)).last()
}

impl<'a> Expired<'a> {
    pub(crate) fn whole(chain: &'a Chain) -> Self {
        Self { chain, end: u64::MAX, notes: chain.notes.iter().map(|(note, _)| *note).collect() }
    }

    fn before(chain: &'a Chain, snapshot: &Batch<'_>) -> Self {
        let mut notes = Self::whole(chain).notes;
        notes.retain(|note| matches!(note, Note::Probe { era, .. } | Note::Clock { era, .. } if *era < snapshot.name.era));
        Self { chain, end: snapshot.name.sequence, notes }
    }

    /// Returns the number of its files and their size.
    pub fn size(&self) -> (usize, u64) {
        (self.files().count(), total_bytes(self.files()))
    }

    /// Returns whether no file of the chain stays.
    pub fn is_whole(&self) -> bool {
        self.end == u64::MAX
    }

    fn files(&self) -> impl Iterator<Item = &File> {
        self.chain.files.iter().filter(|file| file.name.batch.sequence < self.end)
    }

    /// The last parts of snapshots go first and notes last, so that what an interruption leaves does not look damaged.
    pub(crate) async fn delete(
        &self,
        store: &Store,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), Error> {
        let (chain, mut result) = (self.chain.name, Ok(()));
        for is_first in [true, false] {
            let names = self.files().map(|file| &file.name);
            let names = names
                .filter(|file| is_first == (file.is_last && file.batch.kind == Kind::Snapshot));
            // A hold on one file must not keep all others.
            result = result.and(store.delete(names.map(|file| chain.path(file)), progress).await);
        }
        result?;
        store.delete(self.notes.iter().map(|note| chain.path(note)), &mut |_| ()).await?;
        if self.is_whole() {
            store.delete_unfinished(chain).await?;
        }
        Ok(())
    }
}
