//! Rules about members that are slow or make no progress.
//!
//! Latencies are those between two readings, however few: the slower a disk is, the fewer syncs it finishes. One slow
//! observation is no finding, but a reason to measure longer ([`is_undecided`]).

use super::quorum::last_handover;
use super::{Case, Finding, Runbook, warning};
use crate::inspect::cluster::{Reading, Survey};
use crate::inspect::health::is_quorate;
use crate::inspect::metrics::{self, Metrics, Quantile};
use crate::wording::{grouped, milliseconds};

const FSYNC_MS_MAX: f64 = 10.0;
/// Quorate commits large batches in the background. etcd's requests wait for its commits.
const COMMIT_MS_MAX: f64 = 1000.0;
const ETCD_COMMIT_MS_MAX: f64 = 250.0;
const NO_PROGRESS_MS_MAX: i64 = 5000;
/// A disk job of this age may turn out to be slow.
const LONG_JOB_SECONDS: f64 = 0.25;
const HEARTBEAT_DEFAULT_MS: u64 = 100;
/// From here on, etcd refuses writes.
const LAG_MAX: u64 = 5000;

pub(super) fn stalled(case: &Case<'_>) -> Option<Finding> {
    let seconds =
        case.reading.metrics.get(metrics::OLDEST_JOB).filter(|_| case.reading.is_stalled())?;
    let detail = if seconds < LONG_JOB_SECONDS {
        "it hung within the last seconds".to_owned()
    } else {
        format!("a sync or read has been running for {}", milliseconds(1000.0 * seconds))
    };
    let remedy =
        "Check the disk and the kernel's log. If the disk does not recover, replace the member.";
    let found = warning("stalled-disk", "The disk is stalled", remedy);
    Some(
        found
            .detail(detail + &reactions(case, "stalled"))
            .critical_if(!case.reading.status.is_learner, Runbook::SLOW_DISK),
    )
}

pub(super) fn fsync(case: &Case<'_>) -> Option<Finding> {
    let p99 = case.moment.p99(case.reading, metrics::FSYNC);
    let detail = match (exceeds(p99, FSYNC_MS_MAX), case.figures.fsync_median_ms) {
        (Some(p99), _) => format!("fsync p99 of {p99} {}", case.period()),
        (None, Some(median)) if median > FSYNC_MS_MAX => {
            format!("median of {} in the last 7 fsyncs", milliseconds(median))
        }
        _ if case.reading.health() == Some("slow") => {
            "it was far slower than the others within the last minutes".to_owned()
        }
        _ => return None,
    };
    let remedy = "Writes wait for this disk unless a majority of the voters is faster. Put the \
        write-ahead log on a faster or less busy disk with --wal-dir.";
    Some(
        warning("slow-disk", "The disk is slow", remedy)
            .runbook(Runbook::SLOW_DISK)
            .detail(detail + &reactions(case, "slow")),
    )
}

/// Says what the member has done about being in `state`.
fn reactions(case: &Case<'_>, state: &str) -> String {
    let handover = last_handover(case).filter(|(reason, _)| *reason == state);
    let mut text = handover.map_or_default(|(_, handover)| format!("; {handover}"));
    if case.reading.shedding() == Some(state) {
        text += "; sends clients away";
    }
    text
}

pub(super) fn commit(case: &Case<'_>) -> Option<Finding> {
    let p99 = exceeds(case.moment.p99(case.reading, metrics::COMMIT), commit_ms_max(case.reading))?;
    let remedy = "Writes wait when commits fall behind. Put the data directory on a faster or less busy disk.";
    let found = warning("slow-commit", "Commits of the database are slow", remedy)
        .runbook(Runbook::SLOW_DISK);
    Some(found.detail(format!("p99 of {p99} {}", case.period())))
}

pub(super) fn round_trip(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    if reading.metrics.site(reading.id(), "member_role") == Some("replica") {
        return None;
    }
    let (median, period) = match moment.round_trip(reading) {
        // etcd records a round trip only every 30 s.
        None if !is_quorate(reading) => {
            let all = reading.metrics.quantile(&Metrics::default(), metrics::ROUND_TRIP, 0.5);
            (all, " since its start")
        }
        recent => (recent, ""),
    };
    let heartbeat = heartbeat_ms(reading);
    let text =
        format!("Round trips to other members exceed the heartbeat interval of {heartbeat} ms");
    let remedy = "Move the members closer together, or raise --heartbeat-interval and --election-timeout on all of them.";
    let detail = format!("median of {}{period}", exceeds(median, heartbeat)?);
    Some(warning("slow-network", text, remedy).detail(detail))
}

/// Also finds the hung disk of a member that does not report its health.
pub(super) fn no_progress(case: &Case<'_>) -> Option<Finding> {
    let waited = waiting_ms(case);
    let remedy = "This is normal while the member receives a snapshot or is defragmented. \
        Otherwise check whether its disk hangs, or the disks of a majority.";
    let found = warning("no-progress", "Applies nothing, although writes wait", remedy)
        .runbook(Runbook::SLOW_DISK);
    (waited > NO_PROGRESS_MS_MAX && !case.reading.is_stalled())
        .then(|| found.detail(format!("for at least {} s", waited / 1000)))
}

/// Returns for how long all readings have shown waiting writes and the same applied index.
fn waiting_ms(Case { moment, reading, .. }: &Case<'_>) -> i64 {
    let applied = reading.status.raft_applied_index;
    let waits = |survey: &Survey| {
        let then = survey.reading(reading.id())?;
        let has_work =
            survey.committed() > Some(applied) || then.metrics.get(metrics::PENDING) > Some(0.0);
        (has_work && then.status.leader != 0 && then.status.raft_applied_index == applied)
            .then_some(reading.time_ms - then.time_ms)
    };
    let surveys = [moment.now].into_iter().chain(moment.before.iter().rev().map(AsRef::as_ref));
    surveys.map_while(waits).last().unwrap_or(0)
}

pub(super) fn lag(case: &Case<'_>) -> Option<Finding> {
    let lag = case.figures.lag.filter(|lag| *lag > LAG_MAX)?;
    let remedy = "If the member has just started, wait. Otherwise check its CPUs, disk and \
        network, or find the client that writes most.";
    Some(warning("lag", "Is behind", remedy).detail(grouped(lag) + " entries").command("top"))
}

pub(super) fn slow_watchers(case: &Case<'_>) -> Option<Finding> {
    let slow =
        |reading: &Reading| reading.metrics.get(metrics::SLOW_WATCHERS).filter(|slow| *slow > 0.0);
    // A new watcher is behind for a moment.
    slow(case.moment.before.last()?.reading(case.reading.id())?)?;
    let remedy = "Their clients read too slowly, and lose their watches at the next compaction. \
        Find those clients, and fix or restart them.";
    Some(
        warning("slow-watchers", "Watchers are behind", remedy)
            .detail(slow(case.reading)?.to_string())
            .command("top"),
    )
}

/// Returns whether a further reading could decide one of these rules.
pub(super) fn is_undecided(case: &Case<'_>) -> bool {
    let Case { moment, reading, .. } = case;
    let round_trip = moment.round_trip(reading);
    let latencies = [
        (moment.p99(reading, metrics::FSYNC), FSYNC_MS_MAX),
        (moment.p99(reading, metrics::COMMIT), commit_ms_max(reading)),
        (round_trip, heartbeat_ms(reading)),
    ];
    let has_outlier = latencies.into_iter().any(|(quantile, max)| {
        quantile.is_some_and(|quantile| quantile.ms > max && quantile.repeated_ms <= max)
    });
    let is_waiting = (1..=NO_PROGRESS_MS_MAX).contains(&waiting_ms(case))
        || reading.metrics.get(metrics::OLDEST_JOB) > Some(LONG_JOB_SECONDS);
    // Quorate records a round trip every 4 s.
    let expects_probe = round_trip.is_none() && is_quorate(reading) && moment.now.up().count() > 1;
    !reading.is_stalled() && (has_outlier || is_waiting || expects_probe)
}

/// Returns the quantile as text, if more than one observation puts it above `ms_max`.
fn exceeds(quantile: Option<Quantile>, ms_max: f64) -> Option<String> {
    Some(milliseconds(quantile.filter(|quantile| quantile.repeated_ms > ms_max)?.ms))
}

fn commit_ms_max(reading: &Reading) -> f64 {
    if is_quorate(reading) { COMMIT_MS_MAX } else { ETCD_COMMIT_MS_MAX }
}

fn heartbeat_ms(reading: &Reading) -> f64 {
    reading.info.as_ref().map_or(HEARTBEAT_DEFAULT_MS, |info| info.heartbeat_interval_ms) as f64
}
