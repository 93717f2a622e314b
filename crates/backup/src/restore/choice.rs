//! Chooses the files that give a revision or a time, by their names.
//!
//! Chains of one history are interchangeable. A location can also hold several histories: two clusters, or one that was
//! restored or came back empty. Their revisions mean different data, so the user has to choose.

use std::fmt;
use std::time::Duration;

use crate::catalog::{Batch, File};
use crate::{Catalog, Chain, ChainName, Error, Point, Restorable, Time};

/// How far the clocks of members may be apart.
const SKEW_MAX: Duration = Duration::from_mins(1);

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The newest one.
    Latest,
    /// The last one with this revision.
    Revision(i64),
    /// The one before the first later commit.
    Time(Time),
}

/// The chains that may be used.
#[derive(Debug, Clone, Copy)]
pub enum Scope {
    /// Any.
    All,
    /// Those of the cluster with this id.
    Cluster(u64),
    /// Only this one.
    Chain(ChainName),
}

impl Scope {
    pub(crate) fn includes(self, chain: &ChainName) -> bool {
        match self {
            Self::All => true,
            Self::Cluster(id) => chain.cluster == id,
            Self::Chain(name) => *chain == name,
        }
    }
}

/// What to read.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) chain: ChainName,
    pub(super) files: Vec<File>,
    /// All writes before this time are part of the snapshot.
    pub(super) confirmed: Time,
}

/// Returns the chains that ran when the newest one did, if they are of one history.
pub(crate) fn newest_chains(catalog: &Catalog) -> Result<Vec<&Chain>, Error> {
    let ends = catalog
        .chains
        .iter()
        .filter(|chain| !chain.is_void())
        .filter_map(|chain| Some((chain, chain.newest()?.time)));
    let Some((newest, end)) = ends.clone().max_by_key(|(_, end)| *end) else {
        return Ok(Vec::new());
    };
    let concurrent =
        ends.filter(|(chain, end)| chain.name == newest.name || *end > newest.name.started);
    for (chain, other_end) in concurrent.clone() {
        let is_same_member = chain.name.member == newest.name.member && chain.name != newest.name;
        if chain.name.cluster != newest.name.cluster || is_same_member {
            return Err(ambiguous(Target::Time(other_end.min(end)), chain, newest));
        }
    }
    Ok(concurrent.map(|(chain, _)| chain).collect())
}

/// Returns the revision that a restore of the latest state has to reach.
pub(crate) fn latest_revision(chains: &[&Chain]) -> i64 {
    let newest = |has_snapshot: bool| {
        let chains = chains.iter().filter(|chain| chain.first_sequence().is_some() == has_snapshot);
        chains.filter_map(|chain| chain.newest()).max()
    };
    match (newest(true), newest(false)) {
        // A member that has just started is a little ahead, and has no snapshot yet.
        (Some(whole), Some(begun)) if whole.time >= begun.time.before(SKEW_MAX) => whole.revision,
        (whole, begun) => whole.max(begun).map_or(0, |point| point.revision),
    }
}

/// Plans a restore of `target` from `chains`; `None` if none has it.
pub(crate) fn choose<'a>(
    chains: impl Iterator<Item = &'a Chain>,
    target: Target,
    revision_min: i64,
) -> Result<Option<Plan>, Error> {
    let mut parts: Vec<_> = chains.flat_map(Chain::restorable).collect();
    parts.retain(|Restorable { first, last, .. }| match target {
        Target::Latest => last.revision >= revision_min,
        Target::Revision(revision) => (first.revision..=last.revision).contains(&revision),
        Target::Time(time) => (first.time..=last.time).contains(&time),
    });
    // A member that was cut off has committed late, so its state at a time is older than the cluster's.
    let Some(best) = parts.iter().max_by_key(|part| confirmed(part, target)) else {
        return Ok(None);
    };
    if let Some(other) = parts.iter().find(|other| are_different(best, other, target)) {
        return Err(ambiguous(target, other.chain, best.chain));
    }
    let mut spans = best.spans.iter();
    let span =
        spans.rfind(|span| !target.precedes(&span.snapshot)).expect("the part has the target");
    let before = span.changes.iter().take_while(|batch| !target.precedes(batch)).count();
    let batches = [&span.snapshot].into_iter().chain(span.changes.iter().take(before + 1));
    let files = batches.flat_map(|batch| batch.files).copied().collect();
    let earlier = best.changes().rfind(|batch| batch.name.sequence < span.snapshot.name.sequence);
    let confirmed = earlier.map_or(best.chain.name.started, |batch| batch.name.time);
    Ok(Some(Plan { chain: best.chain.name, files, confirmed }))
}

impl Target {
    fn precedes(self, batch: &Batch<'_>) -> bool {
        match self {
            Self::Latest => false,
            Self::Revision(revision) => revision < batch.name.revision,
            Self::Time(time) => time < batch.name.time,
        }
    }
}

/// Returns the last confirmed time up to `target`.
fn confirmed(part: &Restorable<'_>, target: Target) -> Time {
    let last = part.changes().rfind(|batch| !target.precedes(batch));
    last.map_or(part.chain.name.started, |batch| batch.name.time)
}

/// Returns whether two parts that both have `target` belong to different histories.
fn are_different(one: &Restorable<'_>, other: &Restorable<'_>, target: Target) -> bool {
    let [older, newer] =
        if one.chain.name < other.chain.name { [one, other] } else { [other, one] };
    let is_same_member = older.chain.name.member == newer.chain.name.member;
    if older.chain.name.cluster != newer.chain.name.cluster {
        return true;
    }
    match target {
        _ if older.chain.name == newer.chain.name => false,
        Target::Latest => false,
        Target::Time(_) => is_same_member,
        Target::Revision(revision) => {
            let has_gone_back = is_same_member && newer.first.revision < older.last.revision;
            has_gone_back || lags(one, other, revision) || lags(other, one, revision)
        }
    }
}

/// Returns whether `one` confirms a revision below `revision` well after `other` has had it.
fn lags(one: &Restorable<'_>, other: &Restorable<'_>, revision: i64) -> bool {
    let below = Target::Revision(revision - 1);
    let reached = if other.first.revision == revision {
        other.first.time
    } else {
        let before = confirmed(other, below);
        other
            .changes()
            .map(|batch| batch.name.time)
            .find(|time| *time > before)
            .unwrap_or(other.last.time)
    };
    one.first.revision < revision && confirmed(one, below).before(SKEW_MAX) > reached
}

fn ambiguous(target: Target, one: &Chain, other: &Chain) -> Error {
    Error::Ambiguous(format!(
        "two clusters, or one before and after a restore, both have {target}; choose one with --chain:\n  {}\n  {}",
        one.name, other.name
    ))
}

/// Says what can be restored instead of `target`.
pub(super) fn alternatives(catalog: &Catalog, target: Target) -> String {
    let parts: Vec<_> = catalog.chains.iter().flat_map(Chain::restorable).collect();
    let distance = |point: &Point| match target {
        Target::Latest => point.time.0.saturating_sub(i64::MAX),
        Target::Revision(revision) => point.revision.saturating_sub(revision),
        Target::Time(time) => point.time.0.saturating_sub(time.0),
    };
    let before = parts
        .iter()
        .filter(|part| distance(&part.last) < 0)
        .max_by_key(|part| distance(&part.last));
    let after = parts
        .iter()
        .filter(|part| distance(&part.first) > 0)
        .min_by_key(|part| distance(&part.first));
    let before = before.map(|part| {
        format!(
            "\n  the last good point before it is {}: {}@{}",
            part.last, part.chain.name, part.last.revision
        )
    });
    let after = after.map(|part| {
        format!(
            "\n  the first good point after it is {}: {}@{}",
            part.first, part.chain.name, part.first.revision
        )
    });
    if parts.is_empty() {
        return "\n  there is no good revision: no chain has a complete snapshot that can be read"
            .to_owned();
    }
    before.into_iter().chain(after).collect()
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => write!(f, "the state of {time}"),
        }
    }
}
