//! Writes a bbolt image in two passes over its pairs, without a temporary copy.
//!
//! The first pass ([`Planner`]) takes the lengths of all keys and values and computes a [`Layout`]:
//! the length of the image, and where its trees end. The second ([`Writer`]) takes the pairs and
//! produces the image from front to back, as fast as the caller asks for it. Both hold one
//! unfinished node per level of a tree in memory, and nothing per pair.
//!
//! Order of the pages: the two meta pages; for each bucket, by name, its tree, with branches after
//! their children; last the leaf with the buckets. The image is that of a just committed
//! transaction, without a list of free pages: bbolt takes all that no tree reaches as free.
//!
//! A large bucket can do without the first pass ([`Planner::large_bucket`]). Its leaves are so long that their padding
//! hardly counts, so its total size gives a close bound for its pages. Those that it does not need stay free.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::emit::{Pages, append_leaf};
use super::grow::{Length, Nowhere, Tree, pair_bytes};
use super::page::{
    BUCKET, BUCKET_HEADER_BYTES, COUNT_MAX, HEADER_BYTES, KEY_BYTES_MAX, Meta, NO_FREELIST,
    PAGE_BYTES_MAX, PAGE_BYTES_MIN, VALUE_BYTES_MAX,
};
use crate::disk::{Disk, File, OpenMode};
use crate::fault::{Fault, OrFault as _};

/// The page size of an image, that of etcd on common machines.
pub const PAGE_BYTES: u32 = 4096;
/// The minimum length of a piece, except the last one.
const PIECE_BYTES_MIN: usize = 32 << 10;
/// The length of a write to a file, and the bytes after which the disk may begin with them.
const FILE_PIECE_BYTES: usize = 256 << 10;
const WRITEBACK_BYTES: u64 = 16 << 20;
/// The transaction id of meta page 0; page 1 has the one before.
const TXID: u64 = 2;
/// A bucket is stored inline if its leaf takes at most this part of a page.
const INLINE_DIVISOR: usize = 4;

/// The minimum length of a leaf of a large bucket. bbolt splits it when it is first changed.
const LARGE_LEAF_BYTES: usize = 128 << 10;

/// Why an image cannot be written.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Reading the pairs failed.
    #[error(transparent)]
    Source(#[from] Fault),
    /// The format cannot represent the data.
    #[error("the database format cannot hold {what}")]
    Unsupported {
        /// The unsupported part.
        what: &'static str,
    },
    /// Names or keys do not ascend.
    #[error("{what} are not in order")]
    Unordered {
        /// What is out of order.
        what: &'static str,
    },
    /// The second pass got other pairs than the first.
    #[error("bucket {bucket} changed while it was written")]
    Changed {
        /// The name of the bucket.
        bucket: String,
    },
}

/// The first pass: takes the lengths of all pairs, bucket by bucket.
#[derive(Debug)]
pub struct Planner {
    page_size: u32,
    next_page: u64,
    done: Vec<BucketLayout>,
    current: Option<Current>,
}

#[derive(Debug)]
struct Current {
    name: Bytes,
    leaf_bytes: usize,
    /// The pairs so far, while the bucket fits inline.
    pairs: Vec<(Length, Length)>,
    /// The tree, once it does not.
    tree: Option<Tree<Length>>,
}

#[derive(Debug, Clone)]
struct BucketLayout {
    name: Bytes,
    place: Place,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Root page, and first page after the tree.
    Tree { root: u64, end: u64 },
    /// A tree with long leaves that ends before `end`. Its root is known when it is written.
    Reserved { end: u64 },
    /// Length of its leaf, header included.
    Inline { bytes: usize },
}

impl Planner {
    /// Begins a layout with pages of `page_size` bytes.
    pub fn new(page_size: u32) -> Result<Self, Error> {
        if !page_size.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_size) {
            return Err(Error::Unsupported { what: "pages of this size" });
        }
        Ok(Self { page_size, next_page: 2, done: Vec::new(), current: None })
    }

    /// Begins the next bucket. Names must ascend.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.close_bucket();
        check_lengths(name.len(), 0)?;
        if self.done.last().is_some_and(|last| last.name[..] >= *name) {
            return Err(Error::Unordered { what: "names of buckets" });
        }
        if self.done.len() + 1 >= usize::from(COUNT_MAX) {
            return Err(Error::Unsupported { what: "so many buckets" });
        }
        let name = Bytes::copy_from_slice(name);
        let leaf_bytes = HEADER_BYTES;
        self.current = Some(Current { name, leaf_bytes, pairs: Vec::new(), tree: None });
        Ok(())
    }

    /// Adds a whole bucket by the number of its pairs, which is not 0, and the length of all their keys and values.
    pub fn large_bucket(
        &mut self,
        name: &[u8],
        pairs: u64,
        bytes: u64,
        key_bytes_max: usize,
    ) -> Result<(), Error> {
        self.bucket(name)?;
        self.current = None;
        let (page_size, content) =
            (u64::from(self.page_size), bytes + pairs * pair_bytes(0, 0) as u64);
        let leaves = content / (LARGE_LEAF_BYTES - HEADER_BYTES) as u64 + 1;
        let leaf_pages = (content + leaves * HEADER_BYTES as u64).div_ceil(page_size) + leaves;
        // Branches are more than half full, except the last two of each level.
        let branches = (leaves * pair_bytes(key_bytes_max, 0) as u64 * 2).div_ceil(page_size);
        self.next_page += leaf_pages + branches + 2 * u64::from(leaves.ilog2() + 1);
        let place = Place::Reserved { end: self.next_page };
        self.done.push(BucketLayout { name: Bytes::copy_from_slice(name), place });
        Ok(())
    }

    /// Adds a pair to the current bucket.
    pub fn pair(&mut self, key_len: usize, value_len: usize) -> Result<(), Error> {
        check_lengths(key_len, value_len)?;
        let Some(current) = &mut self.current else {
            return Err(Error::Unsupported { what: "pairs outside of a bucket" });
        };
        let (key, value) = (Length(key_len), Length(value_len));
        if let Some(tree) = &mut current.tree {
            tree.push(key, value, &mut Nowhere);
            return Ok(());
        }
        current.leaf_bytes += pair_bytes(key_len, value_len);
        current.pairs.push((key, value));
        if current.leaf_bytes > self.page_size as usize / INLINE_DIVISOR {
            let mut tree = Tree::new(self.page_size, self.next_page);
            for (key, value) in current.pairs.drain(..) {
                tree.push(key, value, &mut Nowhere);
            }
            current.tree = Some(tree);
        }
        Ok(())
    }

    /// Ends the first pass.
    pub fn finish(mut self) -> Layout {
        self.close_bucket();
        let root = self.next_page;
        let bytes: usize = self.done.iter().map(BucketLayout::entry_bytes).sum();
        let page_size = u64::from(self.page_size);
        let end = root + ((HEADER_BYTES + bytes) as u64).div_ceil(page_size);
        Layout { page_size: self.page_size, buckets: self.done, root, end }
    }

    fn close_bucket(&mut self) {
        let Some(current) = self.current.take() else { return };
        let place = match current.tree {
            None => Place::Inline { bytes: current.leaf_bytes },
            Some(tree) => {
                let (root, end) = tree.finish(&mut Nowhere);
                self.next_page = end;
                Place::Tree { root, end }
            }
        };
        self.done.push(BucketLayout { name: current.name, place });
    }
}

impl BucketLayout {
    /// Returns its size in the leaf of all buckets.
    fn entry_bytes(&self) -> usize {
        let inline = match self.place {
            Place::Tree { .. } | Place::Reserved { .. } => 0,
            Place::Inline { bytes } => bytes,
        };
        pair_bytes(self.name.len(), BUCKET_HEADER_BYTES + inline)
    }

    fn changed(&self) -> Error {
        Error::Changed { bucket: String::from_utf8_lossy(&self.name).into_owned() }
    }
}

/// The result of the first pass: where everything will be.
#[derive(Debug, Clone)]
pub struct Layout {
    page_size: u32,
    buckets: Vec<BucketLayout>,
    root: u64,
    /// The first unused page id.
    end: u64,
}

impl Layout {
    /// Returns the length of the image.
    pub fn image_len(&self) -> u64 {
        self.end * u64::from(self.page_size)
    }
}

/// The second pass: produces the image piece by piece.
///
/// `source` returns the pairs of a bucket by name. It is called once or twice per bucket and must
/// return the same pairs each time, for example those of one reader.
pub struct Writer<F, I> {
    layout: Layout,
    source: F,
    step: Step<I>,
    pages: Pages,
}

enum Step<I> {
    Meta,
    /// The bucket of this index is next.
    Bucket(usize),
    Pairs(Growing<I>),
    /// So many free pages come before the bucket `next`.
    Free {
        pages: u64,
        next: usize,
    },
    Root,
    End,
}

struct Growing<I> {
    bucket: usize,
    pairs: I,
    tree: Tree<Bytes>,
    /// A copy, because the first clone of a key allocates.
    last: Vec<u8>,
}

impl<F, I> std::fmt::Debug for Writer<F, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("layout", &self.layout).finish_non_exhaustive()
    }
}

impl<F, I> Writer<F, I>
where
    F: FnMut(&[u8]) -> I,
    I: Iterator<Item = Result<(Bytes, Bytes), Fault>>,
{
    /// Begins the image that `layout` describes.
    pub fn new(layout: Layout, source: F) -> Self {
        let pages = Pages { page_size: layout.page_size as usize, out: Vec::new() };
        Self { layout, source, step: Step::Meta, pages }
    }

    /// Returns how long the whole image is.
    pub fn image_len(&self) -> u64 {
        self.layout.image_len()
    }

    /// Replaces the content of `piece` by the next part of the image: whole pages of at least 32
    /// KiB, except at the end. Returns false after the end. After an error the image is unusable.
    pub fn next_piece(&mut self, piece: &mut Vec<u8>) -> Result<bool, Error> {
        self.fill_piece(piece, PIECE_BYTES_MIN)
    }

    /// Like [`Self::next_piece`], with at least `bytes_min`.
    pub fn fill_piece(&mut self, piece: &mut Vec<u8>, bytes_min: usize) -> Result<bool, Error> {
        piece.clear();
        piece.reserve(bytes_min + bytes_min / 2);
        std::mem::swap(piece, &mut self.pages.out);
        let result = self.fill(bytes_min);
        std::mem::swap(piece, &mut self.pages.out);
        result?;
        Ok(!piece.is_empty())
    }

    /// Writes the rest of the image to the new file `path` and syncs it, but not its directory.
    /// Calls `progress` with the written and the total number of bytes.
    ///
    /// Starts only if there is enough free space, and removes the file after an error.
    pub fn write_to(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), Error> {
        Ok(self.write_unfinished(disk, path, progress)?.finish(disk)?)
    }

    /// Like [`Self::write_to`], but leaves out the end, without which nothing can read the file.
    pub fn write_unfinished(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<UnfinishedImage, Error> {
        let total = self.image_len();
        let dir = path.parent().unwrap_or_else(|| Path::new("."));
        let available = disk.available_bytes(dir).or_fault("measure", dir)?;
        if available < total {
            let (needed, free) = (total.div_ceil(1_000_000), available / 1_000_000);
            let what = format!("it takes {needed} MB, and {free} MB are free");
            return Err(Fault::unusable(path, what, "free some space, or use another disk").into());
        }
        let file = disk.open(path, OpenMode::CreateNew).or_fault("create", path)?;
        self.write_pieces(file, path, progress).inspect_err(|_fault| {
            // What went wrong before is what counts.
            drop(disk.remove_file(path));
        })
    }

    fn write_pieces(
        &mut self,
        file: Box<dyn File>,
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<UnfinishedImage, Error> {
        let (mut piece, mut written, total) = (Vec::new(), 0, self.image_len());
        while self.fill_piece(&mut piece, FILE_PIECE_BYTES)? {
            let end = written + piece.len() as u64;
            progress(end, total);
            if end == total {
                break;
            }
            file.write_all_at(written, &piece).or_fault("write", path)?;
            if end / WRITEBACK_BYTES > written / WRITEBACK_BYTES {
                file.start_writeback();
            }
            written = end;
        }
        Ok(UnfinishedImage { file, path: path.to_owned(), offset: written, end: piece })
    }

    fn fill(&mut self, bytes_min: usize) -> Result<(), Error> {
        while self.pages.out.len() < bytes_min {
            let step = std::mem::replace(&mut self.step, Step::End);
            self.step = match step {
                Step::Meta => {
                    self.pages.meta(0, self.layout.meta(TXID));
                    self.pages.meta(1, self.layout.meta(TXID - 1));
                    Step::Bucket(0)
                }
                Step::Bucket(index) => self.begin_bucket(index),
                Step::Pairs(growing) => self.grow(growing, bytes_min)?,
                Step::Free { pages: 0, next } => Step::Bucket(next),
                Step::Free { pages, next } => {
                    self.pages.out.resize(self.pages.out.len() + self.pages.page_size, 0);
                    Step::Free { pages: pages - 1, next }
                }
                Step::Root => {
                    self.root()?;
                    Step::End
                }
                Step::End => return Ok(()),
            };
        }
        Ok(())
    }

    fn begin_bucket(&mut self, bucket: usize) -> Step<I> {
        let Some(planned) = self.layout.buckets.get(bucket) else { return Step::Root };
        if let Place::Inline { .. } = planned.place {
            return Step::Bucket(bucket + 1);
        }
        let pairs = (self.source)(&planned.name);
        let before = self.layout.buckets[..bucket].iter().rev();
        let first = before.map(|bucket| bucket.place).find_map(|place| match place {
            Place::Tree { end, .. } | Place::Reserved { end } => Some(end),
            Place::Inline { .. } => None,
        });
        let mut tree = Tree::new(self.layout.page_size, first.unwrap_or(2));
        if let Place::Reserved { .. } = planned.place {
            tree.leaf_bytes_min = LARGE_LEAF_BYTES;
        }
        Step::Pairs(Growing { bucket, pairs, tree, last: Vec::new() })
    }

    /// Adds pairs to a tree until the piece is full or the bucket ends.
    fn grow(&mut self, mut growing: Growing<I>, bytes_min: usize) -> Result<Step<I>, Error> {
        let planned = &mut self.layout.buckets[growing.bucket];
        let (Place::Tree { end, .. } | Place::Reserved { end }) = planned.place else {
            return Err(planned.changed());
        };
        while self.pages.out.len() < bytes_min {
            let Some(pair) = growing.pairs.next() else {
                // The plan has pairs here, so an empty source is a change, too.
                if growing.last.is_empty() {
                    return Err(planned.changed());
                }
                let (root, used) = growing.tree.finish(&mut self.pages);
                let fits = planned.place == Place::Reserved { end } && used <= end;
                if !fits && planned.place != (Place::Tree { root, end: used }) {
                    return Err(planned.changed());
                }
                planned.place = Place::Tree { root, end };
                return Ok(Step::Free { pages: end - used, next: growing.bucket + 1 });
            };
            let (key, value) = pair?;
            check_lengths(key.len(), value.len())?;
            if key <= growing.last {
                return Err(Error::Unordered { what: "keys" });
            }
            key[..].clone_into(&mut growing.last);
            growing.tree.push(key, value, &mut self.pages);
            // Ends early, instead of reading a source that has grown to its end.
            if growing.tree.next_page() > end {
                return Err(planned.changed());
            }
        }
        Ok(Step::Pairs(growing))
    }

    /// Writes the leaf with the buckets.
    fn root(&mut self) -> Result<(), Error> {
        let mut entries = Vec::with_capacity(self.layout.buckets.len());
        for planned in &self.layout.buckets {
            let (root, inline) = match planned.place {
                Place::Tree { root, .. } => (root, None),
                Place::Reserved { .. } => unreachable!("all trees are written"),
                Place::Inline { bytes } => (0, Some(bytes)),
            };
            let mut value = root.to_le_bytes().to_vec();
            // The sequence number, which etcd does not use.
            value.extend_from_slice(&0_u64.to_le_bytes());
            if let Some(bytes) = inline {
                let pairs = inline_pairs((self.source)(&planned.name), bytes, planned)?;
                append_leaf(0, 0, &pairs, &mut value);
            }
            entries.push((planned.name.clone(), Bytes::from(value)));
        }
        self.pages.flagged_leaf(self.layout.root, BUCKET, &entries);
        Ok(())
    }
}

/// A file that lacks the last piece of its image, which has the list of buckets.
#[derive(Debug)]
#[must_use = "the file is incomplete"]
pub struct UnfinishedImage {
    file: Box<dyn File>,
    path: PathBuf,
    offset: u64,
    end: Vec<u8>,
}

impl UnfinishedImage {
    /// Completes and syncs the file, but not its directory. Removes the file after an error.
    pub fn finish(self, disk: &dyn Disk) -> Result<(), Fault> {
        let Self { file, path, offset, end } = self;
        let written = file.write_all_at(offset, &end).or_fault("write", &path);
        let synced = written.and_then(|()| file.sync_data().or_fault("sync", &path));
        // What went wrong before is what counts.
        synced.inspect_err(|_fault| drop(disk.remove_file(&path)))
    }
}

impl Layout {
    fn meta(&self, txid: u64) -> Meta {
        Meta {
            page_size: self.page_size,
            root: self.root,
            sequence: 0,
            freelist: NO_FREELIST,
            high_water: self.end,
            txid,
        }
    }
}

/// Collects the pairs of an inline bucket, whose planned leaf has `bytes` bytes.
fn inline_pairs(
    source: impl Iterator<Item = Result<(Bytes, Bytes), Fault>>,
    bytes: usize,
    planned: &BucketLayout,
) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    let mut left = bytes - HEADER_BYTES;
    for pair in source {
        let (key, value) = pair?;
        check_lengths(key.len(), value.len())?;
        if pairs.last().is_some_and(|(last, _)| *last >= key) {
            return Err(Error::Unordered { what: "keys" });
        }
        left = left
            .checked_sub(pair_bytes(key.len(), value.len()))
            .ok_or_else(|| planned.changed())?;
        pairs.push((key, value));
    }
    if left == 0 { Ok(pairs) } else { Err(planned.changed()) }
}

fn check_lengths(key: usize, value: usize) -> Result<(), Error> {
    let what = if key == 0 {
        "an empty key"
    } else if key > KEY_BYTES_MAX {
        "a key of more than 32,768 bytes"
    } else if value > VALUE_BYTES_MAX {
        "a value of 2 GiB or more"
    } else {
        return Ok(());
    };
    Err(Error::Unsupported { what })
}
