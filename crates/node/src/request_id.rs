//! Request ids, which are unique in the cluster without coordination.
//!
//! A member takes an applied entry for its own by the id alone. Two members may have the same prefix, and a member
//! applies entries of its earlier processes. So the counter begins at a random place, and not at the time as in etcd,
//! where processes that start together count through the same numbers.

use std::sync::atomic::{AtomicU64, Ordering};

/// Bits below the member's prefix.
const LOW_BITS: u32 = 48;
const LOW_MASK: u64 = (1 << LOW_BITS) - 1;

/// Generates request ids; shared by all threads of the process.
///
/// | bits | content |
/// |---|---|
/// | 16 | the low bits of the member id |
/// | 48 | a counter |
#[derive(Debug)]
pub struct RequestIds {
    prefix: u64,
    first: u64,
    low: AtomicU64,
}

impl RequestIds {
    /// Creates a generator for `member`. Any two of its processes must differ in one of the `seeds`.
    pub fn new(member: u64, seeds: &[u64]) -> Self {
        let first = seeds.iter().fold(mix(member), |mixed, seed| mix(mixed ^ seed));
        Self { prefix: member << LOW_BITS, first, low: AtomicU64::new(first) }
    }

    /// Returns an id that this member has not used before.
    pub fn next(&self) -> u64 {
        // Uniqueness needs only that each caller sees another value; no other memory is published.
        let low = self.low.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.prefix | (low & LOW_MASK)
    }

    /// Returns whether [`Self::next`] has returned `id`.
    pub(crate) fn has_issued(&self, id: u64) -> bool {
        if id & !LOW_MASK != self.prefix {
            return false;
        }
        let issued = self.low.load(Ordering::Relaxed).wrapping_sub(self.first);
        (1..=issued).contains(&(id.wrapping_sub(self.first) & LOW_MASK))
    }
}

/// Returns whether request `id` has the prefix of `member`.
pub(crate) fn is_of_member(id: u64, member: u64) -> bool {
    id & !LOW_MASK == member << LOW_BITS
}

/// Mixes all bits of a word (the finalizer of `splitmix64`).
pub(crate) fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_with_one_prefix_begin_far_apart() {
        let mut first = Vec::new();
        for member in [0x1_1234, 0x2_1234, 0x3_1234] {
            for seeds in [[0, 0], [0, 1], [1, 0], [1, 1]] {
                first.push(RequestIds::new(member, &seeds).next());
            }
        }
        first.sort_unstable();
        assert!(first.iter().all(|id| id >> LOW_BITS == 0x1234));
        assert!(first.windows(2).all(|pair| pair[1] - pair[0] > 1 << 32), "{first:x?}");
    }

    #[test]
    fn a_full_counter_never_carries_into_the_member() {
        let ids = RequestIds { low: AtomicU64::new(LOW_MASK - 1), ..RequestIds::new(0x1234, &[]) };
        assert_eq!([ids.next(), ids.next()], [0x1234_ffff_ffff_ffff, 0x1234_0000_0000_0000]);
    }
}
