//! Rules about the continuous backup.

use super::{Case, Finding, Runbook, warning};
use crate::inspect::backup::age;
use crate::inspect::metrics;

const AGE_SECONDS_MAX: f64 = 300.0;
const LOOK_IN_LOG: &str = "Look for \"the backup fails\" in a member's log, which has the error of \
    the backup storage. If the member has just started, its first snapshot may still be \
    uploading.";
/// By the label of [`metrics::BACKUP_PROBLEMS`].
const PROBLEMS: [(&str, &str); 5] = [
    ("gap", "has a gap"),
    ("lost", "has lost its oldest part"),
    ("damage", "has missing or unknown files"),
    ("fork", "has forked"),
    ("retention", "cannot delete expired files"),
];

/// One member with a current backup is enough.
pub(super) fn stale(Case { moment, .. }: &Case<'_>) -> Option<Finding> {
    let ages = moment.now.up().filter_map(|(_, reading)| {
        let interval_ms = reading.info.as_ref().map_or(0, |info| info.backup_interval_ms);
        let confirmed = reading.metrics.get(metrics::BACKUP)?;
        let since =
            if confirmed > 0.0 { confirmed } else { reading.metrics.get(metrics::STARTED)? };
        Some((age(reading, since), interval_ms as f64 / 1000.0))
    });
    let (age, interval) = ages.min_by(|one, other| one.0.total_cmp(&other.0))?;
    (age > AGE_SECONDS_MAX.max(2.0 * interval)).then(|| {
        warning(
            "backup",
            format!("The backup lacks the last {:.0} minutes", age / 60.0),
            LOOK_IN_LOG,
        )
        .runbook(Runbook::BACKUP_FAILURES)
    })
}

/// Unlike the age, it shows right after a restart.
pub(super) fn failing(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    (reading.metrics.get(metrics::BACKUP_FAILING)? > 0.0).then(|| {
        warning(
            "backup-uploads",
            "Its uploads to the backup fail",
            "Look for \"the backup fails\" in the member's log, which has the error of the backup \
             storage.",
        )
        .runbook(Runbook::BACKUP_FAILURES)
    })
}

pub(super) fn window(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let is_found = |name: &str| {
        reading
            .metrics
            .by(metrics::BACKUP_PROBLEMS, "kind")
            .any(|(kind, count)| kind == name && count > 0.0)
    };
    let found: Vec<&str> =
        PROBLEMS.iter().filter(|(kind, _)| is_found(kind)).map(|(_, text)| *text).collect();
    let remedy = "Run `quorate utl backup verify` with the backup's URL for the details. Members \
        check the backup once an hour, so this finding can outlast the repair.";
    (!found.is_empty()).then(|| {
        warning("backup-window", format!("The backup {}", found.join(", and ")), remedy)
            .runbook(Runbook::BACKUP_FAILURES)
    })
}

pub(super) fn clock(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let seconds = reading.metrics.get(metrics::BACKUP_SKEW)?.abs();
    let remedy = "A restore to a point in time refuses what this member has backed up. Synchronize \
        the clocks of the member and of the backup storage.";
    (seconds > 0.0).then(|| {
        warning("backup-clock", "Its clock differs from that of the backup storage", remedy)
            .runbook(Runbook::BACKUP_FAILURES)
            .detail(format!("by {seconds:.0} s"))
    })
}
