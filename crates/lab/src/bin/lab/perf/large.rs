//! A store of the size that large Kubernetes clusters have: loading, using, copying and recovering it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result};
use lab::process::Process;
use lab::workspace;
use rustix::fs::{Advice, fadvise};
use rustix::process::Signal;
use serde_json::Value;

use super::server::{Server, Target};
use super::table::{Row, Table};
use super::{Pair, bulk};

pub(super) const KEYS: u64 = 1_500_000;
const WRITING_TIME: Duration = Duration::from_secs(3);

/// Measures `keys` values of 3,000 bytes, which are objects or random. Bulk work takes long, so
/// it is measured only for random values, which are its worst case.
pub(super) async fn measure(pair: &Pair, keys: u64, are_objects: bool) -> Result<Table> {
    let mut table = Table::new(&["figure", ""], pair);
    let store = format!("--keys={keys} --value-bytes=3000 --objects={are_objects}");
    table
        .add(async |side| {
            rows(Server::start(pair, side, 1, Target::All).await?, &store, !are_objects).await
        })
        .await?;
    Ok(table)
}

async fn rows(mut server: Server, store: &str, has_bulk_rows: bool) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut add = |name: &str, figure: f64| {
        workspace::warn(&format!("    {name}: {figure:.2}"));
        rows.push((name.to_owned(), vec![figure]));
    };
    let number = |report: &Value, name: &str| report[name].as_f64().context("the report of bench");
    let data = server.cluster.members[0].data.clone();

    let (store, seconds) = fill(&server, store).await?;
    add("load, 100 keys per transaction, s", seconds);
    add("memory that no file backs after the load, MiB", server.anonymous_mib()?);
    add("database on disk, MB", database_megabytes(&server)?);
    for (name, load) in
        [("random get", "get --total=100000"), ("compare-and-put", "txn --total=40000")]
    {
        let report = server.bench(Target::Leader, &format!("{load} --clients=64 {store}")).await?;
        add(&format!("{name}, 64 in flight, CPU in µs"), number(&report, "server_cpu_us")?);
    }
    if has_bulk_rows {
        for (name, figures) in bulk::rows(&mut server).await? {
            add(&name, figures[0]);
        }
    }

    let mut writer = server.bench_command(Target::Leader, &format!("txn {store}")).await?;
    let mut writer = Some(Process::spawn(writer.stdout(Stdio::null()).stderr(Stdio::null()))?);
    tokio::time::sleep(WRITING_TIME).await;
    for (end, signal) in
        [("`kill -9` during writes", Signal::KILL), ("a graceful stop", Signal::TERM)]
    {
        server.stop(signal).await?;
        drop(writer.take());
        evict(&data)?;
        add(&format!("start after {end}, s"), server.start_again().await?.as_secs_f64());
    }
    Ok(rows)
}

/// Writes the keys of `store`. Returns the arguments with which `bench` uses them, and the seconds.
pub(super) async fn fill(server: &Server, store: &str) -> Result<(String, f64)> {
    let report = server.bench(Target::Leader, &format!("fill {store}")).await?;
    let prefix = report["prefix"].as_str().context("no prefix")?;
    Ok((format!("{store} --reuse={prefix}"), report["seconds"].as_f64().context("no time")?))
}

pub(super) fn database_megabytes(server: &Server) -> Result<f64> {
    let file = fs::metadata(server.cluster.members[0].data.join("member/snap/db"))?;
    Ok(u32::try_from(file.blocks() * 512 / 1_000_000)?.into())
}

/// Removes all files below `path` from the page cache.
pub(super) fn evict(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }
    let file = File::open(path)?;
    file.sync_data()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}
