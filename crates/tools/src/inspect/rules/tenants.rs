//! Rules about the limits of prefixes, and about suspended users.

use machine::rules::Limits;
use proto::quoratepb::PrefixesResponse;

use super::{Case, Finding, Runbook, warning};
use crate::inspect::name::escaped;
use crate::inspect::prefixes::{Prefix, not_enforcing};

/// A finding names so many prefixes or users.
const NAMED_MAX: usize = 5;

fn report<'a>(case: &Case<'a>) -> Option<&'a PrefixesResponse> {
    case.reading.info.as_ref().ok()?.prefixes.as_ref()
}

fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let mut named: Vec<String> = names.by_ref().take(NAMED_MAX).collect();
    named.extend(names.next().map(|_| "and more".to_owned()));
    (!named.is_empty()).then(|| named.join(", "))
}

pub(super) fn full_prefix(case: &Case<'_>) -> Option<Finding> {
    let near = report(case)?.prefixes.iter().filter(|it| Limits::of(it).is_near(it.bytes, it.keys));
    let near = near.cloned().map(Prefix::new);
    let names = listed(near.map(|it| format!("{} ({})", it.name.text(), it.state)))?;
    let remedy = "Delete keys, compact the history, or raise the limit with `prefix limit`.";
    let found = warning("full-prefix", format!("Prefixes at or near a limit: {names}"), remedy);
    Some(found.command("prefix list").runbook(Runbook::FULL_PREFIX))
}

pub(super) fn suspended(case: &Case<'_>) -> Option<Finding> {
    let names = listed(report(case)?.suspended.iter().map(|user| escaped(user)))?;
    let remedy = "End a suspension with `user resume`, also after its user was deleted.";
    Some(warning("suspended", format!("Suspended users: {names}"), remedy))
}

pub(super) fn not_enforced(case: &Case<'_>) -> Option<Finding> {
    report(case).filter(|it| it.rules > 0 || !it.suspended.is_empty())?;
    let remedy = "Upgrade these members, or keep the tenants away from them.";
    Some(warning("not-enforced", not_enforcing(case.moment.now.up())?, remedy))
}
