//! How a file differs from the cluster, for people and as JSON.

use std::io::IsTerminal as _;

use serde::Serialize;
use tools::command::Values;
use tools::exit::Failure;
use tools::go::push;
use tools::inspect::name::Name;
use tools::inspect::value::{Secrets, WITHHELD};
use tools::printer::si_bytes;
use tools::session::complain;
use tools::transfer::Format;
use tools::transfer::plan::{Change, Plan};
use tools::wording::{counted, grouped};

use super::{APPLY, SHOW_VALUES};
use crate::ctl::inspect::secrets;

/// Words that suggest a secret, in a name or in a value that is a whole file.
const SECRET_WORDS: [&str; 14] = [
    "passw",
    "passphrase",
    "_pass",
    "pwd",
    "secret",
    "token",
    "credential",
    "authorization",
    "basicauth",
    "\"auths\"",
    "apikey",
    "accesskey",
    "privatekey",
    "_key",
];

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// The revision that was compared.
    revision: i64,
    create: u64,
    update: u64,
    pub(super) delete: u64,
    unchanged: u64,
    extra: u64,
    left_out: u64,
    /// The first ones.
    changes: Vec<Shown>,
    /// Of the keys and values to write.
    bytes: u64,
    pub(super) notes: Vec<String>,
    /// These three are for an import.
    pub(super) undo: Option<String>,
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
        disclosure: &Disclosure,
        limit: u64,
    ) -> Result<Self, Failure> {
        let Plan { unchanged, extra, left_out, .. } = *plan;
        let mut report =
            Self { revision: plan.remote.revision, unchanged, extra, left_out, ..Self::default() };
        report.bytes = plan.bytes();
        report.notes = plan.entries.notes.texts();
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
            if let Some(entry) = change.entry().filter(|_| disclosure.shows_values) {
                let is_new = matches!(change, Change::Create { .. });
                let before = if is_new { None } else { plan.remote.value(key.0.clone()).await? };
                lines = disclosure.lines(&key, before.as_deref(), &plan.entries.value(entry)?);
            }
            if matches!(change, Change::Update { has_lease: true, .. }) {
                lines.push("The key keeps its lease.".to_owned());
            }
            report.changes.push(Shown { action, key, lines });
        }
        Ok(report)
    }

    /// Returns the number of existing keys that the file has too.
    pub(super) fn kept(&self) -> u64 {
        self.update + self.unchanged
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
        if self.transactions.is_some_and(|count| count > 0) {
            push(&mut text, format_args!("The changes have {}.\n", si_bytes(self.bytes)));
        }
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

/// Decides what a report shows of values. No rule recognizes every secret, so a pipeline, whose log
/// many can read, gets values only on request. Some pipelines have a terminal, so even there a
/// report withholds more than the console does.
pub(super) struct Disclosure {
    secrets: Secrets,
    shows_values: bool,
    format: Format,
}

impl Disclosure {
    pub(super) fn new(values: &Values, format: Format) -> Self {
        let secrets = secrets(values);
        let is_asked = secrets.are_shown || values.bool(&SHOW_VALUES);
        let is_review = !values.bool(&APPLY) && std::io::stdout().is_terminal();
        Self { shows_values: is_asked || is_review, secrets, format }
    }

    fn lines(&self, key: &Name, before: Option<&[u8]>, after: &[u8]) -> Vec<String> {
        let old = before.unwrap_or_default();
        if is_binary(old) || is_binary(after) {
            let size = counted(after.len() as u64, "byte");
            return vec![format!("Binary values are not shown. The new value has {size}.")];
        }
        let is_secret = self.format == Format::Env
            || key.0.windows(4).any(|part| part == b".env")
            || has_secret_name(&key.0)
            || [&key.0[..], old, after].into_iter().any(suggests_secret);
        if is_secret && !self.secrets.are_shown {
            return vec![WITHHELD.to_owned()];
        }
        let mut difference = self.secrets.difference(key, before, Some(after));
        difference.lines.extend(difference.note.map(str::to_owned));
        difference.lines
    }
}

/// An object of Kubernetes is shown as text.
fn is_binary(value: &[u8]) -> bool {
    (value.contains(&0) || str::from_utf8(value).is_err()) && !value.starts_with(b"k8s\0")
}

/// Tests the last part of a key for words that are too short to search for. In a list such as
/// `env: [{name: DB_PASSWORD, value: …}]`, only another key tells what `value` is.
fn has_secret_name(key: &[u8]) -> bool {
    let key = key.to_ascii_lowercase();
    let mut parts = key.rsplit(|byte| *byte == b'/');
    match parts.next().unwrap_or_default() {
        b"pass" | b"key" | b"auth" => true,
        b"value" => parts.next().and_then(<[u8]>::first).is_some_and(u8::is_ascii_digit),
        last => last.ends_with(b"dsn"),
    }
}

fn suggests_secret(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes).to_ascii_lowercase().replace(['-', '.'], "_");
    let mut hosts = text.split("://").skip(1).filter_map(|url| url.split(['/', ' ', '\n']).next());
    SECRET_WORDS.iter().any(|word| text.contains(word)) || hosts.any(|host| host.contains('@'))
}

pub(super) fn warn(notes: &[String]) -> Result<(), Failure> {
    notes.iter().try_for_each(|note| complain(&format!("Note: {note}.\n")))
}

pub(super) fn left_out(count: u64) -> String {
    if count == 0 {
        String::new()
    } else {
        format!("Left out {} with a lease or of the v2 API.\n", counted(count, "key"))
    }
}
