//! What clients that wait over the v2 API cost.
//!
//! Each client waits for the next change of one key, and waits again as soon as it has one. The keys are changed in turn, and
//! each value is the number of the change: a client notices when one is lost or comes twice.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::task::JoinSet;

use super::Pair;
use super::server::Server;
use super::table::{Table, percentile_ms};
use crate::diff::gateway::Gateway;

const FORM: &str = "application/x-www-form-urlencoded";
/// Each has one client: with several, etcd 2.0 loses events.
const KEYS: usize = 10_000;
const CHANGES_PER_SECOND: u32 = 1000;
const DURATION: Duration = Duration::from_secs(20);
const WRITERS: usize = 50;
/// The last events arrive within this time.
const LAST_EVENTS: Duration = Duration::from_secs(10);
/// Between the begin of the waits and the first change.
const PAUSE: Duration = Duration::from_secs(3);

/// The changes of one key.
#[derive(Debug, Default)]
struct Key {
    written: usize,
    received: usize,
    since: Option<Instant>,
}

/// What happened to all keys.
#[derive(Debug, Default)]
struct Changes {
    keys: Vec<Key>,
    latencies: Vec<Duration>,
}

type Shared = Rc<RefCell<Changes>>;

pub(super) async fn measure(pair: &Pair) -> Result<Table> {
    let mut table = Table::new(&["load", "CPU per change, µs", "memory, MiB", "p99, ms"], pair);
    let row = async |side| {
        let server = Server::start_v2(pair, side).await?;
        let (cpu_seconds, mut latencies) = run_clients(&server).await?;
        let cpu = cpu_seconds * 1e6 / f64::from(u32::try_from(latencies.len())?);
        let figures = vec![cpu, server.resident_mib()?, percentile_ms(&mut latencies, 990)];
        Ok(vec![("10,000 long polls, 1,000 changes per second".to_owned(), figures)])
    };
    table.add(row).await?;
    Ok(table)
}

/// Returns the server's CPU time, and the time from each change to its event.
async fn run_clients(server: &Server) -> Result<(f64, Vec<Duration>)> {
    let port = server.port(0);
    let changes = Shared::default();
    changes.borrow_mut().keys.resize_with(KEYS, Key::default);
    // The index of this change is older than all that the clients wait for.
    let first = set(&mut Gateway::open(port).await?, "first", 0).await?;
    let mut waits = JoinSet::new();
    for key in 0..KEYS {
        let gateway = Gateway::open(port).await?;
        waits.spawn_local(wait(gateway, key, first + 1, Rc::clone(&changes)));
    }
    tokio::time::sleep(PAUSE).await;
    let before = server.cpu_seconds()?;
    let mut writes = JoinSet::new();
    for writer in 0..WRITERS {
        let gateway = Gateway::open(port).await?;
        writes.spawn_local(write(gateway, writer, Rc::clone(&changes)));
    }
    while let Some(ended) = writes.join_next().await {
        ended??;
    }
    let deadline = Instant::now() + LAST_EVENTS;
    while changes.borrow().keys.iter().any(|key| key.received < key.written) {
        if let Some(ended) = waits.try_join_next() {
            ended??;
        }
        ensure!(Instant::now() < deadline, "events are lost");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let cpu_seconds = server.cpu_seconds()? - before;
    // An event that comes twice ends its client.
    tokio::time::sleep(PAUSE).await;
    if let Some(ended) = waits.try_join_next() {
        ended??;
    }
    let latencies = std::mem::take(&mut changes.borrow_mut().latencies);
    ensure!(!latencies.is_empty(), "no change was made");
    Ok((cpu_seconds, latencies))
}

/// Changes every `WRITERS`th key in turn.
async fn write(mut gateway: Gateway, first: usize, changes: Shared) -> Result<()> {
    let pause = Duration::from_secs(1) * u32::try_from(WRITERS)? / CHANGES_PER_SECOND;
    let mut turns = tokio::time::interval(pause);
    let end = Instant::now() + DURATION;
    for key in (first..KEYS).step_by(WRITERS).cycle() {
        turns.tick().await;
        if Instant::now() > end {
            break;
        }
        let number = {
            let key = &mut changes.borrow_mut().keys[key];
            key.since = Some(Instant::now());
            key.written += 1;
            key.written
        };
        set(&mut gateway, &key.to_string(), number).await?;
    }
    Ok(())
}

/// Writes a number; returns the index of the change.
async fn set(gateway: &mut Gateway, key: &str, number: usize) -> Result<u64> {
    let route = format!("/v2/keys/waits/{key}");
    let answer = gateway.send(Method::PUT, &route, FORM, &format!("value={number}")).await?;
    let event = answer.values.first().context("no answer")?;
    event["node"]["modifiedIndex"].as_u64().with_context(|| format!("a change failed: {event}"))
}

/// Waits for one change after the other.
async fn wait(mut gateway: Gateway, key: usize, mut index: u64, changes: Shared) -> Result<()> {
    let mut expected = 0_usize;
    loop {
        expected += 1;
        let route = format!("/v2/keys/waits/{key}?wait=true&waitIndex={index}");
        let response = gateway.begin(Method::GET, &route, "", "").await?;
        let body = response.into_body().collect().await?.to_bytes();
        let event: Value = serde_json::from_slice(&body).with_context(|| format!("{body:?}"))?;
        let node = &event["node"];
        index =
            node["modifiedIndex"].as_u64().with_context(|| format!("a wait failed: {event}"))? + 1;
        let changes = &mut *changes.borrow_mut();
        let state = &mut changes.keys[key];
        state.received += 1;
        let value = node["value"].as_str().unwrap_or_default();
        ensure!(
            value == expected.to_string(),
            "key {key}: change {expected} is missing, {value} has come"
        );
        changes.latencies.extend(state.since.map(|since| since.elapsed()));
    }
}
