//! Metrics of the member's health and hand-overs.

use node::{HandOverReason, Health, Shedding};
use port::metrics::family::{Family, counters, gauge, gauges, labels};
use service::Services;

/// Reads the metrics.
#[expect(clippy::cast_precision_loss, reason = "Prometheus knows only floats")]
pub(super) fn families(services: &Services) -> Vec<Family> {
    let status = services.status().health();
    let mut families = vec![
        gauge(
            "quorate_disk_oldest_job_seconds",
            "The longest time that a job on the log or the database has been without progress.",
            status.oldest_job.as_secs_f64(),
        ),
        gauge(
            "quorate_disk_sync_median_seconds",
            "Median of the last 7 syncs of the log. An idle member syncs every 10 s.",
            status.sync_median.as_secs_f64(),
        ),
        gauges(
            "quorate_member_health",
            "1 for the current state of the member's disk: healthy, slow or stalled.",
            Health::ALL.map(|it| (labels(&[("state", it.name())]), f64::from(it == status.health))),
        ),
        gauges(
            "quorate_member_shedding",
            "1 while the member sends clients away, so that they use other members, by \
             reason: stalled, or cut_off at a replica.",
            Shedding::ALL.map(|it| {
                (labels(&[("reason", it.name())]), f64::from(Some(it) == status.shedding))
            }),
        ),
        gauge(
            "quorate_leader_priority",
            "The value of --leader-priority.",
            f64::from(status.config.priority),
        ),
        counters(
            "quorate_leader_handovers_total",
            "Times that this member has transferred leadership by itself, by reason: stalled, \
             slow, connectivity or priority.",
            HandOverReason::ALL.map(|it| {
                (labels(&[("reason", it.name())]), status.hand_overs[it as usize] as f64)
            }),
        ),
    ];
    if let Some(last) = status.last_hand_over {
        let labels = labels(&[("reason", last.reason.name()), ("to", &format!("{:x}", last.to))]);
        families.push(gauges(
            "quorate_leader_last_handover_age_seconds",
            "Time since this member last transferred leadership by itself.",
            [(labels, services.now().since(last.at).as_secs_f64())],
        ));
    }
    families
}
