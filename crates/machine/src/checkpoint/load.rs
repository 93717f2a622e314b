//! Reads a checkpoint, if it belongs to the database.

use std::io;
use std::path::Path;

use bytes::Buf as _;
use storage::backend::{self, Backend};
use storage::{Disk, File, OpenMode};

use super::format::{Blocks, Coverage, HEADER_BYTES, Header};
use super::{Journal, path_for};
use crate::fault::Fault;
use crate::mvcc::compact::Progress;
use crate::mvcc::history::decode_key;
use crate::mvcc::key_index::{KeyIndex, LeasedKeys, Loader};
use crate::recovery_pipeline::Changes;
use crate::schema;

/// The content of a checkpoint.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) base: KeyIndex,
    pub(crate) leased: LeasedKeys,
    /// The last compaction that is complete in the base, or −1.
    pub(crate) compacted: i64,
    pub(crate) changes: Vec<Changes>,
    /// Records after this main revision have to be read.
    pub(crate) revision: i64,
    pub(crate) journal: Journal,
}

/// Why a checkpoint is not used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it is damaged or incomplete, or another release wrote it")]
    Damaged,
    #[error("it belongs to another state of the database")]
    Foreign,
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Database(#[from] Fault),
}

/// Loads the checkpoint of the database that `engine` reads; `None` if there is none that can be used.
pub(crate) fn load(backend: &Backend, engine: &backend::Reader) -> Result<Option<Loaded>, Fault> {
    // The file belongs to the database that this one will replace.
    if !backend.is_installed() {
        return Ok(None);
    }
    let (disk, database) = backend.place();
    let path = path_for(database);
    let file = disk.open(&path, OpenMode::Read).map_err(Unusable::from);
    match file.and_then(|file| read(&*file, Some(engine))) {
        Ok(loaded) => {
            let (revision, keys) = (loaded.revision, loaded.base.keys());
            tracing::info!(revision, keys, "read the key index from its checkpoint");
            Ok(Some(loaded))
        }
        Err(Unusable::Database(fault)) => Err(fault),
        Err(_) if engine.usage(schema::KEY).records == 0 => Ok(None),
        Err(reason) => {
            let path = path.display();
            tracing::info!(%path, %reason, "no usable checkpoint of the key index; reading all records");
            Ok(None)
        }
    }
}

/// Reads the index beside the database at `path`, which cannot confirm it. It has the changes up to the returned revision.
pub(crate) fn load_unconfirmed(disk: &dyn Disk, path: &Path) -> Option<(KeyIndex, i64)> {
    let file = disk.open(&path_for(path), OpenMode::Read).ok()?;
    let Loaded { mut base, changes, revision, .. } = read(&*file, None).ok()?;
    changes.iter().flat_map(Changes::iter).try_for_each(|change| base.restore(change)).ok()?;
    Some((base, revision))
}

fn read(file: &dyn File, engine: Option<&backend::Reader>) -> Result<Loaded, Unusable> {
    let header = Header::read(file)?.ok_or(Unusable::Damaged)?;
    if file.len()? < header.end {
        return Err(Unusable::Damaged);
    }
    let (mut coverage, mut end, mut changes) = (header.coverage, header.end, Vec::new());
    let mut blocks = Blocks::new(file, header.end, file.len()?);
    while let Some(mut block) = blocks.next()?
        && let Some(next) = Coverage::decode(&mut block)
        && block.try_get_i64_le() == Ok(coverage.revision + 1)
    {
        changes.push(Changes::from_encoded(block.to_vec()));
        (coverage, end) = (next, blocks.offset);
    }
    if let Some(engine) = engine
        && !belongs_to(engine, &header, coverage)?
    {
        return Err(Unusable::Foreign);
    }
    let (mut blocks, mut loader) = (Blocks::new(file, HEADER_BYTES, header.end), Loader::default());
    while blocks.offset < header.end {
        loader.add(blocks.next()?.ok_or(Unusable::Damaged)?);
    }
    let (base, leased) = loader.finish(header.coverage.revision);
    let (revision, journal) = (coverage.revision, Journal::new(None, end, coverage.revision));
    Ok(Loaded { base, leased, compacted: header.finished, changes, revision, journal })
}

/// Returns whether the file and the records after its `coverage` make up the index of `engine`.
fn belongs_to(
    engine: &backend::Reader,
    header: &Header,
    coverage: Coverage,
) -> Result<bool, Fault> {
    let Some((last, _)) = engine.last(schema::KEY)? else { return Ok(false) };
    let compacted = Progress::read(engine)?.begun();
    let current = decode_key(&last)?.0.main.max(compacted);
    let is_ahead = current < header.newest.max(coverage.revision) || compacted < header.begun;
    // Deletions may be missing from both the file and the database.
    let has_gap = coverage.revision < compacted;
    let (revision, sum) = coverage.record;
    let start = schema::revision_bytes(revision);
    let found = engine.range(schema::KEY, &start[..]..).next().transpose()?;
    let has_record = found
        .is_some_and(|(key, record)| key.starts_with(&start) && crc32c::crc32c(&record) == sum);
    Ok(has_record && !is_ahead && !has_gap)
}
