//! Rules about zones, arbiters and replicas.

use super::{Case, Finding, Runbook, groups, warning};
use crate::inspect::cluster::Member;
use crate::inspect::health::Moment;
use crate::inspect::metrics;

/// From here on, a replica ends the watches that require a leader.
const REPLICA_LAG_SECONDS_MAX: f64 = 5.0;

/// Names each zone without which the voters that are up would be no majority.
pub(super) fn zones(moment: Moment<'_>) -> Vec<Finding> {
    let (all, up) = moment.voters();
    let voters = || moment.now.members.iter().filter(|member| !member.listed.is_learner);
    let is_up =
        |voter: &Member| moment.now.connected().any(|(it, _)| it.listed.id == voter.listed.id);
    let has_standby = |zone: &str| {
        moment
            .now
            .up()
            .any(|(it, _)| moment.duty(it) == Some("replica") && moment.zone(it) != Some(zone))
    };
    let mut findings = Vec::new();
    for (zone, members) in groups(voters().map(|voter| (moment.zone(voter), voter))) {
        let working = members.iter().filter(|voter| is_up(voter)).count();
        let found = match zone {
            None if members.len() == all || working == 0 => continue,
            None => warning(
                "zone-unknown",
                "No zone is known, so doctor cannot tell whether the loss of a zone would stop the \
                 cluster",
                "Set --zone on all voters. etcd has no such flag.",
            ),
            // A region with a standby is a layout of its own.
            Some(zone)
                if up <= all / 2
                    || up - working > all / 2
                    || (members.len() == all && has_standby(zone)) =>
            {
                continue;
            }
            Some(zone) if all - members.len() > all / 2 => warning(
                "zone",
                format!(
                    "Losing the zone {zone} now would stop the cluster: it has {working} of the {up} voters that are up"
                ),
                "Bring back the voters that are down.",
            ),
            Some(zone) => warning(
                "zone",
                format!(
                    "Losing the zone {zone} would stop the cluster: it has {} of {all} voters",
                    members.len()
                ),
                "Spread the voters over three zones. The third zone needs only a member with \
                 --arbiter.",
            ),
        };
        findings.push(Finding { members: members.iter().map(|it| it.name()).collect(), ..found });
    }
    findings
}

pub(super) fn replica_lag(case: &Case<'_>) -> Option<Finding> {
    if case.reading.metrics.get(metrics::DETACHED) > Some(0.0) {
        let remedy = "If the voters are back, run `quorate ctl standby cancel`. Otherwise finish \
            the promotion with `quorate ctl standby promote --apply`. Give either command all \
            replicas as endpoints.";
        return Some(
            warning(
                "detached",
                "The replica ignores its cluster, because a promotion is unfinished",
                remedy,
            )
            .critical_if(true, Runbook::LOST_REGION),
        );
    }
    let lag = case
        .reading
        .metrics
        .get(metrics::REPLICA_LAG)
        .filter(|lag| *lag > REPLICA_LAG_SECONDS_MAX)?;
    let remedy = "Check its disk, and the bandwidth and latency of its link to the leader.";
    Some(
        warning("replica-lag", "The replica may lack recent writes", remedy)
            .detail(format!("those of the last {lag:.0} s")),
    )
}

/// An etcd promotes a replica like any learner.
pub(super) fn replica_votes(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let votes = !reading.status.is_learner
        && reading.metrics.site(reading.id(), "member_role") == Some("replica");
    votes.then(|| {
        warning(
            "replica-votes",
            "The member votes, although it has --replica",
            "Remove --replica from its settings.",
        )
    })
}

/// A member that has lost its disk returns as a learner.
pub(super) fn learner_limit(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    let replicas =
        moment.now.members.iter().filter(|it| moment.duty(it) == Some("replica")).count();
    let is_full = replicas > 0 && replicas as f64 >= reading.metrics.get(metrics::LEARNERS_MAX)?;
    let remedy = "Set --max-learners on all members to one more than the number of replicas.";
    // Only the limit of the voters counts.
    (is_full && !reading.status.is_learner).then(|| {
        warning(
            "learner-limit",
            "Replicas take all learner slots, so no voter can be replaced",
            remedy,
        )
    })
}
