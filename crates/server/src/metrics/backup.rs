//! Metrics of the continuous backup.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use backup::ship::Stats;
use port::metrics::family::{Family, Labels, families, labels, load};

#[expect(clippy::cast_precision_loss, reason = "Prometheus knows only floats")]
pub(super) fn families(stats: &Stats) -> Vec<Family> {
    families! {
        gauge "quorate_backup_confirmed_timestamp_seconds" = load(&stats.confirmed_ms) / 1000.0,
            "All writes that were acknowledged before this time can be restored; 0 before the first snapshot.";
        gauge "quorate_backup_snapshot_timestamp_seconds" = load(&stats.snapshot_ms) / 1000.0,
            "Time of the newest snapshot in the backup; 0 before the first.";
        gauge "quorate_backup_oldest_timestamp_seconds" = load(&stats.oldest_ms) / 1000.0,
            "Every revision since this time can be restored from the chains of all members; 0 before the first snapshot.";
        gauges "quorate_backup_problems" = by("kind", &Stats::PROBLEMS, &stats.problems),
            "Problems that the last listing of the backup has shown.";
        gauge "quorate_backup_uploads_failing" = f64::from(stats.is_failing.load(Relaxed)),
            "1 if the last upload to the backup store has failed.";
        gauge "quorate_backup_clock_skew_seconds" = stats.skew_ms.load(Relaxed) as f64 / 1000.0,
            "How far the member's clock is ahead of the backup store's; 0 if they agree.";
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
