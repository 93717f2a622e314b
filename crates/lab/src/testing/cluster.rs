//! Several [`Server`]s that form a cluster on loopback ports.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proto::etcdserverpb::{HashKvRequest, Member, MemberListRequest, StatusRequest};
use rustix::process::Signal;
use tempfile::TempDir;

use super::client::{Client, in_time};
use super::server::{Server, Setup, TIMEOUT, free_port};

/// Time between two looks.
pub const PAUSE: Duration = Duration::from_millis(20);

/// Whether the members react to a pause of a second or two.
///
/// On a busy machine, any process or sync may pause for that long. With the default timers the
/// leader then changes, and calls fail with `leader changed` in a test that is about tokens. A
/// leader that exits is replaced at once with either setting.
#[derive(Debug, Clone, Copy)]
pub enum Timers {
    /// The leader stays, also if its disk is slow.
    Steady,
    /// For tests that wait for an election timeout, or that test the defaults.
    Default,
}

impl Timers {
    fn setup(self) -> Setup {
        match self {
            // A variable, because etcd would refuse the flag.
            Self::Steady => Setup::new()
                .flag("--election-timeout=5000")
                .variable("ETCD_DISK_STALL_TIMEOUT", "0"),
            Self::Default => Setup::new(),
        }
    }
}

/// One member, whether it runs or not.
pub struct Place {
    pub name: String,
    pub client: String,
    pub peer: String,
    pub flags: Vec<String>,
    pub server: Option<Server>,
}

/// Members of one cluster; their data outlives them.
pub struct Cluster {
    directory: TempDir,
    timers: Timers,
    pub places: Vec<Place>,
}

impl Cluster {
    /// Starts a cluster of `count`.
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, Timers::Steady).await
    }

    pub async fn start_with(count: usize, timers: Timers) -> Self {
        let mut cluster = Self::planned_with(count, timers);
        cluster.run_all();
        cluster.wait_for_leader().await;
        cluster
    }

    /// Like [`Self::start`], with members that keep few log entries, so that a member that was offline needs a snapshot.
    pub async fn start_forgetful(count: usize) -> Self {
        let mut cluster = Self::planned_with(count, Timers::Default);
        for place in &mut cluster.places {
            let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];
            place.flags = flags.map(str::to_owned).into();
        }
        cluster.run_all();
        cluster.wait_for_leader().await;
        cluster
    }

    pub fn planned(count: usize) -> Self {
        Self::planned_with(count, Timers::Steady)
    }

    pub fn planned_with(count: usize, timers: Timers) -> Self {
        super::turns::wait();
        let directory = TempDir::new().expect("a temporary directory");
        let places = (0..count).map(Place::new).collect();
        Self { directory, timers, places }
    }

    pub fn run_all(&mut self) {
        let all = self.list(self.places.len());
        for number in 0..self.places.len() {
            self.run(number, &all, "new");
        }
        for place in &self.places {
            assert!(place.server.as_ref().expect("it runs").serves(), "{}", place.name);
        }
    }

    /// Where a member's data is.
    pub fn data(&self, number: usize) -> PathBuf {
        self.directory.path().join(number.to_string())
    }

    /// Ends a member in order.
    pub fn stop(&mut self, number: usize) {
        let mut server = self.places[number].server.take().expect("it runs");
        server.signal(Signal::TERM);
        server.wait();
    }

    /// The id of a member that is in the cluster.
    pub async fn id(&self, number: usize) -> u64 {
        let status = self.client(number).await.maintenance().status(StatusRequest {}).await;
        status.expect("it serves").into_inner().header.expect("always there").member_id
    }

    /// `--initial-cluster` of the first `count`.
    pub fn list(&self, count: usize) -> String {
        let members = self.places[..count].iter();
        let members: Vec<_> =
            members.map(|place| format!("{}={}", place.name, place.peer)).collect();
        members.join(",")
    }

    /// Starts a member without waiting for it.
    pub fn run(&mut self, number: usize, members: &str, state: &str) {
        self.places[number].server = Some(self.setup(number, members, state).spawn());
    }

    /// Returns what [`Self::run`] would start.
    pub fn setup(&self, number: usize, members: &str, state: &str) -> Setup {
        self.places[number].setup(self.timers, &self.data(number), members, state)
    }

    /// Starts a member that was there before.
    pub fn rerun(&mut self, number: usize) {
        let members = self.list(1);
        self.run(number, &members, "new");
        let server = self.places[number].server.as_ref().expect("it runs");
        assert!(server.serves(), "{}", server.log());
    }

    /// Starts a killed member of [`Self::start_forgetful`] so that it needs a snapshot. The leader
    /// keeps its log for a member that it has heard lately, so a quick return is tried again.
    pub async fn rerun_from_snapshot(&mut self, number: usize) {
        let mut absence = Duration::from_secs(1);
        loop {
            self.rerun(number);
            let log = self.places[number].server.as_ref().expect("it runs").log();
            if log.contains("applied snapshot") {
                return;
            }
            assert!(absence < TIMEOUT, "no snapshot:\n{log}");
            self.kill(number);
            tokio::time::sleep(absence).await;
            absence *= 2;
            let client = self.client(self.wait_for_leader().await).await;
            for _ in 0..30 {
                client.put("filler", "").await.expect("a quorum is left");
            }
        }
    }

    pub fn kill(&mut self, number: usize) {
        self.places[number].server.take().expect("it runs").kill();
    }

    pub async fn client(&self, number: usize) -> Client {
        Client::connect_to(&self.places[number].client).await
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.places.len()).filter(|number| self.places[*number].server.is_some())
    }

    /// Waits until those that run agree on a leader among them; returns its number.
    pub async fn wait_for_leader(&self) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(leader) = self.leader().await {
                return leader;
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        let mut ids = Vec::new();
        for number in self.running() {
            let status = self.client(number).await.maintenance().status(StatusRequest {}).await;
            let status = status.ok()?.into_inner();
            ids.push((status.header?.member_id, number));
            leaders.push(status.leader);
        }
        leaders.dedup();
        let [leader] = leaders[..] else { return None };
        ids.into_iter().find(|(id, _)| *id == leader).map(|(_, number)| number)
    }

    /// Checks that all that run come to the same state.
    pub async fn check_equal(&self) {
        let numbers: Vec<usize> = self.running().collect();
        // A read through each member: it has applied all that was acknowledged before.
        let mut hashes = Vec::new();
        for &number in &numbers {
            let client = self.client(number).await;
            in_time("a linearizable read", client.get("any")).await.expect("it serves");
            let hash = client.maintenance().hash_kv(HashKvRequest { revision: 0 }).await;
            let hash = hash.expect("it serves").into_inner();
            hashes.push((hash.header.expect("always there").revision, hash.hash));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    }

    pub async fn members(&self, number: usize) -> Vec<Member> {
        let mut cluster = self.client(number).await.cluster();
        let listed = cluster.member_list(MemberListRequest { linearizable: true }).await;
        listed.expect("it serves").into_inner().members
    }
}

impl Place {
    fn new(number: usize) -> Self {
        let url = || format!("http://127.0.0.1:{}", free_port());
        let name = format!("m{number}");
        Self { name, client: url(), peer: url(), flags: Vec::new(), server: None }
    }

    fn setup(&self, timers: Timers, data: &Path, members: &str, state: &str) -> Setup {
        // Flags that come later count.
        let setup = timers
            .setup()
            .data_dir(data)
            .client_url(&self.client)
            .flag(format!("--name={}", self.name))
            .flag(format!("--listen-peer-urls={}", self.peer))
            .flag(format!("--initial-advertise-peer-urls={}", self.peer))
            .flag(format!("--initial-cluster={members}"))
            .flag(format!("--initial-cluster-state={state}"));
        self.flags.iter().fold(setup, |setup, flag| setup.flag(flag.clone()))
    }
}
