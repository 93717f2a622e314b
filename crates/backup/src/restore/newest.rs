//! Finds the newest record of each key, in little memory: a bit per record, and a table of a 64th of the keys.
//!
//! Records go to a temporary file. The hashes of their keys are spread over further files, each of which then fits into
//! memory. A hash has 128 bits and a random seed, so no two keys collide. The files have no names, and a crash leaves none.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write};
use std::path::Path;

use machine::Revision;
use tempfile::SpooledTempFile;

use crate::format::operation::Record;

const PARTITIONS: u8 = 64;
const FREED_BYTES: u64 = 16 << 20;
const BUFFER_BYTES: usize = 1 << 20;

/// Takes records in the order of their revisions.
#[derive(Debug)]
pub(super) struct Spool {
    /// For each record: main and sub revision, then length and tombstone bit.
    headers: BufWriter<File>,
    records: BufWriter<File>,
    /// For each record: the hash of its key, and its number.
    partitions: Vec<BufWriter<SpooledTempFile>>,
    hashers: [RandomState; 2],
    count: u64,
}

/// The result of a [`Spool`].
#[derive(Debug)]
pub(super) struct Newest {
    headers: File,
    records: File,
    is_kept: Vec<u64>,
    /// Whether the records are read for the last time, and so are freed behind the reader.
    pub(super) is_draining: bool,
    count: u64,
}

/// A record without its bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) revision: Revision,
    pub(super) is_tombstone: bool,
    pub(super) length: usize,
    /// The size of the outdated records since the last newest one.
    skipped: i64,
}

impl Spool {
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let file = |buffer| {
            tempfile::tempfile_in(directory).map(|file| BufWriter::with_capacity(buffer, file))
        };
        let buffer = BUFFER_BYTES / usize::from(PARTITIONS);
        let partitions = (0..PARTITIONS)
            .map(|_| BufWriter::with_capacity(buffer, SpooledTempFile::new_in(buffer, directory)));
        Ok(Self {
            headers: file(BUFFER_BYTES)?,
            records: file(BUFFER_BYTES)?,
            partitions: partitions.collect(),
            hashers: Default::default(),
            count: 0,
        })
    }

    pub(super) fn push(&mut self, key: &[u8], record: &Record) -> io::Result<()> {
        let [high, low] = self.hashers.each_ref().map(|hasher| hasher.hash_one(key));
        let partition = usize::from(low.to_le_bytes()[0] % PARTITIONS);
        write_words(&mut self.partitions[partition], [high, low, self.count])?;
        let Record { revision: Revision { main, sub }, is_tombstone, bytes } = record;
        let length = (bytes.len() as u64) << 1 | u64::from(*is_tombstone);
        write_words(&mut self.headers, [main.cast_unsigned(), sub.cast_unsigned(), length])?;
        self.count += 1;
        self.records.write_all(bytes)
    }

    pub(super) fn finish(self) -> io::Result<Newest> {
        let mut is_kept = vec![0; size(self.count.div_ceil(64))];
        let mut numbers = HashMap::new();
        for partition in self.partitions {
            let mut entries = BufReader::new(partition.into_inner()?);
            entries.rewind()?;
            while !entries.fill_buf()?.is_empty() {
                let [high, low, number] = read_words(&mut entries)?;
                numbers.insert([high, low], number);
            }
            for (_, number) in numbers.drain() {
                is_kept[size(number / 64)] |= 1 << (number % 64);
            }
        }
        let (headers, records) = (self.headers.into_inner()?, self.records.into_inner()?);
        Ok(Newest { headers, records, is_kept, is_draining: false, count: self.count })
    }
}

impl Newest {
    /// Reads the headers of the newest records. Iterators share their positions: use one at a time.
    pub(super) fn headers(&self) -> io::Result<impl Iterator<Item = io::Result<Header>> + '_> {
        let (mut headers, mut skipped) = (from_start(&self.headers)?, 0);
        let mut next = move |number: u64| {
            let [main, sub, length] = read_words(&mut headers)?;
            if self.is_kept[size(number / 64)] >> (number % 64) & 1 == 0 {
                skipped += (length >> 1).cast_signed();
                return Ok(None);
            }
            Ok(Some(Header {
                revision: Revision::new(main.cast_signed(), sub.cast_signed()),
                is_tombstone: length & 1 == 1,
                length: size(length >> 1),
                skipped: std::mem::take(&mut skipped),
            }))
        };
        Ok((0..self.count).filter_map(move |number| next(number).transpose()))
    }

    /// Reads the newest records, like [`Self::headers`].
    pub(super) fn records(&self) -> io::Result<impl Iterator<Item = io::Result<Record>> + '_> {
        let (mut records, mut position, mut freed) = (from_start(&self.records)?, 0, 0);
        Ok(self.headers()?.map(move |header| {
            let Header { revision, is_tombstone, length, skipped } = header?;
            let mut bytes = vec![0; length];
            records.seek_relative(skipped)?;
            records.read_exact(&mut bytes)?;
            position += skipped.cast_unsigned() + length as u64;
            // The kernel then need not write these pages, and reuses them for the output. Not every file system can do it.
            if self.is_draining && position - freed >= FREED_BYTES {
                sys::file::discard(&self.records, freed..freed + FREED_BYTES);
                freed += FREED_BYTES;
            }
            Ok(Record { revision, is_tombstone, bytes: bytes.into() })
        }))
    }
}

fn from_start(mut file: &File) -> io::Result<BufReader<&File>> {
    file.rewind()?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, file))
}

fn write_words(file: &mut impl Write, words: [u64; 3]) -> io::Result<()> {
    file.write_all(words.map(u64::to_le_bytes).as_flattened())
}

fn read_words(file: &mut impl Read) -> io::Result<[u64; 3]> {
    let mut words = [[0; 8]; 3];
    file.read_exact(words.as_flattened_mut())?;
    Ok(words.map(u64::from_le_bytes))
}

fn size(number: u64) -> usize {
    usize::try_from(number).expect("Quorate runs on 64 bits")
}
