//! The engine's pages, by redb's file format 3. Nothing here trusts a byte. `tests/redb.rs` checks
//! the layout.

use bytes::Buf as _;
use twox_hash::XxHash3_128;

use super::write_buffer::BLOCK_BYTES;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;
const LEAF_HEAD_BYTES: usize = 4;
const BRANCH_HEAD_BYTES: usize = 8;
/// Bits of a page number for the page within its region, and for the region.
const INDEX_BITS: u64 = 20;
const ORDER_SHIFT: u64 = 59;
/// Offset of the flag that a table has a root, which follows it.
const TABLE_ROOT_OFFSET: usize = 9;

/// Where a page is, and what its checksum has to be.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) offset: u64,
    pub(super) bytes: u64,
    pub(super) checksum: u128,
}

impl Link {
    fn new(number: u64, checksum: u128) -> Self {
        let (order, mask, block) =
            (number >> ORDER_SHIFT, (1 << INDEX_BITS) - 1, BLOCK_BYTES as u64);
        let first =
            (((number >> INDEX_BITS) & mask) << INDEX_BITS) + ((number & (mask >> order)) << order);
        Self { offset: (1 + first) * block, bytes: block << order, checksum }
    }

    /// Decodes the root of a tree.
    pub(super) fn root(mut bytes: &[u8]) -> Option<Self> {
        Some(Self::new(bytes.try_get_u64_le().ok()?, bytes.try_get_u128_le().ok()?))
    }

    /// Decodes the root in the definition of a table; `None` for an empty table.
    pub(super) fn of_table(definition: &[u8]) -> Option<Self> {
        let (has_root, root) = definition.get(TABLE_ROOT_OFFSET..)?.split_first()?;
        Self::root(root).filter(|_| *has_root != 0)
    }
}

/// A page of a tree whose keys and values have any length.
#[derive(Debug, Clone, Copy)]
pub(super) struct Page<'a> {
    bytes: &'a [u8],
    pub(super) is_leaf: bool,
    /// The number of keys. A branch has one more child.
    pub(super) keys: usize,
}

impl<'a> Page<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let &[kind @ (LEAF | BRANCH), _, low, high, ..] = bytes else { return None };
        Some(Self { bytes, is_leaf: kind == LEAF, keys: u16::from_le_bytes([low, high]).into() })
    }

    /// Computes the checksum, which covers the page up to the end of its last item.
    pub(super) fn checksum(self) -> Option<u128> {
        let end = self.end(self.items().checked_sub(1)?)?;
        Some(checksum(self.bytes.get(..end)?))
    }

    /// Returns a key. That of a branch is not less than the keys of the child with its position.
    pub(super) fn key(self, position: usize) -> Option<&'a [u8]> {
        self.item(position).filter(|_| position < self.keys)
    }

    /// Returns the position of the first key that is not less than `key`.
    pub(super) fn search(self, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, self.keys);
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle)? < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }

    /// Returns a value of a leaf.
    pub(super) fn value(self, position: usize) -> Option<&'a [u8]> {
        self.item(self.keys + position)
    }

    /// Returns a child of a branch.
    pub(super) fn child(self, position: usize) -> Option<Link> {
        let numbers = BRANCH_HEAD_BYTES + (self.keys + 1) * size_of::<u128>();
        let mut checksum = self.bytes.get(BRANCH_HEAD_BYTES + position * size_of::<u128>()..)?;
        let mut number = self.bytes.get(numbers + position * size_of::<u64>()..)?;
        Some(Link::new(number.try_get_u64_le().ok()?, checksum.try_get_u128_le().ok()?))
    }

    /// Returns the number of keys and values. They follow the list of their ends.
    fn items(self) -> usize {
        if self.is_leaf { 2 * self.keys } else { self.keys }
    }

    fn ends_offset(self) -> usize {
        let children = (self.keys + 1) * (size_of::<u128>() + size_of::<u64>());
        if self.is_leaf { LEAF_HEAD_BYTES } else { BRANCH_HEAD_BYTES + children }
    }

    fn end(self, item: usize) -> Option<usize> {
        let mut end = self.bytes.get(self.ends_offset() + item * size_of::<u32>()..)?;
        Some(end.try_get_u32_le().ok()? as usize)
    }

    fn item(self, item: usize) -> Option<&'a [u8]> {
        let first = self.ends_offset() + self.items() * size_of::<u32>();
        let start = item.checked_sub(1).map_or(Some(first), |before| self.end(before))?;
        self.bytes.get(start..self.end(item)?)
    }
}

/// Computes the checksum of a page or a slot.
pub(super) fn checksum(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}
