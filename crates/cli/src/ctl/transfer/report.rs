//! How a file differs from the cluster, for people and as JSON.

use serde::Serialize;

use crate::exit::Failure;
use crate::go::push;
use crate::inspect::name::Name;
use crate::inspect::value::Secrets;
use crate::text::{counted, grouped};
use crate::transfer::plan::{Change, Plan};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// The revision that was compared.
    revision: i64,
    create: u64,
    update: u64,
    delete: u64,
    unchanged: u64,
    extra: u64,
    left_out: u64,
    /// The first ones.
    changes: Vec<Shown>,
    /// These two are for an import.
    pub(super) transactions: Option<usize>,
    pub(super) written_revision: Option<i64>,
}

#[derive(Serialize)]
struct Shown {
    action: &'static str,
    key: Name,
    lines: Vec<String>,
}

impl Report {
    /// Shows `limit` changes, or all for 0.
    pub(super) async fn new(
        plan: &mut Plan,
        secrets: &Secrets,
        limit: u64,
    ) -> Result<Self, Failure> {
        let Plan { unchanged, extra, left_out, .. } = *plan;
        let mut report =
            Self { revision: plan.remote.revision, unchanged, extra, left_out, ..Self::default() };
        for change in &plan.changes {
            let (action, count) = match change {
                Change::Create { .. } => ("create", &mut report.create),
                Change::Update { .. } => ("update", &mut report.update),
                Change::Delete { .. } => ("delete", &mut report.delete),
            };
            *count += 1;
            // Each kind has its own limit, so that many new keys hide no deletion.
            if limit != 0 && *count > limit {
                continue;
            }
            let (key, mut lines) = (Name(plan.key(change)), Vec::new());
            if let Some(entry) = change.entry() {
                let is_new = matches!(change, Change::Create { .. });
                let before = if is_new { None } else { plan.remote.value(key.0.clone()).await? };
                let difference =
                    secrets.difference(&key, before.as_deref(), Some(&plan.entries.value(entry)?));
                lines = difference.lines;
                lines.extend(difference.note.map(str::to_owned));
            }
            if matches!(change, Change::Update { has_lease: true, .. }) {
                lines.push("The key keeps its lease.".to_owned());
            }
            report.changes.push(Shown { action, key, lines });
        }
        Ok(report)
    }

    pub(super) fn json(&self) -> String {
        serde_json::json!(self).to_string() + "\n"
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for Shown { action, key, lines } in &self.changes {
            text.extend([action, " ", &key.text(), "\n"]);
            text.extend(lines.iter().flat_map(|line| ["    ", line, "\n"]));
        }
        if let more @ 1.. = self.create + self.update + self.delete - self.changes.len() as u64 {
            push(&mut text, format_args!("and {} more, which --limit 0 shows\n", grouped(more)));
        }
        let [create, update, delete, unchanged] =
            [self.create, self.update, self.delete, self.unchanged].map(grouped);
        let revision = self.revision;
        push(
            &mut text,
            format_args!(
                "Compared with revision {revision}: {create} to create, {update} to update, {delete} to delete, {unchanged} unchanged.\n"
            ),
        );
        if self.extra > 0 {
            push(
                &mut text,
                format_args!(
                    "The cluster has {} more, which --delete deletes.\n",
                    counted(self.extra, "key")
                ),
            );
        }
        text.push_str(&left_out(self.left_out));
        match self.transactions {
            None | Some(0) => {}
            Some(1) => text.push_str("The import is atomic: it is one transaction.\n"),
            Some(count) => push(
                &mut text,
                format_args!(
                    "The import is not atomic: it takes {}, and clients can see a part of it.\n",
                    counted(count as u64, "transaction")
                ),
            ),
        }
        text
    }
}

pub(super) fn left_out(count: u64) -> String {
    if count == 0 {
        String::new()
    } else {
        format!("Left out {} with a lease or of the v2 API.\n", counted(count, "key"))
    }
}
