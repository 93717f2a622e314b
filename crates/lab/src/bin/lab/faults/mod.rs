//! `cargo xtask faults`: three members whose disks, network and processes fail, under clients whose responses are checked.
//!
//! Each fault has a round of its own with registers of its own: clients put, get and compare-and-put, the fault comes and
//! goes, and at the end every register's history has to be linearizable and all members equal. Beside them a prober writes
//! all the time through each member in turn, without waiting for earlier answers: what it sees is how long a client is
//! without an acknowledged write that tries every endpoint. Watchers must get every event of the round once and in order,
//! and a lock must never have two holders.
//!
//! With `--through`, all of these clients use three proxies instead of the members, and proxies are killed too.

mod brief;
mod damage;
mod device;
mod failpoints;
mod go_client;
mod lasting;
mod probe;
pub(crate) mod soak;
mod table;
mod users;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::builder::BoolishValueParser;
use lab::api::Api;
use lab::cluster::{Cluster, Directory, Software};
use lab::device::Device;
use lab::hashes::{self, Named};
use lab::history::{Checked, History};
use lab::logs;
use lab::network::Network;
use lab::proxy::{Proxy, Through};
use lab::random::Random;
use lab::workspace;

use self::brief::Fault;
use self::damage::Damage;
use self::device::DeviceFault;
use self::go_client::GoClient;
use self::lasting::{Lasting, Role};
use self::probe::Probe;
use self::table::{Table, seconds};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, value_name = "BINARY", required_unless_present = "check")]
    server: Option<PathBuf>,
    #[arg(long, default_value = "5m", value_parser = workspace::duration)]
    duration: Duration,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// With authentication enabled.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    users: bool,
    #[command(flatten)]
    through: Option<Through>,
    /// The binary of the proxies, if it is not that of the members.
    #[arg(long)]
    proxy: Option<PathBuf>,
    /// One kind of faults, instead of the brief and the lasting ones.
    #[arg(long)]
    only: Option<Kind>,
    /// etcd's Go client has to leave a hung member.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    go_client: bool,
    /// Two members are this etcd, or this earlier release; with damage or devices, one.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Measure a cluster of this binary, too.
    #[arg(long)]
    reference: Option<PathBuf>,
    /// Only check that this machine and this user can run it.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    check: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Brief,
    Lasting,
    /// Members repair damaged files and empty disks.
    Damage,
    /// Block devices hang, fail, lose power and get bad sectors. It needs FUSE and loop devices.
    Device,
    /// Only the power cut of `device`.
    Power,
    /// Each failpoint delays and crashes a member. The server needs the feature `failpoints`.
    Failpoints,
}

const MEMBERS: usize = 3;
/// What passes before a fault, and after its consequences.
const CALM: Duration = Duration::from_secs(1);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(options: &Options) -> Result<()> {
    if options.check {
        return lab::network::check();
    }
    let mut columns = Vec::new();
    if let Some(reference) = &options.reference {
        let reference = other_software(reference)?;
        columns.push((reference.name(), measure(options, &reference, &reference)?));
    }
    let server = Software::of(options.server.as_ref().context("--server is required")?)?;
    let beside = options.beside.as_deref().map(other_software).transpose()?;
    columns.push((server.name(), measure(options, &server, beside.as_ref().unwrap_or(&server))?));
    workspace::say(&table::markdown(&columns));
    Ok(())
}

fn other_software(binary: &Path) -> Result<Rc<Software>> {
    Software::former(binary).or_else(|_etcd| Software::of(binary))
}

/// Runs a cluster of one member of `software` and two of `beside`.
fn measure(options: &Options, software: &Rc<Software>, beside: &Rc<Software>) -> Result<Table> {
    Directory::run("faults", async |directory| check(options, software, beside, directory).await)
}

async fn check(
    options: &Options,
    software: &Rc<Software>,
    beside: &Rc<Software>,
    directory: &Path,
) -> Result<Table> {
    let &Options { duration, seed, users: has_users, ref through, .. } = options;
    let proxy = options.proxy.as_deref().unwrap_or_else(|| software.binary());
    let go_client = options.go_client.then(GoClient::build).transpose()?;
    ensure!(go_client.is_none() || !has_users, "the Go client has no user");
    let has_failpoints = options.only == Some(Kind::Failpoints);
    let entries = has_failpoints.then_some(failpoints::LOG_ENTRIES);
    let mut cluster = Cluster::new(Network::switched(MEMBERS)?, directory, entries);
    // A repair needs a peer of this release.
    let has_damage = matches!(options.only, Some(Kind::Damage | Kind::Device));
    for software in
        if has_damage { [beside, software, software] } else { [software, beside, beside] }
    {
        cluster.add(software)?;
    }
    if has_damage {
        cluster.own_flags.extend(damage::FLAGS.map(str::to_owned));
    }
    cluster.flags.extend(has_users.then(|| users::flag(directory)).transpose()?);
    if has_failpoints {
        failpoints::listen(&mut cluster);
    }
    let has_devices = matches!(options.only, Some(Kind::Device | Kind::Power));
    let devices = if has_devices { device::attach(&cluster)? } else { Vec::new() };
    cluster.start().await?;
    let rounds = Round::all(options, &cluster, !Rc::ptr_eq(software, beside)).await?;
    let mut proxies = Vec::new();
    if let Some(through) = through {
        proxies = through.start(proxy, &cluster.addresses(), directory).await?;
    }
    let mut run = Run {
        keeps_streams: !has_users && through.is_some(),
        is_shared: !has_users && through.as_ref().is_some_and(|through| through.is_shared),
        namespace: through.clone().map_or_default(|through| through.namespace),
        go_client,
        devices,
        ..Run::new(cluster, proxies, directory, seed)
    };
    if has_users {
        run.enable_users().await?;
    }
    let started = Instant::now();
    let mut outcome = Ok(());
    while outcome.is_ok() && (run.rounds == 0 || started.elapsed() < duration) {
        outcome = run.cycle(rounds.clone(), started).await;
    }
    run.print(started.elapsed(), seed);
    outcome?;
    ensure!(run.checked.lock_holds > 0, "no client has got the lock");
    run.check_logs()?;
    Ok(run.table)
}

/// The fault of a round.
#[derive(Clone, Debug)]
enum Round {
    Failpoint(String),
    Brief(Fault),
    Device(DeviceFault),
    /// With the member that it strikes.
    Lasting(Lasting, usize),
    /// The same.
    Damage(Damage, Role, usize),
}

impl Round {
    async fn all(options: &Options, cluster: &Cluster, is_mixed: bool) -> Result<Vec<Self>> {
        let mut brief = Fault::OF_MEMBERS.map(Self::Brief).to_vec();
        if options.through.is_some() {
            brief.extend(Fault::OF_PROXIES.map(Self::Brief));
        }
        let mut lasting = Lasting::ALL.map(|fault| Self::Lasting(fault, 0)).to_vec();
        if is_mixed {
            let of_one = Lasting::ALL.into_iter().filter(|fault| fault.role().is_some());
            lasting.extend(of_one.map(|fault| Self::Lasting(fault, MEMBERS - 1)));
        }
        Ok(match options.only {
            None => [brief, lasting].concat(),
            Some(Kind::Brief) => brief,
            Some(Kind::Lasting) => lasting,
            Some(Kind::Damage) => Damage::rounds(is_mixed)
                .into_iter()
                .map(|(damage, role, victim)| Self::Damage(damage, role, victim))
                .collect(),
            Some(Kind::Device) => {
                lasting.retain(|round| {
                    matches!(round, Self::Lasting(Lasting::Hung(_) | Lasting::Slow(_), _))
                });
                [lasting, DeviceFault::ALL.map(Self::Device).to_vec()].concat()
            }
            Some(Kind::Power) => vec![Self::Device(DeviceFault::PowerCut)],
            Some(Kind::Failpoints) => {
                failpoints::names(cluster).await?.into_iter().map(Self::Failpoint).collect()
            }
        })
    }
}

/// One run and its measurements.
struct Run {
    /// For `faults`, one for each member or none.
    proxies: Vec<Proxy>,
    /// Whether the proxies must share all watch streams, or none.
    is_shared: bool,
    /// Whether watch streams must outlast the faults of members. A restart can end a token.
    keeps_streams: bool,
    namespace: String,
    /// One for each member or none. They are dropped before the cluster, which waits for its processes.
    devices: Vec<Device>,
    cluster: Cluster,
    directory: PathBuf,
    random: Random,
    /// The program with the Go client, if it takes part.
    go_client: Option<PathBuf>,
    table: Table,
    rounds: u64,
    checked: Checked,
}

/// The clients of one round.
struct Load {
    history: History,
    /// Writes outside the namespace, which no watcher may see.
    outside: Option<Probe>,
}

impl Run {
    fn new(cluster: Cluster, proxies: Vec<Proxy>, directory: &Path, seed: u64) -> Self {
        Self {
            proxies,
            is_shared: false,
            keeps_streams: false,
            namespace: String::new(),
            cluster,
            directory: directory.to_path_buf(),
            random: Random::new(seed),
            go_client: None,
            devices: Vec::new(),
            table: Table::new(),
            rounds: 0,
            checked: Checked::default(),
        }
    }

    /// Enables authentication, and makes all clients `root`.
    async fn enable_users(&mut self) -> Result<()> {
        let token = users::enable(&self.cluster.endpoints(&self.proxies)[0]).await?;
        let members = self.cluster.members.iter_mut().map(|member| &mut member.api);
        for api in members.chain(self.proxies.iter_mut().map(|proxy| &mut proxy.api)) {
            api.token.0 = Some(token.clone());
        }
        Ok(())
    }

    /// Runs one round of each of `rounds`, in random order.
    async fn cycle(&mut self, mut rounds: Vec<Round>, started: Instant) -> Result<()> {
        while !rounds.is_empty() {
            let round = rounds.swap_remove(self.random.below(rounds.len()));
            let (name, figures) = match round {
                Round::Failpoint(name) => (name.clone(), self.failpoint_round(&name).await),
                Round::Brief(fault) => (fault.to_string(), self.brief_round(fault).await),
                Round::Device(fault) => (fault.to_string(), self.device_round(fault).await),
                Round::Damage(damage, role, victim) => {
                    let member = if role == Role::Leader { "the leader" } else { "a follower" };
                    (format!("{damage} at {member}"), self.damage_round(damage, role, victim).await)
                }
                Round::Lasting(fault, 0) => (fault.to_string(), self.lasting_round(fault, 0).await),
                Round::Lasting(fault, victim) => {
                    let software = self.cluster.members[victim].software.name();
                    (format!("{fault} ({software})"), self.lasting_round(fault, victim).await)
                }
            };
            for (what, time) in figures.with_context(|| name.clone())? {
                workspace::say(&format!(
                    "{:>6.1} s  {name}: {what}: {}",
                    started.elapsed().as_secs_f64(),
                    seconds(time)
                ));
                self.table.entry((name.clone(), what)).or_default().push(time);
            }
        }
        Ok(())
    }

    async fn start_load(&mut self) -> Result<Load> {
        self.start_load_at(&self.cluster.endpoints(&self.proxies)).await
    }

    async fn start_load_at(&mut self, apis: &[Api]) -> Result<Load> {
        self.rounds += 1;
        let members = self.cluster.endpoints(&[]);
        Ok(Load {
            history: History::start(apis, &members[0], self.rounds, &mut self.random).await?,
            outside: (!self.namespace.is_empty()).then(|| Probe::start(&members, self.rounds)),
        })
    }

    async fn wait_until_healthy(&mut self) -> Result<()> {
        self.cluster.wait_until_healthy().await?;
        for proxy in &mut self.proxies {
            proxy.wait_until_healthy().await?;
        }
        Ok(())
    }

    /// Ends the clients, and checks what they have seen.
    async fn check_load(&mut self, load: Load, has_lost_proxy: bool) -> Result<()> {
        if let Some(outside) = load.outside {
            outside.stop(Instant::now());
        }
        let checked = load.history.check(&self.namespace, &self.directory).await?;
        let broken = checked.broken_streams;
        let may_break = !self.keeps_streams || has_lost_proxy;
        ensure!(may_break || broken == 0, "{broken} watch streams ended at a proxy");
        self.checked += checked;
        self.compare_all().await
    }

    async fn compare_all(&self) -> Result<()> {
        let members = self.cluster.members.iter();
        let named: Vec<Named> =
            members.map(|member| (member.title(), member.api.clone())).collect();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let equal = hashes::compare(&named, None).await?.unwrap_or_default();
            if equal.members == named.len() {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "no revision in common");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Fails if a member or a proxy has panicked; problems are shown.
    fn check_logs(&self) -> Result<()> {
        let mut panics = 0;
        let members = self.cluster.members.iter().map(|member| (member.title(), &member.log));
        let proxies = self.proxies.iter().map(|proxy| ("a proxy".to_owned(), &proxy.log));
        for (title, log) in members.chain(proxies) {
            for (problem, times) in logs::problems(log)? {
                workspace::say(&format!("{title} logs {times} ×: {problem}"));
                let is_exit_on_failed_device = !self.devices.is_empty()
                    && *log == self.cluster.members[device::VICTIM].log
                    && problem.starts_with("fatal: the member stopped itself")
                    && problem.contains("(os error");
                panics += usize::from(!problem.starts_with("error:") && !is_exit_on_failed_device);
            }
        }
        ensure!(panics == 0, "{panics} kinds of panics in the logs");
        Ok(())
    }

    fn print(&self, took: Duration, seed: u64) {
        let names: Vec<String> = self.cluster.members.iter().map(|it| it.software.name()).collect();
        let Self { rounds, checked, .. } = self;
        workspace::say(&format!(
            "\n{}; {rounds} rounds in {} s, seed {seed}: {checked}\n",
            names.join(", "),
            took.as_secs(),
        ));
    }
}
