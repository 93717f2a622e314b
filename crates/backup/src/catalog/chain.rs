//! What the names of one chain's files say: which parts can be restored, and what is missing.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::format::names::{BatchName, FileName, Kind, NOTES, Position};
use crate::format::notes::{Ancestry, Note, address};
use crate::ship::IDLE_INTERVAL;
use crate::{ChainName, Error, HistoryId, Time};

/// A chain that has run for longer has had time for its first snapshot.
const FIRST_SNAPSHOT_MAX: Duration = Duration::from_hours(1);
/// Stands for the files of a directory that cannot be listed.
pub(crate) const UNREADABLE: &str = "*";

/// The files of one chain.
#[derive(Debug)]
pub struct Chain {
    /// Its name.
    pub name: ChainName,
    /// The history that it is a part of.
    pub history: HistoryId,
    /// Invariant: sorted by name.
    pub(crate) files: Vec<File>,
    /// Each with the time at which the store took it.
    pub(crate) notes: Vec<(Note, Time)>,
    /// Paths of files with other names than ours. One of ours may have been renamed.
    pub(crate) unknown: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct File {
    pub(crate) name: FileName,
    pub(crate) bytes: u64,
    /// By the store's clock.
    pub(crate) modified: Time,
}

/// The files of a finished batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch<'a> {
    pub(crate) name: BatchName,
    pub(crate) files: &'a [File],
}

/// A snapshot, and the changes that follow it without a hole, up to the next snapshot.
#[derive(Debug, Clone)]
pub(crate) struct Span<'a> {
    pub(crate) snapshot: Batch<'a>,
    pub(crate) changes: Vec<Batch<'a>>,
}

/// A revision, and a time at which the cluster had about that revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The revision.
    pub revision: i64,
    /// The time.
    pub time: Time,
}

/// A part of a chain in which every revision can be restored.
#[derive(Debug, Clone)]
pub struct Restorable<'a> {
    pub(crate) chain: &'a Chain,
    /// The oldest point.
    pub first: Point,
    /// The newest point.
    pub last: Point,
    /// Invariant: not empty; each ends where the next begins.
    pub(crate) spans: Vec<Span<'a>>,
}

impl Chain {
    /// Returns the number of its files and their size.
    pub fn size(&self) -> (usize, u64) {
        (self.files.len(), total_bytes(&self.files))
    }

    /// Returns the newest point that a file names, whether it can be restored or not.
    pub fn newest(&self) -> Option<Point> {
        let newest =
            self.finished().max_by_key(|batch| (batch.name.position(), batch.name.moment()));
        newest.map(|batch| batch.point())
    }

    /// Returns when the store took its last file.
    pub fn written(&self) -> Time {
        let notes = self.notes.iter().map(|(_, modified)| *modified);
        self.files
            .iter()
            .map(|file| file.modified)
            .max()
            .or_else(|| notes.max())
            .unwrap_or_default()
    }

    /// Returns whether its member had these peer URLs.
    pub fn is_from(&self, peer_urls: &[String]) -> bool {
        self.ancestry().is_some_and(|it| it.address == address(peer_urls))
    }

    /// Returns the longest time between two files while its member runs.
    pub fn pause_max(&self) -> Duration {
        let intervals = self.notes.iter().filter_map(|(note, _)| match note {
            Note::Window(promise) => Some(promise.interval),
            _ => None,
        });
        IDLE_INTERVAL.saturating_add(intervals.max().unwrap_or_default())
    }

    /// Returns the last state that a finished batch names.
    pub(crate) fn end(&self) -> Position {
        self.finished().map(|batch| batch.name.position()).max().unwrap_or_default()
    }

    /// Returns whether no file names a higher revision or a higher index.
    pub(crate) fn ends_by(&self, position: Position) -> bool {
        let mut batches = self.files.iter().map(|file| &file.name.batch);
        batches.all(|batch| batch.revision <= position.revision && batch.index <= position.index)
    }

    pub(crate) fn first_revision(&self) -> Option<i64> {
        self.files.iter().map(|file| file.name.batch.revision).min()
    }

    /// Returns how many batches of changes its member has begun to store.
    pub(crate) fn batch_count(&self) -> u64 {
        // After retention, a snapshot may be all that is left.
        let batches = self.files.iter().map(|file| &file.name.batch);
        batches
            .map(|batch| batch.sequence + u64::from(batch.kind == Kind::Changes))
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn is_format_1(&self) -> bool {
        // `backup choose` adds that note to any chain.
        self.notes.iter().all(|(note, _)| matches!(note, Note::Replaces { .. }))
            && [self.files.first(), self.files.last()]
                .iter()
                .flatten()
                .all(|file| file.name.batch.era == 0)
    }

    pub(crate) fn ancestry(&self) -> Option<Ancestry> {
        self.notes.iter().find_map(|(note, _)| match note {
            Note::History(ancestry) => Some(*ancestry),
            _ => None,
        })
    }

    /// Returns how far its clock was ahead of the store's in `era`; `None` if the note is missing.
    pub(crate) fn skew_ms(&self, era: u32) -> Option<i64> {
        let noted = self.notes.iter().find_map(|(note, _)| note.skew_ms(era));
        noted.or_else(|| self.is_format_1().then_some(0))
    }

    /// Converts a time of `era` to the store's clock.
    pub(crate) fn by_store(&self, (era, time): (u32, Time)) -> Time {
        Time(time.0.saturating_sub(self.skew_ms(era).unwrap_or(0)))
    }

    /// Returns whether the chain up to `batch` has all writes before its time.
    pub(crate) fn confirms(&self, batch: &BatchName) -> bool {
        batch.kind == Kind::Changes && (batch.is_confirmed || self.is_format_1())
    }

    /// Returns the parts that can be restored: one, unless files are missing.
    pub fn restorable(&self) -> Vec<Restorable<'_>> {
        let mut parts: Vec<Restorable<'_>> = Vec::new();
        for span in self.spans() {
            let first = span.snapshot.point();
            let BatchName { revision, time, .. } = span.last_batch();
            let last = Point { revision, time };
            match parts
                .last_mut()
                .filter(|part| part.next_sequence() == span.snapshot.name.sequence)
            {
                Some(part) => {
                    part.last = last;
                    part.spans.push(span);
                }
                None => parts.push(Restorable { chain: self, first, last, spans: vec![span] }),
            }
        }
        parts
    }

    fn spans(&self) -> Vec<Span<'_>> {
        let mut snapshots = self.batches(Kind::Snapshot).peekable();
        let mut changes = self.batches(Kind::Changes).peekable();
        let mut spans = Vec::new();
        while let Some(snapshot) = snapshots.next() {
            let end = snapshots.peek().map_or(u64::MAX, |next| next.name.sequence);
            let mut span = Span { snapshot, changes: Vec::new() };
            while let Some(batch) = changes.next_if(|batch| batch.name.sequence < end) {
                if batch.name.sequence == span.next_sequence() {
                    span.changes.push(batch);
                }
            }
            spans.push(span);
        }
        spans
    }

    /// Returns the batches that have all their parts.
    pub(crate) fn batches(&self, kind: Kind) -> impl Iterator<Item = Batch<'_>> {
        self.finished().filter(move |batch| batch.name.kind == kind && batch.missing().is_none())
    }

    pub(crate) fn finished(&self) -> impl Iterator<Item = Batch<'_>> {
        let batches = self.files.chunk_by(|one, other| one.name.batch == other.name.batch);
        let finished = batches.filter(|files| files.last().is_some_and(|file| file.name.is_last));
        finished.map(|files| Batch { name: files[0].name.batch, files })
    }

    /// Returns the sequence number of the oldest snapshot. Retention deletes a snapshot before its changes, so what precedes
    /// this one is of no use, and may have holes.
    pub(crate) fn first_sequence(&self) -> Option<u64> {
        let oldest = self.finished().find(|batch| batch.name.kind == Kind::Snapshot);
        oldest.map(|batch| batch.name.sequence)
    }

    /// Returns whether it has neither a snapshot nor a write: its member has ended right after a start.
    pub(crate) fn is_void(&self) -> bool {
        let revision = |file: &File| file.name.batch.revision;
        self.first_sequence().is_none()
            && self.unknown.is_empty()
            && self.files.first().map(revision) == self.files.last().map(revision)
    }

    /// Returns the damage that names alone show.
    pub fn problems(&self) -> Vec<Error> {
        let unknown = |path: &String| {
            let what = if *path == self.name.path(&UNREADABLE) {
                "cannot be listed: this user needs access to the directory"
            } else {
                "does not belong to the backup, or was renamed: give it its name back, or move it elsewhere"
            };
            Error::file(path.escape_debug().to_string(), what)
        };
        let mut problems: Vec<Error> = self.unknown.iter().map(unknown).collect();
        problems.extend(self.missing_notes());
        let Some(first) = self.first_sequence() else {
            let begun = self.files.first().map(|file| file.modified);
            let is_old =
                begun.is_some_and(|begun| begun < self.written().before(FIRST_SNAPSHOT_MAX));
            problems.extend(is_old.then(|| self.lacks_snapshot()));
            return problems;
        };
        let mut next = first;
        for batch in self.finished().filter(|batch| batch.name.sequence >= first) {
            problems.extend(
                batch.missing().map(|file| Error::file(self.name.path(&file), "is missing")),
            );
            let BatchName { kind: Kind::Changes, sequence, .. } = batch.name else { continue };
            let pattern = |sequence: u64| format!("{}/changes/{sequence:012}-*", self.name);
            if sequence > next {
                problems.push(Error::file(pattern(next), "is missing"));
            } else if sequence < next {
                problems
                    .push(Error::file(pattern(sequence), "exists twice: one belongs elsewhere"));
            }
            next = sequence + 1;
        }
        problems
    }

    pub(crate) fn missing_notes(&self) -> Vec<Error> {
        let eras: BTreeSet<u32> =
            self.files.iter().map(|file| file.name.batch.era).filter(|era| *era > 0).collect();
        let history = (!eras.is_empty() && self.ancestry().is_none()).then(|| "history".to_owned());
        let clocks = eras
            .iter()
            .filter(|era| self.skew_ms(**era).is_none())
            .map(|era| format!("clock_{era}"));
        let what = "is missing; a copy of a backup has to include its empty files";
        history
            .into_iter()
            .chain(clocks)
            .map(|note| Error::file(format!("{}/{NOTES}/{note}_*", self.name), what))
            .collect()
    }

    pub(crate) fn lacks_snapshot(&self) -> Error {
        Error::file(
            format!("{}/snapshots", self.name),
            "has no complete snapshot: it was deleted, or its upload has not finished",
        )
    }
}

impl Batch<'_> {
    pub(crate) fn point(&self) -> Point {
        Point { revision: self.name.revision, time: self.name.time }
    }

    fn missing(&self) -> Option<FileName> {
        let (part, _) = (0..).zip(self.files).find(|(part, file)| file.name.part != *part)?;
        Some(FileName { batch: self.name, part, is_last: false })
    }
}

impl Span<'_> {
    /// Returns the name of its last batch, with no earlier time and index than the snapshot's.
    fn last_batch(&self) -> BatchName {
        let (first, last) =
            (self.snapshot.name, self.changes.last().unwrap_or(&self.snapshot).name);
        let (era, time) = first.moment().max(last.moment());
        BatchName { era, time, index: first.index.max(last.index), ..last }
    }

    fn next_sequence(&self) -> u64 {
        self.snapshot.name.sequence + self.changes.len() as u64
    }
}

impl<'a> Restorable<'a> {
    /// Returns the number of its snapshots.
    pub fn snapshots(&self) -> usize {
        self.spans.len()
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.spans.last().map_or(0, Span::next_sequence)
    }

    pub(crate) fn last_batch(&self) -> BatchName {
        self.spans[self.spans.len() - 1].last_batch()
    }

    pub(crate) fn end(&self) -> Position {
        self.last_batch().position()
    }

    /// Returns its oldest and newest point, by the store's clock.
    pub(crate) fn by_store(&self) -> (Point, Point) {
        let point = |batch: BatchName| Point {
            revision: batch.revision,
            time: self.chain.by_store(batch.moment()),
        };
        (point(self.spans[0].snapshot.name), point(self.last_batch()))
    }

    pub(crate) fn changes(&self) -> impl DoubleEndedIterator<Item = &Batch<'a>> {
        self.spans.iter().flat_map(|span| &span.changes)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time)
    }
}

pub(crate) fn total_bytes<'a>(files: impl IntoIterator<Item = &'a File>) -> u64 {
    files.into_iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
}
