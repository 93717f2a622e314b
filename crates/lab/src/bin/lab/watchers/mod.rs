//! `cargo xtask watchers`: very many connections watch one key through proxies, while the leader and a proxy are killed.
//!
//! This process runs the servers and changes the key. The clients are in child processes, because of the limit on descriptors. They
//! check their own events, and report each version of the key when all of them have it.

mod clients;

use std::cell::Cell;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::cluster::{Cluster, Directory, Software};
use lab::network::Network;
use lab::process::{self, Process};
use lab::proxy::Proxy;
use lab::workspace::say;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(crate) use self::clients::run as run_clients;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, value_name = "BINARY")]
    server: PathBuf,
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
}

/// The subcommand of the child processes.
pub(crate) const CLIENTS: &str = "watchers-clients";

const KEY: &str = "watched";
const VALUE_BYTES: usize = 256;
const MEMBERS: usize = 3;
/// What a proxy with its defaults may cost the members: the streams that it relays before it shares, and the two watchers of its feed.
const WATCHERS_PER_PROXY_MAX: f64 = 258.0;
const NICE_OF_OTHERS: i32 = 19;
/// Changes in each phase.
const CHANGES: usize = 5;
const CHANGE_PAUSE: Duration = Duration::from_millis(300);
/// For metrics to be current, and freed memory to go back to the system.
const SETTLES: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_mins(15);

pub(crate) fn run(options: &Options) -> Result<()> {
    let Options { server, connections } = options;
    Directory::run("watchers", async |directory| check(server, *connections, directory).await)
}

async fn check(server: &Path, connections: u32, directory: &Path) -> Result<()> {
    // A tenth is left for other descriptors, and because resuming clients choose their proxy at random.
    let per_process = process::use_all_descriptors()? / 10 * 9;
    let processes = u32::try_from(u64::from(connections).div_ceil(per_process))?;
    let mut run = Run::start(server, processes + 1, directory).await?;
    let available_mib = machine_available_mib()?;
    let (empty_mib, started) = (run.proxies_mib()?, Instant::now());
    let each = connections.div_ceil(processes);
    for first in (0..connections).step_by(each as usize) {
        run.clients.push(Clients::start([first, connections.min(first + each)], &run.proxies)?);
        run.wait_for_clients().await?;
    }
    say(&format!(
        "{connections} connections of {processes} processes watch through {} proxies after {:.1?}",
        run.proxies.len(),
        started.elapsed()
    ));
    run.time_changes().await?;
    let busiest = run.check_members().await?;
    let kib = (run.proxies_mib()? - empty_mib) * 1024.0 / f64::from(connections);
    say(&format!("memory of the proxies: {kib:.1} KiB per connection"));
    let gib = (available_mib - machine_available_mib()?) / 1024.0;
    say(&format!("with the clients and the kernel's sockets: {gib:.1} GiB"));

    let lowest_mib = Rc::new(Cell::new(available_mib));
    tokio::task::spawn_local(sample_memory(Rc::clone(&lowest_mib)));
    // Proxies choose their member at random, and the loss of an unused one would show little.
    run.cluster.lead(busiest).await?;
    run.change().await?;
    let started = Instant::now();
    run.cluster.kill(busiest).await?;
    run.change().await?;
    let mut killed = run.proxies.remove(0);
    killed.kill()?;
    for _ in 0..CHANGES {
        run.change().await?;
        tokio::time::sleep(CHANGE_PAUSE).await;
    }
    run.wait_for_clients().await?;
    let resumed: u64 = run.clients.iter().map(|clients| clients.resumed).sum();
    say(&format!(
        "leader and one proxy killed: {resumed} watches resumed, all are current after {:.1?}",
        started.elapsed()
    ));
    run.time_changes().await?;
    run.check_members().await?;
    say(&format!(
        "peak since the failover: {:.1} GiB",
        (available_mib - lowest_mib.get()) / 1024.0
    ));
    say(&format!("every client got all {} events once and in order", run.clients[0].version));
    Ok(())
}

/// Keeps the least memory that the machine has had available.
async fn sample_memory(lowest_mib: Rc<Cell<f64>>) {
    while let Ok(available_mib) = machine_available_mib() {
        lowest_mib.set(lowest_mib.get().min(available_mib));
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

fn machine_available_mib() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib: f64 = line.context("no MemAvailable")?.trim_end_matches("kB").trim().parse()?;
    Ok(kib / 1024.0)
}

struct Run {
    clients: Vec<Clients>,
    proxies: Vec<Proxy>,
    cluster: Cluster,
}

impl Run {
    async fn start(server: &Path, proxy_count: u32, directory: &Path) -> Result<Self> {
        let software = Software::of(server)?;
        let mut cluster = Cluster::new(Network::loopback(MEMBERS), directory, None);
        for _ in 0..MEMBERS {
            cluster.add(&software)?;
        }
        cluster.start().await?;
        // Members have machines of their own. Here, a hundred busy processes would leave them no CPU time for heartbeats.
        rustix::process::nice(NICE_OF_OTHERS)?;
        let mut proxies = Vec::new();
        for _ in 0..proxy_count {
            let mut proxy = Proxy::start(server, &cluster.addresses(), &[], directory).await?;
            proxy.wait_until_healthy().await?;
            proxies.push(proxy);
        }
        Ok(Self { clients: Vec::new(), proxies, cluster })
    }

    /// Changes the key at least once: a put that fails may have been applied.
    async fn change(&self) -> Result<()> {
        let (started, value) = (Instant::now(), "v".repeat(VALUE_BYTES));
        let api = &self.cluster.members[self.cluster.running()[0]].api;
        while let Err(status) = api.put(KEY, &value).await {
            ensure!(started.elapsed() < TIMEOUT, "no put succeeds: {status}");
            tokio::time::sleep(CHANGE_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until every client has the current version of the key.
    async fn wait_for_clients(&mut self) -> Result<()> {
        let api = &self.cluster.members[self.cluster.running()[0]].api;
        let version = api.get(KEY).await?.kvs.first().map_or(0, |kv| kv.version);
        for clients in &mut self.clients {
            let waited = tokio::time::timeout(TIMEOUT, clients.wait_for(version)).await;
            self.proxies.iter_mut().try_for_each(Proxy::check_process)?;
            waited.with_context(|| format!("some clients lack version {version}"))??;
        }
        self.cluster.check_processes()
    }

    async fn time_changes(&mut self) -> Result<()> {
        let (before, mut times) = (self.cpu_seconds()?, Vec::new());
        for _ in 0..CHANGES {
            let started = Instant::now();
            self.change().await?;
            self.wait_for_clients().await?;
            times.push(started.elapsed());
        }
        let after = self.cpu_seconds()?;
        let (proxies, clients) = (after.0 - before.0, after.1 - before.1);
        say(&format!("from a put to the last client's event: {times:.2?}"));
        say(&format!("CPU time for these changes: proxies {proxies:.2} s, clients {clients:.2} s"));
        Ok(())
    }

    /// Fails unless the proxies share their watches. Returns the member with the most watchers.
    async fn check_members(&self) -> Result<usize> {
        tokio::time::sleep(SETTLES).await;
        let mut watchers = [0.0; MEMBERS];
        for number in self.cluster.running() {
            let page = process::page(self.cluster.members[number].api.address, "/metrics").await?;
            watchers[number] = process::metric(&page, "etcd_debugging_mvcc_watcher_total")?;
        }
        say(&format!("watchers at the members: {watchers:.0?}"));
        let allowed = WATCHERS_PER_PROXY_MAX * f64::from(u32::try_from(self.proxies.len())?);
        ensure!(watchers.iter().sum::<f64>() <= allowed, "more than {allowed} watchers");
        (0..MEMBERS)
            .max_by(|one, two| watchers[*one].total_cmp(&watchers[*two]))
            .context("no member")
    }

    fn proxies_mib(&self) -> Result<f64> {
        self.proxies.iter().map(|proxy| process::status_mib(proxy.pid(), "RssAnon:")).sum()
    }

    /// Returns the time of the proxies, and that of the clients.
    fn cpu_seconds(&self) -> Result<(f64, f64)> {
        let proxies = self.proxies.iter().map(|proxy| process::cpu_seconds(proxy.pid()));
        let clients = self.clients.iter().map(|each| process::cpu_seconds(each.process.id()));
        Ok((proxies.sum::<Result<_>>()?, clients.sum::<Result<_>>()?))
    }
}

/// A process of clients, and its last report.
struct Clients {
    process: Process,
    reports: UnboundedReceiver<String>,
    /// What all of them have: 0 once they watch, and -1 before.
    version: i64,
    resumed: u64,
}

impl Clients {
    /// Starts the clients whose numbers are given as first and end.
    fn start(numbers: [u32; 2], proxies: &[Proxy]) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(CLIENTS).args(numbers.map(|number| number.to_string()));
        command.args(proxies.iter().map(|proxy| proxy.address.to_string()));
        let mut process = Process::spawn(command.stdout(Stdio::piped()))?;
        let lines = BufReader::new(process.stdout.take().context("no pipe")?).lines();
        let (sender, reports) = unbounded_channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Ok(Self { process, reports, version: -1, resumed: 0 })
    }

    async fn wait_for(&mut self, version: i64) -> Result<()> {
        while self.version < version {
            let report = self.reports.recv().await.context("a client has failed")?;
            let (version, resumed) = report.split_once(' ').context("a malformed report")?;
            (self.version, self.resumed) = (version.parse()?, resumed.parse()?);
        }
        Ok(())
    }
}
