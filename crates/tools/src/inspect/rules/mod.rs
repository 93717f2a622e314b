//! The rules of `doctor`, one function each. A rule says what is wrong and what to do. One that lacks its data finds nothing,
//! and `notes` names it.

mod backup;
mod data;
mod quorum;
mod resources;
mod runbook;
mod security;
mod settings;
mod sites;
mod speed;
mod split;
mod tenants;
mod unchecked;

use serde::Serialize;

use super::cluster::Reading;
use super::health::{Figures, Moment, WINDOW_MS};
pub(super) use data::QUOTA_WARNING;
pub use runbook::Runbook;
pub(super) use split::split;
pub(super) use unchecked::notes;

const HOUR_MS: i64 = 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Critical,
    Warning,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub(crate) rule: &'static str,
    pub severity: Severity,
    /// None if it concerns the whole cluster.
    pub members: Vec<String>,
    pub text: String,
    /// One member's figures. They join the text after members with the same finding are merged.
    #[serde(skip)]
    detail: String,
    pub remedy: &'static str,
    pub command: Option<String>,
    /// Invariant: a critical finding has one.
    pub runbook: Option<Runbook>,
}

/// What a rule about one member looks at.
struct Case<'a> {
    moment: Moment<'a>,
    reading: &'a Reading,
    figures: Figures,
}

type Rule = fn(&Case<'_>) -> Option<Finding>;

const MEMBER_RULES: &[Rule] = &[
    speed::stalled,
    quorum::cut_off,
    resources::memory,
    resources::disk_space,
    data::read_faults,
    data::scrub,
    data::repaired,
    data::quota,
    data::free_space,
    backup::failing,
    backup::clock,
    speed::no_progress,
    speed::fsync,
    speed::commit,
    speed::round_trip,
    speed::lag,
    resources::queues,
    resources::connections,
    resources::audit_log,
    speed::slow_watchers,
    quorum::handover,
    sites::replica_lag,
    sites::replica_votes,
    security::certificate,
    security::unreadable_list,
    security::lost_revocations,
    security::open_access,
    security::browsers,
    security::open_peer_port,
    settings::no_fsync,
];
/// Rules that any member can answer for all.
const CLUSTER_RULES: &[Rule] = &[
    quorum::no_leader,
    data::no_space,
    data::corrupt,
    quorum::even_voters,
    sites::learner_limit,
    data::history,
    data::no_compaction,
    tenants::full_prefix,
    tenants::suspended,
    tenants::not_enforced,
    quorum::leader_changes,
    backup::stale,
    backup::window,
    security::different_lists,
];

/// Returns the critical findings first. Members with the same finding share it.
pub(super) fn findings(moment: Moment<'_>) -> Vec<Finding> {
    let cases: Vec<_> = cases(moment).collect();
    let mut findings: Vec<Finding> = split(moment).into_iter().collect();
    let is_split = !findings.is_empty();
    findings.extend(quorum::members_down(moment).chain(quorum::strange_endpoints(moment.now)));
    // The sides of a split refuse each other, which is no fault of the network.
    findings.extend(quorum::cut_links(moment).filter(|_| !is_split));
    findings.extend(
        CLUSTER_RULES.iter().filter_map(|rule| cases.iter().find_map(|(_, case)| rule(case))),
    );
    findings.extend(sites::zones(moment).into_iter().filter(|_| !is_split));
    findings.extend(settings::differences(moment));
    for rule in MEMBER_RULES {
        let all = cases.iter().filter_map(|(name, case)| {
            let mut found = rule(case)?;
            let detail = std::mem::take(&mut found.detail);
            Some((found, (detail, name.clone())))
        });
        findings.extend(groups(all).into_iter().map(|(found, details)| found.shared_by(details)));
    }
    findings.sort_by_key(|finding| finding.severity);
    findings
}

/// Returns whether a further survey could decide a rule.
pub(super) fn is_undecided(moment: Moment<'_>) -> bool {
    moment.before.is_empty()
        || split::is_undecided(moment)
        || cases(moment).any(|(_, case)| speed::is_undecided(&case))
}

fn cases(moment: Moment<'_>) -> impl Iterator<Item = (String, Case<'_>)> {
    moment.now.up().map(move |(member, reading)| {
        (member.name(), Case { moment, reading, figures: moment.figures(reading) })
    })
}

/// Collects the values of equal keys, in the order of their first appearance.
fn groups<K: PartialEq, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(other, _)| *other == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

impl Case<'_> {
    /// Returns by how much a counter has grown in [`Self::period`].
    fn growth(&self, counter: &'static str) -> Option<f64> {
        let (_, earlier) = self.moment.earlier(self.reading, WINDOW_MS)?;
        self.reading.metrics.growth(&earlier.metrics, counter)
    }

    fn period(&self) -> String {
        format!("in the last {:.0} s", self.figures.period_seconds.unwrap_or_default())
    }
}

fn warning(rule: &'static str, text: impl Into<String>, remedy: &'static str) -> Finding {
    Finding {
        rule,
        severity: Severity::Warning,
        members: Vec::new(),
        text: text.into(),
        detail: String::new(),
        remedy,
        command: None,
        runbook: None,
    }
}

impl Finding {
    /// The only way to make a finding critical, so that none lacks a runbook. The finding also
    /// names the runbook while it is a warning.
    fn critical_if(self, is_critical: bool, runbook: Runbook) -> Self {
        let severity = if is_critical { Severity::Critical } else { self.severity };
        Self { severity, ..self.runbook(runbook) }
    }

    fn runbook(self, runbook: Runbook) -> Self {
        Self { runbook: Some(runbook), ..self }
    }

    fn command(self, arguments: &str) -> Self {
        Self { command: Some(crate::offer::ctl(arguments, &[])), ..self }
    }

    fn detail(self, detail: String) -> Self {
        Self { detail, ..self }
    }

    /// Adds the detail and the name of each member.
    fn shared_by(self, details: Vec<(String, String)>) -> Self {
        let members = details.iter().map(|(_, name)| name.clone()).collect();
        let text = match &groups(details)[..] {
            [(detail, _)] if detail.is_empty() => self.text,
            [(detail, _)] => format!("{}: {detail}", self.text),
            all => {
                let each =
                    all.iter().map(|(detail, names)| format!("{detail} ({})", names.join(", ")));
                format!("{}: {}", self.text, each.collect::<Vec<_>>().join("; "))
            }
        };
        Self { members, text, ..self }
    }
}
