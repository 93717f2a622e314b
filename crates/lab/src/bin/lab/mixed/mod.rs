//! `cargo xtask mixed`: a cluster of ours and real etcds, or an earlier release, under load and faults, with equal hashes all the time.
//!
//! Each side leads in turn, and each fault happens under each leader, in an order that a seed gives. Registers, watches and
//! a lock are checked after each fault. At the end nothing acknowledged may be lost, and no etcd may have logged errors that
//! it does not log in clusters of its own.

mod auth;
mod phase;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::builder::{BoolishValueParser, RangedU64ValueParser};
use lab::buckets;
use lab::cluster::{Cluster, Directory, Software};
use lab::hashes::{self, Named};
use lab::history::{Checked, History};
use lab::load::Load;
use lab::logs;
use lab::network::Network;
use lab::proxy::{Proxy, Through};
use lab::random::Random;
use lab::workspace;

use self::auth::requests::{Client, Counts};
use self::phase::{Fault, Phase, Side};

const MEMBERS: usize = 3;
/// Entries of the log that members keep: few enough to force snapshots, enough for a short absence without one.
const ENTRIES_KEPT: u64 = 400;
/// What writers rest between writes.
const REST: Duration = Duration::from_millis(60);
const HASH_INTERVAL: Duration = Duration::from_millis(1500);
/// How long the hashes of a healed cluster may take to be comparable on all members.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests of the Auth service after each fault.
const AUTH_REQUESTS: u64 = 50;
/// Hashes compared at the end, at different revisions.
const LAST_COMPARISONS: usize = 10;
/// Problems shown.
const SHOWN_MAX: usize = 20;

pub(crate) fn run(plan: &Plan) -> Result<()> {
    Directory::run("mixed", async |directory| match plan.auth_requests {
        0 => check_in(plan, directory).await,
        requests => auth::check_in(plan, requests, directory).await,
    })
}

#[derive(clap::Args)]
pub(crate) struct Plan {
    #[arg(long, value_name = "BINARY")]
    ours: PathBuf,
    #[arg(long, value_name = "BINARY", required_unless_present = "former")]
    etcd: Option<PathBuf>,
    /// An earlier release of ours in the place of etcd.
    #[arg(long, value_name = "BINARY", conflicts_with = "etcd")]
    former: Option<PathBuf>,
    /// Members of the three that are ours.
    #[arg(long, default_value_t = 1)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(0..=MEMBERS as u64))]
    ours_count: usize,
    /// How long faults go on; each kind comes at least once.
    #[arg(long, default_value = "10m", value_parser = workspace::duration)]
    duration: Duration,
    /// What the order of faults, their victims and the load depend on.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Namespaces can be cut and need root. They are the default where possible.
    #[arg(long, value_parser = ["namespaces", "loopback"])]
    network: Option<String>,
    /// TLS between members.
    #[arg(long = "tls", num_args = 0..=1, value_name = "yes")]
    #[arg(value_parser = BoolishValueParser::new())]
    has_tls: bool,
    #[command(flatten)]
    through: Option<Through>,
    /// Instead of the load and the faults: as many random requests of the Auth service.
    #[arg(long = "auth", default_value_t = 0, conflicts_with = "is_shared")]
    auth_requests: u64,
}

impl Plan {
    /// Returns what runs beside ours.
    fn other(&self) -> Result<Rc<Software>> {
        match &self.former {
            Some(binary) => Software::former(binary),
            None => Software::of(self.etcd.as_ref().context("--etcd is required")?),
        }
    }

    fn network(&self) -> Result<Network> {
        match self.network.as_deref() {
            Some("namespaces") => Network::switched(MEMBERS),
            Some(_loopback) => Ok(Network::loopback(MEMBERS)),
            None => Ok(Network::switched(MEMBERS).unwrap_or_else(|error| {
                workspace::say(&format!("no partitions here: {error:#}"));
                Network::loopback(MEMBERS)
            })),
        }
    }
}

async fn check_in(plan: &Plan, directory: &Path) -> Result<()> {
    let ours = Software::of(&plan.ours)?;
    let other = plan.other()?;
    let mut cluster = Cluster::new(plan.network()?, directory, Some(ENTRIES_KEPT));
    if plan.has_tls {
        cluster.use_peer_tls(MEMBERS)?;
    }
    for number in 0..MEMBERS {
        cluster.add(if number < plan.ours_count { &ours } else { &other })?;
    }
    let count = plan.ours_count;
    let about =
        format!("{count} × ours, {} × {}, seed {}", MEMBERS - count, other.name(), plan.seed);
    workspace::say(&about);
    cluster.start().await?;
    let proxies = match &plan.through {
        Some(through) => through.start(&plan.ours, &cluster.addresses(), directory).await?,
        None => Vec::new(),
    };
    let mut round = Round {
        load: Load::start(&cluster.endpoints(&proxies), REST, plan.seed),
        proxies,
        cluster,
        hashes: Rc::new(RefCell::new(Hashes::default())),
        random: Random::new(plan.seed),
        auth: Rc::default(),
        faults: 0,
        checked: Checked::default(),
        directory: directory.to_owned(),
        namespace: plan.through.clone().map_or_default(|through| through.namespace),
        started: Instant::now(),
    };
    let comparing = tokio::task::spawn_local(compare_always(
        round.named(),
        Rc::clone(&round.hashes),
        Random::new(plan.seed + 1),
    ));
    let run = round.run(plan).await;
    let end = match run {
        Ok(()) => round.finish().await,
        Err(error) => Err(error),
    };
    comparing.abort();
    round.print(&about);
    let problems = round.problems();
    end.and(problems)
}

/// Comparisons of hashes so far.
#[derive(Default)]
struct Hashes {
    equal: u64,
    different: Option<anyhow::Error>,
}

/// Compares hashes at random revisions while faults come and go.
async fn compare_always(members: Vec<Named>, hashes: Rc<RefCell<Hashes>>, mut random: Random) {
    loop {
        tokio::time::sleep(HASH_INTERVAL).await;
        let compared = hashes::compare(&members, Some(&mut random)).await;
        let mut hashes = hashes.borrow_mut();
        match compared {
            Ok(equal) => hashes.equal += u64::from(equal.is_some()),
            Err(error) => {
                hashes.different = Some(error);
                return;
            }
        }
    }
}

/// One run.
struct Round {
    proxies: Vec<Proxy>,
    cluster: Cluster,
    load: Load,
    hashes: Rc<RefCell<Hashes>>,
    random: Random,
    auth: Rc<Counts>,
    faults: u64,
    checked: Checked,
    directory: PathBuf,
    namespace: String,
    started: Instant,
}

impl Round {
    fn named(&self) -> Vec<Named> {
        let members = self.cluster.members.iter();
        members.map(|member| (member.title(), member.api.clone())).collect()
    }

    /// Goes through all phases, again and again until the time is over.
    async fn run(&mut self, plan: &Plan) -> Result<()> {
        let sides = [(plan.ours_count > 0, Side::Ours), (plan.ours_count < MEMBERS, Side::Other)];
        let phases: Vec<Phase> = sides
            .iter()
            .filter(|(is_there, _)| *is_there)
            .flat_map(|(_, side)| Fault::ALL.map(|fault| Phase { leads: *side, fault }))
            .filter(|phase| self.cluster.network.can_fail() || !phase.fault.needs_partitions())
            .collect();
        loop {
            let mut left = phases.clone();
            while !left.is_empty() {
                let phase = left.swap_remove(self.random.below(left.len()));
                self.go_through(phase).await.with_context(|| format!("{phase}"))?;
            }
            if self.started.elapsed() >= plan.duration {
                return Ok(());
            }
        }
    }

    async fn go_through(&mut self, phase: Phase) -> Result<()> {
        let (began, acknowledged) =
            (Instant::now(), self.load.ledger(|ledger| ledger.acknowledged));
        self.load.ledger(|ledger| ledger.take_gap());
        let history = self.start_history(phase).await?;
        let victim = phase.happen(&mut self.cluster, &self.load, &mut self.random).await?;
        self.faults += 1;
        self.cluster.network.heal();
        self.cluster.wait_until_healthy().await?;
        for proxy in &mut self.proxies {
            proxy.wait_until_healthy().await?;
        }
        self.checked += history.check(&self.namespace, &self.directory).await?;
        let equal = self.compare_all().await?;
        self.exchange_auth().await?;
        let written = self.load.ledger(|ledger| ledger.acknowledged) - acknowledged;
        let gap = self.load.ledger(|ledger| ledger.take_gap());
        workspace::say(&format!(
            "{:>6.1} s  {phase}: {victim}; {written} writes in {:.1} s, none for {:.2} s at most; hashes equal at {}",
            self.started.elapsed().as_secs_f64(),
            began.elapsed().as_secs_f64(),
            gap.as_secs_f64(),
            equal.revision,
        ));
        Ok(())
    }

    async fn start_history(&mut self, phase: Phase) -> Result<History> {
        self.load.keep_history();
        let endpoints = self.cluster.endpoints(&self.proxies);
        let member = &self.cluster.endpoints(&[])[0];
        let history = History::start(&endpoints, member, self.faults, &mut self.random).await?;
        // When a paused leader of etcd resumes, it can revoke leases that its successor has renewed.
        let may_revoke = phase.leads == Side::Other && phase.fault == Fault::PauseLeader;
        Ok(if may_revoke { history.without_lock() } else { history })
    }

    /// Sends some requests of the Auth service and compares what they leave. Authentication stays disabled: the load writes without a
    /// user. Releases before 3.7 are left out, since they take other permissions.
    async fn exchange_auth(&mut self) -> Result<()> {
        let members = &self.cluster.members;
        let mut etcds = members.iter().filter(|member| !member.software.is_ours).peekable();
        if etcds.peek().is_none() || etcds.any(|member| member.software.release != "3.7") {
            return Ok(());
        }
        let apis = members.iter().map(|member| member.api.clone());
        let random = Random::new(self.random.next());
        let client = Client::new(apis.collect(), Rc::clone(&self.auth), random);
        client.without_enabling().send_random(AUTH_REQUESTS).await;
        buckets::compare(&self.named()).await.map(drop)
    }

    /// Compares the hashes of all members, which has to become possible.
    async fn compare_all(&mut self) -> Result<hashes::Equal> {
        let (named, deadline) = (self.named(), Instant::now() + SETTLE_TIMEOUT);
        loop {
            if let Some(error) = self.hashes.borrow_mut().different.take() {
                return Err(error);
            }
            let equal = hashes::compare(&named, None).await?.unwrap_or_default();
            if equal.members == named.len() {
                self.hashes.borrow_mut().equal += 1;
                return Ok(equal);
            }
            ensure!(Instant::now() < deadline, "no revision in common: {equal:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Ends the load and looks whether everything is there.
    async fn finish(&mut self) -> Result<()> {
        ensure!(self.checked.lock_holds > 0, "no client has got the lock");
        self.load.stop().await;
        self.cluster.wait_until_healthy().await?;
        for proxy in &mut self.proxies {
            proxy.wait_until_healthy().await?;
        }
        for _ in 0..LAST_COMPARISONS {
            self.compare_all().await?;
            let equal = hashes::compare(&self.named(), Some(&mut self.random)).await?;
            self.hashes.borrow_mut().equal += u64::from(equal.is_some());
        }
        for api in self.cluster.endpoints(&self.proxies) {
            let lost = self.load.verify(&api).await?;
            for line in lost.iter().take(SHOWN_MAX) {
                workspace::say(&format!("lost, read through {}: {line}", api.address));
            }
            ensure!(lost.is_empty(), "{} acknowledged writes are not there", lost.len());
        }
        Ok(())
    }

    /// An error if a member's log has what it should not have.
    fn problems(&self) -> Result<()> {
        let mut kinds = 0;
        for member in &self.cluster.members {
            for (problem, times) in logs::problems(&member.log)? {
                workspace::say(&format!("{} logs {times} ×: {problem}", member.title()));
                // What our own members think worth an error is for who reads it; a panic is not.
                let is_bad = !member.software.is_ours || !problem.starts_with("error:");
                kinds += usize::from(is_bad);
            }
        }
        ensure!(kinds == 0, "{kinds} kinds of problems in the logs");
        Ok(())
    }

    fn print(&self, about: &str) {
        let installed = |is_ours: bool| -> usize {
            let members = self.cluster.members.iter();
            let side = members.filter(|member| member.software.is_subject() == is_ours);
            side.map(|member| logs::snapshots_installed(&member.log)).sum()
        };
        let seconds = self.started.elapsed().as_secs();
        let (faults, equal) = (self.faults, self.hashes.borrow().equal);
        let checked = self.checked;
        let row = self.load.ledger(|ledger| {
            format!(
                "| {} | {} | {} | {faults} | {} | {} | {equal} | {:.2} s |",
                ledger.acknowledged,
                ledger.failed,
                ledger.compactions,
                installed(true),
                installed(false),
                ledger.longest_gap().as_secs_f64()
            )
        });
        workspace::say(&format!(
            "\n{about}, {seconds} s: {checked}\n\n\
             | writes acknowledged | unknown | compactions | faults | snapshots installed by ours | by the others | hashes compared | longest write gap |\n\
             |---|---|---|---|---|---|---|---|\n{row}\n"
        ));
    }
}
