//! What must not grow with the store: the time of a compaction, and latency and memory under the Kubernetes load.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use lab::workspace;
use proto::etcdserverpb::CompactionRequest;
use rustix::process::Signal;
use serde_json::Value;

use super::Pair;
use super::large::{database_megabytes, evict, fill};
use super::server::{Server, Target};
use super::table::{Row, Table};

/// 100 GB of values.
pub(super) const SUSTAINED_KEYS: u64 = 22_300_000;
const SUSTAINED_LOAD: &str =
    "kubernetes --compact --compaction-interval=1m --duration=20m --rate=2000";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const COMPACTIONS: usize = 5;
/// A member saves its key index within this time after its last write.
const SETTLES: Duration = Duration::from_secs(4);
const COMPACTION_TIMEOUT: Duration = Duration::from_hours(1);

/// Measures the compaction of 10,000 updates of random keys.
pub(super) async fn compaction(pair: &Pair) -> Result<Table> {
    let mut table =
        Table::new(&["keys of 256 B", "10,000 revisions, s", "the first compaction, s"], pair);
    for (name, keys) in [("a million", 1_000_000), ("10 million", 10_000_000)] {
        let row = async |side| {
            let server = Server::start(pair, side, 1, Target::All).await?;
            let (store, _) = fill(&server, &format!("--keys={keys} --value-bytes=256")).await?;
            let (first, mut seconds) = (compact(&server).await?, Vec::new());
            for round in 0..COMPACTIONS {
                // Another number of clients updates other keys.
                let load = format!("txn --total=10000 --clients={} {store}", 60 + round);
                server.bench(Target::All, &load).await?;
                seconds.push(compact(&server).await?);
            }
            seconds.sort_by(f64::total_cmp);
            Ok(vec![(name.to_owned(), vec![seconds[COMPACTIONS / 2], first])])
        };
        table.add(row).await?;
    }
    Ok(table)
}

/// Measures 20 minutes of the Kubernetes load on `keys` objects.
pub(super) async fn sustained(pair: &Pair, keys: u64) -> Result<Table> {
    let mut table = Table::new(&["figure", ""], pair);
    table
        .add(async |side| sustain(Server::start(pair, side, 1, Target::All).await?, keys).await)
        .await?;
    Ok(table)
}

async fn sustain(mut server: Server, keys: u64) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut add = |name: &str, figure: f64| {
        workspace::warn(&format!("    {name}: {figure:.2}"));
        rows.push((name.to_owned(), vec![figure]));
    };
    let (store, seconds) =
        fill(&server, &format!("--keys={keys} --value-bytes=4500 --objects")).await?;
    add("load, 100 keys per transaction, s", seconds);
    add("the first compaction, s", compact(&server).await?);
    add("database on disk before, MB", database_megabytes(&server)?);

    let mut bench = server.bench_command(Target::All, &format!("{SUSTAINED_LOAD} {store}")).await?;
    let bench = tokio::task::spawn_blocking(move || workspace::output(&mut bench));
    let mut memory = Vec::new();
    while !bench.is_finished() {
        let sample = server.anonymous_mib();
        // The end of its log says why a member has exited.
        server.cluster.check_processes()?;
        memory.push(sample?);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    let report: Value = serde_json::from_str(&bench.await??)?;
    add("database on disk afterwards, MB", database_megabytes(&server)?);
    for (half, samples) in ["first", "second"].iter().zip(memory.chunks(memory.len().div_ceil(2))) {
        let peak = samples.iter().copied().fold(0.0, f64::max);
        add(&format!("peak of memory that no file backs, {half} half, MiB"), peak);
    }
    add("requests per second", report["per_second"].as_f64().context("no rate")?);
    let operations = report["operations"].as_array().context("no operations")?;
    for name in ["txn", "get", "event"] {
        let operation = operations.iter().find(|it| it["name"] == name).context(name)?;
        for figure in ["p50", "p99", "max"] {
            add(
                &format!("{name}, {figure}, ms"),
                operation[format!("{figure}_ms")].as_f64().context(figure)?,
            );
        }
    }
    server.stop(Signal::KILL).await?;
    evict(&server.cluster.members[0].data)?;
    add("start after `kill -9`, s", server.start_again().await?.as_secs_f64());
    Ok(rows)
}

/// Compacts all history of an idle member, and returns the seconds until its records are removed.
async fn compact(server: &Server) -> Result<f64> {
    tokio::time::sleep(SETTLES).await;
    let api = server.api(0)?.within(COMPACTION_TIMEOUT);
    let revision = api.status().await?.header.unwrap_or_default().revision;
    let started = Instant::now();
    api.call(api.kv().compact(CompactionRequest { revision, physical: true })).await?;
    Ok(started.elapsed().as_secs_f64())
}
