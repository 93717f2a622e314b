//! Members of one cluster as processes, of Quorate and of etcd: starting, killing, partitioning, and asking them for their state.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use proto::etcdserverpb::StatusResponse;
use rustix::process::Signal;
use tempfile::TempDir;

use super::api::Api;
use super::certificates;
use super::network::{Link, Network};
use super::process::Process;
use super::proxy::Proxy;
use crate::workspace;

/// How long one call to a member may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member may take to report its status.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// Time between two checks whether a process has ended.
const END_POLL: Duration = Duration::from_millis(1);
/// How long a healed cluster may take until every member serves.
const HEAL_TIMEOUT: Duration = Duration::from_mins(1);
/// How often a transfer of leadership is tried.
const MOVES_MAX: usize = 10;

/// A binary and its version.
#[derive(Debug)]
pub struct Software {
    binary: PathBuf,
    pub version: String,
    /// Major and minor version.
    pub release: String,
    pub is_ours: bool,
    /// An earlier release of Quorate, in the same cluster as the current one.
    is_former: bool,
}

impl Software {
    pub fn of(binary: &Path) -> Result<Rc<Self>> {
        Ok(Rc::new(Self::read(binary)?))
    }

    /// An earlier release of Quorate, instead of an etcd.
    pub fn former(binary: &Path) -> Result<Rc<Self>> {
        let software = Self::read(binary)?;
        ensure!(software.is_ours, "{} is no release of ours", binary.display());
        Ok(Rc::new(Self { is_former: true, ..software }))
    }

    fn read(binary: &Path) -> Result<Self> {
        let text = workspace::output(Command::new(binary).arg("--version"))?;
        let version = text.lines().find_map(|line| {
            line.strip_prefix("etcd Version: ").or_else(|| line.strip_prefix("etcd version "))
        });
        let version = version.with_context(|| format!("{}: no version", binary.display()))?;
        let release: Vec<&str> = version.trim().split('.').take(2).collect();
        let is_ours = text.contains("quorate");
        let (binary, release) = (binary.to_path_buf(), release.join("."));
        Ok(Self { binary, version: version.trim().to_owned(), release, is_ours, is_former: false })
    }

    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Whether this is the release that is tested, not another one in the same cluster.
    pub fn is_subject(&self) -> bool {
        self.is_ours && !self.is_former
    }

    /// The name in tables.
    pub fn name(&self) -> String {
        match (self.is_ours, self.is_former) {
            (true, false) => "ours".to_owned(),
            (true, true) => "former release".to_owned(),
            (false, _) => format!("etcd {}", self.release),
        }
    }

    /// Flags that make a member keep `entries` of its log and no more than about twice as many.
    fn forgetful(&self, entries: u64) -> [String; 2] {
        let experimental = if self.release == "3.5" { "experimental-" } else { "" };
        [
            format!("--snapshot-count={entries}"),
            format!("--{experimental}snapshot-catchup-entries={entries}"),
        ]
    }
}

/// One member, whether it runs or not.
pub struct Member {
    pub name: String,
    pub software: Rc<Software>,
    pub api: Api,
    pub log: PathBuf,
    pub data: PathBuf,
    /// Further flags of this member.
    pub flags: Vec<String>,
    /// Its further environment.
    pub variables: Vec<(&'static str, String)>,
    process: Option<Process>,
}

impl Member {
    /// The name in messages.
    pub fn title(&self) -> String {
        format!("{} ({})", self.name, self.software.name())
    }
}

/// Members of one cluster, their network and their data.
pub struct Cluster {
    /// First, so that the processes end before their network is removed.
    pub members: Vec<Member>,
    pub network: Network,
    /// Further flags of all members.
    pub flags: Vec<String>,
    /// Further flags of the members of this release.
    pub own_flags: Vec<String>,
    /// Where the certificates for TLS between members are, if there is TLS.
    pub certificates: Option<PathBuf>,
    directory: PathBuf,
    /// How many entries of the log members keep; etcd's own default if none.
    entries: Option<u64>,
}

impl Cluster {
    /// A cluster whose data and logs are in `directory`; nothing runs yet.
    pub fn new(network: Network, directory: &Path, entries: Option<u64>) -> Self {
        Self {
            members: Vec::new(),
            network,
            flags: Vec::new(),
            own_flags: Vec::new(),
            certificates: None,
            directory: directory.to_path_buf(),
            entries,
        }
    }

    /// Lets `count` members use TLS between each other.
    pub fn use_peer_tls(&mut self, count: usize) -> Result<()> {
        let directory = self.directory.join("certificates");
        let addresses = (0..count).map(|number| self.network.place(number).peer.ip());
        certificates::write(&directory, addresses)?;
        self.certificates = Some(directory);
        Ok(())
    }

    /// Adds a member that does not run yet; returns its number.
    pub fn add(&mut self, software: &Rc<Software>) -> Result<usize> {
        let number = self.members.len();
        let name = format!("m{}", number + 1);
        self.members.push(Member {
            api: Api::new(self.network.place(number).client, CALL_TIMEOUT)?,
            log: self.directory.join(format!("{name}.log")),
            data: self.directory.join(&name),
            software: Rc::clone(software),
            name,
            flags: Vec::new(),
            variables: Vec::new(),
            process: None,
        });
        Ok(number)
    }

    /// Starts all members as a new cluster and waits until they serve.
    pub async fn start(&mut self) -> Result<()> {
        let all: Vec<usize> = (0..self.members.len()).collect();
        for number in &all {
            self.run(*number, &all, "new")?;
        }
        self.wait_until_healthy().await?;
        Ok(())
    }

    /// Starts a member; `others` and `state` are its flags for the first start.
    pub fn run(&mut self, number: usize, others: &[usize], state: &str) -> Result<()> {
        let list = others
            .iter()
            .map(|other| format!("{}={}", self.members[*other].name, self.peer_url(*other)));
        let list = list.collect::<Vec<_>>().join(",");
        let place = self.network.place(number);
        let (peer, client) = (self.peer_url(number), format!("http://{}", place.client));
        let member = &mut self.members[number];
        ensure!(member.process.is_none(), "{} runs already", member.name);
        let mut command = self.network.command(number, &member.software.binary);
        command.args(member_flags(&member.name, &member.data, &client, &peer));
        command.arg(format!("--initial-cluster={list}"));
        command.arg(format!("--initial-cluster-state={state}"));
        if let Some(entries) = self.entries {
            command.args(member.software.forgetful(entries));
        }
        command.args(&self.flags).args(&member.flags).envs(member.variables.clone());
        if member.software.is_subject() {
            command.args(&self.own_flags);
        }
        if let Some(certificates) = &self.certificates {
            command.arg("--peer-client-cert-auth");
            command.args(certificates::flags(certificates, "--peer-"));
        }
        member.process = Some(Process::with_log(&mut command, &member.log)?);
        Ok(())
    }

    /// Starts a member that was there before.
    pub fn rerun(&mut self, number: usize) -> Result<()> {
        let all: Vec<usize> = (0..self.members.len()).collect();
        self.run(number, &all, "new")
    }

    /// Where the members listen for clients.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.api.address).collect()
    }

    /// What clients call: the proxies if there are any, or else the members.
    pub fn endpoints(&self, proxies: &[Proxy]) -> Vec<Api> {
        let mut endpoints = Vec::new();
        for proxy in proxies {
            let mut api = proxy.api.clone();
            api.reaches_etcd = self.members.iter().any(|member| !member.software.is_ours);
            endpoints.push(api);
        }
        if proxies.is_empty() {
            for member in &self.members {
                let mut api = member.api.clone();
                api.reaches_etcd = !member.software.is_ours;
                endpoints.push(api);
            }
        }
        endpoints
    }

    pub fn peer_url(&self, number: usize) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.network.place(number).peer)
    }

    /// Kills a member's process with SIGKILL.
    ///
    /// The load continues: on a busy machine it can take many seconds until all threads of a killed process are gone.
    pub async fn kill(&mut self, number: usize) -> Result<()> {
        self.signal(number, Signal::KILL)?;
        self.wait_for_end(number).await.map(drop)
    }

    /// Waits until a member has exited. Returns how, unless it did not run.
    pub async fn wait_for_end(&mut self, number: usize) -> Result<Option<ExitStatus>> {
        let deadline = Instant::now() + HEAL_TIMEOUT;
        let member = &mut self.members[number];
        while let Some(process) = &mut member.process {
            if let Some(status) = process.try_wait()? {
                member.process = None;
                return Ok(Some(status));
            }
            ensure!(Instant::now() < deadline, "{} does not end", member.name);
            tokio::time::sleep(END_POLL).await;
        }
        Ok(None)
    }

    pub fn signal(&self, number: usize, signal: Signal) -> Result<()> {
        let process = self.members[number].process.as_ref();
        process.with_context(|| format!("m{} does not run", number + 1))?.signal(signal)
    }

    /// Cuts a member off from all others, in both directions.
    pub fn isolate(&self, number: usize) {
        for other in (0..self.members.len()).filter(|other| *other != number) {
            self.network.set(number, other, Link::Cut);
            self.network.set(other, number, Link::Cut);
        }
    }

    /// The numbers of the members that should run.
    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|number| self.members[*number].process.is_some()).collect()
    }

    /// The ids of the processes that should run.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| Some(member.process.as_ref()?.id()))
    }

    /// Fails if a member has exited.
    pub fn check_processes(&mut self) -> Result<()> {
        for member in &mut self.members {
            let title = member.title();
            member.process.as_mut().map_or(Ok(()), |process| process.check(&title))?;
        }
        Ok(())
    }

    /// Returns the status of each running member that responds.
    pub async fn statuses(&self) -> Vec<(usize, StatusResponse)> {
        let mut statuses = Vec::new();
        for number in self.running() {
            let answer = self.members[number].api.within(LOOK_TIMEOUT).status().await;
            statuses.extend(answer.ok().map(|status| (number, status)));
        }
        statuses
    }

    /// Returns the leader of the latest term that any member knows.
    pub async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        let (_, newest) = statuses.iter().max_by_key(|(_, status)| status.raft_term)?;
        let leader = newest.leader;
        let leads = |status: &StatusResponse| own_id(status) == leader && status.leader == leader;
        statuses.iter().find(|(_, status)| leads(status)).map(|(number, _)| *number)
    }

    /// Waits for a leader and returns its number.
    pub async fn wait_for_leader(&self) -> Result<usize> {
        let deadline = Instant::now() + HEAL_TIMEOUT;
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            ensure!(Instant::now() < deadline, "no leader within {HEAL_TIMEOUT:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Makes the member `number` lead.
    pub async fn lead(&self, number: usize) -> Result<()> {
        let mut refusal = None;
        for _ in 0..MOVES_MAX {
            let leader = self.wait_for_leader().await?;
            if leader == number {
                return Ok(());
            }
            let own = self.members[number].api.within(LOOK_TIMEOUT).status().await;
            if let Ok(own) = own {
                let moved = self.members[leader].api.move_leader(own_id(&own)).await;
                refusal = moved.err().map(|status| status.message().to_owned());
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("leadership does not move to {}: {refusal:?}", self.members[number].title());
    }

    /// Waits until every running member serves linearizable reads; returns how long that took.
    pub async fn wait_until_healthy(&mut self) -> Result<Duration> {
        let started = Instant::now();
        for number in self.running() {
            loop {
                self.check_processes()?;
                let member = &self.members[number];
                let Err(status) = member.api.within(LOOK_TIMEOUT).get("any").await else { break };
                ensure!(
                    started.elapsed() < HEAL_TIMEOUT,
                    "{} does not serve {HEAL_TIMEOUT:?} after the last fault: {status}; its log ends:\n{}",
                    member.title(),
                    workspace::end_of_log(&member.log)
                );
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(started.elapsed())
    }
}

/// Returns the flags for the name, the data and the URLs of a member.
pub fn member_flags(name: &str, data: &Path, client: &str, peer: &str) -> [String; 6] {
    [
        format!("--name={name}"),
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ]
}

/// A member's own id.
pub fn own_id(status: &StatusResponse) -> u64 {
    status.header.map_or(0, |header| header.member_id)
}

/// The directory for data and logs.
pub struct Directory(TempDir);

impl Directory {
    pub fn new(purpose: &str) -> Result<Self> {
        let prefix = format!("quorate-{purpose}-");
        Ok(Self(tempfile::Builder::new().prefix(&prefix).tempdir()?))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs `work` with a new directory, which stays if `work` fails and has written something.
    pub fn run<T>(purpose: &str, work: impl AsyncFnOnce(&Path) -> Result<T>) -> Result<T> {
        let directory = Self::new(purpose)?;
        let result = workspace::block_on(work(directory.path()));
        if result.is_err() && directory.path().read_dir()?.next().is_some() {
            workspace::warn(&format!("data and logs stay in {}", directory.0.keep().display()));
        }
        result
    }
}
