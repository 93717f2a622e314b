//! `cargo xtask migrate`: real etcd ×3 becomes ours ×3, and etcd ×3 again, one member at a time, while clients write.
//!
//! Clients do what an ordinary one does: another endpoint when one is unavailable. They must not see any other failure, but
//! for one that only a real etcd gives: a member that is being removed answers what it was asked with "raft: stopped" and
//! the code `Unknown`. That counts apart.
//!
//! With `--in-place`, no member joins or leaves: ours goes on with the data directory of each etcd, and etcd with that of ours once
//! `utl convert` has been there. Releases before 3.7 do not go on where 3.7 was, so with them the way back is left out.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::builder::BoolishValueParser;
use lab::api::{Api, is_unavailable};
use lab::cluster::{Cluster, Directory, Member, Software, own_id};
use lab::hashes::{self, Named};
use lab::logs;
use lab::network::Network;
use lab::workspace;
use proto::etcdserverpb::{MemberListRequest, MemberRemoveRequest};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tonic::Code;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, value_name = "BINARY")]
    ours: PathBuf,
    #[arg(long, value_name = "BINARY")]
    etcd: PathBuf,
    /// Entries of the log that members keep; etcd's own default without it.
    #[arg(long)]
    entries: Option<u64>,
    /// Members keep their data directories.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    in_place: bool,
}

const MEMBERS: usize = 3;
const WRITERS: usize = 6;
/// What a writer rests between two requests.
const REST: Duration = Duration::from_millis(10);
/// How long an attempt may take until its client gives up.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// What a client rests when an endpoint is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Attempts of one request.
const ATTEMPTS_MAX: usize = 100;
/// How long a change of the members may be refused because the cluster is not settled.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(1);
/// What passes between two changes.
const CALM: Duration = Duration::from_secs(2);
/// What an etcd says that is being removed.
const STOPPED: &str = "raft: stopped";
const SHOWN_MAX: usize = 20;

pub(crate) fn run(options: &Options) -> Result<()> {
    let plan = Plan {
        ours: Software::of(&options.ours)?,
        etcd: Software::of(&options.etcd)?,
        entries: options.entries.filter(|entries| *entries > 0),
        is_in_place: options.in_place,
    };
    Directory::run("migrate", async |directory| check_in(&plan, directory).await)
}

/// What becomes what, and how.
struct Plan {
    ours: Rc<Software>,
    etcd: Rc<Software>,
    /// Of the log that members keep.
    entries: Option<u64>,
    /// Whether members keep their data directories.
    is_in_place: bool,
}

impl Plan {
    /// Returns what the members become, in this order.
    fn steps(&self) -> Vec<&Rc<Software>> {
        let goes_back = !self.is_in_place || self.etcd.release == self.ours.release;
        [&self.ours].into_iter().chain(goes_back.then_some(&self.etcd)).collect()
    }
}

async fn check_in(plan: &Plan, directory: &Path) -> Result<()> {
    // Every member that is ever there has a place of its own.
    let mut cluster = Cluster::new(Network::loopback(3 * MEMBERS), directory, plan.entries);
    for _ in 0..MEMBERS {
        cluster.add(&plan.etcd)?;
    }
    cluster.start().await?;
    let mut clients = Clients::start(&cluster);
    let outcome = there_and_back(&mut cluster, &clients, plan).await;
    clients.stop().await;
    clients.print(plan);
    outcome?;
    clients.verify(&cluster).await?;
    check_logs(&cluster)
}

async fn there_and_back(cluster: &mut Cluster, clients: &Clients, plan: &Plan) -> Result<()> {
    let Plan { ours, is_in_place, .. } = plan;
    for (round, software) in plan.steps().into_iter().enumerate() {
        for number in 0..MEMBERS {
            tokio::time::sleep(CALM).await;
            let (began, before) = (Instant::now(), clients.log.acknowledged.get());
            clients.log.take_gap();
            let old = if *is_in_place { number } else { round * MEMBERS + number };
            let former = cluster.members[old].title();
            let new = if *is_in_place {
                take_over(cluster, clients, old, (software, ours)).await?;
                old
            } else {
                replace(cluster, clients, old, software).await?
            };
            compare_all(cluster).await?;
            workspace::say(&format!(
                "{} instead of {}: {:.1} s, {} writes, none for {:.2} s at most; hashes equal",
                cluster.members[new].title(),
                former,
                began.elapsed().as_secs_f64(),
                clients.log.acknowledged.get() - before,
                clients.log.take_gap().as_secs_f64(),
            ));
        }
    }
    Ok(())
}

/// Stops a member and lets `software` go on with its data; `ours` has the tool that converts it.
async fn take_over(
    cluster: &mut Cluster,
    clients: &Clients,
    number: usize,
    (software, ours): (&Rc<Software>, &Software),
) -> Result<()> {
    cluster.signal(number, Signal::TERM)?;
    cluster.wait_for_end(number).await?;
    cluster.members[number].software = Rc::clone(software);
    if !software.is_ours {
        let data_dir = cluster.members[number].data.display().to_string();
        let arguments = ["utl", "convert", "--to=etcd", "--data-dir", &data_dir];
        workspace::output(Command::new(ours.binary()).args(arguments))?;
    }
    cluster.rerun(number)?;
    clients.endpoints.borrow_mut()[number].is_ours = software.is_ours;
    cluster.wait_until_healthy().await.map(drop)
}

/// Lets a new member of `software` join, and the `old` one leave; returns the new one's number.
async fn replace(
    cluster: &mut Cluster,
    clients: &Clients,
    old: usize,
    software: &Rc<Software>,
) -> Result<usize> {
    let old_id = own_id(&cluster.members[old].api.status().await?);
    let mut present = cluster.running();
    let through = cluster.members[old].api.clone();
    let new = cluster.add(software)?;
    let url = cluster.peer_url(new);
    change("adding a member", async || through.add_member(&url).await.map(drop)).await?;
    present.push(new);
    cluster.run(new, &present, "existing")?;
    cluster.wait_until_healthy().await?;
    let new_api = cluster.members[new].api.clone();
    clients.open(&cluster.members[new]);
    change("removing a member", async || {
        let request = MemberRemoveRequest { id: old_id };
        match new_api.call(new_api.cluster().member_remove(request)).await {
            // An attempt that seemed lost came through.
            Err(status) if status.code() == Code::NotFound => Ok(()),
            answer => answer.map(drop),
        }
    })
    .await?;
    cluster.wait_for_end(old).await.context("the removed member")?;
    clients.endpoints.borrow_mut().remove(0);
    cluster.wait_until_healthy().await?;
    check_members(cluster, &new_api).await?;
    Ok(new)
}

/// Asks for a change of the members until the cluster is settled enough for it.
async fn change(what: &str, ask: impl AsyncFn() -> Result<(), tonic::Status>) -> Result<()> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        match ask().await {
            Ok(()) => return Ok(()),
            Err(status) if is_unavailable(&status) && Instant::now() < deadline => {}
            Err(status) => bail!("{what}: {status}"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// All members know the same members: those that run.
async fn check_members(cluster: &Cluster, through: &Api) -> Result<()> {
    let request = MemberListRequest { linearizable: true };
    let listed = through.call(through.cluster().member_list(request)).await?.members;
    let mut listed: Vec<&str> = listed.iter().map(|member| member.name.as_str()).collect();
    let running = cluster.running();
    let mut names: Vec<&str> =
        running.iter().map(|number| cluster.members[*number].name.as_str()).collect();
    listed.sort_unstable();
    names.sort_unstable();
    ensure!(listed == names, "members are {listed:?}, but {names:?} run");
    Ok(())
}

async fn compare_all(cluster: &Cluster) -> Result<()> {
    let named: Vec<Named> = cluster
        .running()
        .into_iter()
        .map(|number| &cluster.members[number])
        .map(|member| (member.title(), member.api.clone()))
        .collect();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let equal = hashes::compare(&named, None).await?.unwrap_or_default();
        if equal.members == named.len() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "no revision in common");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn check_logs(cluster: &Cluster) -> Result<()> {
    let mut kinds = 0;
    for member in &cluster.members {
        for (problem, times) in logs::problems(&member.log)? {
            workspace::say(&format!("{} logs {times} ×: {problem}", member.title()));
            kinds += usize::from(!member.software.is_ours || !problem.starts_with("error:"));
        }
    }
    ensure!(kinds == 0, "{kinds} kinds of problems in the logs");
    Ok(())
}

/// Where clients can go.
#[derive(Clone)]
struct Endpoint {
    api: Api,
    is_ours: bool,
}

/// Clients that write unique keys, each request again and again until it is acknowledged.
struct Clients {
    log: Rc<Log>,
    endpoints: Rc<RefCell<Vec<Endpoint>>>,
    tasks: JoinSet<()>,
}

/// What clients saw.
struct Log {
    is_over: Cell<bool>,
    acknowledged: Cell<u64>,
    retries: Cell<u64>,
    /// Answers of etcds that were being removed.
    stopped: Cell<u64>,
    keys: RefCell<Vec<String>>,
    failures: RefCell<Vec<String>>,
    last: Cell<Instant>,
    gap: Cell<Duration>,
    longest_gap: Cell<Duration>,
}

impl Log {
    fn acknowledge(&self, key: String) {
        self.acknowledged.set(self.acknowledged.get() + 1);
        self.keys.borrow_mut().push(key);
        self.gap.set(self.gap.get().max(self.last.get().elapsed()));
        self.longest_gap.set(self.longest_gap.get().max(self.gap.get()));
        self.last.set(Instant::now());
    }

    /// Returns the longest time without an acknowledged write since this was last asked.
    fn take_gap(&self) -> Duration {
        self.gap.take().max(self.last.get().elapsed())
    }
}

impl Clients {
    fn start(cluster: &Cluster) -> Self {
        let log = Rc::new(Log {
            is_over: Cell::new(false),
            acknowledged: Cell::new(0),
            retries: Cell::new(0),
            stopped: Cell::new(0),
            keys: RefCell::default(),
            failures: RefCell::default(),
            last: Cell::new(Instant::now()),
            gap: Cell::default(),
            longest_gap: Cell::default(),
        });
        let endpoints = Rc::new(RefCell::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for number in 0..WRITERS {
            tasks.spawn_local(write(number, Rc::clone(&log), Rc::clone(&endpoints)));
        }
        let clients = Self { log, endpoints, tasks };
        cluster.members.iter().for_each(|member| clients.open(member));
        clients
    }

    fn open(&self, member: &Member) {
        let api = member.api.within(ATTEMPT_TIMEOUT);
        self.endpoints.borrow_mut().push(Endpoint { api, is_ours: member.software.is_ours });
    }

    async fn stop(&mut self) {
        self.log.is_over.set(true);
        while self.tasks.join_next().await.is_some() {}
    }

    fn print(&self, plan: &Plan) {
        let steps = plan.steps().into_iter().map(|software| format!(" → {} ×3", software.name()));
        let failures = self.log.failures.borrow();
        for failure in failures.iter().take(SHOWN_MAX) {
            workspace::say(&format!("failed: {failure}"));
        }
        workspace::say(&format!(
            "\n{} ×3{}\n\n\
             | writes acknowledged | attempts tried again elsewhere | stopped etcds | failed requests | longest write gap |\n\
             |---|---|---|---|---|\n| {} | {} | {} | {} | {:.2} s |\n",
            plan.etcd.name(),
            steps.collect::<String>(),
            self.log.acknowledged.get(),
            self.log.retries.get(),
            self.log.stopped.get(),
            failures.len(),
            self.log.longest_gap.get().as_secs_f64()
        ));
    }

    /// Every acknowledged write is there, and no request failed.
    async fn verify(&self, cluster: &Cluster) -> Result<()> {
        let number = cluster.running().pop().context("nobody is left")?;
        let api = &cluster.members[number].api;
        for key in self.log.keys.take() {
            let found = api.get(&key).await.context("reading at the end")?.kvs;
            let is_there = found.first().is_some_and(|kv| kv.value == key.as_bytes());
            ensure!(is_there, "{key} was acknowledged and is lost");
        }
        let failures = self.log.failures.borrow().len();
        ensure!(failures == 0, "{failures} requests failed");
        Ok(())
    }
}

/// One client.
async fn write(own: usize, log: Rc<Log>, endpoints: Rc<RefCell<Vec<Endpoint>>>) {
    // Where it is, until that is unavailable.
    let mut at = own;
    for number in 0.. {
        if log.is_over.get() {
            return;
        }
        let key = format!("migrate/{own}/{number}");
        match insist(&key, &mut at, &log, &endpoints).await {
            Ok(()) => log.acknowledge(key),
            Err(failure) => log.failures.borrow_mut().push(failure),
        }
        tokio::time::sleep(REST).await;
    }
}

/// Puts `key` until that is acknowledged: at another endpoint whenever one is unavailable.
async fn insist(
    key: &str,
    at: &mut usize,
    log: &Log,
    endpoints: &RefCell<Vec<Endpoint>>,
) -> Result<(), String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS_MAX {
        let endpoint = {
            let endpoints = endpoints.borrow();
            endpoints[*at % endpoints.len()].clone()
        };
        match endpoint.api.put(key, key).await {
            Ok(_) => return Ok(()),
            Err(status) if is_unavailable(&status) => last = status.to_string(),
            Err(status) if !endpoint.is_ours && status.message() == STOPPED => {
                log.stopped.set(log.stopped.get() + 1);
                last = status.to_string();
            }
            Err(status) => return Err(format!("{key}: {status}")),
        }
        *at += 1;
        log.retries.set(log.retries.get() + 1);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(format!("{key}: {ATTEMPTS_MAX} attempts; the last: {last}"))
}
