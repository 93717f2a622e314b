//! `cargo xtask abuse`: what ordinary clients notice while another client misbehaves.
//!
//! Each attack has two fresh servers. Nine ordinary clients use the first one and measure each request: for a while in which the
//! attacker is busy with the second, otherwise idle server, and again while it attacks theirs. The attacker takes about the same
//! processor time in both runs, so the difference is what the server lets it do to others. It is a process of its own with the least
//! priority, as if it ran on another machine. All traffic stays on the loopback interface, and every attack ends after its time.

mod attacks;
mod clients;
mod hostile;
mod v2;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use lab::cluster::{Cluster, Directory, Software};
use lab::network::Network;
use lab::workspace;
use tokio::task::LocalSet;

use self::attacks::{ATTACKS, Attack};
use self::clients::{Clients, Stats};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, value_name = "BINARY")]
    ours: PathBuf,
    #[arg(long, value_name = "BINARY")]
    etcd: Option<PathBuf>,
    /// How long each attack goes on, twice.
    #[arg(long, default_value = "5s", value_parser = workspace::duration)]
    duration: Duration,
    /// Only attacks with this text in their name.
    #[arg(long, default_value = "")]
    only: String,
}

/// The p99 of ordinary requests during an attack, over that while another server is attacked.
const RATIO_MAX: f64 = 5.0;
/// Entries after which a member writes a snapshot: it needs new files while it is attacked.
const ENTRIES_KEPT: u64 = 400;
/// What passes before a measurement: with the least priority, some attacks take that long to have an effect.
const LEAD: Duration = Duration::from_secs(3);
/// The argument with which this program runs itself as the attacker.
pub(crate) const ATTACKER: &str = "abuse-attacker";

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut binaries = vec![options.ours.clone()];
    binaries.extend(options.etcd.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, compare(&binaries, options.duration, &options.only))
}

/// Carries out one attack; what [`run`] starts as a process of its own.
pub(crate) fn attack(arguments: &[String]) -> Result<()> {
    workspace::least_priority()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, attacks::carry_out(arguments))
}

/// What one attack did to the ordinary clients of one server.
struct Row {
    attack: &'static Attack,
    software: Rc<Software>,
    /// While the second server was attacked.
    spared: Stats,
    /// While theirs was.
    attacked: Stats,
    /// What else went wrong: the server has ended, or the attacker was a client that did nothing wrong and was harmed.
    failure: Option<String>,
}

async fn compare(binaries: &[PathBuf], duration: Duration, only: &str) -> Result<()> {
    let software = binaries.iter().map(|binary| Software::of(binary));
    let software = software.collect::<Result<Vec<_>>>()?;
    let mut rows = Vec::new();
    for attack in ATTACKS.iter().filter(|attack| attack.name.contains(only)) {
        // etcd has no v2 API any more.
        for software in software.iter().filter(|it| it.is_subject() || !attack.is_on_v2()) {
            let row = measure(attack, software, duration).await.with_context(|| attack.name)?;
            workspace::say(&row.line());
            rows.push(row);
        }
    }
    ensure!(!rows.is_empty(), "no attack is called {only:?}");
    let lines: Vec<String> = rows.iter().map(Row::line).collect();
    workspace::say(&format!("\n{HEAD}\n{}\n", lines.join("\n")));
    for row in &rows {
        for (text, times) in &row.attacked.errors {
            let (name, software) = (row.attack.name, row.software.name());
            workspace::say(&format!("{name}, {software}: {times} × {text}"));
        }
    }
    let failed = rows.iter().filter(|row| row.software.is_subject() && !row.is_good());
    let failed: Vec<&str> = failed.map(|row| row.attack.name).collect();
    ensure!(failed.is_empty(), "ordinary clients were harmed: {}", failed.join("; "));
    Ok(())
}

async fn measure(
    attack: &'static Attack,
    software: &Rc<Software>,
    duration: Duration,
) -> Result<Row> {
    let directory = Directory::new("abuse")?;
    let limited = match attack.limit {
        Some(limit) => with_limit(software, limit, directory.path())?,
        None => Rc::clone(software),
    };
    let mut own = start(&limited, attack, &directory.path().join("own")).await?;
    let other = start(&limited, attack, &directory.path().join("other")).await?;
    for cluster in [&own, &other] {
        attacks::prepare(attack, cluster.network.place(0).client.port()).await?;
    }
    let clients = Clients::start(own.network.place(0).client.port()).await?;
    let (spared, _) = beside(attack, &other, &clients, duration).await?;
    let (mut attacked, harmed) = beside(attack, &own, &clients, duration).await?;
    // A request that never got an answer counts, too.
    attacked.add(clients.stop().await);
    let ended = own.check_processes().err().map(|error| format!("{error:#}"));
    let failure = ended.or(harmed);
    Ok(Row { attack, software: Rc::clone(software), spared, attacked, failure })
}

async fn start(software: &Rc<Software>, attack: &Attack, directory: &Path) -> Result<Cluster> {
    std::fs::create_dir(directory)?;
    let mut cluster =
        Cluster::new(Network::loopback(attack.members), directory, Some(ENTRIES_KEPT));
    if attack.is_on_v2() {
        cluster.flags.extend(v2::FLAGS.map(str::to_owned));
    }
    for _ in 0..attack.members {
        cluster.add(software)?;
    }
    cluster.start().await?;
    Ok(cluster)
}

/// Makes a program that runs `software` with a limit of `ulimit`.
fn with_limit(software: &Software, limit: &str, directory: &Path) -> Result<Rc<Software>> {
    let script = directory.join("limited");
    let binary = std::fs::canonicalize(software.binary())?;
    let text = format!("#!/bin/sh\nulimit {limit}\nexec '{}' \"$@\"\n", binary.display());
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Software::of(&script)
}

/// Measures the clients while `target` is attacked. Returns also what an attacker complains of that did nothing wrong.
async fn beside(
    attack: &Attack,
    target: &Cluster,
    clients: &Clients,
    duration: Duration,
) -> Result<(Stats, Option<String>)> {
    let place = target.network.place(0);
    let seconds = (LEAD + duration).as_secs_f64().to_string();
    let attacker = Command::new(std::env::current_exe()?)
        .args([ATTACKER, attack.name, &place.client.to_string(), &place.peer.to_string()])
        .arg(seconds)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("starting the attacker")?;
    let mut attacker = Attacker(Some(attacker));
    tokio::time::sleep(LEAD).await;
    clients.take();
    tokio::time::sleep(duration).await;
    let stats = clients.take();
    Ok((stats, attacker.end()?))
}

/// The attacker's process; dropping it kills it.
struct Attacker(Option<Child>);

impl Attacker {
    /// Ends the attack; returns what the attacker wrote to standard error.
    fn end(&mut self) -> Result<Option<String>> {
        let Some(mut child) = self.0.take() else { bail!("it has ended before") };
        child.kill()?;
        let text = String::from_utf8_lossy(&child.wait_with_output()?.stderr).trim().to_owned();
        Ok((!text.is_empty()).then_some(text))
    }
}

impl Drop for Attacker {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // It may have ended by itself.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

const HEAD: &str = "\
| attack | server | p50, ms | p99, ms | errors | other server attacked: p50 | p99 | errors | p99 ratio | |
|---|---|---|---|---|---|---|---|---|---|";

impl Row {
    fn ratio(&self) -> f64 {
        self.attacked.at(990) / self.spared.at(990).max(f64::MIN_POSITIVE)
    }

    fn is_good(&self) -> bool {
        let is_served = self.attacked.errors.is_empty() && !self.attacked.is_empty();
        is_served && self.failure.is_none() && self.ratio() <= RATIO_MAX
    }

    fn line(&self) -> String {
        let cells = |stats: &Stats| {
            format!("{:.2} | {:.2} | {}", stats.at(500), stats.at(990), stats.refused())
        };
        format!(
            "| {} | {} | {} | {} | {:.1} | {} |",
            self.attack.name,
            self.software.name(),
            cells(&self.attacked),
            cells(&self.spared),
            self.ratio(),
            match &self.failure {
                Some(failure) => failure.lines().next().unwrap_or_default(),
                None if self.is_good() => "good",
                None => "harmed",
            }
        )
    }
}
