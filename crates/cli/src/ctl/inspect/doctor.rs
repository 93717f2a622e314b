//! `doctor`.

use std::time::{Duration, Instant};

use tools::command::{Command, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::inspect::Problem;
use tools::inspect::cluster::Cluster;
use tools::inspect::health::{Health, MemberHealth};
use tools::inspect::rules::{Finding, Severity};
use tools::inspect::sides::SideHealth;
use tools::progress::while_waiting;
use tools::wording::{columns, grouped, milliseconds, rounded, size};

use super::{command, paragraphs, show};

/// Rates and percentiles need two readings.
const PAUSE: Duration = Duration::from_secs(2);
/// For this long, further readings may tell an outlier from a slow member.
const UNDECIDED_MAX: Duration = Duration::from_secs(7);

pub(crate) const DOCTOR: Command = command(
    "doctor",
    "Checks all members, and says what to do about each finding",
    run!(run),
)
.long(
    "Checks all members, and says what to do about each finding. Changes nothing.\n\n\
     Each critical finding names its runbook, a page of the manual with the steps to recover.\n\
     Exits with 1 if a finding is critical or no member answers.\n",
)
.example(
    "  etcdctl doctor\n  etcdctl doctor --endpoints https://10.0.0.1:2379 --cacert ca.crt -w json",
);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("doctor takes no arguments")?;
    let cluster = Cluster::new(&invocation)?;
    let measured = async {
        cluster.survey().await?;
        let (began, mut surveys) = (Instant::now(), 1);
        // A split needs three surveys, however long a silent member makes them.
        while cluster.is_undecided() && (surveys < 3 || began.elapsed() < UNDECIDED_MAX) {
            surveys += 1;
            tokio::time::sleep(PAUSE).await;
            cluster.survey().await?;
        }
        Ok::<(), Problem>(())
    };
    while_waiting("measuring", measured).await?;
    let health = cluster.health();
    show(&cluster, &health, text)?;
    let is_critical = health.findings.iter().any(|finding| finding.severity == Severity::Critical);
    if is_critical { Err(Failure::silent(ERROR)) } else { Ok(()) }
}

fn text(health: &Health) -> String {
    let headings = [
        "MEMBER",
        "ROLE",
        "SOFTWARE",
        ">CALLS/S",
        ">LAG",
        ">FSYNC P99",
        ">COMMIT P99",
        ">ROUND TRIP",
        ">SIZE",
        ">QUOTA",
    ];
    let periods = health.members.iter().filter_map(|member| member.figures.period_seconds);
    let period = periods
        .reduce(f64::max)
        .map(|seconds| format!("Rates and latencies are those of the last {seconds:.0} s."));
    let mut members: Vec<_> = health.members.iter().collect();
    members.sort_by_key(|member| &member.zone);
    let table = columns(headings, members.into_iter().map(row)) + &period.unwrap_or_default();
    let mut parts = vec![
        format!("{}.", health.summary),
        sides(&health.sides),
        table,
        format!("{}.", health.backup.summary),
    ];
    parts.extend(health.findings.iter().map(finding));
    parts.extend(health.findings.is_empty().then(|| "No findings.".to_owned()));
    parts.push(health.notes.join("\n"));
    paragraphs(parts)
}

fn sides(sides: &[SideHealth]) -> String {
    if sides.is_empty() {
        return String::new();
    }
    let row = |side: &SideHealth| {
        [
            if side.is_shown { "shown below" } else { "other" }.to_owned(),
            side.members.join(", "),
            if side.has_leader { "yes" } else { "no" }.to_owned(),
            side.revision.0.to_string(),
            side.cluster.clone(),
            side.endpoints.join(","),
        ]
    };
    let headings = ["SIDE", "MEMBERS", "LEADER", ">REVISION", "CLUSTER", "ENDPOINTS"];
    columns(headings, sides.iter().map(row)) + "To check another side, give only its endpoints."
}

fn row(
    MemberHealth { name, zone, role, duty, conditions, software, figures, .. }: &MemberHealth,
) -> [String; 10] {
    let cells = [
        Some(zone.as_ref().map_or_else(|| name.clone(), |zone| format!("{name} ({zone})"))),
        Some([&[*role], duty.as_deref().as_slice(), &conditions[..]].concat().join(", ")),
        software.clone(),
        figures.requests_per_second.map(rounded),
        figures.lag.map(grouped),
        figures.fsync_p99_ms.map(milliseconds),
        figures.commit_p99_ms.map(milliseconds),
        figures.round_trip_ms.map(milliseconds),
        figures.used_bytes.map(size),
        figures
            .used_bytes
            .zip(figures.quota_bytes)
            .map(|(used, quota)| format!("{:.0} %", 100.0 * used / quota)),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn finding(Finding { severity, members, text, remedy, command, runbook, .. }: &Finding) -> String {
    let label = if *severity == Severity::Critical { "CRITICAL" } else { "warning" };
    let subject = if members.is_empty() { String::new() } else { members.join(", ") + ": " };
    let mut lines = vec![format!("{label:<9} {subject}{text}.")];
    lines.extend(remedy.split_inclusive(". ").map(|sentence| sentence.trim_end().to_owned()));
    lines.extend(command.as_ref().map(|command| format!("$ {command}")));
    lines.extend(runbook.map(|runbook| format!("Runbook: {runbook}")));
    lines.join("\n          ")
}
