//! How a machine is set up.

use storage::backend::WriteBatch;

use crate::lease;
use crate::membership::Version;
use crate::recovery_pipeline::{self, Changes, Pipeline};

/// The release of etcd whose interface this is.
pub const ETCD_VERSION: &str = "3.7.5";

/// Settings of a machine. Those that say so must be equal on all members of a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Size of the value cache.
    pub cache_bytes: u64,
    /// Size from which on the write-behind tail is full.
    pub tail_bytes_max: usize,
    /// The factor by which that size may grow with the database, whose small commits cost more and more.
    pub tail_growth_max: usize,
    /// Keys that are visited or changed before other work gets its turn ([`crate::Slice`]).
    pub slice_keys: usize,
    /// Memory for the deletions and kept values of one revision. Further ones take nearly none.
    pub revision_bytes_max: usize,
    /// The configured space quota ([`crate::quota::Quota::new`]).
    pub quota_bytes: i64,
    /// Records that one step of a compaction visits. Each step is a commit, so few steps cost less, but other commits wait
    /// for a step.
    pub compaction_batch: usize,
    /// In a store of up to this size, a compaction reads all records, so that its hash outlasts the next compactions.
    pub full_compaction_bytes_max: u64,
    /// Changes that the journal of the checkpoint may always have. That of a large store may have more.
    pub journal_changes_min: u64,
    /// Changes that the journal may have even when a new base would be convenient.
    pub convenient_changes_min: u64,
    /// Learners that a cluster may have, for entries that name no limit. Must be equal to that of their proposers.
    pub learners_max: usize,
    /// This release.
    pub server_version: Version,
    /// Settings of leases; the minimum TTL must be equal on all members.
    pub lease: lease::Options,
    /// How a restart reads the keys and builds their index. The result does not depend on it.
    pub recovery_pipeline: Pipeline<Changes>,
    /// How a database in etcd's format is read and stored, likewise.
    pub import_pipeline: Pipeline<WriteBatch>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 32 << 20,
            tail_bytes_max: 64 << 20,
            tail_growth_max: 1,
            slice_keys: 4096,
            revision_bytes_max: 4 << 20,
            quota_bytes: 0,
            compaction_batch: 8192,
            full_compaction_bytes_max: 8 << 20,
            journal_changes_min: 100_000,
            convenient_changes_min: 0,
            learners_max: 1,
            server_version: ETCD_VERSION.parse().expect("a release"),
            lease: lease::Options::default(),
            recovery_pipeline: recovery_pipeline::sequential,
            import_pipeline: recovery_pipeline::sequential,
        }
    }
}
