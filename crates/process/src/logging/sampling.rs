//! Limits repeated messages, which could fill the disk.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::Level;

/// Equal messages per second that are all logged.
const FIRST: u64 = 100;
/// After that, one in this many is logged.
const THEREAFTER: u64 = 100;
/// Number of counters. Messages with the same counter are sampled together.
const COUNTERS: usize = 1024;
/// Bits of a counter for the count. The others are for the second.
const COUNT_BITS: u32 = 24;

/// Counts messages per second.
pub(super) struct Sampler {
    counters: Box<[AtomicU64]>,
}

impl Default for Sampler {
    fn default() -> Self {
        Self { counters: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl Sampler {
    /// Returns whether the message is logged.
    pub(super) fn admits(&self, level: Level, message: &str) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        self.admits_at(level, message, now)
    }

    fn admits_at(&self, level: Level, message: &str, second: u64) -> bool {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((level.name(), message));
        let slot = usize::try_from(hash % COUNTERS as u64).unwrap_or(0);
        let second = second << COUNT_BITS;
        let mut count = 0;
        // Second and count are in one word, so that they change together.
        self.counters[slot].update(Ordering::Relaxed, Ordering::Relaxed, |word| {
            let same = word >> COUNT_BITS << COUNT_BITS == second;
            count = if same { (word & ((1 << COUNT_BITS) - 1)) + 1 } else { 1 };
            // The count must not overflow into the bits of the second.
            second | count.min((1 << COUNT_BITS) - 1)
        });
        count <= FIRST || (count - FIRST).is_multiple_of(THEREAFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hundredth_is_admitted_after_the_first_hundred_of_a_second() {
        let sampler = Sampler::default();
        let admitted =
            |second| (0..1000).filter(|_| sampler.admits_at(Level::Info, "again", second)).count();
        assert_eq!(admitted(7), 100 + 9);
        assert_eq!(admitted(8), 100 + 9, "a new second starts again");
        assert!(sampler.admits_at(Level::Warn, "something else", 8));
    }
}
