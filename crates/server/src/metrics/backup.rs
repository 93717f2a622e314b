//! Metrics of the continuous backup.

use std::sync::atomic::AtomicU64;

use backup::ship::Stats;

use super::family::{Family, Labels, families, labels, load};

pub(super) fn families(stats: &Stats) -> Vec<Family> {
    families! {
        gauge "quorate_backup_confirmed_timestamp_seconds" = load(&stats.confirmed_ms) / 1000.0,
            "All writes that were acknowledged before this time can be restored; 0 before the first snapshot.";
        gauge "quorate_backup_snapshot_timestamp_seconds" = load(&stats.snapshot_ms) / 1000.0,
            "Time of the newest snapshot in the backup; 0 before the first.";
        gauge "quorate_backup_buffered_bytes" = load(&stats.buffered_bytes),
            "Bytes of changes that wait for the backup store.";
        counter "quorate_backup_uploaded_bytes_total" = load(&stats.uploaded_bytes),
            "Bytes of the files that the backup store has taken.";
        counters "quorate_backup_failures_total" = by("operation", &Stats::OPERATIONS, &stats.failures),
            "Operations of the backup that have failed.";
        counters "quorate_backup_chains_total" = by("reason", &Stats::REASONS, &stats.chains),
            "Backup chains that were begun.";
    }
}

fn by(label: &str, values: &[&str], counts: &[AtomicU64]) -> Vec<(Labels, f64)> {
    values
        .iter()
        .zip(counts)
        .map(|(value, count)| (labels(&[(label, value)]), load(count)))
        .collect()
}
