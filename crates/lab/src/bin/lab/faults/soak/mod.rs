//! `cargo xtask soak`: the checks of `faults` for hours, with all features combined and under the load of Kubernetes.
//!
//! Each minute has a compaction and a fault. The first voter, the replica and the proxy are never restarted, so that a leak
//! shows in them.

mod backup;
mod kubernetes;
mod limits;
mod repeaters;
mod resources;
mod stalls;

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::certificates;
use lab::cluster::{Cluster, Directory, Software, own_id};
use lab::disk::delay_syncs;
use lab::network::Network;
use lab::proxy::Proxy;
use lab::workspace;
use proto::etcdserverpb::{DeleteRangeRequest, MemberAddRequest};
use rustix::process::Signal;
use tokio::time::{sleep, sleep_until};

use self::backup::Backup;
use self::kubernetes::Kubernetes;
use self::repeaters::{EarlyFailure, Repeaters};
use self::resources::Resources;
use super::brief::Fault;
use super::{CALM, MEMBERS, Run, SETTLE_TIMEOUT, users};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, value_name = "BINARY")]
    server: PathBuf,
    #[arg(long, default_value = "2h", value_parser = workspace::duration)]
    duration: Duration,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Kubernetes' requests per second. The checked clients add several hundred.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
}

const ROUND: Duration = Duration::from_mins(1);
/// The load in which nothing may fail, and the one around the fault. The checks take the rest of a round.
const CALM_TIME: Duration = Duration::from_secs(32);
const DISRUPTED_TIME: Duration = Duration::from_secs(16);
/// `bench` has created its watchers by then.
const FAULT_START: Duration = Duration::from_secs(6);
const FAULT_TIME: Duration = Duration::from_secs(8);
const REPLICA: usize = MEMBERS;
/// The voter that loses its data.
const REJOINING: usize = MEMBERS - 1;
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);
/// A member may refuse to rejoin by itself more often within a day. After that, an operator must replace it.
const AUTOMATIC_REJOINS_MAX: usize = 3;
/// Where members serve clients over TLS. Each has a network namespace of its own.
const TLS_PORT: u16 = 2443;

/// The fault of a round.
#[derive(Clone, Copy, Debug)]
enum Disruption {
    Brief(Fault),
    Restart,
    HungDisk,
    ReplicaIsolated,
    Defragmentation,
    EmptyDisk,
    EmptyDiskAndReplacement,
    Replacement,
}

impl Disruption {
    /// Returns the faults of the next cycle of rounds.
    fn cycle(past_cycles: usize) -> Vec<Self> {
        let may_rejoin = past_cycles < AUTOMATIC_REJOINS_MAX;
        let own = [
            Self::Restart,
            Self::HungDisk,
            Self::ReplicaIsolated,
            Self::Defragmentation,
            if may_rejoin { Self::EmptyDisk } else { Self::EmptyDiskAndReplacement },
            Self::Replacement,
        ];
        Fault::OF_MEMBERS.map(Self::Brief).into_iter().chain(own).collect()
    }

    fn early_failure(self) -> EarlyFailure {
        match self {
            Self::Brief(Fault::LeaderKilled) | Self::EmptyDisk | Self::EmptyDiskAndReplacement => {
                EarlyFailure::Unknown
            }
            _ => EarlyFailure::NotApplied,
        }
    }

    fn name(self) -> String {
        match self {
            Self::Brief(fault) => return fault.to_string(),
            Self::Restart => "voter stopped",
            Self::HungDisk => "syncs of the leader hang",
            Self::ReplicaIsolated => "replica isolated",
            Self::Defragmentation => "voter defragmented",
            Self::EmptyDisk => "voter's disk wiped",
            Self::EmptyDiskAndReplacement => "voter's disk wiped, and voter replaced",
            Self::Replacement => "voter replaced",
        }
        .to_owned()
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    Directory::run("soak", async |directory| soak(options, directory).await)
}

async fn soak(options: &Options, directory: &Path) -> Result<()> {
    let backup = Backup::new(directory)?;
    let mut run = start(options, &backup, directory).await?;
    let kubernetes = Kubernetes::fill(&run.cluster, options.rate).await?;
    limits::set(&run.cluster.members[0].api, &kubernetes.prefix).await?;
    stalls::watch();
    let (started, mut resources, mut left) = (Instant::now(), Resources::default(), Vec::new());
    let mut outcome = Ok(());
    let mut cycles = 0;
    while outcome.is_ok() && (run.rounds == 0 || started.elapsed() < options.duration) {
        if left.is_empty() {
            left = Disruption::cycle(cycles);
            cycles += 1;
        }
        let disruption = left.swap_remove(run.random.below(left.len()));
        let round =
            run.soak_round(disruption, &kubernetes).await.with_context(|| disruption.name());
        outcome = round.and_then(|()| resources.sample(&run));
    }
    run.print(started.elapsed(), options.seed);
    workspace::say(&resources.markdown());
    outcome?;
    ensure!(run.checked.lock_holds > 0, "no client has got the lock");
    run.check_logs()?;
    backup.restore(&run.cluster, directory).await?;
    resources.check()
}

/// Starts three voters, a replica and a proxy, and enables authentication.
async fn start(options: &Options, backup: &Backup, directory: &Path) -> Result<Run> {
    let software = Software::of(&options.server)?;
    let mut cluster = Cluster::new(Network::switched(MEMBERS + 1)?, directory, None);
    cluster.use_peer_tls(MEMBERS + 1)?;
    let files = cluster.certificates.clone().context("no certificates")?;
    // Members refuse to require client certificates beside the plain port of the checked clients.
    let tls = certificates::flags(&files, "--").into_iter();
    cluster.flags.extend(tls.filter(|flag| !flag.starts_with("--trusted-ca-file")));
    cluster.flags.push(users::flag(directory)?);
    // At the default cost, a login under this load would outlast its timeout.
    cluster.flags.push("--bcrypt-cost=4".to_owned());
    // A voter rejoins as a learner, beside the replica.
    cluster.flags.extend(["--auto-repair=full", "--max-learners=2"].map(str::to_owned));
    for number in 0..=REPLICA {
        cluster.add(&software)?;
        let member = &mut cluster.members[number];
        let plain = member.api.address;
        member
            .flags
            .push(format!("--listen-client-urls=http://{plain},https://{}", secured(plain)));
    }
    let all: Vec<usize> = (0..=REPLICA).collect();
    for voter in 0..MEMBERS {
        cluster.members[voter].flags.extend(backup.flags());
        cluster.run(voter, &all[..MEMBERS], "new")?;
    }
    cluster.wait_until_healthy().await?;

    let (api, began) = (&cluster.members[0].api, Instant::now());
    let add = MemberAddRequest { peer_urls: vec![cluster.peer_url(REPLICA)], is_learner: true };
    // A cluster refuses changes until its members have been connected for some seconds.
    while let Err(status) = api.call(api.cluster().member_add(add.clone())).await {
        ensure!(began.elapsed() < SETTLE_TIMEOUT, "adding the replica: {status}");
        sleep(CALM).await;
    }
    cluster.members[REPLICA].flags.push("--replica".to_owned());
    cluster.run(REPLICA, &all, "existing")?;

    let voters: Vec<SocketAddr> =
        cluster.addresses().into_iter().take(MEMBERS).map(secured).collect();
    let proxy =
        Proxy::start(&options.server, &voters, &certificates::client_flags(&files), directory)
            .await?;
    let mut run = Run::new(cluster, vec![proxy], directory, options.seed);
    run.wait_until_healthy().await?;
    run.enable_users().await?;
    Ok(run)
}

fn secured(plain: SocketAddr) -> SocketAddr {
    SocketAddr::new(plain.ip(), TLS_PORT)
}

impl Run {
    async fn soak_round(&mut self, disruption: Disruption, kubernetes: &Kubernetes) -> Result<()> {
        let began = tokio::time::Instant::now();
        // Each round has its own registers, and the live data must not grow.
        let api = self.cluster.members[0].api.clone();
        let old = DeleteRangeRequest {
            key: "register/".into(),
            range_end: "register0".into(),
            prev_kv: false,
        };
        let revision =
            api.call(api.kv().delete_range(old)).await?.header.unwrap_or_default().revision;
        let apis = [self.cluster.endpoints(&[]), self.cluster.endpoints(&self.proxies)].concat();
        let load = self.start_load_at(&apis).await?;
        let prefix = format!("register/repeated/{}/", self.rounds);
        let repeaters = Repeaters::start(&apis, &prefix, disruption.early_failure());
        limits::fill(&api, self.rounds).await?;
        let fault = async {
            sleep(FAULT_START).await;
            api.compact(revision).await?;
            self.disrupt(disruption).await?;
            self.wait_until_healthy().await
        };
        let calm = kubernetes.load(CALM_TIME).await?;
        ensure!(calm.errors.is_empty(), "without a fault: {}", calm.errors.join("; "));
        let (requests, ()) = tokio::try_join!(kubernetes.load(DISRUPTED_TIME), fault)?;
        ensure!(requests.succeeded > 0, "no request succeeded: {}", requests.errors.join("; "));
        let repeated = repeaters.check(&api).await?;
        self.check_load(load, false).await?;
        limits::check(&apis, self.rounds).await?;
        workspace::say(&format!(
            "round {}: {}; {} of Kubernetes' requests succeeded, {} failed; {repeated} puts were repeated",
            self.rounds,
            disruption.name(),
            calm.succeeded + requests.succeeded,
            requests.failed
        ));
        sleep_until(began + ROUND).await;
        Ok(())
    }

    async fn disrupt(&mut self, disruption: Disruption) -> Result<()> {
        let restarted = 1 + self.random.below(MEMBERS - 1);
        if matches!(disruption, Disruption::Brief(Fault::LeaderKilled)) {
            self.cluster.lead(restarted).await?;
        }
        let leader = self.cluster.wait_for_leader().await?;
        match disruption {
            Disruption::Brief(fault) => {
                let follower = (leader + 1 + self.random.below(MEMBERS - 1)) % MEMBERS;
                self.begin(fault, leader, follower).await?;
                sleep(FAULT_TIME).await;
                self.end(fault, leader, follower)?;
            }
            Disruption::Restart => {
                self.cluster.signal(restarted, Signal::TERM)?;
                let status = self.cluster.wait_for_end(restarted).await?;
                ensure!(
                    status.and_then(|status| status.signal()) == Some(Signal::TERM.as_raw()),
                    "it ended with {status:?}"
                );
                sleep(FAULT_TIME).await;
                self.cluster.rerun(restarted)?;
            }
            Disruption::HungDisk => {
                let pid = self.cluster.pids().nth(leader).context("a member does not run")?;
                let _tracers = delay_syncs(&[pid], ROUND).await?;
                sleep(FAULT_TIME).await;
            }
            Disruption::ReplicaIsolated => {
                self.cluster.isolate(REPLICA);
                sleep(FAULT_TIME).await;
                self.cluster.network.heal();
            }
            // A file that keeps growing would not show if all members did this.
            Disruption::Defragmentation => {
                self.cluster.members[restarted].api.within(ROUND).defragment().await?
            }
            Disruption::EmptyDisk | Disruption::EmptyDiskAndReplacement => {
                let id = own_id(&self.cluster.members[REJOINING].api.status().await?);
                self.cluster.kill(REJOINING).await?;
                std::fs::remove_dir_all(&self.cluster.members[REJOINING].data)?;
                if matches!(disruption, Disruption::EmptyDiskAndReplacement) {
                    self.cluster.wait_for_leader().await?;
                    self.replace_voter().await?;
                }
                self.cluster.rerun(REJOINING)?;
                self.wait_for_rejoin(id).await?;
            }
            Disruption::Replacement => {
                let id = own_id(&self.cluster.members[REJOINING].api.status().await?);
                self.replace_voter().await?;
                self.wait_for_rejoin(id).await?;
            }
        }
        Ok(())
    }

    async fn replace_voter(&self) -> Result<()> {
        let member = &self.cluster.members[REJOINING];
        let mut command = Command::new(member.software.binary());
        command.args(["ctl", "--user=root:root", "member", "replace", &member.name]);
        command.arg(format!("--endpoints={}", self.cluster.members[0].api.address));
        tokio::task::spawn_blocking(move || workspace::output(&mut command)).await??;
        Ok(())
    }

    /// Waits until the member that had `old_id` votes under another ID.
    async fn wait_for_rejoin(&mut self, old_id: u64) -> Result<()> {
        let began = Instant::now();
        loop {
            self.cluster.check_processes()?;
            let status = self.cluster.members[REJOINING].api.status().await;
            if status.as_ref().is_ok_and(|status| own_id(status) != old_id && !status.is_learner) {
                return Ok(());
            }
            ensure!(began.elapsed() < REJOIN_TIMEOUT, "the member has not rejoined: {status:?}");
            sleep(CALM).await;
        }
    }
}
