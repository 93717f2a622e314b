//! Work that moves all data of a store: a snapshot, a restore, and a new member.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::random::Random;
use lab::{process, workspace};
use proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};

use super::server::Server;
use super::table::Row;

const ROUNDS: usize = 3;
const SERVING_TIMEOUT: Duration = Duration::from_hours(1);
const POLL: Duration = Duration::from_millis(100);
/// The probe of the disk writes so many pieces of a megabyte.
const PROBE_MEGABYTES: u32 = 1000;

const NAMES: [&str; 6] = [
    "the disk alone: MB per second, higher is better",
    "`etcdctl snapshot save`, s",
    "`snapshot restore`, s",
    "the same until the restored member serves, s",
    "a new member has all data, s",
    "its peak of memory that no file backs, MiB",
];

/// Returns the median of each figure.
pub(super) async fn rows(server: &mut Server) -> Result<Vec<Row>> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let figures = round(server).await?;
        workspace::warn(&format!("    {figures:.1?}"));
        rounds.push(figures);
    }
    let mut rows = Vec::new();
    for (column, name) in NAMES.into_iter().enumerate() {
        rounds.sort_by(|left, right| left[column].total_cmp(&right[column]));
        rows.push((name.to_owned(), vec![rounds[ROUNDS / 2][column]]));
    }
    Ok(rows)
}

async fn round(server: &mut Server) -> Result<[f64; NAMES.len()]> {
    let file = server.cluster.members[0].data.with_extension("snapshot");
    let revision = server.api(0)?.status().await?.header.unwrap_or_default().revision;
    let disk_rate = probe_disk(&file)?;
    let saved = save(server, &file)?;
    let (restored, served) = restore(server, &file, revision).await?;
    let joined = join(server, revision).await?;
    Ok([disk_rate, saved, restored, served, joined.seconds, joined.peak_mib])
}

/// Writes random bytes to a new file, and syncs the file. Returns megabytes per second.
fn probe_disk(path: &Path) -> Result<f64> {
    let piece = Random::new(1).bytes(1_000_000);
    let (mut file, started) = (File::create(path)?, Instant::now());
    for _ in 0..PROBE_MEGABYTES {
        file.write_all(&piece)?;
    }
    file.sync_data()?;
    let rate = f64::from(PROBE_MEGABYTES) / started.elapsed().as_secs_f64();
    drop(file);
    fs::remove_file(path)?;
    // Freeing the space keeps some disks busy, which must not count for the next figure.
    rustix::fs::sync();
    Ok(rate)
}

fn save(server: &Server, file: &Path) -> Result<f64> {
    let mut save = Command::new(super::etcd("etcdctl", "reference")?);
    save.arg(format!("--endpoints=127.0.0.1:{}", server.port(0)));
    let started = Instant::now();
    workspace::output(save.args(["snapshot", "save"]).arg(file))?;
    Ok(started.elapsed().as_secs_f64())
}

/// Restores `file` as a cluster of its own, and removes both. Returns the seconds until the command
/// has ended, and until the member has `revision`.
async fn restore(server: &mut Server, file: &Path, revision: i64) -> Result<(f64, f64)> {
    let software = server.cluster.members[0].software.clone();
    let number = server.cluster.add(&software)?;
    let (member, url) = (&server.cluster.members[number], server.cluster.peer_url(number));
    let mut restore = if software.is_ours {
        let mut ours = Command::new(software.binary());
        ours.arg("utl");
        ours
    } else {
        Command::new(super::etcd("etcdutl", "reference")?)
    };
    restore.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&member.data).args([
        format!("--name={}", member.name),
        format!("--initial-cluster={}={url}", member.name),
        format!("--initial-advertise-peer-urls={url}"),
    ]);
    let started = Instant::now();
    workspace::output(&mut restore)?;
    let restored = started.elapsed().as_secs_f64();
    let start = start(server, &[number], "new", revision).await?;
    fs::remove_file(file)?;
    remove_last(server).await?;
    Ok((restored, restored + start.seconds))
}

/// Adds a learner, and removes it when it has `revision`.
async fn join(server: &mut Server, revision: i64) -> Result<Start> {
    let (leader, cluster) = (server.api(0)?, &mut server.cluster);
    let learner = cluster.add(&cluster.members[0].software.clone())?;
    let add = MemberAddRequest { peer_urls: vec![cluster.peer_url(learner)], is_learner: true };
    let id = leader.call(leader.cluster().member_add(add)).await?.member.context("no member")?.id;
    // After a short transfer, etcd's new member refuses its own announcement until it applies
    // another entry.
    let write = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if let Err(status) = leader.put("bulk", "").await {
                return status;
            }
        }
    };
    let members = [0, learner];
    let start = tokio::select! {
        start = start(server, &members, "existing", revision) => start?,
        status = write => return Err(status.into()),
    };
    remove_last(server).await?;
    leader.call(leader.cluster().member_remove(MemberRemoveRequest { id })).await?;
    Ok(start)
}

/// What a member takes until it has all data.
struct Start {
    seconds: f64,
    peak_mib: f64,
}

/// Starts the last member in a cluster of `members`, and waits until it has `revision`.
async fn start(
    server: &mut Server,
    members: &[usize],
    state: &str,
    revision: i64,
) -> Result<Start> {
    let cluster = &mut server.cluster;
    let (number, started, mut peak_mib) = (cluster.members.len() - 1, Instant::now(), 0.0_f64);
    cluster.run(number, members, state)?;
    let api = cluster.members[number].api.within(POLL);
    let pid = cluster.pids().last().context("no process")?;
    while !api.status().await.is_ok_and(|it| it.header.unwrap_or_default().revision >= revision) {
        cluster.check_processes()?;
        ensure!(started.elapsed() < SERVING_TIMEOUT, "the member does not get all data");
        peak_mib = peak_mib.max(process::status_mib(pid, "RssAnon:")?);
        tokio::time::sleep(POLL).await;
    }
    Ok(Start { seconds: started.elapsed().as_secs_f64(), peak_mib })
}

async fn remove_last(server: &mut Server) -> Result<()> {
    let number = server.cluster.members.len() - 1;
    server.cluster.kill(number).await?;
    fs::remove_dir_all(server.cluster.members.remove(number).data)?;
    rustix::fs::sync();
    Ok(())
}
