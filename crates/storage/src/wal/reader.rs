//! Reads records in order through all segments, in bounded memory, and distinguishes a torn tail
//! from damage.
//!
//! After a crash the last write can be any mixture of new sectors and old ones, which are zero. So
//! an invalid record of the last segment counts as *torn* if one of its sectors is all zeros, or if
//! the written part of the file ends inside it. Any other mismatch is *damage*: bytes have changed
//! after they were durable. `hole.rs` looks for proof that a zero sector is damage too.
//!
//! Length words are checked more strictly than in etcd. A word is aligned, so it is never torn, and
//! a wrong one would hide all acknowledged entries after it. If the record after a wrong word is
//! intact, the word was damaged.

use std::io;
use std::path::Path;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use prost::encoding::decode_varint;
use proto::walpb;

use super::record::{
    BODY_BYTES_MAX, FrameLength, KEY_CHECKSUM, KEY_DATA, KEY_TYPE, Kind, Record, WORD_BYTES,
};
use super::segment::Segment;
use crate::disk::File;
use crate::fault::{Fault, OrFault};
use crate::length;
use crate::remedy::LOG as REMEDY;

/// Bytes read at a time. An entry keeps the whole piece in memory.
const PIECE_BYTES: u64 = 256 << 10;

/// The unit that a disk writes completely or not at all.
const SECTOR_BYTES: u64 = 512;

/// A write can also end inside a sector: the kernel copies it in pieces, and a kill or a loss of
/// power can come between them. At least this many bytes at the end of the record's body must be
/// zeros then, because a single zero may be a flipped bit in an acknowledged record.
const UNWRITTEN_BYTES_MIN: u64 = 2;

const WORD: u64 = WORD_BYTES as u64;

/// The result of reading on.
#[derive(Debug)]
pub(super) enum Next {
    Record(Record),
    /// The log ends here, without a torn record.
    End,
    /// The log ends with a record that was not written completely.
    Torn,
}

/// Reads the records of consecutive segments.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    segments: &'a [Segment],
    window: Window<'a>,
    /// The running checksum.
    chain: u32,
    /// Offset of the record that was read last.
    record_offset: u64,
    /// Whether the torn record has no zero sector, but only ends with zeros.
    is_torn_inside_sector: bool,
}

impl<'a> Reader<'a> {
    /// Reads from the beginning of the first segment; `segments` must not be empty.
    pub(super) fn new(segments: &'a [Segment]) -> Result<Self, Fault> {
        let window = Window::new(&segments[0])?;
        Ok(Self { segments, window, chain: 0, record_offset: 0, is_torn_inside_sector: false })
    }

    /// Reads the next record.
    ///
    /// A running member may be appending to the last segment, so the window can be older than the
    /// file. For example, the window has a length word of zero where the file has an intact record
    /// by now, which looks like a lost word. So a fault counts only if a second read finds it too.
    pub(super) fn next(&mut self) -> Result<Next, Fault> {
        let chain = self.chain;
        let next = self.next_in_window();
        if next.is_ok() || !self.in_last_segment() {
            return next;
        }
        self.chain = chain;
        self.window.restart_at(self.record_offset);
        self.next_in_window()
    }

    fn next_in_window(&mut self) -> Result<Next, Fault> {
        loop {
            self.record_offset = self.window.offset;
            match self.frame()? {
                Frame::Record(frame, bytes) => return self.record(frame, &bytes),
                Frame::Torn if self.in_last_segment() => return Ok(Next::Torn),
                Frame::Torn => return Err(self.damaged("the segment ends inside a record")),
                Frame::End => {}
            }
            match self.segments {
                [_, rest @ ..] if !rest.is_empty() => {
                    self.window = Window::new(&rest[0])?;
                    self.segments = rest;
                }
                _ => return Ok(Next::End),
            }
        }
    }

    /// Returns the offset of the record that was read last; after the end, the offset at which to
    /// append.
    pub(super) fn record_offset(&self) -> u64 {
        self.record_offset
    }

    /// Returns whether the log has ended with a torn record that has no zero sector.
    pub(super) fn is_torn_inside_sector(&self) -> bool {
        self.is_torn_inside_sector
    }

    /// Returns the running checksum.
    pub(super) fn chain(&self) -> u32 {
        self.chain
    }

    /// Makes the fault that reports the last record as damaged.
    pub(super) fn damaged(&self, what: impl Into<String>) -> Fault {
        Fault::damaged(self.window.path, self.record_offset, what, REMEDY)
    }

    fn in_last_segment(&self) -> bool {
        self.segments.len() == 1
    }

    /// Reads one frame without checking its body.
    fn frame(&mut self) -> Result<Frame, Fault> {
        let available = self.window.fill(WORD_BYTES)?;
        if available < WORD_BYTES {
            return Ok(if available == 0 { Frame::End } else { Frame::Torn });
        }
        let word = self.window.bytes.get_u64_le();
        self.window.offset += WORD;
        let body_offset = self.window.offset;
        if word == 0 {
            // A sector is written as a whole, so a record can follow a lost word only in the next
            // sector.
            if !body_offset.is_multiple_of(SECTOR_BYTES) {
                self.check_length(body_offset, 0)?;
            }
            return Ok(Frame::End);
        }
        let Some(frame) = FrameLength::decode(word) else {
            return Err(self.damaged(format!("{word:#018x} is no length of a record")));
        };
        if frame.body > BODY_BYTES_MAX {
            return Err(self.damaged(format!("a record of {} bytes", frame.body)));
        }
        if frame.rest() > self.window.len.saturating_sub(body_offset) {
            self.check_length(body_offset, frame.body)?;
            return Ok(Frame::Torn);
        }
        Ok(Frame::Record(frame, self.window.take(frame)?))
    }

    /// Decodes and checks a record; `bytes` are its body and padding.
    fn record(&mut self, frame: FrameLength, bytes: &Bytes) -> Result<Next, Fault> {
        let stored = match walpb::Record::decode(bytes.slice(..length(frame.body))) {
            Ok(stored) => stored,
            Err(error) => {
                let what = format!("the record does not decode: {error}");
                return self.torn_or_damaged(frame, bytes, what);
            }
        };
        if stored.r#type == Kind::Checksum as i64 {
            self.continue_chain(stored.crc)?;
        } else {
            let computed = crate::checksum::append(self.chain, &stored.data);
            let is_wrong = computed != stored.crc;
            #[cfg(feature = "planted-faults")]
            let is_wrong = is_wrong
                && !crate::fault_hooks::is_planted(crate::fault_hooks::Planted::TornTailAccepted);
            if is_wrong {
                let what = format!("checksum {:08x} does not match {computed:08x}", stored.crc);
                return self.torn_or_damaged(frame, bytes, what);
            }
            self.chain = computed;
        }
        match Record::decode(stored) {
            Ok(record) => Ok(Next::Record(record)),
            Err(what) => Err(self.damaged(what)),
        }
    }

    /// Checks that a segment continues the one before: its first record repeats the running
    /// checksum.
    fn continue_chain(&mut self, stored: u32) -> Result<(), Fault> {
        // Zero is the running checksum of a reader that has not read anything.
        if self.chain != 0 && self.chain != stored {
            let what = format!("checksum {stored:08x} does not match {:08x} so far", self.chain);
            return Err(self.damaged(what));
        }
        self.chain = stored;
        Ok(())
    }

    fn torn_or_damaged(
        &mut self,
        frame: FrameLength,
        bytes: &[u8],
        what: String,
    ) -> Result<Next, Fault> {
        let offset = self.record_offset + WORD;
        let unwritten = offset + frame.body.saturating_sub(UNWRITTEN_BYTES_MIN);
        let has_zero_sector = has_zero_sector(offset, bytes);
        let is_torn = self.in_last_segment()
            && (has_zero_sector || self.segments[0].is_unused_from(unwritten)?);
        if !is_torn {
            return Err(self.damaged(what));
        }
        self.check_length(offset, frame.body)?;
        self.is_torn_inside_sector = !has_zero_sector;
        Ok(Next::Torn)
    }

    /// Returns a fault if an intact record of another length than `len` follows the length word.
    fn check_length(&self, offset: u64, len: u64) -> Result<(), Fault> {
        match self.intact_record_at(offset)? {
            Some(intact) if intact != len => Err(self
                .damaged(format!("the length is {len}, but a record of {intact} bytes follows"))),
            _ => Ok(()),
        }
    }

    /// Returns the length of the record at `offset` if its checksum is right, whatever the length
    /// word before it says. The fields of a record determine its length.
    fn intact_record_at(&self, offset: u64) -> Result<Option<u64>, Fault> {
        const HEADER_BYTES_MAX: u64 = 24;
        let room = self.window.len.saturating_sub(offset);
        let mut head = [0; length(HEADER_BYTES_MAX)];
        let head_len = length(room.min(HEADER_BYTES_MAX));
        self.window.read(offset, &mut head[..head_len])?;
        let Some(header) = Header::decode(&head[..head_len]) else { return Ok(None) };
        if header.data_len > room.saturating_sub(header.len) {
            return Ok(None);
        }
        let mut computed = self.chain;
        let mut piece = vec![0; length(PIECE_BYTES.min(header.data_len))];
        let mut at = offset + header.len;
        let end = at + header.data_len;
        while at < end {
            let len = PIECE_BYTES.min(end - at);
            let piece = &mut piece[..length(len)];
            self.window.read(at, piece)?;
            computed = crc32c::crc32c_append(computed, piece);
            at += len;
        }
        Ok((computed == header.checksum).then_some(header.len + header.data_len))
    }
}

/// A frame as read from the file.
enum Frame {
    Record(FrameLength, Bytes),
    End,
    Torn,
}

/// The fields before a record's data.
struct Header {
    checksum: u32,
    data_len: u64,
    /// Length of the fields themselves.
    len: u64,
}

impl Header {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let key = |rest: &mut &[u8], key: u8| {
            rest.first().is_some_and(|first| *first == key).then(|| rest.advance(1))
        };
        key(&mut rest, KEY_TYPE)?;
        Kind::decode(i64::try_from(decode_varint(&mut rest).ok()?).ok()?)?;
        key(&mut rest, KEY_CHECKSUM)?;
        let checksum = u32::try_from(decode_varint(&mut rest).ok()?).ok()?;
        key(&mut rest, KEY_DATA)?;
        let data_len = decode_varint(&mut rest).ok()?;
        Some(Self { checksum, data_len, len: (bytes.len() - rest.len()) as u64 })
    }
}

/// Returns whether any sector's part of `bytes` is all zeros; `bytes` begin at `offset` of the
/// file.
fn has_zero_sector(offset: u64, bytes: &[u8]) -> bool {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES).min(bytes.len() as u64);
    let (head, tail) = bytes.split_at(length(first));
    let zero = |part: &[u8]| !part.is_empty() && part.iter().all(|byte| *byte == 0);
    zero(head) || tail.chunks(length(SECTOR_BYTES)).any(zero)
}

/// A part of a file in memory, moving forward.
#[derive(Debug)]
struct Window<'a> {
    file: &'a dyn File,
    path: &'a Path,
    /// Length of the file.
    len: u64,
    /// Offset of `bytes` in the file.
    offset: u64,
    bytes: BytesMut,
}

impl<'a> Window<'a> {
    fn new(segment: &'a Segment) -> Result<Self, Fault> {
        let len = segment.len()?;
        Ok(Self {
            file: &*segment.file,
            path: &segment.path,
            len,
            offset: 0,
            bytes: BytesMut::new(),
        })
    }

    /// Drops what was read, and continues at `offset`.
    fn restart_at(&mut self, offset: u64) {
        self.bytes.clear();
        self.offset = offset;
    }

    /// Reads until `bytes` has at least `wanted` bytes, or up to the end of the file; returns how
    /// many it has.
    fn fill(&mut self, wanted: usize) -> Result<usize, Fault> {
        let have = self.bytes.len();
        if have < wanted {
            let missing = (wanted - have) as u64;
            let at = self.offset + have as u64;
            let mut read = self.read_piece(at, missing, have);
            if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
                // The writer has begun the next segment and truncated this one to its content.
                self.len = self.file.len().or_fault("measure", self.path)?;
                read = self.read_piece(at, missing, have);
            }
            read.or_damage(self.path, REMEDY)?;
        }
        Ok(self.bytes.len())
    }

    /// Reads `missing` bytes, or a whole piece, from offset `at` to behind the first `have` bytes.
    fn read_piece(&mut self, at: u64, missing: u64, have: usize) -> io::Result<()> {
        let add = missing.max(PIECE_BYTES).min(self.len.saturating_sub(at));
        self.bytes.resize(have + length(add), 0);
        self.file.read_exact_at(at, &mut self.bytes[have..])
    }

    /// Takes a body and its padding. Fails only if the file has become shorter since its length was
    /// checked.
    fn take(&mut self, frame: FrameLength) -> Result<Bytes, Fault> {
        let len = length(frame.rest());
        if self.fill(len)? < len {
            let what = "the file was cut inside a record";
            return Err(Fault::damaged(self.path, self.offset, what, REMEDY));
        }
        self.offset += frame.rest();
        Ok(self.bytes.split_to(len).freeze())
    }

    /// Reads at any offset of the file.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), Fault> {
        self.file.read_exact_at(offset, out).or_damage(self.path, REMEDY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_sectors_are_counted_from_the_start_of_the_file() {
        let mut bytes = vec![1; 1024];
        assert!(!has_zero_sector(8, &bytes));
        bytes[..512].fill(0);
        // 8..512 of the file is all zeros; 512..520 too.
        assert!(has_zero_sector(8, &bytes));
        bytes.fill(1);
        bytes[256..768].fill(0);
        // 512 zeros, but spread over two sectors.
        assert!(!has_zero_sector(0, &bytes));
        assert!(has_zero_sector(256, &bytes));
        assert!(!has_zero_sector(0, &[]));
    }
}
