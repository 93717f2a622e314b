//! How close the process is to its memory limit. The server measures it; calls are refused by it.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// How much memory is left. Deletions, compaction, lease renewals and maintenance are served at every level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Everything is served.
    Enough,
    /// What would hold memory for long is refused: new keys, leases and watchers.
    Low,
    /// Reads are refused, too.
    Critical,
}

/// The current level, shared by all threads.
#[derive(Debug, Default)]
pub struct Pressure(AtomicU8);

impl Pressure {
    /// Returns the level.
    pub fn level(&self) -> Level {
        [Level::Enough, Level::Low, Level::Critical][usize::from(self.0.load(Relaxed))]
    }

    /// Sets the level.
    pub fn set(&self, level: Level) {
        self.0.store(level as u8, Relaxed);
    }
}
