//! What `standby` prints.

use node::standby::Stage;
use node::standby::plan::Replica;
use proto::quoratepb::PromotionPlan;
use serde_json::{Value, json};
use tools::inspect::metrics::{LIVE_BYTES, Metrics, QUOTA};
use tools::wording::{columns, grouped, shell_word, size};

pub(super) fn status(replicas: &[Replica], is_json: bool) -> String {
    let revision = |it: &Replica| it.status.header.unwrap_or_default().revision;
    // A promoted member is its own cluster's voter, or about to be.
    let complete = |it: &Replica| {
        time(it.record.confirmed_ms).filter(|_| it.record.stage() != Stage::Promoted)
    };
    if is_json {
        let entry = |it: &Replica| {
            json!({
                "name": it.name,
                "id": format!("{:x}", it.id),
                "revision": revision(it),
                "completeUpTo": complete(it),
                "leaderlessSeconds": it.status.leaderless_ms / 1000,
                "stage": it.record.stage().as_str_name().to_lowercase(),
            })
        };
        return format!("{}\n", replicas.iter().map(entry).collect::<Value>());
    }
    let row = |it: &Replica| {
        [
            it.name.escape_debug().to_string(),
            revision(it).to_string(),
            complete(it).unwrap_or_else(|| "-".to_owned()),
            state(it),
        ]
    };
    if replicas.is_empty() {
        String::new()
    } else {
        columns(["REPLICA", ">REVISION", "COMPLETE UP TO", "STATE"], replicas.iter().map(row))
    }
}

fn state(Replica { record, status, .. }: &Replica) -> String {
    match record.stage() {
        Stage::Following if status.leaderless_ms > 0 => {
            return format!("no leader for {} s", status.leaderless_ms / 1000);
        }
        Stage::Following if status.is_serving => "follows its leader",
        Stage::Following => "catches up, or hears the leader only through others",
        Stage::Detached => "detached for a promotion",
        Stage::Ordered => "restarts for its promotion",
        Stage::Promoted if status.is_replica => "promoted; does not vote yet",
        Stage::Promoted => "promoted; votes",
    }
    .to_owned()
}

pub(super) fn plan(replicas: &[Replica], plan: &PromotionPlan, without: &[&str]) -> String {
    let (founder, bump) =
        (plan.members[0].name.escape_debug(), grouped(plan.revision_bump.unsigned_abs()));
    let mut lines = vec![
        status(replicas, false),
        format!("The new cluster gets the data of {founder}. Writes after {} may be lost, by the clock of {founder}.", time(plan.confirmed_ms).unwrap_or_default()),
        format!("The revision rises by {bump} and the history is compacted, so watchers have to list again."),
        "The old cluster may only be cut off. Stop its members, or block their client and peer ports: nothing merges the two clusters.".to_owned(),
    ];
    for name in without {
        lines.push(format!("{} is left out. Keep it stopped, or take it out of the clients' endpoints: it may still serve the old cluster.", name.escape_debug()));
    }
    if replicas.len() < 3 {
        lines.push(
            "With fewer than three members, the new cluster tolerates no failure.".to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

/// Warns of each quota that the founder's data exceeds. A replica's quota begins to count when it votes.
pub(super) fn quotas(replicas: &[Replica], plan: &PromotionPlan, metrics: &[Metrics]) -> String {
    let all = replicas.iter().zip(metrics);
    let founder = all.clone().find(|(it, _)| it.is(&plan.members[0]));
    let live = founder.and_then(|(_, metrics)| metrics.get(LIVE_BYTES));
    let warnings = all.filter_map(|(replica, metrics)| {
        let name = replica.name.escape_debug();
        let Some((live, quota)) = live.zip(metrics.get(QUOTA)) else {
            return Some(format!("The quota of {name} was not checked: /metrics cannot be read.\n"));
        };
        // A negative quota is none.
        (quota > 0.0 && live >= quota).then(|| format!("The data ({}) exceeds the quota of {name} ({}), so the new cluster would refuse writes. Restart it with a higher --quota-backend-bytes.\n", size(live), size(quota)))
    });
    warnings.collect()
}

pub(super) fn done(replicas: &[Replica], plan: &PromotionPlan, without: &[&str]) -> String {
    let mut lines = vec![
        format!(
            "\nThe replicas are now the voters of cluster {:x}. In their settings, remove --replica and set",
            plan.cluster_id
        ),
        format!("  --initial-cluster={}", shell_word(&initial_cluster(plan))),
    ];
    for absent in plan.members.iter().filter(|member| !replicas.iter().any(|it| it.is(member))) {
        lines.push(format!(
            "{} was left out, but is listed as a learner. Before it starts again, move its data \
             away and give it these settings; or keep it stopped, and run `member remove {:x}`.",
            absent.name.escape_debug(),
            absent.id
        ));
    }
    for name in without.iter().filter(|name| plan.members.iter().all(|it| it.name != **name)) {
        lines.push(format!("{0} was left out. Before it starts again, move its data away, remove --replica, and add it with `member add {0} --learner --promote --peer-urls URL`.", name.escape_debug()));
    }
    lines.join("\n") + "\n"
}

pub(super) fn plan_json(plan: &PromotionPlan, without: &[&str], is_applied: bool) -> String {
    let shown = json!({
        "applied": is_applied,
        "cluster": is_applied.then(|| format!("{:x}", plan.cluster_id)),
        "founder": plan.members[0].name,
        "completeUpTo": time(plan.confirmed_ms),
        "revisionBump": plan.revision_bump,
        "initialCluster": initial_cluster(plan),
        "leftOut": without,
    });
    format!("{shown}\n")
}

fn initial_cluster(plan: &PromotionPlan) -> String {
    let pairs = plan
        .members
        .iter()
        .flat_map(|it| it.peer_urls.iter().map(|url| format!("{}={url}", it.name)));
    pairs.collect::<Vec<_>>().join(",")
}

fn time(unix_ms: u64) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(unix_ms).ok().filter(|ms| *ms > 0)?)
        .ok()?;
    Some(format!("{time:.3}"))
}
