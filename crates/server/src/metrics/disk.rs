//! Counters of disk operations of the WAL and backend threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use machine::JobKind;
use port::metrics::family::{Family, families, load};
use rpc::histogram::{Histogram, Shape};

/// Buckets of a single write or sync.
const WRITE: Shape = Shape::seconds(Duration::from_millis(1), 14);

/// Durations and results of disk operations.
#[derive(Debug)]
pub struct DiskStats {
    /// `write` calls on the log.
    pub wal_write: Histogram,
    /// `fdatasync` calls on the log.
    pub wal_fsync: Histogram,
    /// Bytes written to the log.
    pub wal_bytes: AtomicU64,
    /// Commits of the backend.
    pub backend_commit: Histogram,
    /// Encoding a raft snapshot's file.
    pub snap_encode: Histogram,
    /// Writing it until it is durable.
    pub snap_fsync: Histogram,
    /// Both.
    pub snap_save: Histogram,
    compact_index: Histogram,
    compact_records: Histogram,
    compaction: Histogram,
    /// Seconds since 1970 when the last compaction ended; 0 when there was none since the start.
    compacted_at: AtomicU64,
}

impl Default for DiskStats {
    fn default() -> Self {
        let pause = Shape::millis(Duration::from_millis(1), 13);
        Self {
            wal_write: Histogram::new(WRITE),
            wal_fsync: Histogram::new(WRITE),
            wal_bytes: AtomicU64::new(0),
            backend_commit: Histogram::new(WRITE),
            snap_encode: Histogram::new(WRITE),
            snap_fsync: Histogram::new(WRITE),
            snap_save: Histogram::new(WRITE),
            compact_index: Histogram::new(Shape::millis(Duration::from_micros(500), 14)),
            compact_records: Histogram::new(pause),
            compaction: Histogram::new(Shape::millis(Duration::from_millis(100), 14)),
            compacted_at: AtomicU64::new(0),
        }
    }
}

impl DiskStats {
    /// Adds a job of the backend thread.
    pub fn job_done(&self, kind: JobKind, took: Duration) {
        match kind {
            JobKind::Commit => self.backend_commit.observe(took),
            JobKind::CompactIndex => self.compact_index.observe(took),
            JobKind::CompactRecords => self.compact_records.observe(took),
            // These consist of steps and are measured as a whole.
            JobKind::Count
            | JobKind::Defragment
            | JobKind::Scrub
            | JobKind::Checkpoint
            | JobKind::Install => {}
        }
    }

    /// Adds a compaction that started at `started` and ends now.
    pub fn compacted(&self, started: Instant) {
        self.compaction.observe(started.elapsed());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.compacted_at.store(now.as_secs(), Ordering::Relaxed);
    }

    /// Returns the metric families.
    pub(super) fn families(&self) -> Vec<Family> {
        families! {
            histogram "etcd_disk_wal_write_duration_seconds" = self.wal_write.snapshot(),
                "The latency distributions of write called by WAL.";
            histogram "etcd_disk_wal_fsync_duration_seconds" = self.wal_fsync.snapshot(),
                "The latency distributions of fsync called by WAL.";
            histogram "etcd_disk_backend_commit_duration_seconds" = self.backend_commit.snapshot(),
                "The latency distributions of commit called by backend.";
            histogram "etcd_debugging_snap_save_marshalling_duration_seconds" =
                self.snap_encode.snapshot(),
                "The marshalling cost distributions of save called by snapshot.";
            histogram "etcd_snap_fsync_duration_seconds" = self.snap_fsync.snapshot(),
                "The latency distributions of fsync called by snap.";
            histogram "etcd_debugging_snap_save_total_duration_seconds" = self.snap_save.snapshot(),
                "The total latency distributions of save called by snapshot.";
            histogram "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds" =
                self.compact_index.snapshot(),
                "Bucketed histogram of index compaction pause duration.";
            histogram "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" =
                self.compact_records.snapshot(),
                "Bucketed histogram of db compaction pause duration.";
            histogram "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" =
                self.compaction.snapshot(), "Bucketed histogram of db compaction total duration.";
            gauge "etcd_disk_wal_write_bytes_total" = load(&self.wal_bytes),
                "Total number of bytes written in WAL.";
            gauge "etcd_debugging_mvcc_db_compaction_last" = load(&self.compacted_at),
                "The unix time of the last db compaction. Resets to 0 on start.";
        }
    }
}
