//! What a location contains, and what can be restored from it, by the names of its files.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::format::names::{BatchName, DIRECTORIES, FileName, Kind};
use crate::{ChainName, Error, Store, Time};

/// What rsync, NFS and file managers leave behind.
const LITTER: [&str; 4] = ["/.", "/Thumbs.db", "/desktop.ini", "/@eaDir"];
/// A chain that has run for longer has had time for its first snapshot.
const FIRST_SNAPSHOT_MAX: Duration = Duration::from_hours(1);

/// The chains of a location.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The oldest first.
    pub chains: Vec<Chain>,
    /// A file of a chain that is outside of any chain.
    pub(crate) misplaced: Option<String>,
}

/// The files of one chain.
#[derive(Debug)]
pub struct Chain {
    /// Its name.
    pub name: ChainName,
    /// Invariant: sorted by name.
    pub(crate) files: Vec<File>,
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

/// A part of a chain in which every revision and time can be restored.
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

impl Catalog {
    /// Fails if a chain was renamed, or if the location is inside of one.
    pub fn check_places(&self) -> Result<(), Error> {
        let what = "is in no chain: the URL has to name the directory above the chains, and a chain has to keep its name; move copies elsewhere";
        self.misplaced
            .as_ref()
            .map_or(Ok(()), |path| Err(Error::file(path.escape_debug().to_string(), what)))
    }

    /// Forgets the file at `path`. Returns whether it was known.
    pub(crate) fn forget(&mut self, path: &str) -> bool {
        let Some((chain, position)) = self.position(path) else { return false };
        self.chains[chain].files.remove(position);
        true
    }

    pub(crate) fn position(&self, path: &str) -> Option<(usize, usize)> {
        let (chain, file) = path.split_once('/')?;
        let (name, file): (ChainName, _) = (chain.parse().ok()?, FileName::parse(file)?);
        let chain = self.chains.iter().position(|chain| chain.name == name)?;
        Some((chain, self.chains[chain].files.binary_search_by_key(&file, |file| file.name).ok()?))
    }

    /// Returns the ends of the ranges of revisions that no chain of their cluster can restore.
    pub fn gaps(&self) -> Vec<(Point, Point)> {
        let mut parts: Vec<_> = self.chains.iter().flat_map(Chain::restorable).collect();
        parts.sort_by_key(|part| part.first.time);
        let (mut gaps, mut reached) = (Vec::new(), BTreeMap::new());
        for Restorable { chain, first, last, .. } in parts {
            let reached = reached.entry(chain.name.cluster).or_insert(first);
            if first.revision - 1 > reached.revision {
                gaps.push((*reached, first));
            }
            if last.time >= reached.time {
                *reached = last;
            }
        }
        gaps
    }
}

impl Chain {
    /// Returns the number of its files and their size.
    pub fn size(&self) -> (usize, u64) {
        (self.files.len(), total_bytes(&self.files))
    }

    /// Returns the newest point that a file names, whether it can be restored or not.
    pub fn newest(&self) -> Option<Point> {
        self.finished().map(|batch| batch.point()).max()
    }

    /// Returns the parts that can be restored: one, unless files are missing.
    pub fn restorable(&self) -> Vec<Restorable<'_>> {
        let mut parts: Vec<Restorable<'_>> = Vec::new();
        for span in self.spans() {
            let first = span.snapshot.point();
            let last = span.changes.last().map_or(first, Batch::point);
            let last = Point { time: last.time.max(first.time), ..last };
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

    fn finished(&self) -> impl Iterator<Item = Batch<'_>> {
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
            Error::file(
                path.escape_debug().to_string(),
                "does not belong to the backup, or was renamed: give it its name back, or move it elsewhere",
            )
        };
        let mut problems: Vec<Error> = self.unknown.iter().map(unknown).collect();
        let Some(first) = self.first_sequence() else {
            let is_old =
                |newest: &Point| newest.time.before(FIRST_SNAPSHOT_MAX) > self.name.started;
            problems.extend(self.newest().filter(is_old).map(|_| self.lacks_snapshot()));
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

    pub(crate) fn lacks_snapshot(&self) -> Error {
        Error::file(
            format!("{}/snapshots", self.name),
            "has no complete snapshot: it was deleted, or its upload has not finished",
        )
    }

    /// Deletes the `chosen` files. The last parts of snapshots go first, so that what an interruption leaves does not look
    /// damaged.
    pub(crate) async fn delete(
        &self,
        store: &Store,
        chosen: impl Fn(&FileName) -> bool,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), Error> {
        for is_first in [true, false] {
            let files = self.files.iter().map(|file| &file.name).filter(|file| chosen(file));
            let files = files
                .filter(|file| is_first == (file.is_last && file.batch.kind == Kind::Snapshot));
            store.delete(files.map(|file| self.name.path(file)), progress).await?;
        }
        if self.files.iter().all(|file| chosen(&file.name)) {
            store.delete_unfinished(self.name).await?;
        }
        Ok(())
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

/// A catalog that is being read.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    chains: BTreeMap<ChainName, Chain>,
    misplaced: Option<String>,
    bytes: usize,
}

impl Listing {
    pub(crate) fn add(&mut self, path: &str, bytes: u64, modified: Time) {
        // Files of others count too, so that every listing ends.
        self.bytes += size_of::<File>();
        let Some((chain, rest)) = path.split_once('/') else { return };
        let Ok(name) = chain.parse() else {
            if FileName::parse(path).or_else(|| FileName::parse(rest)).is_some() {
                self.misplaced = Some(path.to_owned());
            }
            return;
        };
        let chain = self.chains.entry(name).or_insert_with(|| {
            self.bytes += 4 * (size_of::<Chain>() + size_of::<File>());
            Chain { name, files: Vec::new(), unknown: Vec::new() }
        });
        if let Some(name) = FileName::parse(rest) {
            chain.files.push(File { name, bytes, modified });
        } else if !DIRECTORIES.contains(&rest) && !LITTER.iter().any(|litter| path.contains(litter))
        {
            self.bytes += path.len();
            chain.unknown.push(path.to_owned());
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn finish(self) -> Catalog {
        let mut chains: Vec<Chain> = self.chains.into_values().collect();
        for chain in &mut chains {
            chain.files.sort_unstable_by_key(|file| file.name);
            chain.files.dedup_by_key(|file| file.name);
        }
        Catalog { chains, misplaced: self.misplaced }
    }
}
