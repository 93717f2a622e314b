//! The backend: ordered tables in one file, changed by atomic and durable commits.
//!
//! The engine is redb; none of its types leaves this module. It works on a [`crate::File`], so that
//! the simulator can provide the disk. The file is locked while it is open. Layout: `docs/formats/backend.md`.
//!
//! There is one commit at a time, also between the steps of a defragmentation. Readers neither
//! block commits nor wait for them. A damaged record, block or file is a [`Fault`]; `checked.rs`
//! says what is detected when.

mod batch;
mod checked;
mod compression;
mod copy;
mod cursor;
mod deferred;
mod defragment;
mod engine;
mod expiry;
mod header;
mod live_copy;
mod pages;
mod reader;
mod record;
mod resident;
mod salvage;
mod saved_sums;
#[cfg(test)]
mod tests;
mod usage;
mod walk;
mod write_buffer;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

pub use batch::{Op, TableId, WriteBatch, WritePart};
pub use copy::{COPY_VERSION, CheckedRecords, CopyReader, CopyVisitor, CopyWriter};
pub use defragment::DefragmentFault;
pub use live_copy::copy_live;
pub use reader::{Finder, Range, Reader};
pub use salvage::{Gap, Salvage, SalvageVisitor};
pub use usage::Usage;

use defragment::{Progress, Rewrite, temporary_path};
use engine::Engine;
use expiry::{OldViews, ViewHandle};
use reader::View;
use walk::Walk;

use crate::datadir::{remove_if_exists, rename, sync_parent};
use crate::disk::{Disk, OpenMode};
use crate::fault::{Fault, OrFault};
use crate::remedy::DATABASE as REMEDY;

/// Settings of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Memory for cached pages, read and written ones together.
    pub cache_bytes: u64,
    /// Opening verifies all of a file of up to this size. Blocks of a larger one are verified when they are read, unless
    /// its saved checksums cannot be used.
    pub verified_bytes_max: u64,
    /// Bytes of values on which a dictionary is trained. With 0, values are written without compression.
    pub training_bytes: usize,
    /// How many bytes a step of a defragmentation, a copy or a scrub handles, and how many bytes of
    /// concurrent commits are kept in memory between steps.
    pub step_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 4 << 20,
            verified_bytes_max: u64::MAX,
            training_bytes: 2 << 20,
            step_bytes: 4 << 20,
        }
    }
}

impl Options {
    /// Returns the size of the changes for one transaction of the engine.
    fn transaction_bytes(&self) -> u64 {
        (self.cache_bytes / CACHE_PARTS).max(TRANSACTION_BYTES_MIN).min(self.step_bytes)
    }
}

/// The engine's cache divided by this is the size of a transaction. If dirty pages exceed half of
/// the cache, the engine writes them twice. A transaction can reach twice its intended size, and pages
/// can be twice as large as their records.
const CACHE_PARTS: u64 = 8;
/// Keeps a very small cache from causing a transaction for every few records.
const TRANSACTION_BYTES_MIN: u64 = 256 << 10;

/// The file's first page, which is in use even without records.
const HEADER_BYTES: u64 = 4096;

/// Each commit writes the map of free pages, up to 512 KiB for 4 GiB of file. That is little beside this part of the file.
const COMMIT_PART: u64 = 1024;
/// Limits the memory for a commit that waits for this part.
const COMMIT_PART_BYTES_MAX: u64 = 32 << 20;

/// How much longer than its records a defragmented file can be: the engine rounds up pages, and the file, to powers of two.
const PADDING_FACTOR_MAX: u64 = 4;
/// The length that a file with hardly any records can have.
const EMPTY_BYTES_MAX: u64 = 8 << 20;

/// Space used by the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    /// The file's length. The engine extends the file ahead of use; on most file systems unused
    /// parts take no space.
    pub physical: u64,
    /// The length that it would have without compression.
    pub uncompressed: u64,
    /// What etcd calls the size: `in_use`, and the space of removed records that no later ones have taken.
    /// [`Backend::defragment`] lowers it to `in_use`.
    pub total: u64,
    /// The size of the engine's header and the records without compression.
    pub in_use: u64,
}

/// Returns whether there is no database at `path`: no file, or an empty one.
pub fn is_missing(disk: &dyn Disk, path: &Path) -> Result<bool, Fault> {
    if !disk.exists(path).or_fault("look for", path)? {
        return Ok(true);
    }
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    file.is_empty().or_fault("measure", path)
}

/// Returns whether the file at `path` says that it is a backend.
pub fn is_database(disk: &dyn Disk, path: &Path) -> Result<bool, Fault> {
    let file = disk.open(path, OpenMode::Read).or_fault("open", path)?;
    let mut head = [0; header::MAGIC.len()];
    if file.len().or_fault("measure", path)? < head.len() as u64 {
        return Ok(false);
    }
    file.read_exact_at(0, &mut head).or_damage(path, REMEDY)?;
    Ok(head == header::MAGIC)
}

/// An open backend. Clones share it.
#[derive(Debug, Clone)]
pub struct Backend {
    shared: Arc<Shared>,
}

/// The location of the file, and how to open it.
#[derive(Debug)]
struct Home {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    tables: &'static [&'static str],
    options: Options,
    /// Shared by all views, to count them.
    views: Arc<()>,
}

#[derive(Debug)]
struct Shared {
    home: Home,
    /// The newest durable state. Replaced only while `writer` is locked.
    view: RwLock<Newest>,
    /// Locked during a commit or a step of a defragmentation.
    writer: Mutex<Writer>,
}

/// The view of the last commit, which does not expire.
#[derive(Debug)]
struct Newest {
    view: Arc<View>,
    handle: Arc<ViewHandle>,
    usage: Arc<[Usage]>,
}

impl Newest {
    fn new(view: View, home: &Home) -> Self {
        let usage = view.engine().usage.lock().as_slice().into();
        let view = Arc::new(view);
        Self { handle: ViewHandle::new(&view, &home.path), view, usage }
    }

    fn engine(&self) -> &Arc<Engine> {
        self.view.engine()
    }
}

/// State of the write side.
#[derive(Debug, Default)]
struct Writer {
    /// The defragmentation in progress.
    rewrite: Option<Box<Rewrite>>,
    /// The fault after which it is unknown which file a restart will find. No commits are accepted
    /// any more.
    failed: Option<Fault>,
    /// The temporary path of a file that is not installed yet.
    beside: Option<PathBuf>,
    /// How far the scrub has come.
    scrub: Walk,
    old_views: OldViews,
}

impl Backend {
    /// Opens the file at `path`, creating it if it is missing or empty. Creates the `tables` that
    /// are missing, for example after an upgrade.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        tables: &'static [&'static str],
        options: Options,
    ) -> Result<Self, Fault> {
        if !is_missing(&*disk, path)? {
            let backend = Self::inspect(disk, (path, path), OpenMode::ReadWrite, tables, options)?;
            backend.allow_writes()?;
            return Ok(backend);
        }
        let home = Home { disk, path: path.to_owned(), tables, options, views: Arc::new(()) };
        let engine = defragment::create(&home)?;
        Self::with_engine(home, engine, Writer::default())
    }

    /// Opens the file at `from` without writing to it: commits stay in memory until
    /// [`Backend::allow_writes`], for which `mode` has to allow writing. If `path` is another one,
    /// [`Backend::install_file`] moves the file there.
    pub fn inspect(
        disk: Arc<dyn Disk>,
        (from, path): (&Path, &Path),
        mode: OpenMode,
        tables: &'static [&'static str],
        options: Options,
    ) -> Result<Self, Fault> {
        let home = Home { disk, path: path.to_owned(), tables, options, views: Arc::new(()) };
        let engine = Engine::open(&home, from, mode)?;
        let beside = (from != path).then(|| from.to_owned());
        Self::with_engine(home, engine, Writer { beside, ..Writer::default() })
    }

    /// Lets a backend of [`Backend::inspect`] write to its file. No other thread may use the backend
    /// yet.
    pub fn allow_writes(&self) -> Result<(), Fault> {
        let Home { disk, path, .. } = &self.shared.home;
        let engine = self.engine();
        if self.is_installed() {
            engine.keep_sums(&self.shared.home);
        }
        engine.release(path)?;
        // The file may have got its name just before a crash.
        sync_parent(&**disk, path)
    }

    /// Creates an empty file at `beside`, replacing any file there, that [`Backend::install_file`]
    /// will move to `path`. Until then this backend works, and a restart finds the old file at
    /// `path`. Commits are not durable before [`Backend::make_durable`].
    pub fn create_beside(
        disk: Arc<dyn Disk>,
        beside: &Path,
        path: &Path,
        tables: &'static [&'static str],
        options: Options,
    ) -> Result<Self, Fault> {
        remove_if_exists(&*disk, beside)?;
        let home = Home { disk, path: path.to_owned(), tables, options, views: Arc::new(()) };
        let engine = Engine::create(&home, beside)?;
        engine.file().set_durable(false);
        let writer = Writer { beside: Some(beside.to_owned()), ..Writer::default() };
        Self::with_engine(home, engine, writer)
    }

    /// Makes all commits to a backend of [`Backend::create_beside`] durable, later ones too.
    pub fn make_durable(&self) -> Result<(), Fault> {
        self.engine().make_durable(&self.shared.home.path)
    }

    /// Passes the pages that another thread has stored so far to the file. That would be half of
    /// the work of the storing thread, which limits how fast a new backend is filled.
    pub fn flush_pages(&self) -> Result<(), Fault> {
        self.engine().file().flush_pages().or_fault("write", &self.shared.home.path)
    }

    fn engine(&self) -> Arc<Engine> {
        Arc::clone(self.shared.view.read().engine())
    }

    fn with_engine(home: Home, engine: Engine, writer: Writer) -> Result<Self, Fault> {
        let view = View::open(Arc::new(engine), &home)?;
        let view = RwLock::new(Newest::new(view, &home));
        let shared = Shared { home, view, writer: Mutex::new(writer) };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Moves the file of [`Backend::create_beside`] to its final path. After a fault it is unknown
    /// which of the two files a restart will find, and the backend accepts no more commits.
    pub fn install_file(&self) -> Result<(), Fault> {
        let Home { disk, path, .. } = &self.shared.home;
        let mut writer = self.shared.writer.lock();
        let Some(beside) = writer.beside.take() else { return Ok(()) };
        let renamed = self.make_durable().and_then(|()| rename(&**disk, &beside, path));
        renamed.inspect_err(|fault| writer.failed = Some(fault.clone()))?;
        self.engine().keep_sums(&self.shared.home);
        Ok(())
    }

    /// Returns whether the file is at its final path.
    pub fn is_installed(&self) -> bool {
        self.shared.writer.lock().beside.is_none()
    }

    /// Fails if the file was removed or replaced: a start would not find what is committed to it.
    pub fn check_present(&self) -> Result<(), Fault> {
        let path = &self.shared.home.path;
        let is_present = || self.engine().file().is_at(path).or_fault("look for", path);
        if is_present()? {
            return Ok(());
        }
        // A defragmentation and an installation rename files under this lock.
        let writer = self.shared.writer.lock();
        if writer.beside.is_some() || writer.failed.is_some() || is_present()? {
            return Ok(());
        }
        Err(Fault::moved(path, REMEDY))
    }

    /// Returns whether both are the same backend.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Removes the file of a backend that will not be installed.
    pub fn remove_file(self) -> Result<(), Fault> {
        let beside = self.shared.writer.lock().beside.take();
        beside.map_or(Ok(()), |beside| remove_if_exists(&*self.shared.home.disk, &beside))
    }

    /// Removes etcd's database that a conversion has kept. It has all that is deleted later.
    pub fn remove_original(&self) -> Result<(), Fault> {
        let home = &self.shared.home;
        remove_if_exists(&*home.disk, &home.path.with_added_extension("etcd"))
    }

    /// Applies `batch` atomically: it is durable on return, and without effect after a fault or an
    /// earlier crash. After a fault the backend refuses further commits until it is reopened.
    ///
    /// Puts in ascending order after a table's last key are several times cheaper than others.
    pub fn commit(&self, batch: &WriteBatch) -> Result<(), Fault> {
        if batch.ops.is_empty() {
            return Ok(());
        }
        self.commit_in_parts(|write| write(batch))
    }

    /// Like [`Self::commit`], for all batches that `parts` writes, which need not be in memory at
    /// once. Meanwhile `parts` may read the state before the commit.
    pub fn commit_in_parts<E: From<Fault> + ToString>(
        &self,
        parts: impl FnOnce(&mut WritePart<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let home = &self.shared.home;
        let mut writer = self.shared.writer.lock();
        if let Some(fault) = &writer.failed {
            return Err(fault.clone().into());
        }
        // A failed commit ends the defragmentation, because it is not known what the commit
        // changed.
        let mut rewrite = writer.rewrite.take();
        let engine = self.engine();
        let noted_parts = |write: &mut WritePart<'_>| {
            parts(&mut |batch| {
                write(batch)?;
                if let Some(rewrite) = rewrite.as_mut() {
                    rewrite.note(home, batch);
                }
                Ok(())
            })
        };
        if let Err(error) = engine.carry_out_parts(noted_parts, &home.options, &home.path) {
            let damage = engine.damage(&home.path);
            let failed =
                || Fault::unusable(&home.path, error.to_string(), "start the member again");
            writer.failed = Some(damage.clone().unwrap_or_else(failed));
            return Err(damage.map_or(error, E::from));
        }
        self.replace(View::open(engine, home)?, &mut writer.old_views);
        writer.rewrite = rewrite;
        Ok(())
    }

    /// Refuses further commits, and leaves the file as it is from now on. Readers continue to work.
    pub fn finish(&self) {
        let closed =
            Fault::unusable(&self.shared.home.path, "it was closed", "start the member again");
        self.shared.writer.lock().failed.get_or_insert(closed);
        self.engine().seal();
    }

    /// Reads and verifies some more of the pages in use; returns whether all were verified. After that, or after a fault,
    /// the next step begins again. The backend continues to work after a fault, until it needs the damaged page.
    pub fn scrub_step(&self) -> Result<bool, Fault> {
        let Home { path, options, .. } = &self.shared.home;
        let mut writer = self.shared.writer.lock();
        let result = self.engine().verify(&mut writer.scrub, options.step_bytes, path);
        if !matches!(result, Ok(false)) {
            writer.scrub = Walk::default();
        }
        result
    }

    /// Returns the damaged block that a read has met, if any. Reads and commits fail from then on. Cheap.
    pub fn damage(&self) -> Option<Fault> {
        self.shared.view.read().engine().damage(&self.shared.home.path)
    }

    /// Returns the disk and the path of the file.
    pub fn place(&self) -> (&Arc<dyn Disk>, &Path) {
        (&self.shared.home.disk, &self.shared.home.path)
    }

    /// Returns a view of the newest durable state. Never fails as long as views are opened by
    /// commits.
    pub fn reader(&self) -> Result<Reader, Fault> {
        let newest = self.shared.view.read();
        Ok(Reader::new(Arc::clone(&newest.handle), Arc::clone(&newest.usage)))
    }

    /// Returns the file's size. Cheap.
    pub fn size(&self) -> Size {
        let view = self.shared.view.read();
        let (physical, usage) = (view.engine().file().len(), view.engine().usage.lock());
        let usage = &usage[..self.shared.home.tables.len()];
        let uncompressed = physical + usage.iter().map(Usage::saved).sum::<u64>();
        let in_use = HEADER_BYTES + usage.iter().map(Usage::footprint).sum::<u64>();
        let peak = usage.iter().map(Usage::footprint_max).fold(HEADER_BYTES, u64::saturating_add);
        // A file also grows while a reader keeps free pages from being used again.
        let grown = physical.saturating_sub(EMPTY_BYTES_MAX) / PADDING_FACTOR_MAX;
        let total = peak.min(uncompressed).max(grown).max(in_use);
        Size { physical, uncompressed, total, in_use }
    }

    /// Returns how much a table holds. Cheap.
    pub fn usage(&self, table: TableId) -> Usage {
        self.shared.view.read().engine().usage.lock()[usize::from(table.0)].clone()
    }

    /// Returns the size of changes, before compression, from which on a commit is efficient. It grows with the file.
    pub fn commit_bytes_min(&self) -> u64 {
        (self.size().uncompressed / COMMIT_PART).min(COMMIT_PART_BYTES_MAX)
    }

    /// Returns how many states can be read: the newest one, and older ones that readers still hold.
    pub fn open_views(&self) -> usize {
        Arc::strong_count(&self.shared.home.views) - 1
    }

    /// Rewrites the file without its free space, in one call. Needs additional disk space for a
    /// copy of the records, and for the old file while older readers exist.
    pub fn defragment(&self) -> Result<(), DefragmentFault> {
        while !self.defragment_step()? {}
        Ok(())
    }

    /// Continues a defragmentation, or begins one; returns whether it is complete. Commits are
    /// possible between the steps, and the new file contains them. Readers never wait.
    pub fn defragment_step(&self) -> Result<bool, DefragmentFault> {
        let home = &self.shared.home;
        let mut writer = self.shared.writer.lock();
        if let Some(fault) = &writer.failed {
            return Err(DefragmentFault::Unknown(fault.clone()));
        }
        if writer.beside.is_some() {
            // A file that is not installed yet cannot be replaced.
            return Ok(false);
        }
        let before = Arc::clone(&self.shared.view.read().view);
        let begun = match writer.rewrite.take() {
            Some(rewrite) => Ok(rewrite),
            None => Rewrite::begin(home).map(Box::new),
        };
        let stepped = begun.map_err(DefragmentFault::from).and_then(|it| it.step(home, &before));
        match stepped {
            Ok(Progress::Continues(rewrite)) => {
                writer.rewrite = Some(rewrite);
                Ok(false)
            }
            Ok(Progress::Done(view)) => {
                self.replace(*view, &mut writer.old_views);
                Ok(true)
            }
            Err(error) => {
                match &error {
                    DefragmentFault::Abandoned(_) => {
                        // The first fault is the one to report; the next start removes the file.
                        let _ = remove_if_exists(&*home.disk, &temporary_path(&home.path));
                    }
                    DefragmentFault::Unknown(fault) => writer.failed = Some(fault.clone()),
                }
                Err(error)
            }
        }
    }

    /// Makes `view` the newest state.
    fn replace(&self, view: View, old_views: &mut OldViews) {
        let newest = Newest::new(view, &self.shared.home);
        let before = std::mem::replace(&mut *self.shared.view.write(), newest);
        old_views.push(&before.handle);
        // Closing the old engine writes to its file, so it must not happen under the readers' lock.
        drop(before);
        old_views.expire(&self.shared.home);
    }
}
