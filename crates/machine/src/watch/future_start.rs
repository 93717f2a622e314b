//! Watchers whose start revision is from a history that this store does not have.
//!
//! A forced start raises the revision from 500 to 9,000,000,500, and a client watches from there.
//! The operator then restores a snapshot of revision 400. The client would wait for years, and
//! miss every change. So the client is told of a compaction, and lists again.

/// No program waits for so many revisions on purpose.
const AHEAD_MAX: i64 = 100_000_000;
/// No store reaches this revision. Watchers that want no events start above it: etcd's `grpc-proxy`
/// takes the end of such a watcher for the loss of the leader.
const UNREACHABLE: i64 = 1 << 52;

/// What it means if a watcher starts above the store's next revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FutureStart {
    /// The store will reach that revision, unless it is far away.
    Expected,
    /// The client has seen that revision before a restore.
    Lost,
}

impl FutureStart {
    /// Returns whether a store at the revision `current` has lost the revision `start`.
    pub fn has_lost(self, start: i64, current: i64) -> bool {
        let ahead_max = match self {
            Self::Expected => AHEAD_MAX,
            Self::Lost => 1,
        };
        (current.saturating_add(ahead_max + 1)..UNREACHABLE).contains(&start)
    }
}
