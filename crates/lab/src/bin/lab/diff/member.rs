//! One server under comparison: a fresh single member, or a replica with its voter.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use http::Method;
use lab::api;
use lab::cluster::{Cluster, Software};
use lab::grpc::Connection;
use lab::network::Network;
use lab::proxy::{Proxy, Through};
use lab::workspace;
use proto::etcdserverpb::MemberAddRequest;
use tempfile::TempDir;

use super::gateway::Gateway;
use super::seed::Plan;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The storage version once the leader has decided; etcd begins with an older one.
const SETTLED: &str = "3.7.0";
const FLAGS: [&str; 3] = ["--unsafe-no-fsync", "--bcrypt-cost=4", "--log-level=error"];
/// Overrides the real URLs, so that cluster and member have the same ids everywhere.
const IDENTITY: [&str; 4] = [
    "--initial-cluster-token=diff",
    "--initial-cluster=m1=http://127.0.0.1:2380",
    "--initial-advertise-peer-urls=http://127.0.0.1:2380",
    "--advertise-client-urls=http://127.0.0.1:2379",
];

/// What a server is asked to find out whether it serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    V2,
    V3,
}

/// A running server. Dropping it kills the process and removes the directory.
pub(crate) struct Member {
    cluster: Cluster,
    pub(crate) port: u16,
    /// If there is one, gRPC goes through it.
    pub(crate) proxy: Option<Proxy>,
    dir: TempDir,
}

impl Member {
    /// Starts `binary` and waits until it serves.
    pub(crate) async fn start(binary: &Path) -> Result<Self> {
        Self::start_with(binary, None, &[]).await
    }

    /// Starts the subject of `plan` with further flags, and waits until it serves.
    pub(crate) async fn start_subject(plan: Plan<'_>, flags: &[&str]) -> Result<Self> {
        match plan.voters {
            Some(voter) => Self::start_replica(plan.subject, voter, flags).await,
            None => Self::start_with(plan.subject, plan.through, flags).await,
        }
    }

    async fn start_with(binary: &Path, through: Option<&Through>, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(binary, &[&IDENTITY[..], &FLAGS, flags].concat())?;
        member.wait_until_serving(Api::V3).await?;
        if let Some(through) = through {
            let addresses = member.cluster.addresses();
            member.proxy = through.start(binary, &addresses, member.dir.path()).await?.pop();
        }
        Ok(member)
    }

    /// Starts `binary`, which has a v2 API, with further flags, and waits until it serves.
    pub(crate) async fn start_v2(binary: &Path, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(binary, &[&IDENTITY, flags].concat())?;
        member.wait_until_serving(Api::V2).await?;
        Ok(member)
    }

    async fn start_replica(binary: &Path, voter: &Path, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(voter, &[&FLAGS, flags].concat())?;
        member.wait_until_serving(Api::V3).await?;
        let number = member.cluster.add(&Software::of(binary)?)?;
        let peer_urls = vec![member.cluster.peer_url(number)];
        let request = MemberAddRequest { peer_urls, is_learner: true };
        member.voter().call(member.voter().cluster().member_add(request)).await?;
        member.cluster.flags.push("--replica".to_owned());
        member.cluster.run(number, &[0, number], "existing")?;
        member.port = member.cluster.network.place(number).client.port();
        member.wait_until_serving(Api::V3).await?;
        Ok(member)
    }

    /// Starts the voter, in a network that also has a place for a replica.
    fn spawn(binary: &Path, flags: &[&str]) -> Result<Self> {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_path_buf() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("quorate-diff-").tempdir_in(parent)?;
        let network = Network::loopback(2);
        let mut cluster = Cluster::new(network, dir.path(), None);
        cluster.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let number = cluster.add(&Software::of(binary)?)?;
        cluster.run(number, &[number], "new")?;
        let port = cluster.network.place(0).client.port();
        Ok(Self { cluster, port, proxy: None, dir })
    }

    /// A linearizable read has to succeed, and the versions have to be decided.
    async fn wait_until_serving(&mut self, api: Api) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.cluster.check_processes()?;
            if matches!(self.serves(api).await, Ok(true)) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let newest = self.cluster.members.len() - 1;
                let log = workspace::end_of_log(&self.cluster.members[newest].log);
                bail!("the server does not serve after {START_TIMEOUT:?}: {log}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn serves(&self, api: Api) -> Result<bool> {
        let mut gateway = Gateway::open(self.port).await?;
        if api == Api::V2 {
            let read = gateway.send(Method::GET, "/v2/keys/?quorum=true", "", "").await?;
            return Ok(read.status == 200);
        }
        let read = gateway.post("/v3/kv/range", r#"{"key":"AA=="}"#).await?;
        let status = gateway.post("/v3/maintenance/status", "{}").await?;
        Ok(read.status == 200
            && status.values.iter().any(|value| value["storageVersion"] == SETTLED))
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.cluster.members.len() > 1
    }

    /// Returns the API of the only voter, which is the server itself unless that is a replica.
    pub(crate) fn voter(&self) -> &api::Api {
        &self.cluster.members[0].api
    }

    pub(crate) async fn connect(&self) -> Result<Connection> {
        Connection::open(self.proxy.as_ref().map_or(self.port, |proxy| proxy.address.port())).await
    }

    /// Returns how the process ended, if it did.
    pub(crate) fn ended(&mut self) -> Option<String> {
        if let Some(Err(error)) = self.proxy.as_mut().map(Proxy::check_process) {
            return Some(error.to_string());
        }
        self.cluster.check_processes().err().map(|error| error.to_string())
    }
}
