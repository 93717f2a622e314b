//! Finds and visits the records of one commit, by following the engine's pages.
//!
//! The engine's own readers start each search at the root, make a system call and an allocation
//! for each page, and push the writer's pages out of the cache. A cursor stays where it is, and
//! reads adjacent leaves with one call. `checked.rs` verifies each block, as for the engine.

use std::io;
use std::ops::{Bound, Range};
use std::sync::Arc;

use super::deferred::DeferredFile;
use super::pages::{Link, Page};
use super::resident::Branches;
use crate::length;

/// Bytes that are read at once. They still fit into the CPU's cache when they are used.
const WINDOW_BYTES_MAX: u64 = 256 << 10;
/// The window grows by this factor while leaves are read in their order.
const WINDOW_FACTOR: u64 = 4;
/// A tree with two children in each branch has used all page numbers at this depth.
const DEPTH_MAX: usize = 64;

/// The pages of one commit. The caller keeps the engine from reusing them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) file: &'a DeferredFile,
    /// `None` to read every page from the file.
    pub(super) branches: Option<&'a Branches>,
    /// The root of the list of tables.
    pub(super) tables: Link,
}

impl Source<'_> {
    /// Returns the root of a table; `None` if the table is empty.
    pub(super) fn root_of(self, table: &str) -> io::Result<Option<Link>> {
        let mut cursor = Cursor::new(Some(self.tables));
        let definition = cursor.find(self, table.as_bytes())?.ok_or_else(malformed)?;
        Ok(Link::of_table(definition))
    }
}

/// A key, and its value as it is stored.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) key: &'a [u8],
    pub(super) stored: &'a [u8],
}

/// A position in one table. Every call must pass the same commit. After an error it is unusable.
#[derive(Debug)]
pub(super) struct Cursor {
    root: Option<Link>,
    /// From the root to the parent of the leaf.
    path: Vec<Branch>,
    /// The bytes that were read last, and their place in the file. The buffer may be longer.
    window: Vec<u8>,
    window_place: Range<u64>,
    /// The leaf within the window; `None` before the first search, and after the last record.
    leaf: Option<Range<usize>>,
    /// The record that [`Self::next`] returns.
    position: usize,
}

#[derive(Debug)]
struct Branch {
    bytes: Arc<Vec<u8>>,
    child: usize,
}

/// Where a descent leads.
#[derive(Debug, Clone, Copy)]
enum Target<'a> {
    First,
    Key(&'a [u8]),
    End,
}

impl Target<'_> {
    /// Returns the child of a branch, or the position in a leaf.
    fn within(self, page: Page<'_>) -> io::Result<usize> {
        match self {
            Self::First => Ok(0),
            Self::Key(key) => page.search(key).ok_or_else(malformed),
            Self::End => Ok(page.keys),
        }
    }
}

impl Cursor {
    /// Makes a cursor for the table with `root`, at its end.
    pub(super) fn new(root: Option<Link>) -> Self {
        let (path, window) = (Vec::new(), Vec::new());
        Self { root, path, window, window_place: 0..0, leaf: None, position: 0 }
    }

    /// Returns the stored value of `key`. A key near the previous one takes no reading.
    pub(super) fn find(&mut self, source: Source<'_>, key: &[u8]) -> io::Result<Option<&[u8]>> {
        self.move_to(source, Target::Key(key))?;
        let found = self.record(self.position)?;
        Ok(found.filter(|found| found.key == key).map(|found| found.stored))
    }

    /// Returns the record with the greatest key.
    pub(super) fn last(&mut self, source: Source<'_>) -> io::Result<Option<Stored<'_>>> {
        self.move_to(source, Target::End)?;
        self.position.checked_sub(1).map_or(Ok(None), |last| self.record(last))
    }

    /// Makes [`Self::next`] continue at `start`.
    pub(super) fn seek(&mut self, source: Source<'_>, start: Bound<&[u8]>) -> io::Result<()> {
        match start {
            Bound::Unbounded => self.move_to(source, Target::First),
            Bound::Included(key) => self.move_to(source, Target::Key(key)),
            Bound::Excluded(key) => {
                let is_present = self.find(source, key)?.is_some();
                self.position += usize::from(is_present);
                Ok(())
            }
        }
    }

    /// Returns the record at the position, and moves past it.
    pub(super) fn next(&mut self, source: Source<'_>) -> io::Result<Option<Stored<'_>>> {
        while self.leaf()?.is_some_and(|leaf| self.position >= leaf.keys) {
            self.next_leaf(source)?;
        }
        self.position += 1;
        self.record(self.position - 1)
    }

    fn leaf(&self) -> io::Result<Option<Page<'_>>> {
        self.leaf.clone().map(|leaf| parse(&self.window[leaf])).transpose()
    }

    fn record(&self, position: usize) -> io::Result<Option<Stored<'_>>> {
        let Some(leaf) = self.leaf()?.filter(|leaf| position < leaf.keys) else { return Ok(None) };
        let (key, stored) = leaf.key(position).zip(leaf.value(position)).ok_or_else(malformed)?;
        Ok(Some(Stored { key, stored }))
    }

    fn move_to(&mut self, source: Source<'_>, target: Target<'_>) -> io::Result<()> {
        if let (Target::Key(key), Some(leaf)) = (target, self.leaf()?) {
            let is_next = leaf.key(self.position + 1) == Some(key);
            let position = if is_next { self.position + 1 } else { target.within(leaf)? };
            if position < leaf.keys && (position > 0 || leaf.key(0) == Some(key)) {
                self.position = position;
                return Ok(());
            }
        }
        let mut is_adjacent = false;
        for depth in 0..self.path.len() {
            let is_parent = depth + 1 == self.path.len();
            let branch = &mut self.path[depth];
            let child = target.within(parse(&branch.bytes)?)?;
            if child != branch.child {
                is_adjacent = is_parent && child == branch.child + 1;
                branch.child = child;
                self.path.truncate(depth + 1);
                break;
            }
        }
        self.descend(source, target, is_adjacent)
    }

    fn next_leaf(&mut self, source: Source<'_>) -> io::Result<()> {
        let mut is_adjacent = true;
        while let Some(branch) = self.path.last_mut() {
            if branch.child < parse(&branch.bytes)?.keys {
                branch.child += 1;
                return self.descend(source, Target::First, is_adjacent);
            }
            self.path.pop();
            is_adjacent = false;
        }
        self.leaf = None;
        Ok(())
    }

    /// Extends the path to a leaf. If that `is_adjacent` to the former one, more leaves are read.
    fn descend(
        &mut self,
        source: Source<'_>,
        target: Target<'_>,
        is_adjacent: bool,
    ) -> io::Result<()> {
        self.leaf = None;
        while self.path.len() < DEPTH_MAX {
            let link = match (self.path.last(), self.root) {
                (Some(parent), _) => parent.link(parent.child)?.ok_or_else(malformed)?,
                (None, Some(root)) => root,
                (None, None) => return Ok(()),
            };
            let cached = source.branches.filter(|_| !is_adjacent).and_then(|it| it.get(link));
            let bytes = if let Some(cached) = cached {
                cached
            } else {
                let within = self.read(source, link, is_adjacent)?;
                let page = parse(&self.window[within.clone()])?;
                if page.is_leaf {
                    self.position = target.within(page)?;
                    self.leaf = Some(within);
                    return Ok(());
                }
                let bytes = Arc::new(self.window[within].to_vec());
                source.branches.inspect(|branches| branches.insert(link, &bytes));
                bytes
            };
            let child = target.within(parse(&bytes)?)?;
            self.path.push(Branch { bytes, child });
        }
        Err(malformed())
    }

    /// Gets the page at `link` into the window, and returns where it is there.
    fn read(
        &mut self,
        source: Source<'_>,
        link: Link,
        is_adjacent: bool,
    ) -> io::Result<Range<usize>> {
        let page = link.offset..link.offset.saturating_add(link.bytes);
        if page.start < self.window_place.start || page.end > self.window_place.end {
            if page.end > source.file.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let end = if is_adjacent { self.end_of_run(page.clone())? } else { page.end };
            let is_run = end > page.end && source.file.is_stored(page.start..end);
            let place = page.start..if is_run { end } else { page.end };
            let bytes = length(place.end - place.start);
            self.window.resize(self.window.len().max(bytes), 0);
            self.window_place = 0..0;
            source.file.read(place.start, &mut self.window[..bytes])?;
            self.window_place = place;
        }
        let start = length(page.start - self.window_place.start);
        Ok(start..start + length(link.bytes))
    }

    /// Returns the end of the next leaves that follow `page` in the file, too. Other pages must not
    /// be read: they may be free, and then their checksums may be wrong.
    fn end_of_run(&self, page: Range<u64>) -> io::Result<u64> {
        let Some(parent) = self.path.last() else { return Ok(page.end) };
        let former_bytes = self.window_place.end - self.window_place.start;
        let end_max = page.start + (former_bytes * WINDOW_FACTOR).min(WINDOW_BYTES_MAX);
        let (mut end, mut child) = (page.end, parent.child + 1);
        while let Some(link) = parent.link(child)?
            && link.offset == end
            && link.bytes <= end_max.saturating_sub(end)
        {
            end += link.bytes;
            child += 1;
        }
        Ok(end)
    }
}

impl Branch {
    /// Returns the link to a child; `None` after the last one.
    fn link(&self, child: usize) -> io::Result<Option<Link>> {
        let page = parse(&self.bytes)?;
        (child <= page.keys).then(|| page.child(child).ok_or_else(malformed)).transpose()
    }
}

fn parse(bytes: &[u8]) -> io::Result<Page<'_>> {
    Page::parse(bytes).ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a page of a table is malformed")
}
