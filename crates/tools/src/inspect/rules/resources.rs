//! Rules about what a member can run out of: memory, disk space, connections, and room in its queues.

use super::{Case, Finding, Runbook, warning};
use crate::inspect::metrics;
use crate::wording::{rounded, size};

/// A member refuses puts from 70 %.
const MEMORY_WARNING: f64 = 0.6;
/// About the reserve that a received snapshot must leave.
const DATA_BYTES_WARNING: f64 = 1e9;
/// Four segments of the log, and two.
const WAL_BYTES_WARNING: f64 = 256e6;
const DISK_BYTES_CRITICAL: f64 = 128e6;
const CONNECTIONS_WARNING: f64 = 0.8;
/// Lines normally wait for 10 ms.
const AUDIT_DELAY_SECONDS_WARNING: f64 = 5.0;

pub(super) fn memory(Case { reading, figures, .. }: &Case<'_>) -> Option<Finding> {
    let (used, limit) = (figures.memory_used_bytes?, figures.memory_limit_bytes?);
    let text = match reading.metrics.get(metrics::MEMORY_PRESSURE)? {
        2.0.. => "Is short of memory, and refuses puts, reads, new leases and new watchers",
        1.0.. => "Is short of memory, and refuses puts, new leases and new watchers",
        _ if used > MEMORY_WARNING * limit => "Will refuse puts at 70 % of its memory limit",
        _ => return None,
    };
    let remedy = "Raise the memory limit of the container or --memory-limit-bytes, or delete keys \
        and compact.";
    let detail = format!("{:.0} % of {} are in use", 100.0 * used / limit, size(limit));
    Some(
        warning("memory", text, remedy)
            .detail(detail)
            .critical_if(reading.is_short_of_memory(), Runbook::MEMORY),
    )
}

pub(super) fn disk_space(case: &Case<'_>) -> Option<Finding> {
    let spaces = case.reading.metrics.by(metrics::DISK_AVAILABLE, "directory");
    let low = spaces.filter_map(|(directory, bytes)| match directory {
        "wal" => (bytes < WAL_BYTES_WARNING).then_some(("--wal-dir", bytes)),
        _ => (bytes < DATA_BYTES_WARNING).then_some(("--data-dir", bytes)),
    });
    let (flag, bytes) = low.min_by(|one, other| one.1.total_cmp(&other.1))?;
    let remedy = "A member stops on a full disk. Enlarge the file system, remove other programs' files, or lower --max-wals.";
    let found = warning("disk-space", "The disk is nearly full", remedy);
    let detail = format!("{} are left for {flag}", size(bytes));
    Some(found.detail(detail).critical_if(bytes < DISK_BYTES_CRITICAL, Runbook::FULL_DISK))
}

pub(super) fn connections(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    // etcd reports only its descriptors.
    let limits = [
        (metrics::CONNECTIONS, metrics::CONNECTIONS_MAX, "client connections"),
        (metrics::DESCRIPTORS, metrics::DESCRIPTORS_MAX, "file descriptors"),
    ];
    let detail = limits.into_iter().find_map(|(open, max, noun)| {
        let (open, max) = (reading.metrics.get(open)?, reading.metrics.get(max)?);
        (open > CONNECTIONS_WARNING * max)
            .then(|| format!("{} of {} {noun} are open", rounded(open), rounded(max)))
    })?;
    let remedy = "At the limit, connections are closed or refused. Find the client that leaks them, or raise the limits on descriptors and memory.";
    Some(
        warning("connections", "Has few connections left", remedy)
            .runbook(Runbook::OVERLOAD)
            .detail(detail),
    )
}

pub(super) fn queues(case: &Case<'_>) -> Option<Finding> {
    let calls = case.growth(metrics::QUEUE_REFUSED)? + case.growth(metrics::QUEUE_TIMEOUTS)?;
    let remedy = "Find the busiest client, and make it send fewer calls at a time. If no client \
        stands out, check the member's disk.";
    let found = warning("queue-full", "Calls are refused or time out in its queues", remedy)
        .runbook(Runbook::OVERLOAD);
    (calls > 0.0).then(|| found.detail(format!("{calls} {}", case.period())).command("top"))
}

pub(super) fn audit_log(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let lost = reading.metrics.get(metrics::AUDIT_LOST)?;
    let delay = reading.metrics.get(metrics::AUDIT_DELAY)?;
    let is_stuck = delay > AUDIT_DELAY_SECONDS_WARNING;
    let remedy = "Free space on the disk of --audit-log, or restart the program that reads the \
        log. `quorate utl audit verify` names the missing lines.";
    if lost > 0.0 {
        let found = warning("audit-log", "The audit log has lost lines", remedy);
        return Some(
            found
                .detail(format!("{lost} since the start"))
                .critical_if(is_stuck, Runbook::AUDIT_FAILURES),
        );
    }
    let found = warning("audit-log", "The output of the audit log takes no lines", remedy);
    is_stuck.then(|| found.detail(format!("for {delay:.0} s")).runbook(Runbook::AUDIT_FAILURES))
}
