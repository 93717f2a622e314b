//! The usage of the prefixes that rules cover, and which members enforce the rules.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use machine::rules::{Limits, Pattern, Reached};
use proto::quoratepb::{PrefixUsage, PrefixesResponse, UsageRequest};
use serde::Serialize;
use text::units::binary_size;

use super::Problem;
use super::cluster::{Cluster, Member, Reading};
use super::health::is_quorate;
use super::name::{Name, escaped};
use crate::wording::{columns, grouped};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Prefixes {
    /// The fullest first.
    pub prefixes: Vec<Prefix>,
    /// Whether older records are still being counted.
    pub is_counting: bool,
    pub suspended: Vec<String>,
    /// Members that refuse nothing, and members that have not answered.
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Prefix {
    pub name: Name,
    pub bytes: u64,
    pub keys: u64,
    pub bytes_limit: Option<u64>,
    pub keys_limit: Option<u64>,
    /// Since the start of the members.
    pub refusals: u64,
    /// `full`, `no new keys`, `counting`, `near` or `ok`.
    pub state: &'static str,
}

impl Cluster {
    /// Returns the usage at the newest member that has counted it, with all members' refusals.
    pub async fn prefixes(&self) -> Result<Prefixes, Problem> {
        let (mut answers, missing) = self.ask_all(async |it| it.inspect_prefixes().await).await?;
        let survey = self.recent().await?;
        // A member that is cut off or behind has old rules and an old usage.
        answers.sort_by_key(|(name, answer)| {
            let status = survey.up().find(|(it, _)| it.name() == *name).map(|(_, it)| &it.status);
            let has_leader = status.is_some_and(|status| status.leader != 0);
            let applied = status.map(|status| status.raft_applied_index);
            (!has_leader, answer.is_counting, Reverse(applied))
        });
        let mut answers = answers.into_iter().map(|(_, answer)| answer);
        let mut notes: Vec<String> = not_enforcing(survey.up()).into_iter().collect();
        let Some(PrefixesResponse { mut prefixes, is_counting, suspended, .. }) = answers.next()
        else {
            notes.extend(missing);
            return Err(Problem(format!("no member reports limits. {}", notes.join("; "))));
        };
        let mut refusals = BTreeMap::new();
        for usage in answers.flat_map(|answer| answer.prefixes) {
            *refusals.entry(usage.prefix).or_default() += usage.refusals;
        }
        for usage in &mut prefixes {
            usage.refusals += refusals.get(&usage.prefix).unwrap_or(&0);
        }
        let silent = survey.members.iter().filter(|member| member.reading.is_err());
        notes.extend(silent.map(|member| format!("{} does not answer", member.name())));
        Ok(Prefixes {
            prefixes: prefixes.into_iter().map(Prefix::new).collect(),
            is_counting,
            suspended: suspended.iter().map(|user| escaped(user)).collect(),
            notes,
        })
    }

    /// Measures the prefixes that match a pattern, which needs no rule.
    pub async fn matches(
        &self,
        pattern: &Pattern,
        keys_read: &Cell<u64>,
    ) -> Result<Vec<Prefix>, Problem> {
        let request = UsageRequest { pattern: pattern.as_bytes().clone(), ..Default::default() };
        let (_member, response) = self.usage(request, keys_read).await?;
        Ok(response.prefixes.into_iter().map(Prefix::new).collect())
    }
}

/// Returns a sentence about the members that are known to enforce no rules.
pub(super) fn not_enforcing<'a>(
    members: impl Iterator<Item = (&'a Member, &'a Reading)>,
) -> Option<String> {
    let ignores_rules = |reading: &Reading| match &reading.info {
        Ok(info) => info.prefixes.is_none(),
        Err(_) => !is_quorate(reading) && !reading.metrics.is_empty(),
    };
    let names: Vec<String> =
        members.filter(|(_, it)| ignores_rules(it)).map(|(member, _)| member.name()).collect();
    let why = "etcd and Quorate 0.11.0 enforce none";
    (!names.is_empty()).then(|| {
        format!("Limits and suspensions do not hold for clients of {}: {why}", names.join(", "))
    })
}

impl Prefix {
    pub(super) fn new(usage: PrefixUsage) -> Self {
        let limits = Limits::of(&usage);
        let PrefixUsage { prefix, bytes, keys, bytes_limit, keys_limit, refusals, is_counting } =
            usage;
        let state = match limits.reached(bytes, keys) {
            Some(Reached::Bytes(_)) => "full",
            Some(_) => "no new keys",
            None if is_counting => "counting",
            None if limits.is_near(bytes, keys) => "near",
            None => "ok",
        };
        Self { name: Name(prefix), bytes, keys, bytes_limit, keys_limit, refusals, state }
    }
}

/// Makes a table with a row for each prefix.
pub fn table<'a>(prefixes: impl Iterator<Item = &'a Prefix>) -> String {
    let limit =
        |limit: Option<u64>, text: fn(u64) -> String| limit.map_or_else(|| "-".into(), text);
    let rows = prefixes.map(|it| {
        [
            binary_size(it.bytes),
            limit(it.bytes_limit, binary_size),
            grouped(it.keys),
            limit(it.keys_limit, grouped),
            grouped(it.refusals),
            it.state.to_owned(),
            it.name.text(),
        ]
    });
    columns([">BYTES", ">LIMIT", ">KEYS", ">LIMIT", ">REFUSED", "STATE", "PREFIX"], rows)
}
