//! One server under comparison: a fresh single member, alone with its data directory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use http::Method;
use tempfile::TempDir;

use super::gateway::Gateway;
use crate::grpc::Connection;
use crate::harness::cluster::{Cluster, Software};
use crate::harness::network::{Network, Place};
use crate::harness::proxy::{Proxy, Through};
use crate::workspace;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The storage version once the leader has decided; etcd begins with an older one.
const SETTLED: &str = "3.7.0";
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
    pub(crate) async fn start(binary: &Path, through: Option<&Through>) -> Result<Self> {
        Self::start_with(binary, through, &[]).await
    }

    /// Starts `binary` with further flags, and waits until it serves.
    pub(crate) async fn start_with(
        binary: &Path,
        through: Option<&Through>,
        flags: &[&str],
    ) -> Result<Self> {
        let usual = ["--unsafe-no-fsync", "--bcrypt-cost=4", "--log-level=error"];
        let mut member = Self::spawn(binary, &[&usual, flags].concat())?;
        member.wait_until_serving(Api::V3).await?;
        if let Some(through) = through {
            let addresses = member.cluster.addresses();
            member.proxy = through.start(binary, &addresses, member.dir.path()).await?.pop();
        }
        Ok(member)
    }

    /// Starts `binary`, which has a v2 API, with further flags, and waits until it serves.
    pub(crate) async fn start_v2(binary: &Path, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(binary, flags)?;
        member.wait_until_serving(Api::V2).await?;
        Ok(member)
    }

    fn spawn(binary: &Path, flags: &[&str]) -> Result<Self> {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_path_buf() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("quorate-diff-").tempdir_in(parent)?;
        let ports = workspace::free_ports(2)?;
        let [client, peer] = [ports[0], ports[1]].map(|port| ([127, 0, 0, 1], port).into());
        let network = Network::Loopback(vec![Place { client, peer }]);
        let mut cluster = Cluster::new(network, dir.path(), None);
        cluster.flags.extend(IDENTITY.iter().chain(flags).map(|flag| (*flag).to_owned()));
        let number = cluster.add(&Software::of(binary)?)?;
        cluster.run(number, &[number], "new")?;
        Ok(Self { cluster, port: ports[0], proxy: None, dir })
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
                let log = workspace::end_of_log(&self.cluster.members[0].log);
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
