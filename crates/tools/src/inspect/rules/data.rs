//! Rules about the stored data: its size and its integrity.

use super::{Case, Finding, HOUR_MS, Runbook, cases, settings, warning};
use crate::inspect::cluster::Reading;
use crate::inspect::health::is_quorate;
use crate::inspect::metrics;
use crate::inspect::name::{Name, escaped};
use crate::inspect::space::{OLD_SHARE_MIN, compaction};
use crate::wording::size;

pub(in crate::inspect) const QUOTA_WARNING: f64 = 0.8;
const QUOTA_CRITICAL: f64 = 0.95;
/// Below this size, space is not worth an operator's time.
const LARGE_BYTES: f64 = 256e6;
/// Fewer revisions are those of a store that is hardly written.
const UNCOMPACTED_MIN: f64 = 10_000.0;
const REPAIR_AGE_SECONDS_MAX: f64 = 7.0 * 86_400.0;

/// Offers the next step only: the alarm returns if it is cleared too early, and a needless compaction loses the history.
pub(super) fn no_space(case: &Case<'_>) -> Option<Finding> {
    if !has_alarm(case, "NOSPACE") {
        return None;
    }
    let found = |remedy| {
        warning("alarm", "The alarm NOSPACE is raised, so writes fail", remedy)
            .critical_if(true, Runbook::NOSPACE)
    };
    let full = cases(case.moment).find_map(|(_, Case { reading, figures, .. })| {
        let bytes_max = QUOTA_WARNING * figures.quota_bytes.unwrap_or_default();
        (figures.used_bytes? > bytes_max).then_some((reading, bytes_max))
    });
    let Some((reading, bytes_max)) = full else {
        return Some(
            found("The members that answer have room again. Clear the alarm.")
                .command("alarm disarm"),
        );
    };
    let is_compacted = reading.metrics.get(metrics::COMPACTED) >= Some(reading.revision() as f64);
    let is_fragmented = (reading.status.db_size_in_use as f64) < bytes_max;
    Some(if !is_quorate(reading) && (is_compacted || is_fragmented) {
        let remedy = "An etcd member counts its whole file against the quota, so defragment it, \
            which pauses each etcd member in turn. If that frees too little, delete keys and \
            compact, or raise --quota-backend-bytes. Then clear the alarm with `alarm disarm`.";
        found(remedy).command("defrag --cluster --command-timeout 10m")
    } else if is_quorate(reading) {
        let remedy = "Find what takes the space, and free it or raise --quota-backend-bytes. `du` \
            offers a compaction if that would help. Then clear the alarm with `alarm disarm`.";
        found(remedy).command("du")
    } else if old_share(reading).is_some_and(|share| share > OLD_SHARE_MIN) {
        let remedy = "First compact, which discards all history, or raise --quota-backend-bytes. \
            An etcd member also needs a defragmentation. Then clear the alarm with `alarm disarm`. \
            Run `doctor` after each step to see the next command.";
        found(remedy).command(&compaction(reading.revision()))
    } else {
        found(
            "Few records are old revisions. Delete keys or revoke leases and then compact, or \
             raise --quota-backend-bytes. Then clear the alarm with `alarm disarm`.",
        )
    })
}

/// Returns the least share of the records that are old. Each revision has a record, and each key
/// only one that is current. So this needs no walk over the database.
fn old_share(reading: &Reading) -> Option<f64> {
    let revisions = uncompacted(reading).filter(|revisions| *revisions > 0.0)?;
    Some(1.0 - reading.metrics.get(metrics::KEYS)? / revisions)
}

fn uncompacted(reading: &Reading) -> Option<f64> {
    Some(reading.revision() as f64 - reading.metrics.get(metrics::COMPACTED)?.max(0.0))
}

/// For example, an API server without the role root is denied each compaction.
pub(super) fn no_compaction(Case { moment, .. }: &Case<'_>) -> Option<Finding> {
    let mut readings = moment.now.up().map(|(_, reading)| reading);
    // A long retention compacts rarely.
    let has_retention =
        |it| settings::value(it, "auto-compaction-retention").is_some_and(|value| value != "unset");
    if readings.clone().any(has_retention) {
        return None;
    }
    let day_ago = (moment.now.time_ms - 24 * HOUR_MS) as f64 / 1000.0;
    let is_stale = |reading: &Reading| {
        let is_old = |name| reading.metrics.get(name).is_some_and(|seconds| seconds < day_ago);
        is_old(metrics::STARTED)
            && is_old(metrics::COMPACTED_AT)
            && uncompacted(reading) > Some(UNCOMPACTED_MIN)
    };
    let text = "Nothing has compacted the history for a day, so it grows until the quota is full";
    let remedy = "Set --auto-compaction-retention. A client that compacts, such as Kubernetes, \
        needs the role root for that.";
    readings.any(is_stale).then(|| warning("no-compaction", text, remedy).command("du"))
}

pub(super) fn corrupt(case: &Case<'_>) -> Option<Finding> {
    let remedy = "If a member has logged 'the scrub found damage', replace or salvage that member. \
        Otherwise compare the hashes, and replace the members that differ from the majority. Then \
        clear the alarm.";
    has_alarm(case, "CORRUPT").then(|| {
        warning(
            "alarm",
            "The alarm CORRUPT is raised: members have different or damaged data",
            remedy,
        )
        .critical_if(true, Runbook::CORRUPT)
        .command("endpoint hashkv --cluster")
    })
}

fn has_alarm(case: &Case<'_>, alarm: &str) -> bool {
    case.reading.status.errors.iter().any(|error| error.contains(alarm))
}

pub(super) fn quota(case: &Case<'_>) -> Option<Finding> {
    let quota = case.figures.quota_bytes?;
    let share = case.figures.used_bytes? / quota;
    let used = format!("{:.0} % of {}", 100.0 * share, size(quota));
    let remedy = "At the quota, writes fail. Find what takes the space, then delete keys and compact, or raise --quota-backend-bytes.";
    let found = warning("quota", "Uses most of its quota", remedy).detail(used).command("du");
    (share > QUOTA_WARNING).then(|| found.critical_if(share > QUOTA_CRITICAL, Runbook::NOSPACE))
}

pub(super) fn history(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let (share, bytes) = (old_share(reading)?, reading.status.db_size_in_use as f64);
    let text = format!(
        "At least {:.0} % of the records in {} are old revisions",
        (100.0 * share).floor(),
        size(bytes)
    );
    let remedy =
        "Set or shorten --auto-compaction-retention, or look for the keys that are rewritten most.";
    (bytes > LARGE_BYTES && share > 0.5).then(|| warning("history", text, remedy).command("du"))
}

pub(super) fn free_space(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let (file, used) = (reading.status.db_size as f64, reading.status.db_size_in_use as f64);
    // Earlier releases of Quorate report the length of a file that grows by doubling.
    let (factor, remedy) = if is_quorate(reading) {
        (4.0, "A defragmentation returns the space to the file system. The member keeps serving.")
    } else {
        (
            2.0,
            "A defragmentation returns the space to the file system. An etcd member pauses \
             meanwhile, so defragment one member at a time.",
        )
    };
    let found = warning(
        "free-space",
        format!("The database file has {}, of which {} are in use", size(file), size(used)),
        remedy,
    );
    let command = Name::of(reading.endpoint.as_bytes())
        .argument()
        .map(|endpoint| crate::offer::ctl_at("defrag --command-timeout 10m", &endpoint));
    (file > factor * used && file - used > LARGE_BYTES).then_some(Finding { command, ..found })
}

pub(super) fn read_faults(case: &Case<'_>) -> Option<Finding> {
    let remedy = "Look for \"a read of the backend failed\" in the member's log, and check its \
        disk. If the errors continue, replace the member.";
    let found = warning("read-faults", "Reads of the database have failed", remedy);
    let is_failing = case.growth(metrics::READ_FAULTS).is_some_and(|faults| faults > 0.0);
    Some(
        found
            .detail(failures(case, metrics::READ_FAULTS)?)
            .critical_if(is_failing, Runbook::DAMAGED_DATA),
    )
}

pub(super) fn scrub(case: &Case<'_>) -> Option<Finding> {
    let remedy = "A scrub reads the whole database to find damage, and the member's log has the \
        error. Check the disk, and replace the member if a page is damaged or stays unreadable.";
    let found = warning("scrub", "Scrubs of the database have failed", remedy)
        .runbook(Runbook::DAMAGED_DATA);
    Some(found.detail(failures(case, metrics::SCRUB_FAILURES)?))
}

/// An operator's replacement is no sign of a bad disk.
pub(super) fn repaired(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    let [causes, sources] =
        ["cause", "source"].map(|key| reading.metrics.by(metrics::REPAIRS, key));
    let mut repairs = Vec::new();
    for ((cause, began), (source, _)) in causes.zip(sources) {
        let age = moment.now.time_ms as f64 / 1000.0 - began;
        if cause != "removal" && age < REPAIR_AGE_SECONDS_MAX {
            let [cause, source] = [cause, source].map(|text| escaped(text.as_bytes()));
            repairs.push(format!(
                "lost its {cause} {:.0} minutes ago (source: {source})",
                age.max(0.0) / 60.0
            ));
        }
    }
    let remedy = "The member has all data again, but its disk or volume may fail again: check it. \
        The member's log names the cause. Any replaced files are in member/member.damaged in the \
        data directory.";
    (!repairs.is_empty()).then(|| {
        warning("repaired", "The member has repaired itself", remedy)
            .runbook(Runbook::LOST_DISK)
            .detail(repairs.join(", "))
    })
}

/// A disk that has failed once stays suspect, so earlier failures count too.
fn failures(case: &Case<'_>, counter: &'static str) -> Option<String> {
    let all = case.reading.metrics.get(counter).filter(|all| *all > 0.0)?;
    let recent = case.growth(counter).map(|recent| format!(", {recent} {}", case.period()));
    Some(format!("{all} since its start{}", recent.unwrap_or_default()))
}
