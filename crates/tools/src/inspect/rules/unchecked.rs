//! Names the rules that lack their data, so that the absence of a finding does not pass for health.

use super::quorum::is_young;
use super::{Case, cases, groups};
use crate::inspect::health::{Moment, is_quorate};
use crate::inspect::metrics;

/// Returns a sentence for each cause. Members that lack the same data share it.
pub(in crate::inspect) fn notes(moment: Moment<'_>) -> Vec<String> {
    let gaps = cases(moment).flat_map(|(name, case)| {
        groups(unchecked(&case)).into_iter().map(move |gap| (gap, name.clone()))
    });
    let notes = groups(gaps).into_iter().map(|((why, rules), names)| {
        format!("Not checked on {}: {} ({why}).", names.join(", "), rules.join(", "))
    });
    notes.collect()
}

/// Returns the cause for each rule.
fn unchecked<'a>(case: &Case<'a>) -> Vec<(&'a str, &'static str)> {
    let Case { moment, reading, figures } = *case;
    let mut rules = Vec::new();
    let mut add = |is_missing: bool, why, rule| rules.extend(is_missing.then_some((why, rule)));
    if let Err(why) = &reading.info {
        add(true, &*why.0, "certificate, revocation, browsers, open-peer-port, settings, no-fsync");
        add(is_quorate(reading), &why.0, "full-prefix, suspended, not-enforced");
        add(reading.is_auth_enabled.is_none(), &why.0, "open-access");
        add(!is_young(moment.now, reading), &why.0, "earlier leader-changes");
    }
    let lacks_settings = reading.info.as_ref().is_ok_and(|info| info.equal_settings.is_empty());
    add(lacks_settings, "its release reports no settings", "open-peer-port, settings, no-fsync");
    if reading.metrics.is_empty() {
        let all = "disk, network, memory, connections, queues, watchers, history, backup";
        add(true, "/metrics cannot be read at the client port", all);
        return rules;
    }
    let why = reading.metrics.why_unsupported();
    let has_limits = figures.memory_limit_bytes.is_some();
    add(!has_limits, why, "memory, disk-space");
    add(!has_limits && is_quorate(reading), why, "connections");
    add(reading.health().is_none(), why, "stalled-disk");
    add(!is_quorate(reading), why, "read-faults");
    let mut spaces = reading.metrics.by(metrics::DISK_AVAILABLE, "directory");
    let is_silent = spaces.any(|(_, bytes)| bytes.is_nan());
    add(is_silent, "the file system does not answer", "disk-space");

    let why = "no measurement in this period";
    add(figures.fsync_p99_ms.or(figures.fsync_median_ms).is_none(), why, "slow-disk");
    add(figures.commit_p99_ms.is_none(), why, "slow-commit");
    add(figures.round_trip_ms.is_none() && moment.now.members.len() > 1, why, "slow-network");
    add(figures.period_seconds.is_none(), why, "cut-link, no-progress, queue-full, slow-watchers");
    rules
}
