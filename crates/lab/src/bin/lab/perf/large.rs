//! A store of the size that large Kubernetes clusters have: loading, using, copying and recovering it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::process::{self, Process};
use lab::workspace;
use proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use rustix::fs::{Advice, fadvise};
use rustix::process::Signal;
use serde_json::Value;

use super::Pair;
use super::server::{Server, Target};
use super::table::{Row, Table};

pub(super) const KEYS: u64 = 1_500_000;
const WRITING_TIME: Duration = Duration::from_secs(3);
const JOIN_TIMEOUT: Duration = Duration::from_hours(1);
const POLL: Duration = Duration::from_millis(100);

/// Measures `keys` values of 3,000 bytes, which are objects or random.
pub(super) async fn measure(pair: &Pair, keys: u64, are_objects: bool) -> Result<Table> {
    let mut table = Table::new(&["figure", ""], pair);
    let store = format!("--keys={keys} --value-bytes=3000 --objects={are_objects}");
    table
        .add(async |side| rows(Server::start(pair, side, 1, Target::All).await?, &store).await)
        .await?;
    Ok(table)
}

async fn rows(mut server: Server, store: &str) -> Result<Vec<Row>> {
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
    let saved = save_snapshot(
        &server,
        &super::etcd("etcdctl", "reference")?,
        &data.with_extension("snapshot"),
    )?;
    add("`etcdctl snapshot save`, s", saved.as_secs_f64());
    let (joined, mebibytes) = join(&mut server).await?;
    add("a new member has all data, s", joined.as_secs_f64());
    add("its peak of memory that no file backs, MiB", mebibytes);

    let mut writer = server.bench_command(Target::Leader, &format!("txn {store}")).await?;
    let mut writer = Some(Process(writer.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?));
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

fn save_snapshot(server: &Server, client: &Path, file: &Path) -> Result<Duration> {
    let (endpoints, started) =
        (format!("--endpoints=127.0.0.1:{}", server.port(0)), Instant::now());
    workspace::output(Command::new(client).args([&endpoints, "snapshot", "save"]).arg(file))?;
    let took = started.elapsed();
    fs::remove_file(file)?;
    // Freeing the space keeps some disks busy, which must not count for the next figure.
    rustix::fs::sync();
    Ok(took)
}

/// Adds a learner and removes it. Returns the time from its start until it has the leader's revision, and its memory.
async fn join(server: &mut Server) -> Result<(Duration, f64)> {
    let (leader, cluster) = (server.api(0)?, &mut server.cluster);
    let revision = leader.status().await?.header.unwrap_or_default().revision;
    let learner = cluster.add(&cluster.members[0].software.clone())?;
    let add = MemberAddRequest { peer_urls: vec![cluster.peer_url(learner)], is_learner: true };
    let id = leader.call(leader.cluster().member_add(add)).await?.member.context("no member")?.id;
    let (started, mut mebibytes) = (Instant::now(), 0.0_f64);
    cluster.run(learner, &[0, learner], "existing")?;
    let (api, pid) =
        (cluster.members[learner].api.within(POLL), cluster.pids().last().context("no process")?);
    while !api.status().await.is_ok_and(|it| it.header.unwrap_or_default().revision == revision) {
        cluster.check_processes()?;
        ensure!(started.elapsed() < JOIN_TIMEOUT, "the new member does not catch up");
        mebibytes = mebibytes.max(process::status_mib(pid, "RssAnon:")?);
        tokio::time::sleep(POLL).await;
    }
    let took = started.elapsed();
    cluster.kill(learner).await?;
    leader.call(leader.cluster().member_remove(MemberRemoveRequest { id })).await?;
    fs::remove_dir_all(cluster.members.remove(learner).data)?;
    rustix::fs::sync();
    Ok((took, mebibytes))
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
