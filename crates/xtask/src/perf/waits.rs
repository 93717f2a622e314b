//! `perf-waits`: what clients that wait over the v2 API cost.
//!
//! Each client waits for the next change of one key, and waits again as soon as it has one. The keys are changed in turn, and
//! each value is the number of the change: a client notices when one is lost or comes twice.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio::task::{JoinSet, LocalSet};

use super::server::Server;
use crate::diff::gateway::Gateway;
use crate::harness::options::Options;
use crate::workspace;

const USAGE: &str = "usage: cargo xtask perf-waits --subject PATH [--reference PATH] [--clients N] [--keys N] [--rate N] [--duration TIME]";
const FORM: &str = "application/x-www-form-urlencoded";
const WRITERS: usize = 50;
/// The last events arrive within this time.
const LAST_EVENTS: Duration = Duration::from_secs(10);
/// Between the begin of the waits and the first change.
const PAUSE: Duration = Duration::from_secs(3);

/// What one run is.
#[derive(Debug, Clone, Copy)]
struct Load {
    keys: usize,
    clients_per_key: usize,
    /// Changes per second.
    rate: usize,
    duration: Duration,
}

/// The changes of one key.
#[derive(Debug, Default)]
struct Key {
    written: usize,
    /// By all clients of the key together.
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

/// Measures each server and prints a table.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let known = ["--subject", "--reference", "--clients", "--keys", "--rate", "--duration"];
    let options = Options::parse(USAGE, &known, arguments)?;
    let clients = options.number("--clients", 10_000)?;
    let keys = options.number("--keys", clients)?;
    ensure!(keys > 0 && clients.is_multiple_of(keys), "--clients must be a multiple of --keys");
    let load = Load {
        keys: usize::try_from(keys)?,
        clients_per_key: usize::try_from(clients / keys)?,
        rate: usize::try_from(options.number("--rate", 1_000)?)?,
        duration: options.duration("--duration", Duration::from_secs(30))?,
    };
    ensure!(load.keys >= WRITERS && load.clients_per_key > 0 && load.rate > 0, "{USAGE}");
    let reference = options.text("--reference").map(PathBuf::from);
    for line in [
        "| server | events | CPU s | memory, MiB | p50, ms | p99, ms |",
        "|---|---|---|---|---|---|",
    ] {
        workspace::say(line);
    }
    for binary in reference.into_iter().chain([options.path("--subject")?]) {
        workspace::say(&measure(&binary, load)?);
    }
    Ok(())
}

fn measure(binary: &Path, load: Load) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let server = Server::start_v2(binary, directory.path())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = LocalSet::new().block_on(&runtime, run_clients(&server, load));
    let (cpu_seconds, mut latencies) = run.with_context(|| binary.display().to_string())?;
    latencies.sort_unstable();
    let at = |permille: usize| latencies[latencies.len() * permille / 1000].as_secs_f64() * 1e3;
    let (events, p50, p99) = (latencies.len(), at(500), at(990));
    let memory = server.resident_mib()?;
    Ok(format!(
        "| {} | {events} | {cpu_seconds:.2} | {memory:.0} | {p50:.1} | {p99:.1} |",
        binary.display()
    ))
}

/// Returns the server's CPU time, and the time from each change to its event.
async fn run_clients(server: &Server, load: Load) -> Result<(f64, Vec<Duration>)> {
    let port = server.port()?;
    let changes = Shared::default();
    changes.borrow_mut().keys.resize_with(load.keys, Key::default);
    // The index of this change is older than all that the clients wait for.
    let first = set(&mut Gateway::open(port).await?, "first", 0).await?;
    let mut waits = JoinSet::new();
    for key in (0..load.clients_per_key).flat_map(|_| 0..load.keys) {
        let gateway = Gateway::open(port).await?;
        waits.spawn_local(wait(gateway, key, first + 1, Rc::clone(&changes)));
    }
    tokio::time::sleep(PAUSE).await;
    let before = server.cpu_seconds()?;
    let mut writes = JoinSet::new();
    for writer in 0..WRITERS {
        let gateway = Gateway::open(port).await?;
        writes.spawn_local(write(gateway, writer, load, Rc::clone(&changes)));
    }
    while let Some(ended) = writes.join_next().await {
        ended??;
    }
    let deadline = Instant::now() + LAST_EVENTS;
    while changes.borrow().keys.iter().any(|key| key.received < key.written * load.clients_per_key)
    {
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
async fn write(mut gateway: Gateway, first: usize, load: Load, changes: Shared) -> Result<()> {
    let pause = Duration::from_secs(1) * u32::try_from(WRITERS)? / u32::try_from(load.rate)?;
    let mut turns = tokio::time::interval(pause);
    let end = Instant::now() + load.duration;
    for key in (first..load.keys).step_by(WRITERS).cycle() {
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
