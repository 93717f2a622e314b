//! Reads what is left of a damaged file, without the engine: that one refuses the whole file, or may panic.
//!
//! Each page has its checksum in its parent, so a record outside of every [`Gap`] is exactly what was committed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::compression::Dictionaries;
use super::engine::DICTIONARIES;
use super::header::Header;
use super::pages::{Link, Page};
use super::{REMEDY, record};
use crate::datadir::open_locked;
use crate::disk::{Disk, File, Lock, OpenMode};
use crate::fault::{Fault, OrFault as _};
use crate::{bolt, length};

/// Deeper than any tree.
const DEPTH_MAX: usize = 32;
/// Longer than the page of any record.
const PAGE_BYTES_MAX: u64 = 1 << 30;
/// Finding a flipped bit takes one checksum for each bit of the page, so it is tried for few and small pages.
const MENDED_BYTES_MAX: usize = 16 << 10;
const MENDINGS_MAX: usize = 100;

/// A range of keys in which records may be missing, or older than the others.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The keys are greater than this one; `None` from the beginning.
    pub after: Option<Vec<u8>>,
    /// They are not greater than this one; `None` up to the end.
    pub through: Option<Vec<u8>>,
}

impl Gap {
    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.after.as_deref().is_none_or(|after| after < key)
            && self.through.as_deref().is_none_or(|through| key <= through)
    }
}

/// Takes a key and its value.
pub type SalvageVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Fault> + 'a;

/// An open file, locked for reading.
#[derive(Debug)]
pub struct Salvage {
    pages: Pages,
    /// `None` for an empty table.
    roots: BTreeMap<Vec<u8>, Option<Link>>,
    /// Whether the list of tables is damaged, so that any of them may be missing or old.
    are_roots_doubtful: bool,
    dictionaries: Dictionaries,
}

impl Salvage {
    /// Opens the file at `path`. Fails if not even its header names a commit.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, Fault> {
        if bolt::is_database(disk, path)? {
            let remedy = "read it with `quorate utl snapshot restore --skip-hash-check`";
            return Err(Fault::unusable(path, "it is a database of etcd (bbolt)", remedy));
        }
        let file = open_locked(disk, path, OpenMode::Read, Lock::Flock)?;
        let root = Header::read(&*file)
            .ok()
            .and_then(|header| header.slots().into_iter().find_map(|slot| slot.root()));
        let root =
            root.ok_or_else(|| Fault::damaged(path, 0, "its header names no commit", REMEDY))?;
        let mut pages = Pages { len: file.len().or_fault("measure", path)?, file, mendings: 0 };
        let mut roots = BTreeMap::new();
        let gaps = pages.walk(root, &mut |name, definition| {
            roots.insert(name.to_vec(), Link::of_table(definition));
            Ok(true)
        })?;
        let are_roots_doubtful = !gaps.is_empty();
        let mut salvage =
            Self { pages, roots, are_roots_doubtful, dictionaries: Dictionaries::default() };
        let dictionaries = Dictionaries::default();
        // A value whose dictionary is missing becomes a gap of its own table.
        salvage.read(DICTIONARIES, &mut |key, content| {
            key.first().and_then(|number| dictionaries.add(*number, content));
            Ok(())
        })?;
        Ok(Self { dictionaries, ..salvage })
    }

    /// Passes the records of `table` that match their own checksums to `visit`, in order. Returns where others may be.
    pub fn read(&mut self, table: &str, visit: &mut SalvageVisitor<'_>) -> Result<Vec<Gap>, Fault> {
        let (dictionaries, mut buffer) = (&self.dictionaries, Vec::new());
        let mut decode = |key: &[u8], stored: &[u8]| {
            let value =
                record::decode(key, stored).and_then(|it| it.original(dictionaries, &mut buffer));
            value.map_or(Ok(false), |value| visit(key, value).map(|()| true))
        };
        let root = self.roots.get(table.as_bytes()).copied().flatten();
        let gaps = root.map_or(Ok(Vec::new()), |root| self.pages.walk(root, &mut decode))?;
        Ok(if self.are_roots_doubtful { vec![Gap::default()] } else { gaps })
    }
}

/// Takes a key and its stored value; returns whether they are intact.
type StoredVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, Fault> + 'a;

#[derive(Debug)]
struct Pages {
    file: Box<dyn File>,
    len: u64,
    mendings: usize,
}

/// The state of a walk through one tree.
struct Walk<'a, 'b> {
    visit: &'a mut StoredVisitor<'b>,
    /// The offsets of damaged pages. Only those can form a cycle.
    damaged: BTreeSet<u64>,
    last_key: Option<Vec<u8>>,
    gaps: Vec<Gap>,
}

impl Walk<'_, '_> {
    /// Adds a gap that does not begin before the last one.
    fn add_gap(&mut self, gap: Gap) {
        match self.gaps.last_mut() {
            Some(last) if last.through.is_none() => {}
            Some(last) if gap.after <= last.through => {
                last.through =
                    gap.through.and_then(|through| last.through.take().max(Some(through)));
            }
            _ => self.gaps.push(gap),
        }
    }
}

impl Pages {
    fn walk(&mut self, root: Link, visit: &mut StoredVisitor<'_>) -> Result<Vec<Gap>, Fault> {
        let mut walk = Walk { visit, damaged: BTreeSet::new(), last_key: None, gaps: Vec::new() };
        self.descend(Some(root), &Gap::default(), 0, &mut walk)?;
        Ok(walk.gaps)
    }

    /// Visits the records below `link`, whose keys have to be in `range`.
    fn descend(
        &mut self,
        link: Option<Link>,
        range: &Gap,
        depth: usize,
        walk: &mut Walk<'_, '_>,
    ) -> Result<(), Fault> {
        let link = link.filter(|link| depth < DEPTH_MAX && !walk.damaged.contains(&link.offset));
        let (bytes, is_intact) = link.map_or_default(|link| self.read(link));
        if !is_intact {
            walk.add_gap(range.clone());
            walk.damaged.extend(link.map(|link| link.offset));
        }
        let Some(page) = Page::parse(&bytes) else { return Ok(()) };
        if page.is_leaf {
            return visit_leaf(page, range, walk);
        }
        let mut after = range.after.clone();
        for position in 0..=page.keys {
            // The keys of a damaged branch would hide intact children.
            let key = page.key(position).filter(|_| is_intact).map(<[u8]>::to_vec);
            let child = Gap {
                after: after.clone(),
                through: key.clone().or_else(|| range.through.clone()),
            };
            self.descend(page.child(position), &child, depth + 1, walk)?;
            after = key.or(after);
        }
        Ok(())
    }

    /// Returns a page, and whether it matches its checksum. One that cannot be read is empty.
    fn read(&mut self, link: Link) -> (Vec<u8>, bool) {
        if link.bytes > PAGE_BYTES_MAX || link.offset + link.bytes > self.len {
            return (Vec::new(), false);
        }
        let mut bytes = vec![0; length(link.bytes)];
        if self.file.read_exact_at(link.offset, &mut bytes).is_err() {
            return (Vec::new(), false);
        }
        let matches =
            |bytes: &[u8]| Page::parse(bytes).and_then(Page::checksum) == Some(link.checksum);
        if matches(&bytes) {
            return (bytes, true);
        }
        if bytes.len() <= MENDED_BYTES_MAX && self.mendings < MENDINGS_MAX {
            self.mendings += 1;
            for bit in 0..8 * bytes.len() {
                bytes[bit / 8] ^= 1 << (bit % 8);
                if matches(&bytes) {
                    return (bytes, true);
                }
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
        (bytes, false)
    }
}

fn visit_leaf(page: Page<'_>, range: &Gap, walk: &mut Walk<'_, '_>) -> Result<(), Fault> {
    for position in 0..page.keys {
        let Some((key, stored)) = page.key(position).zip(page.value(position)) else { continue };
        if !range.contains(key) || walk.last_key.as_deref() >= Some(key) {
            continue;
        }
        if (walk.visit)(key, stored)? {
            walk.last_key = Some(key.to_vec());
        } else {
            let after = walk.last_key.clone().max(range.after.clone());
            walk.add_gap(Gap { after, through: Some(key.to_vec()) });
        }
    }
    Ok(())
}
