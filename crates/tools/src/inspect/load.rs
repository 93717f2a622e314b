//! Who causes the load: the calls and watches of all members, added up.
//!
//! Rates are added, not counts, because a member that has just started covers a shorter period.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use proto::quoratepb::{LoadRequest, LoadResponse, LoadRow, NotedCall, WatchersRow};
use serde::{Deserialize, Serialize};

use super::Problem;
use super::calls::{self, Call};
use super::cluster::Cluster;
use super::name::{Name, escaped};

const WINDOW_SECONDS: f64 = 10.0;
const ROWS_MAX: usize = 200;

#[derive(Debug, Deserialize)]
pub struct Query {
    pub seconds: u32,
    pub client: Option<Name>,
    pub user: Option<Name>,
    pub method: Option<Name>,
    pub prefix: Option<Name>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Load {
    pub seconds: u64,
    pub total: Row,
    pub clients: Vec<Row>,
    pub users: Vec<Row>,
    pub methods: Vec<Row>,
    pub prefixes: Vec<Row>,
    /// Requests per second in each 10 s, the oldest first.
    pub rates: Vec<f64>,
    pub watchers: Vec<Watchers>,
    pub slow: Vec<Call>,
    /// What the sums lack.
    pub notes: Vec<String>,
}

#[derive(Debug, Default, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    /// None for the total, and for all that have no row of their own.
    pub name: Option<Name>,
    pub(crate) requests: u64,
    pub errors: u64,
    pub requests_per_second: f64,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    pub mean_ms: f64,
    pub is_estimate: bool,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Watchers {
    /// None for all that have no row of their own.
    pub client: Option<String>,
    pub streams: u64,
    #[serde(rename = "watchers")]
    pub count: u64,
    pub stalled: u64,
    pub queued_bytes: u64,
}

impl Cluster {
    pub async fn load(&self, query: Query) -> Result<Load, Problem> {
        let [client, user, method, prefix] = [query.client, query.user, query.method, query.prefix]
            .map(|name| name.map(|name| name.0));
        let request = LoadRequest { seconds: query.seconds, client, user, method, prefix };
        let ask = async |client: client::Client| {
            tokio::try_join!(
                client.inspect_load(request.clone()),
                client.inspect_watchers(),
                client.inspect_requests()
            )
        };
        let (answers, missing) = self.ask_all(ask).await?;
        if answers.is_empty() {
            return Err(Problem(format!(
                "no member reports its load by client. {}",
                missing.join("; ")
            )));
        }
        let mut notes: Vec<String> = missing.iter().map(|why| format!("Without {why}.")).collect();
        let (mut loads, mut watchers, mut slow) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (member, (load, census, mut noted)) in answers {
            if load.period_ms / 1000 < query.seconds.into() {
                notes.push(format!("{member} has run for only {} s.", load.period_ms / 1000));
            }
            add_watchers(&mut watchers, census.total.unwrap_or_default(), &census.clients);
            noted.slow.retain(|call| matches(&request, call));
            slow.push((member, noted.slow));
            loads.push(load);
        }
        if loads.iter().any(|load| load.is_approximate) {
            notes.push("The filter is approximate: members keep the 200 largest combinations, and of each key only its first three folders.".to_owned());
        }
        let is_shown =
            |row: &Watchers| row.streams > 0 && has_matching_client(&request, &loads, row);
        let mut watchers: Vec<Watchers> = watchers.into_values().filter(is_shown).collect();
        watchers.sort_by_key(|row| Reverse((row.stalled, row.count)));
        let windows = loads.iter().map(|load| load.window_requests.len()).max().unwrap_or_default();
        let rate = |window: usize| {
            loads
                .iter()
                .filter_map(|load| load.window_requests.get(window))
                .map(|count| *count as f64 / WINDOW_SECONDS)
                .sum()
        };
        Ok(Load {
            seconds: loads.iter().map(|load| load.period_ms / 1000).max().unwrap_or_default(),
            total: Row {
                name: None,
                ..rows(&loads, |load| load.total.as_slice()).pop().unwrap_or_default()
            },
            clients: rows(&loads, |load| &load.clients),
            users: rows(&loads, |load| &load.users),
            methods: rows(&loads, |load| &load.methods),
            prefixes: rows(&loads, |load| &load.prefixes),
            rates: (0..windows).rev().map(rate).collect(),
            watchers,
            slow: calls::newest(slow, ROWS_MAX),
            notes,
        })
    }
}

/// Returns whether a slow call passes the filters.
fn matches(filters: &LoadRequest, call: &NotedCall) -> bool {
    // Calls are counted without the client's port.
    let address = call.client.parse::<SocketAddr>().map(|address| address.ip().to_canonical());
    let client = address.map_or_else(|_no_port| call.client.clone(), |address| address.to_string());
    let method = call.method.as_bytes();
    filters.client.as_ref().is_none_or(|wanted| *wanted == client)
        && filters.user.as_ref().is_none_or(|wanted| *wanted == call.user)
        && filters.method.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(method))
        && filters.prefix.as_ref().is_none_or(|wanted| call.first_key.starts_with(wanted))
}

/// Members count watchers by client only, so the other filters select the clients whose calls pass them.
fn has_matching_client(filters: &LoadRequest, loads: &[LoadResponse], row: &Watchers) -> bool {
    let is_client = |name: &[u8]| row.client.as_deref() == Some(&*escaped(name));
    if filters.user.is_none() && filters.method.is_none() && filters.prefix.is_none() {
        return filters.client.as_deref().is_none_or(is_client);
    }
    loads.iter().flat_map(|load| &load.clients).any(|client| is_client(&client.name))
}

/// Adds one kind of rows up, the busiest first and the rest last.
fn rows(loads: &[LoadResponse], kind: fn(&LoadResponse) -> &[LoadRow]) -> Vec<Row> {
    let counts = |row: &LoadRow| {
        [row.requests, row.errors, row.request_bytes, row.response_bytes, row.time_us]
    };
    let mut sums: BTreeMap<Option<Name>, Row> = BTreeMap::new();
    for load in loads {
        let (total, seconds) =
            (load.total.clone().unwrap_or_default(), load.period_ms.max(1) as f64 / 1000.0);
        let mut rest = counts(&total);
        for row in kind(load) {
            sums.entry(Some(Name(row.name.clone()))).or_default().add(
                counts(row),
                row.is_estimate,
                seconds,
            );
            rest = std::array::from_fn(|column| rest[column].saturating_sub(counts(row)[column]));
        }
        sums.entry(None).or_default().add(rest, total.is_estimate, seconds);
    }
    let mut rows: Vec<Row> = sums
        .into_iter()
        .filter(|(_, row)| row.requests > 0)
        .map(|(name, row)| Row { name, ..row })
        .collect();
    rows.sort_by(|one, other| {
        one.name
            .is_none()
            .cmp(&other.name.is_none())
            .then(other.requests_per_second.total_cmp(&one.requests_per_second))
    });
    rows
}

impl Row {
    fn add(
        &mut self,
        [requests, errors, received, sent, time_us]: [u64; 5],
        is_estimate: bool,
        seconds: f64,
    ) {
        let time_ms = self.mean_ms * self.requests as f64 + time_us as f64 / 1000.0;
        self.requests += requests;
        self.errors += errors;
        self.requests_per_second += requests as f64 / seconds;
        self.received_bytes_per_second += received as f64 / seconds;
        self.sent_bytes_per_second += sent as f64 / seconds;
        self.mean_ms = time_ms / self.requests.max(1) as f64;
        self.is_estimate |= is_estimate;
    }
}

fn add_watchers(
    sums: &mut BTreeMap<Option<String>, Watchers>,
    mut rest: WatchersRow,
    rows: &[WatchersRow],
) {
    let mut add = |client: Option<String>, row: &WatchersRow| {
        let sum = sums
            .entry(client.clone())
            .or_insert_with(|| Watchers { client, ..Watchers::default() });
        sum.streams += row.streams;
        sum.count += row.watchers;
        sum.stalled += row.stalled;
        sum.queued_bytes += row.queued_bytes;
    };
    for row in rows {
        add(Some(escaped(row.client.as_bytes())), row);
        rest.streams = rest.streams.saturating_sub(row.streams);
        rest.watchers = rest.watchers.saturating_sub(row.watchers);
        rest.stalled = rest.stalled.saturating_sub(row.stalled);
        rest.queued_bytes = rest.queued_bytes.saturating_sub(row.queued_bytes);
    }
    add(None, &rest);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_filter_applies_to_slow_calls_and_to_watchers() {
        let call = NotedCall {
            client: "[::1]:4711".to_owned(),
            user: "u".into(),
            method: "Txn".to_owned(),
            first_key: "/registry/leases/a".into(),
            ..NotedCall::default()
        };
        let filters = |field: usize, name: &'static str| {
            let [client, user, method, prefix] =
                [0, 1, 2, 3].map(|number| (number == field).then(|| name.into()));
            LoadRequest { seconds: 60, client, user, method, prefix }
        };
        let row = Watchers { client: Some("::1".to_owned()), ..Watchers::default() };
        let clients = vec![LoadRow { name: "::1".into(), ..LoadRow::default() }];
        let loads = [LoadResponse { clients, ..LoadResponse::default() }];
        let names =
            [("::1", "::2"), ("u", "v"), ("txn", "Range"), ("/registry/", "/registry/pods/")];
        for (field, (own, other)) in names.into_iter().enumerate() {
            assert!(
                matches(&filters(field, own), &call) && !matches(&filters(field, other), &call)
            );
            assert!(has_matching_client(&filters(field, own), &loads, &row), "{own}");
            assert!(!has_matching_client(&filters(field, other), &[], &row), "{other}");
        }
    }
}
