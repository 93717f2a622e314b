//! The key index in a file beside the database, so that a start has to read only later records.
//! Layout: `docs/formats/checkpoint.md`.
//!
//! The file is written while entries are applied, a few leaves at a time, so it contains some
//! concurrent changes and lacks others. A start reads all records from the checkpoint's revision on
//! and adds what is missing. The file is used only if the database
//!
//! * has all changes that the file contains: they were applied, but perhaps not durable, when it
//!   was written;
//! * has not been compacted since;
//! * has the same record at the revision that the file names.
//!
//! Otherwise, and if the file is damaged, the start reads all records.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use storage::backend::{self, Backend};
use storage::datadir::replace_file;
use storage::{File, OpenMode, OrFault};

use crate::fault::Fault;
use crate::mvcc::history::decode_key;
use crate::mvcc::key_index::{KeyIndex, Loader};
use crate::mvcc::shared::{CHUNK_KEYS, SharedStore};
use crate::{Revision, schema};

const MAGIC: [u8; 8] = *b"qrt keys";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 72;
/// Offset of the checksum of the rest of the header.
const SUM_OFFSET: usize = 12;
/// Size from which on a block of leaves is full.
const BLOCK_BYTES: usize = 256 << 10;
/// The length and the checksum before a block.
const BLOCK_HEADER_BYTES: usize = 8;

/// A checkpoint to be written.
#[derive(Debug)]
pub struct Checkpoint {
    pub(crate) shared: Arc<SharedStore>,
    /// The index contains all changes up to this main revision.
    pub(crate) revision: i64,
    /// The last compaction, or −1.
    pub(crate) compacted: i64,
    /// The size of all records up to `revision`.
    pub(crate) live_bytes: u64,
}

/// The content of a checkpoint.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) index: KeyIndex,
    /// Records after this main revision have to be read.
    pub(crate) revision: i64,
    pub(crate) live_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Header {
    revision: i64,
    /// The newest main revision of which the file may contain changes.
    newest: i64,
    compacted: i64,
    live_bytes: u64,
    /// The revision and the checksum of a record in the database.
    known: (Revision, u32),
    blocks: u32,
}

/// Returns the path of the checkpoint for the database at `path`.
fn path_for(path: &Path) -> PathBuf {
    path.with_added_extension("index")
}

impl Checkpoint {
    /// Writes the file, replacing the former one.
    pub(crate) fn run(&self) -> Result<(), Fault> {
        let (disk, path) = self.shared.backend.place();
        let Some((key, record)) = self.shared.backend.reader()?.last(schema::KEY)? else {
            return Ok(());
        };
        let known = (decode_key(&key)?.0, crc32c::crc32c(&record));
        replace_file(&**disk, &path_for(path), |file| self.write(file, known))?;
        Ok(())
    }

    fn write(&self, file: &dyn File, known: (Revision, u32)) -> io::Result<()> {
        let Self { shared, revision, compacted, live_bytes } = self;
        let mut offset = HEADER_BYTES as u64;
        let mut blocks = 0;
        let mut next = Some(Vec::new());
        while next.is_some() {
            let mut block = vec![0; BLOCK_HEADER_BYTES];
            while let Some(from) = next.take_if(|_| block.len() < BLOCK_BYTES) {
                next = shared.state.read().index.save(&from, CHUNK_KEYS, &mut block);
            }
            let (mut header, leaves) = block.split_at_mut(BLOCK_HEADER_BYTES);
            header.put_u32_le(u32::try_from(leaves.len()).map_err(io::Error::other)?);
            header.put_u32_le(crc32c::crc32c(leaves));
            file.write_all_at(offset, &block)?;
            offset += block.len() as u64;
            blocks += 1;
        }
        let newest = shared.state.read().index.newest().main;
        let (revision, compacted, live_bytes) = (*revision, *compacted, *live_bytes);
        let header = Header { revision, newest, compacted, live_bytes, known, blocks };
        file.write_all_at(0, &header.encode())
    }
}

impl Header {
    fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[SUM_OFFSET + size_of::<u32>()..];
        out.put_i64_le(self.revision);
        out.put_i64_le(self.newest);
        out.put_i64_le(self.compacted);
        out.put_u64_le(self.live_bytes);
        out.put_i64_le(self.known.0.main);
        out.put_i64_le(self.known.0.sub);
        out.put_u32_le(self.known.1);
        out.put_u32_le(self.blocks);
        let sum = crc32c::crc32c(&bytes[SUM_OFFSET + size_of::<u32>()..]);
        let mut out = &mut bytes[..];
        out.put_slice(&MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(sum);
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let is_ours =
            bytes.copy_to_bytes(MAGIC.len())[..] == MAGIC && bytes.get_u32_le() == VERSION;
        let sum = bytes.get_u32_le();
        (is_ours && sum == crc32c::crc32c(bytes)).then(|| Self {
            revision: bytes.get_i64_le(),
            newest: bytes.get_i64_le(),
            compacted: bytes.get_i64_le(),
            live_bytes: bytes.get_u64_le(),
            known: (Revision::new(bytes.get_i64_le(), bytes.get_i64_le()), bytes.get_u32_le()),
            blocks: bytes.get_u32_le(),
        })
    }

    /// Returns whether the file belongs to the state of `engine`, whose last finished compaction is
    /// `compacted`.
    fn is_of(&self, engine: &backend::Reader, compacted: i64) -> Result<bool, Fault> {
        if self.compacted != compacted {
            return Ok(false);
        }
        let Some((last, _)) = engine.last(schema::KEY)? else { return Ok(false) };
        if decode_key(&last)?.0.main < self.newest {
            return Ok(false);
        }
        let (revision, sum) = self.known;
        let start = schema::revision_bytes(revision);
        let Some((key, record)) = engine.range(schema::KEY, &start[..]..).next().transpose()?
        else {
            return Ok(false);
        };
        Ok(key.starts_with(&start) && crc32c::crc32c(&record) == sum)
    }
}

/// Loads the checkpoint of the database that `engine` reads; `None` if there is none that can be
/// used. `compacted` is the last finished compaction, or −1.
pub(crate) fn load(
    backend: &Backend,
    engine: &backend::Reader,
    compacted: i64,
) -> Result<Option<Loaded>, Fault> {
    let (disk, database) = backend.place();
    let path = path_for(database);
    if !disk.exists(&path).or_fault("look for", &path)? {
        return Ok(None);
    }
    let file = match disk.open(&path, OpenMode::Read).or_fault("open", &path) {
        Err(fault @ storage::Fault::Denied { .. }) => {
            tracing::warn!(%fault, "the checkpoint of the key index cannot be read; reading all records");
            return Ok(None);
        }
        opened => opened?,
    };
    let header = read_header(&*file).or_fault("read", &path)?;
    let index = match header {
        Some(header) if !header.is_of(engine, compacted)? => return Ok(None),
        Some(header) => read_index(&*file, &header).or_fault("read", &path)?,
        None => None,
    };
    let Some((header, index)) = header.zip(index) else {
        tracing::warn!(
            path = %path.display(),
            "the checkpoint of the key index is damaged; reading all records"
        );
        return Ok(None);
    };
    let Header { revision, live_bytes, .. } = header;
    tracing::info!(revision, keys = index.keys(), "read the key index from its checkpoint");
    Ok(Some(Loaded { index, revision, live_bytes }))
}

fn read_header(file: &dyn File) -> io::Result<Option<Header>> {
    let mut bytes = [0; HEADER_BYTES];
    if file.len()? < HEADER_BYTES as u64 {
        return Ok(None);
    }
    file.read_exact_at(0, &mut bytes)?;
    Ok(Header::decode(&bytes))
}

/// Reads the index; `None` if it is damaged.
fn read_index(file: &dyn File, header: &Header) -> io::Result<Option<KeyIndex>> {
    let end = file.len()?;
    let mut offset = HEADER_BYTES as u64;
    let mut loader = Loader::default();
    for _ in 0..header.blocks {
        let mut head = [0; BLOCK_HEADER_BYTES];
        if offset + head.len() as u64 > end {
            return Ok(None);
        }
        file.read_exact_at(offset, &mut head)?;
        let mut fields = &head[..];
        let (length, sum) = (fields.get_u32_le(), fields.get_u32_le());
        offset += head.len() as u64;
        if offset + u64::from(length) > end {
            return Ok(None);
        }
        let mut leaves = vec![0; length as usize];
        file.read_exact_at(offset, &mut leaves)?;
        if sum != crc32c::crc32c(&leaves) {
            return Ok(None);
        }
        loader.add(&leaves);
        offset += u64::from(length);
    }
    Ok(Some(loader.finish(header.revision)))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;
    use crate::Options;
    use crate::tests::lab::{self, Lab};

    const GOLDEN: &[u8] = include_bytes!("../testdata/checkpoint/db.index");

    fn put(lab: &mut Lab, key: &str) {
        let (key, value) = (key.to_owned().into(), "value".into());
        lab.apply(lab::put(pb::PutRequest { key, value, ..Default::default() }));
    }

    /// A store of three keys with its checkpoint, and a change behind it.
    fn lab() -> Lab {
        let mut lab = Lab::new(Options::default());
        for key in ["a", "ab", "b", "a"] {
            put(&mut lab, key);
        }
        lab.commit();
        lab.checkpoint();
        lab.checkpoint();
        put(&mut lab, "c");
        lab.commit();
        lab
    }

    fn loaded(lab: &Lab, compacted: i64) -> Option<Loaded> {
        load(&lab.backend, &lab.backend.reader().unwrap(), compacted).unwrap()
    }

    fn file(lab: &Lab) -> Box<dyn File> {
        let (disk, path) = lab.backend.place();
        disk.open(&path_for(path), OpenMode::ReadWrite).unwrap()
    }

    #[test]
    fn a_checkpoint_has_the_bytes_that_are_documented() {
        let lab = lab();
        let file = file(&lab);
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_exact_at(0, &mut bytes).unwrap();
        assert_eq!(bytes, GOLDEN);
        let loaded = loaded(&lab, -1).unwrap();
        assert_eq!((loaded.revision, loaded.index.keys()), (5, 3));
    }

    #[test]
    fn it_does_not_count_after_a_compaction_or_for_another_database() {
        let mut lab = lab();
        assert!(loaded(&lab, 3).is_none());
        lab.apply(lab::compact(3));
        lab.settle();
        assert!(loaded(&lab, 3).is_none());
        lab.checkpoint();
        lab.checkpoint();
        assert_eq!(loaded(&lab, 3).unwrap().revision, 6);
        let mut other = Lab::new(Options::default());
        for key in ["x", "x", "x", "x", "x", "x"] {
            put(&mut other, key);
        }
        other.commit();
        let (disk, path) = other.backend.place();
        let copy = disk.open(&path_for(path), OpenMode::Create).unwrap();
        copy.write_all_at(0, GOLDEN).unwrap();
        assert!(loaded(&other, -1).is_none());
    }

    #[test]
    fn it_does_not_count_before_all_of_it_is_durable() {
        let mut lab = Lab::new(Options::default());
        put(&mut lab, "a");
        lab.commit();
        put(&mut lab, "b");
        lab.checkpoint();
        lab.checkpoint();
        assert!(loaded(&lab, -1).is_none());
        lab.commit();
        assert!(loaded(&lab, -1).is_some());
    }

    #[test]
    fn a_damaged_one_does_not_count() {
        let lab = lab();
        let file = file(&lab);
        for (at, byte) in (0..).zip(GOLDEN) {
            file.write_all_at(at, &[byte ^ 0x10]).unwrap();
            assert!(loaded(&lab, -1).is_none(), "byte {at}");
            file.write_all_at(at, &[*byte]).unwrap();
        }
        for length in 0..GOLDEN.len() as u64 {
            file.set_len(length).unwrap();
            assert!(loaded(&lab, -1).is_none(), "{length} bytes");
        }
    }
}
