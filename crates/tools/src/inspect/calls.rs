//! Slow and destructive calls, which the member that served them remembers.

use std::cmp::Reverse;

use client::prefix_end;
use proto::quoratepb::NotedCall;
use serde::Serialize;

use super::Problem;
use super::cluster::Cluster;
use super::name::{Name, Revision, escaped};
use crate::offer;

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Call {
    pub member: String,
    pub time_ms: i64,
    pub took_ms: f64,
    pub client: String,
    pub user: String,
    pub method: String,
    pub text: String,
    /// These three are set for a deletion.
    pub deleted: Option<u64>,
    pub revision: Option<Revision>,
    pub undo: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Destructive {
    pub calls: Vec<Call>,
    /// The number of members that have answered.
    answered: usize,
    pub notes: Vec<String>,
}

impl Cluster {
    pub async fn destructive(&self) -> Result<Destructive, Problem> {
        let (answers, missing) =
            self.ask_all(async |client| Ok(client.inspect_requests().await?.destructive)).await?;
        Ok(Destructive {
            answered: answers.len(),
            calls: newest(answers, usize::MAX),
            notes: missing.iter().map(|why| format!("Without calls to {why}.")).collect(),
        })
    }
}

/// Merges the calls of members, the newest first.
pub(super) fn newest(by_member: Vec<(String, Vec<NotedCall>)>, count: usize) -> Vec<Call> {
    let calls = by_member.into_iter().flat_map(|(member, calls)| {
        calls.into_iter().map(move |call| Call::new(member.clone(), &call))
    });
    let mut calls: Vec<Call> = calls.collect();
    calls.sort_by_key(|call| Reverse(call.time_ms));
    calls.truncate(count);
    calls
}

impl Call {
    fn new(member: String, call: &NotedCall) -> Self {
        let [client, method, text] =
            [&call.client, &call.method, &call.text].map(|text| escaped(text.as_bytes()));
        let is_prefix = !call.key.is_empty() && call.range_end == prefix_end(&call.key);
        Self {
            member,
            time_ms: call.time_ms,
            took_ms: call.took_us as f64 / 1000.0,
            client,
            user: escaped(&call.user),
            method,
            text: if is_prefix { format!("prefix {}", escaped(&call.key)) } else { text },
            deleted: Some(call.deleted).filter(|deleted| *deleted > 0),
            revision: (call.deleted > 0).then_some(Revision(call.revision)),
            undo: undo(&call.key, &call.range_end, call.revision),
        }
    }
}

/// Returns the command that shows how to bring back a range that `revision` has deleted.
pub fn undo(key: &[u8], range_end: &[u8], revision: i64) -> Option<String> {
    let word = |bytes: &[u8]| Name::of(bytes).argument();
    let (option, keys) = match (key, range_end) {
        ([], _) => return None,
        ([0], [0]) => (" --prefix", vec![word(b"")?]),
        (_, []) => ("", vec![word(key)?]),
        (_, [0]) => (" --from-key", vec![word(key)?]),
        _ if *range_end == prefix_end(key) => (" --prefix", vec![word(key)?]),
        _ => ("", vec![word(key)?, word(range_end)?]),
    };
    Some(offer::ctl(&format!("revert --to-revision {}{option}", revision - 1), &keys))
}
