//! The section `limits` of a file of users.

use std::collections::BTreeMap;

use machine::rules::{Limits, Pattern};
use tools::command::Invocation;
use tools::exit::Failure;
use tools::inspect::cluster::Cluster;

use crate::ctl::prefix::stored::{Change, Preview, Stored};

/// The changes that make the cluster's rules those of a file.
pub(super) struct LimitPlan {
    stored: Stored,
    pub(super) changes: Vec<Change>,
    /// The removals of rules and of single limits that `--delete` would add.
    pub(super) extra: Vec<Change>,
    pub(super) preview: Preview,
}

impl LimitPlan {
    pub(super) async fn new(
        invocation: &Invocation,
        wanted: BTreeMap<Pattern, Limits>,
        deletes: bool,
    ) -> Result<Self, Failure> {
        let cluster = Cluster::new(invocation)?;
        let stored = Stored::read(&cluster.context).await?;
        let others = stored.patterns().filter(|pattern| !wanted.contains_key(pattern));
        let mut extra: Vec<Change> =
            others.map(|pattern| Change { pattern: pattern.clone(), limits: None }).collect();
        let mut changes = Vec::new();
        for (pattern, exact) in wanted {
            let before = stored.limits(&pattern);
            let kept = before.filter(|_| !deletes).unwrap_or_default();
            let limits =
                Limits { bytes: exact.bytes.or(kept.bytes), keys: exact.keys.or(kept.keys) };
            if limits != exact {
                extra.push(Change { pattern: pattern.clone(), limits: Some(exact) });
            }
            if before != Some(limits) {
                changes.push(Change { pattern, limits: Some(limits) });
            }
        }
        if deletes {
            changes.append(&mut extra);
        }
        let preview = if changes.is_empty() {
            Preview::default()
        } else {
            stored.preview(&cluster, &changes).await?
        };
        Ok(Self { stored, changes, extra, preview })
    }

    pub(super) async fn write(&self) -> Result<(), Failure> {
        self.stored.write(&self.changes).await
    }
}
