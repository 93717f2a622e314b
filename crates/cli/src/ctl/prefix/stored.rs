//! Reads the rules of a cluster, predicts what a change would refuse, and writes the change.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use bytes::Bytes;
use client::{Client, prefix_end};
use machine::rules::{
    LIMIT_PREFIX, LimitTable, Limits, MATCHES_MAX, Pattern, Reached, Rule, Subject,
};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, Compare, RequestOp};
use proto::mvccpb::KeyValue;
use serde_json::{Map, Value};
use text::units::binary_size;
use tools::exit::{ERROR, Failure};
use tools::go::quote;
use tools::inspect::cluster::Cluster;
use tools::inspect::prefixes::Prefix;
use tools::progress::showing;
use tools::session::context::Context;
use tools::wording::{counted, grouped};

/// Below the default of `--max-txn-ops`.
const TXN_RULES_MAX: usize = 100;
const NAMED_MAX: usize = 10;

/// The new state of one rule.
pub(in crate::ctl) struct Change {
    pub(in crate::ctl) pattern: Pattern,
    /// `None` removes the rule.
    pub(in crate::ctl) limits: Option<Limits>,
}

/// The rules as they were read.
pub(in crate::ctl) struct Stored {
    client: Client,
    rules: BTreeMap<Pattern, KeyValue>,
}

/// What changes would do.
#[derive(Default)]
pub(in crate::ctl) struct Preview {
    /// Lines about the prefixes that would refuse more than they do now.
    pub(in crate::ctl) refused: Option<String>,
    pub(in crate::ctl) notes: Vec<String>,
}

pub(in crate::ctl) fn parse_bytes(text: &str) -> Result<Option<u64>, String> {
    parse_limit(text, text::units::parse_size(text), "a size such as 400MiB")
}

pub(in crate::ctl) fn parse_keys(text: &str) -> Result<Option<u64>, String> {
    parse_limit(text, text.parse().ok(), "a number such as 50000")
}

fn parse_limit(text: &str, number: Option<u64>, example: &str) -> Result<Option<u64>, String> {
    match number {
        _ if text == "none" => Ok(None),
        // Many programs read 0 as no limit.
        Some(0) => Err("0 would refuse everything; give `none` for no limit, or 1".to_owned()),
        Some(limit) => Ok(Some(limit)),
        None => Err(format!("expected {example}, or `none`, not {}", quote(text.as_bytes()))),
    }
}

impl Stored {
    pub(in crate::ctl) async fn read(context: &Context) -> Result<Self, Failure> {
        let client = context.client().await?.with_timeout(context.command_timeout);
        let (key, range_end) = (LIMIT_PREFIX.into(), prefix_end(LIMIT_PREFIX));
        let found = client.range(pb::RangeRequest { key, range_end, ..Default::default() }).await;
        let mut rules = BTreeMap::new();
        for found in found.map_err(explained)?.kvs {
            if let Ok(Subject::Prefixes(pattern)) = Subject::of_key(&found.key) {
                rules.insert(pattern, found);
            }
        }
        Ok(Self { client, rules })
    }

    pub(in crate::ctl) fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.rules.keys()
    }

    pub(super) fn has(&self, pattern: &Pattern) -> bool {
        self.rules.contains_key(pattern)
    }

    /// Returns the limits of a rule, if it exists and is valid.
    pub(in crate::ctl) fn limits(&self, pattern: &Pattern) -> Option<Limits> {
        Limits::decode(&self.rules.get(pattern)?.value).ok()
    }

    /// Returns the valid rules after `changes`.
    fn table(&self, changes: &[Change]) -> LimitTable {
        let mut all: BTreeMap<_, _> = self.patterns().map(|it| (it, self.limits(it))).collect();
        all.extend(changes.iter().map(|change| (&change.pattern, change.limits)));
        let rule = |(pattern, limits): (&Pattern, Option<Limits>)| {
            Some(Rule { pattern: pattern.clone(), limits: limits? })
        };
        LimitTable::new(all.into_iter().filter_map(rule).collect())
    }

    /// Fails if no member would enforce the rules.
    pub(in crate::ctl) async fn preview(
        &self,
        cluster: &Cluster,
        changes: &[Change],
    ) -> Result<Preview, Failure> {
        let report = cluster.prefixes().await?;
        let (mut notes, mut usage) = (report.notes, BTreeMap::new());
        usage.extend(report.prefixes.into_iter().map(|it| (it.name.0.clone(), it)));
        for Change { pattern, .. } in changes.iter().filter(|change| change.limits.is_some()) {
            // Raising a limit in an outage must not wait for a measurement.
            if self.limits(pattern).is_some() && !report.is_counting {
                continue;
            }
            let read = Cell::new(0);
            let status = || format!("measuring; read {}", counted(read.get(), "key"));
            let matches = showing(status, Box::pin(cluster.matches(pattern, &read))).await?;
            if matches.is_empty() {
                notes.push(format!("no key is below {} yet", quote(pattern.as_bytes())));
            } else if matches.len() > MATCHES_MAX {
                let (pattern, most) = (quote(pattern.as_bytes()), grouped(MATCHES_MAX as u64));
                let text = format!("{pattern} matches more than {most} prefixes; use fewer stars");
                return Err(Failure::new(ERROR, text));
            }
            usage.extend(matches.into_iter().map(|it| (it.name.0.clone(), it)));
        }
        let after = self.table(changes);
        notes.extend(changes.iter().filter_map(|change| inherited(change, &after)));
        let refused = newly_refused(usage.values(), &self.table(&[]), &after);
        Ok(Preview { refused, notes })
    }

    /// Fails if another client has changed one of these rules since they were read.
    pub(in crate::ctl) async fn write(&self, changes: &[Change]) -> Result<(), Failure> {
        for changes in changes.chunks(TXN_RULES_MAX) {
            let (compare, success) = changes.iter().map(|change| self.guarded(change)).unzip();
            let txn = pb::TxnRequest { compare, success, failure: Vec::new() };
            if !self.client.txn(txn).await.map_err(explained)?.succeeded {
                let text = "another client has changed a rule meanwhile; repeat the command";
                return Err(Failure::new(ERROR, text));
            }
        }
        Ok(())
    }

    fn guarded(&self, Change { pattern, limits }: &Change) -> (Compare, RequestOp) {
        let (key, former) = (pattern.key(), self.rules.get(pattern));
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(former.map_or(0, |it| it.mod_revision))),
            ..Compare::default()
        };
        let request = match limits {
            Some(limits) => {
                let value = value_with(former.map_or(&[], |it| &it.value), *limits);
                Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })
            }
            None => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        };
        (compare, RequestOp { request: Some(request) })
    }
}

/// Keeps the fields of `former` that a later release has added.
fn value_with(former: &[u8], limits: Limits) -> Bytes {
    let mut fields: Map<String, Value> = serde_json::from_slice(former).unwrap_or_default();
    for (name, limit) in [("bytes", limits.bytes), ("keys", limits.keys)] {
        fields.remove(name);
        fields.extend(limit.map(|limit| (name.to_owned(), limit.into())));
    }
    Value::from(fields).to_string().into()
}

/// Names the limits that a changed rule leaves to one with more stars.
fn inherited(Change { pattern, limits }: &Change, table: &LimitTable) -> Option<String> {
    let (own, all) = ((*limits)?, table.limits_of(pattern.as_bytes()));
    let bytes = all.bytes.filter(|_| own.bytes.is_none()).map(binary_size);
    let keys = all.keys.filter(|_| own.keys.is_none()).map(|keys| counted(keys, "key"));
    let limits = bytes.into_iter().chain(keys).collect::<Vec<_>>().join(" and ");
    let pattern = quote(pattern.as_bytes());
    (!limits.is_empty())
        .then(|| format!("a rule with more stars still limits {pattern} to {limits}"))
}

fn newly_refused<'a>(
    usage: impl Iterator<Item = &'a Prefix>,
    before: &LimitTable,
    after: &LimitTable,
) -> Option<String> {
    let (mut text, mut count) = (String::new(), 0);
    for Prefix { name, bytes, keys, .. } in usage {
        let refuses = |table: &LimitTable| {
            let reached = table.limits_of(&name.0).reached(*bytes, *keys);
            reached.map(|reached| reached.refuses_updates())
        };
        let Some(refuses_updates) = refuses(after).filter(|_| refuses(after) > refuses(before))
        else {
            continue;
        };
        count += 1;
        if count <= NAMED_MAX {
            let what = match after.limits_of(&name.0).reached(*bytes, *keys) {
                _ if refuses_updates => "all puts",
                Some(Reached::BytesForCreations(_)) => "new keys, which may use 80 % of the bytes",
                _ => "new keys",
            };
            let (name, bytes, keys) = (quote(&name.0), binary_size(*bytes), counted(*keys, "key"));
            writeln!(text, "  {name} has {bytes} and {keys}, and so refuses {what}")
                .expect("it grows");
        }
    }
    if count > NAMED_MAX {
        writeln!(text, "  and {} more", count - NAMED_MAX).expect("it grows");
    }
    (count > 0).then(|| format!("the new limit is already reached:\n{text}"))
}

/// Names the role that a refused caller lacks.
pub(in crate::ctl) fn explained(error: client::Error) -> Failure {
    if error.is_permission_denied() || error.is_user_missing() {
        return Failure::new(
            ERROR,
            format!("{error}; this command needs a user with the role root"),
        );
    }
    error.into()
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pattern = quote(self.pattern.as_bytes());
        let Some(Limits { bytes, keys }) = self.limits else {
            return write!(f, "remove the rule {pattern}");
        };
        match (bytes.map(binary_size), keys.map(|keys| counted(keys, "key"))) {
            (Some(bytes), Some(keys)) => write!(f, "limit {pattern} to {bytes} and {keys}"),
            (Some(bytes), None) => {
                write!(f, "limit {pattern} to {bytes}, with no own limit of keys")
            }
            (None, Some(keys)) => {
                write!(f, "limit {pattern} to {keys}, with no own limit of bytes")
            }
            (None, None) => write!(f, "count {pattern}, with no own limit"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_fields_of_a_later_release() {
        let limits = Limits { bytes: None, keys: Some(7) };
        let value = value_with(br#"{"bytes":1,"moved":true}"#, limits);
        let fields: Value = serde_json::from_slice(&value).unwrap();
        assert_eq!(fields, serde_json::json!({"keys": 7, "moved": true}));
    }
}
