//! The header and the blocks of a checkpoint.

use std::io;

use bytes::{Buf as _, BufMut as _};
use storage::File;

use crate::Revision;

/// The magic number and the version.
const SIGNATURE: [u8; 12] = *b"qrt keys\x03\0\0\0";
/// The length and the checksum before a block.
const BLOCK_HEAD_BYTES: usize = 8;
/// The signature, and the block with the header's fields.
pub(super) const HEADER_BYTES: u64 = 80;

/// How far a file reaches, and to which database it belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Coverage {
    /// The file has all changes up to this main revision.
    pub(super) revision: i64,
    /// The revision and the checksum of the database's last record at that time.
    pub(super) record: (Revision, u32),
}

/// What a file says of its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) coverage: Coverage,
    /// The newest main revision of which the base may contain changes.
    pub(super) newest: i64,
    /// The base may lack history up to this compaction, or −1.
    pub(super) begun: i64,
    /// It lacks all that this compaction has removed, or −1.
    pub(super) finished: i64,
    /// The offset of the journal.
    pub(super) end: u64,
}

impl Coverage {
    pub(super) fn new(revision: i64, last: Revision, record: &[u8]) -> Self {
        Self { revision, record: (last, crc32c::crc32c(record)) }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let Self { revision, record: (last, sum) } = *self;
        for number in [revision, last.main, last.sub] {
            out.put_i64_le(number);
        }
        out.put_u32_le(sum);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut next = || bytes.try_get_i64_le().ok();
        let (revision, last) = (next()?, Revision::new(next()?, next()?));
        Some(Self { revision, record: (last, bytes.try_get_u32_le().ok()?) })
    }
}

impl Header {
    pub(super) fn write(&self, file: &dyn File) -> io::Result<()> {
        let mut block = begin_block();
        self.coverage.encode(&mut block);
        for number in [self.newest, self.begun, self.finished, self.end.cast_signed()] {
            block.put_i64_le(number);
        }
        file.write_all_at(0, &SIGNATURE)?;
        write_block(file, SIGNATURE.len() as u64, &mut block).map(drop)
    }

    /// Reads the header; `None` if it is damaged or of another version.
    pub(super) fn read(file: &dyn File) -> io::Result<Option<Self>> {
        if file.len()? < HEADER_BYTES {
            return Ok(None);
        }
        let mut signature = [0; SIGNATURE.len()];
        file.read_exact_at(0, &mut signature)?;
        let mut blocks = Blocks::new(file, SIGNATURE.len() as u64, HEADER_BYTES);
        Ok(blocks.next()?.filter(|_| signature == SIGNATURE).and_then(Self::decode))
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let coverage = Coverage::decode(&mut bytes)?;
        let mut next = || bytes.try_get_i64_le().ok();
        let (newest, begun, finished) = (next()?, next()?, next()?);
        Some(Self { coverage, newest, begun, finished, end: next()?.try_into().ok()? })
    }
}

/// Returns an empty block, to which the content is appended.
pub(super) fn begin_block() -> Vec<u8> {
    vec![0; BLOCK_HEAD_BYTES]
}

/// Writes a block of [`begin_block`], and returns its end.
pub(super) fn write_block(file: &dyn File, offset: u64, block: &mut [u8]) -> io::Result<u64> {
    let (mut head, content) = block.split_at_mut(BLOCK_HEAD_BYTES);
    head.put_u32_le(u32::try_from(content.len()).map_err(io::Error::other)?);
    head.put_u32_le(crc32c::crc32c(content));
    file.write_all_at(offset, block).map(|()| offset + block.len() as u64)
}

/// Reads the blocks in a part of a file.
#[derive(Debug)]
pub(super) struct Blocks<'a> {
    file: &'a dyn File,
    /// The end of the last block that was returned.
    pub(super) offset: u64,
    end: u64,
    content: Vec<u8>,
}

impl<'a> Blocks<'a> {
    pub(super) fn new(file: &'a dyn File, offset: u64, end: u64) -> Self {
        Self { file, offset, end, content: Vec::new() }
    }

    /// Returns the content of the next block; `None` at the end, and at one that is incomplete or damaged.
    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        let (mut head, start) = ([0; BLOCK_HEAD_BYTES], self.offset + BLOCK_HEAD_BYTES as u64);
        if start > self.end {
            return Ok(None);
        }
        self.file.read_exact_at(self.offset, &mut head)?;
        let mut fields = &head[..];
        let (length, sum) = (fields.get_u32_le(), fields.get_u32_le());
        // Zeros would pass as empty blocks.
        if length == 0 || start + u64::from(length) > self.end {
            return Ok(None);
        }
        self.content.resize(length as usize, 0);
        self.file.read_exact_at(start, &mut self.content)?;
        if sum != crc32c::crc32c(&self.content) {
            return Ok(None);
        }
        self.offset = start + u64::from(length);
        Ok(Some(&self.content))
    }
}
