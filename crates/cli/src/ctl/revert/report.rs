//! What `revert` has done, or would do.

use backup::{ChainName, Time};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tools::exit::{ERROR, Failure};
use tools::go::quote;
use tools::session::print;
use tools::wording::{counted, grouped};

use super::kubernetes::Objects;

const NAMED_KEYS_MAX: usize = 10;

/// What becomes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Created,
    Reset,
    Unchanged,
    Differs,
    LeaseEnded,
    ChangedMeanwhile,
    TooLarge,
    V2,
    Deleted,
    Newer,
    Held,
    Unequal,
}

/// By [`Outcome`]: its name in JSON, its verb without and with `--apply`, and the reason.
const WORDS: [(&str, [&str; 2], &str); 12] = [
    ("created", ["would create", "created"], ""),
    ("reset", ["would reset", "reset"], ""),
    ("unchanged", ["found", "found"], " unchanged"),
    ("differs", SKIP, " with another value or lease, which --overwrite resets"),
    ("leaseEnded", SKIP, " whose lease has expired or was revoked"),
    ("changedMeanwhile", SKIP, " that another client has changed meanwhile"),
    ("tooLarge", SKIP, " too large for one request"),
    ("v2", SKIP, " of the v2 API"),
    ("deleted", ["would delete", "deleted"], ""),
    ("newer", ["would leave", "left"], " created later, which --exact deletes"),
    ("held", ["would leave", "left"], " of running processes, such as locks"),
    ("unequal", ["found", "found"], " still different afterwards"),
];
const SKIP: [&str; 2] = ["would skip", "skipped"];

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) is_applied: bool,
    pub(super) revision: i64,
    /// Where the keys come from, unless it is the cluster's history, and the time before which it has all writes.
    pub(super) chain: Option<(ChainName, Time)>,
    /// The snapshot file that they come from.
    pub(super) snapshot: Option<String>,
    /// Whether any selected key existed at the revision.
    pub(super) has_old_keys: bool,
    /// The revision at which the result of `--exact` was compared.
    pub(super) compared_at: Option<i64>,
    pub(super) objects: Objects,
    /// The command that follows a dry run.
    pub(super) next: Option<String>,
    names_all: bool,
    /// By [`Outcome`]: how many keys, and those that are named.
    keys: [(u64, Vec<Vec<u8>>); WORDS.len()],
}

impl Report {
    pub(super) fn new(is_applied: bool, names_all: bool) -> Self {
        Self { is_applied, names_all, ..Self::default() }
    }

    pub(super) fn add(&mut self, outcome: Outcome, key: &[u8]) {
        let (count, named) = &mut self.keys[outcome as usize];
        *count += 1;
        let is_of_interest = !matches!(outcome, Outcome::Unchanged | Outcome::V2);
        if is_of_interest && (self.names_all || named.len() < NAMED_KEYS_MAX) {
            named.push(key.to_vec());
        }
    }

    pub(super) fn result(&self) -> Result<(), Failure> {
        match self.count(Outcome::TooLarge) {
            0 if !self.has_old_keys => Err(Failure::new(ERROR, "found nothing to bring back")),
            0 if self.is_unequal() => Err(Failure::new(
                ERROR,
                "clients have changed keys meanwhile, or hold them with a lease; stop them if that is not wanted, and repeat the command",
            )),
            0 => Ok(()),
            _ => Err(Failure::new(
                ERROR,
                "some keys are too large; raise --max-request-bytes of the members and of this command",
            )),
        }
    }

    pub(super) fn print(&self, is_json: bool) -> Result<(), Failure> {
        print(&(if is_json { self.json().to_string() } else { self.lines().join("\n") } + "\n"))
    }

    pub(super) fn is_unequal(&self) -> bool {
        self.count(Outcome::Unequal) > 0
    }

    /// Forgets what a further pass finds again, and keeps what was written.
    pub(super) fn begin_pass(&mut self) {
        let written = [Outcome::Created, Outcome::Reset, Outcome::Deleted].map(|it| it as usize);
        for (outcome, keys) in self.keys.iter_mut().enumerate() {
            if !written.contains(&outcome) {
                *keys = Default::default();
            }
        }
        self.compared_at = None;
    }

    pub(super) fn has_writes(&self) -> bool {
        self.count(Outcome::Created) + self.count(Outcome::Reset) + self.count(Outcome::Deleted) > 0
    }

    fn count(&self, outcome: Outcome) -> u64 {
        self.keys[outcome as usize].0
    }

    fn equal_at(&self) -> Option<i64> {
        self.compared_at.filter(|_| !self.is_unequal())
    }

    fn json(&self) -> Value {
        let (chain, confirmed) =
            self.chain.map(|(chain, time)| (chain.to_string(), time.to_string())).unzip();
        let advice = self.objects.advice(self.is_applied);
        let mut report = json!({ "applied": self.is_applied, "revision": self.revision, "chain": chain, "confirmed": confirmed, "advice": advice, "next": self.next });
        report["equalAt"] = json!(self.equal_at());
        for ((name, ..), (count, named)) in WORDS.iter().zip(&self.keys) {
            let keys: Value = named.iter().map(|key| BASE64_STANDARD.encode(key)).collect();
            report[name] = json!({ "count": count, "keys": keys });
        }
        report
    }

    fn lines(&self) -> Vec<String> {
        let source = match (self.chain, &self.snapshot) {
            (Some((chain, _)), _) => format!("chain {chain}"),
            (None, Some(path)) => format!("the snapshot {}", quote(path.as_bytes())),
            (None, None) => "the cluster's history".to_owned(),
        };
        let mut lines = vec![format!("revision {}, from {source}", self.revision)];
        for ((_, verbs, reason), (count, named)) in
            WORDS.iter().zip(&self.keys).filter(|(_, (count, _))| *count > 0)
        {
            lines.push(format!(
                "{} {}{reason}",
                verbs[usize::from(self.is_applied)],
                counted(*count, "key")
            ));
            lines.extend(named.iter().map(|key| format!("  {}", quote(key))));
            let more = count - named.len() as u64;
            if more > 0 && !named.is_empty() {
                lines.push(format!("  and {} more, which --list names", grouped(more)));
            }
        }
        if !self.has_old_keys {
            lines.push(
                "no such key existed then. A path needs --prefix, and data from before a restore or a loss of all members needs --history or --chain".to_owned(),
            );
        }
        lines.extend(self.equal_at().map(|revision| format!("equal at revision {revision}")));
        if let Some((_, confirmed @ Time(1..))) = self.chain {
            lines.push(format!("That revision has at least all writes before {confirmed}."));
        }
        lines.extend(self.objects.advice(self.is_applied));
        if !self.is_applied && self.has_writes() {
            let step = if self.objects.obstacle().is_some() { "" } else { " Repeat with --apply." };
            lines.push(format!("Nothing was written.{step}"));
            lines.extend(self.next.as_ref().map(|command| format!("\n  {command}")));
        }
        lines
    }
}
