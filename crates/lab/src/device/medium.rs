//! The blocks of a device, with a volatile write cache.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::random::Random;

pub(super) const BLOCK_BYTES: usize = 4096;
/// Only blocks that are written take memory.
pub(super) const DEVICE_BYTES: usize = 2 << 30;

/// How a device treats requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Healthy,
    /// Requests wait until the condition changes.
    Hung,
    /// Each flush takes this long.
    Slow(Duration),
    /// Every request gets `EIO`.
    Failed,
}

pub(super) struct Medium {
    pub(super) condition: Condition,
    pub(super) bad_reads: usize,
    bytes: Vec<u8>,
    /// For each block that was written since the last flush, its content at that flush.
    unflushed: BTreeMap<usize, Vec<u8>>,
    written: BTreeSet<usize>,
    bad: BTreeSet<usize>,
}

impl Default for Medium {
    fn default() -> Self {
        Self {
            condition: Condition::Healthy,
            bad_reads: 0,
            bytes: vec![0; DEVICE_BYTES],
            unflushed: BTreeMap::new(),
            written: BTreeSet::new(),
            bad: BTreeSet::new(),
        }
    }
}

impl Medium {
    /// Returns `None` if the range has a bad block.
    pub(super) fn read(&mut self, offset: usize, len: usize) -> Option<&[u8]> {
        if self.bad.range(blocks_of(offset, len)).next().is_some() {
            self.bad_reads += 1;
            return None;
        }
        self.bytes.get(offset..DEVICE_BYTES.min(offset + len))
    }

    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        for block in blocks_of(offset, data.len()) {
            self.unflushed.entry(block).or_insert_with(|| self.bytes[bytes_of(block)].to_vec());
            self.written.insert(block);
            self.bad.remove(&block);
        }
        self.bytes[offset..offset + data.len()].copy_from_slice(data);
    }

    pub(super) fn flush(&mut self) {
        self.unflushed.clear();
    }

    pub(super) fn power_cycle(&mut self, random: &mut Random) {
        for (block, flushed) in std::mem::take(&mut self.unflushed) {
            if self.condition == Condition::Failed && random.chance(500) {
                self.bytes[bytes_of(block)].copy_from_slice(&flushed);
            }
        }
        self.condition = Condition::Healthy;
    }

    /// Marks the blocks with this content as bad, and returns their number.
    pub(super) fn spoil(&mut self, content: &[u8]) -> usize {
        let before = self.bad.len();
        self.bad
            .extend(self.written.iter().filter(|block| self.bytes[bytes_of(**block)] == *content));
        self.bad.len() - before
    }
}

fn blocks_of(offset: usize, len: usize) -> Range<usize> {
    offset / BLOCK_BYTES..(offset + len).div_ceil(BLOCK_BYTES)
}

fn bytes_of(block: usize) -> Range<usize> {
    block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES
}
