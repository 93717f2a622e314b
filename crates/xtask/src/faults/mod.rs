//! `cargo xtask faults`: three members whose network and processes fail, under clients whose responses are checked.
//!
//! Each fault has a round of its own with registers of its own: clients put, get and compare-and-put, the fault comes and
//! goes, and at the end every register's history has to be linearizable and all members equal. Beside them a prober writes
//! all the time through each member in turn, without waiting for earlier answers: what it sees is how long a client is
//! without an acknowledged write that tries every endpoint. Watchers must get every event of the round once and in order.
//!
//! With `--through`, all of these clients use three proxies instead of the members, and proxies are killed too.

mod client;
mod probe;
mod users;
mod watchers;

use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use tokio::task::LocalSet;

use self::client::Clients;
use self::probe::Probe;
use self::watchers::Watchers;
use crate::harness::cluster::{Cluster, Directory, Software};
use crate::harness::hashes::{self, Named};
use crate::harness::network::{Link, Network};
use crate::harness::options::Options;
use crate::harness::proxy::{Proxy, Through};
use crate::harness::registers::Operation;
use crate::harness::{logs, registers};
use crate::random::Random;
use crate::workspace;

const USAGE: &str =
    "usage: cargo xtask faults --server BINARY [--duration 5m] [--seed N] [--users yes]
                          [--through relayed|shared [--namespace PREFIX] [--proxy BINARY]]
       cargo xtask faults --check yes    succeeds if this machine and this user can run it
";

const MEMBERS: usize = 3;
/// What passes before a fault, and after its consequences.
const CALM: Duration = Duration::from_secs(1);
/// How long a fault lasts if no write is acknowledged during it.
const FAULT_TIMEOUT: Duration = Duration::from_secs(15);
const JITTER: Duration = Duration::from_millis(200);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let known = [
        "--server",
        "--duration",
        "--seed",
        "--check",
        "--users",
        "--through",
        "--namespace",
        "--proxy",
    ];
    let options = Options::parse(USAGE, &known, arguments)?;
    if options.text("--check").is_some() {
        return crate::harness::network::check();
    }
    let directory = Directory::new("faults")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = LocalSet::new().block_on(&runtime, check(&options, directory.path()));
    if result.is_err() && directory.path().read_dir()?.next().is_some() {
        directory.keep();
    }
    result
}

async fn check(options: &Options<'_>, directory: &Path) -> Result<()> {
    let software = Software::of(&options.path("--server")?)?;
    let proxy = options.text("--proxy").map_or_else(|| software.binary(), Path::new);
    let duration = options.duration("--duration", Duration::from_mins(5))?;
    let seed = options.number("--seed", 1)?;
    let through = Through::parse(options.text("--through"), options.text("--namespace"))?;
    let has_users = options.text("--users") == Some("yes");
    let mut cluster = Cluster::new(Network::switched(MEMBERS)?, directory, None);
    for _ in 0..MEMBERS {
        cluster.add(&software)?;
    }
    cluster.flags.extend(has_users.then(|| users::flag(directory)).transpose()?);
    cluster.start().await?;
    let (mut proxies, mut faults) = (Vec::new(), Fault::OF_MEMBERS.to_vec());
    if let Some(through) = &through {
        proxies = through.start(proxy, &cluster.addresses(), directory).await?;
        faults.extend(Fault::OF_PROXIES);
    }
    if has_users {
        let token = users::enable(&cluster.endpoints(&proxies)[0]).await?;
        let members = cluster.members.iter_mut().map(|member| &mut member.api);
        for api in members.chain(proxies.iter_mut().map(|proxy| &mut proxy.api)) {
            api.token.0 = Some(token.clone());
        }
    }
    let mut run = Run {
        proxies,
        is_shared: !has_users && through.as_ref().is_some_and(|through| through.is_shared),
        namespace: through.map(|through| through.namespace).unwrap_or_default(),
        cluster,
        directory: directory.to_path_buf(),
        random: Random::new(seed),
        measurements: faults.into_iter().map(|fault| (fault, Vec::new())).collect(),
        rounds: 0,
        operations: 0,
        unknown: 0,
        events: 0,
    };
    let started = Instant::now();
    let mut outcome = Ok(());
    while outcome.is_ok() && (run.rounds == 0 || started.elapsed() < duration) {
        outcome = run.cycle(started).await;
    }
    run.print(&software, started.elapsed(), seed);
    outcome?;
    run.check_logs()
}

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LeaderKilled,
    LeaderPaused,
    LeaderIsolated,
    FollowerIsolated,
    /// What the leader sends is lost.
    LeaderMute,
    /// What is sent to the leader is lost.
    LeaderDeaf,
    /// What the leader sends to one follower is lost.
    FollowerDeaf,
    Jitter,
    ProxyKilled,
    ProxyAndLeaderKilled,
}

impl Fault {
    const OF_PROXIES: [Self; 2] = [Self::ProxyKilled, Self::ProxyAndLeaderKilled];
    const OF_MEMBERS: [Self; 8] = [
        Self::LeaderKilled,
        Self::LeaderPaused,
        Self::LeaderIsolated,
        Self::FollowerIsolated,
        Self::LeaderMute,
        Self::LeaderDeaf,
        Self::FollowerDeaf,
        Self::Jitter,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderKilled => "leader killed",
            Self::LeaderPaused => "leader paused",
            Self::LeaderIsolated => "leader isolated",
            Self::FollowerIsolated => "follower isolated",
            Self::LeaderMute => "all from the leader lost",
            Self::LeaderDeaf => "all to the leader lost",
            Self::FollowerDeaf => "leader to one follower lost",
            Self::Jitter => "200 ms jitter",
            Self::ProxyKilled => "proxy killed",
            Self::ProxyAndLeaderKilled => "proxy and leader killed",
        })
    }
}

/// Write gaps of one round: from the fault to the first acknowledged write, and the longest of the round.
#[derive(Clone, Copy, Debug)]
struct Gaps {
    first: Duration,
    longest: Duration,
}

/// One run and its measurements.
struct Run {
    /// One for each member, or none.
    proxies: Vec<Proxy>,
    /// Whether the proxies must share all watch streams, or none.
    is_shared: bool,
    namespace: String,
    cluster: Cluster,
    directory: PathBuf,
    random: Random,
    measurements: Vec<(Fault, Vec<Gaps>)>,
    rounds: u64,
    operations: u64,
    unknown: u64,
    events: usize,
}

impl Run {
    /// One round of each fault.
    async fn cycle(&mut self, started: Instant) -> Result<()> {
        let mut left: Vec<usize> = (0..self.measurements.len()).collect();
        while !left.is_empty() {
            let index = left.swap_remove(self.random.below(left.len()));
            let (fault, _) = self.measurements[index];
            let gaps = self.round(fault).await.with_context(|| format!("{fault}"))?;
            self.measurements[index].1.push(gaps);
            workspace::say(&format!(
                "{:>6.1} s  {fault}: first write after {:.3} s, longest gap {:.3} s; {} operations so far, {} open",
                started.elapsed().as_secs_f64(),
                gaps.first.as_secs_f64(),
                gaps.longest.as_secs_f64(),
                self.operations,
                self.unknown
            ));
        }
        Ok(())
    }

    async fn round(&mut self, fault: Fault) -> Result<Gaps> {
        self.rounds += 1;
        let (apis, members) = (self.cluster.endpoints(&self.proxies), self.cluster.endpoints(&[]));
        let watchers = Watchers::start(&apis, &members[0]).await?;
        // Writes outside the namespace, which no watcher may see.
        let outside = (!self.namespace.is_empty()).then(|| Probe::start(&members, self.rounds));
        let mut clients = Clients::start(&apis, self.rounds, self.random.next());
        let probe = Probe::start(&apis, self.rounds);
        tokio::time::sleep(CALM).await;
        for proxy in &mut self.proxies {
            proxy.check_sharing(self.is_shared).await?;
        }
        let leader = self.cluster.wait_for_leader().await?;
        let others: Vec<usize> = (0..MEMBERS).filter(|number| *number != leader).collect();
        let follower = self.random.pick(&others);
        let began = Instant::now();
        self.begin(fault, leader, follower).await?;
        let first = probe.first_after(began, FAULT_TIMEOUT).await;
        let first = first.with_context(|| format!("no write within {FAULT_TIMEOUT:?}"))?;
        tokio::time::sleep(CALM.mul_f64(f64::from(u32::try_from(self.random.below(20))?) / 10.0))
            .await;
        self.end(fault, leader, follower)?;
        self.cluster.wait_until_healthy().await?;
        for proxy in &mut self.proxies {
            proxy.wait_until_healthy().await?;
        }
        tokio::time::sleep(CALM).await;
        let longest = probe.stop(began);
        if let Some(outside) = outside {
            outside.stop(began);
        }
        let histories = clients.stop().await;
        let is_open = |operation: &&Operation| operation.end.is_none();
        self.unknown += histories.iter().flatten().filter(is_open).count() as u64;
        self.operations += histories.iter().flatten().count() as u64;
        for (key, history) in histories.iter().enumerate() {
            let Err(problem) = registers::check(history) else { continue };
            let file = self.directory.join(format!("history-{key}"));
            std::fs::write(&file, format!("{history:#?}"))?;
            bail!("register {key} is not linearizable: {problem}; see {}", file.display());
        }
        let seen = watchers.stop(&self.namespace).await?;
        let may_break = !self.is_shared || Fault::OF_PROXIES.contains(&fault);
        ensure!(may_break || seen.breaks == 0, "{} shared watch streams ended", seen.breaks);
        self.events += seen.events;
        self.compare_all().await?;
        Ok(Gaps { first, longest })
    }

    /// Begins a fault. A proxy that fails has the number of `follower`, which is random.
    async fn begin(&mut self, fault: Fault, leader: usize, follower: usize) -> Result<()> {
        let others = (0..MEMBERS).filter(|number| *number != leader);
        let network = &self.cluster.network;
        match fault {
            Fault::LeaderKilled => self.cluster.kill(leader).await?,
            Fault::LeaderPaused => self.cluster.signal(leader, Signal::STOP)?,
            Fault::LeaderIsolated => self.cluster.isolate(leader),
            Fault::FollowerIsolated => self.cluster.isolate(follower),
            Fault::LeaderMute => others.for_each(|other| network.set(leader, other, Link::Cut)),
            Fault::LeaderDeaf => others.for_each(|other| network.set(other, leader, Link::Cut)),
            Fault::FollowerDeaf => network.set(leader, follower, Link::Cut),
            Fault::ProxyKilled => self.proxies[follower].kill()?,
            Fault::ProxyAndLeaderKilled => {
                self.proxies[follower].kill()?;
                self.cluster.kill(leader).await?;
            }
            Fault::Jitter => {
                for from in 0..MEMBERS {
                    (0..MEMBERS).for_each(|to| network.set(from, to, Link::Late(JITTER)));
                }
            }
        }
        Ok(())
    }

    fn end(&mut self, fault: Fault, leader: usize, follower: usize) -> Result<()> {
        self.cluster.network.heal();
        match fault {
            Fault::LeaderKilled => self.cluster.rerun(leader)?,
            Fault::LeaderPaused => self.cluster.signal(leader, Signal::CONT)?,
            Fault::ProxyKilled => self.proxies[follower].rerun()?,
            Fault::ProxyAndLeaderKilled => {
                self.proxies[follower].rerun()?;
                self.cluster.rerun(leader)?;
            }
            Fault::LeaderIsolated
            | Fault::FollowerIsolated
            | Fault::LeaderMute
            | Fault::LeaderDeaf
            | Fault::FollowerDeaf
            | Fault::Jitter => {}
        }
        Ok(())
    }

    async fn compare_all(&self) -> Result<()> {
        let members = self.cluster.members.iter();
        let named: Vec<Named> =
            members.map(|member| (member.title(), member.api.clone())).collect();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let equal = hashes::compare(&named, None).await?.unwrap_or_default();
            if equal.members == MEMBERS {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "no revision in common");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Fails if a member of ours has panicked; problems are shown.
    fn check_logs(&self) -> Result<()> {
        let mut panics = 0;
        for member in &self.cluster.members {
            for (problem, times) in logs::problems(&member.log)? {
                workspace::say(&format!("{} logs {times} ×: {problem}", member.title()));
                panics += usize::from(!problem.starts_with("error:"));
            }
        }
        ensure!(panics == 0, "{panics} kinds of panics in the logs");
        Ok(())
    }

    fn print(&self, software: &Rc<Software>, took: Duration, seed: u64) {
        workspace::say(&format!(
            "\n{} ×3, {} rounds in {} s, seed {seed}: {} operations on registers, {} of them open; {} events at watchers\n\n\
             | fault | rounds | first write, median | max | longest gap, median | max |\n|---|---|---|---|---|---|",
            software.name(),
            self.rounds,
            took.as_secs(),
            self.operations,
            self.unknown,
            self.events
        ));
        for (fault, gaps) in &self.measurements {
            let firsts = Summary::of(gaps.iter().map(|gaps| gaps.first));
            let longest = Summary::of(gaps.iter().map(|gaps| gaps.longest));
            workspace::say(&format!("| {fault} | {} | {firsts} | {longest} |", gaps.len()));
        }
    }
}

/// Median and maximum of some times.
struct Summary {
    median: Duration,
    max: Duration,
}

impl Summary {
    fn of(times: impl Iterator<Item = Duration>) -> Self {
        let mut times: Vec<Duration> = times.collect();
        times.sort_unstable();
        let at = |index: usize| times.get(index).copied().unwrap_or_default();
        Self { median: at(times.len() / 2), max: at(times.len().saturating_sub(1)) }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} s | {:.3} s", self.median.as_secs_f64(), self.max.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_of_the_middle_and_the_end() {
        let summary = |seconds: &[u64]| {
            Summary::of(seconds.iter().map(|seconds| Duration::from_secs(*seconds))).to_string()
        };
        assert_eq!(summary(&[3, 1, 2]), "2.000 s | 3.000 s");
        assert_eq!(summary(&[]), "0.000 s | 0.000 s");
    }
}
