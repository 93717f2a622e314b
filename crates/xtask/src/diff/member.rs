//! One server under comparison: a fresh single member, alone with its data directory.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use http::Method;
use tempfile::TempDir;

use super::gateway::Gateway;
use crate::grpc::Connection;
use crate::harness::proxy::{Proxy, Through};
use crate::workspace;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The storage version once the leader has decided; etcd begins with an older one.
const SETTLED: &str = "3.7.0";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What a server is asked to find out whether it serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    V2,
    V3,
}

/// A running server. Dropping it kills the process and removes the directory.
pub(crate) struct Member {
    child: Child,
    pub(crate) port: u16,
    /// If there is one, gRPC goes through it.
    pub(crate) proxy: Option<Proxy>,
    /// Also holds the log, `log`.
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
            let address = ([127, 0, 0, 1], member.port).into();
            member.proxy = through.start(binary, &[address], member.dir.path()).await?.pop();
        }
        Ok(member)
    }

    /// Starts `binary`, which has a v2 API, with further flags, and waits until it serves.
    pub(crate) async fn start_v2(binary: &Path, flags: &[&str]) -> Result<Self> {
        let mut member = Self::spawn(binary, flags)?;
        member.wait_until_serving(Api::V2).await?;
        Ok(member)
    }

    /// Name, token and advertised URLs are the same for all, whatever the real ports are: so cluster and
    /// member have the same ids everywhere.
    fn spawn(binary: &Path, flags: &[&str]) -> Result<Self> {
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_path_buf() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("quorate-diff-").tempdir_in(parent)?;
        let ports = workspace::free_ports(2)?;
        let (port, peer_port) = (ports[0], ports[1]);
        let log = std::fs::File::create(dir.path().join("log"))?;
        let child = Command::new(binary)
            .args(["--name=member", "--initial-cluster-token=diff"])
            .args(flags)
            .arg("--initial-cluster=member=http://127.0.0.1:2380")
            .arg("--initial-advertise-peer-urls=http://127.0.0.1:2380")
            .arg("--advertise-client-urls=http://127.0.0.1:2379")
            .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"))
            .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
            .arg(format!("--data-dir={}", dir.path().join("data").display()))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting {}", binary.display()))?;
        Ok(Self { child, port, proxy: None, dir })
    }

    /// A linearizable read has to succeed, and the versions have to be decided.
    async fn wait_until_serving(&mut self, api: Api) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the server ended with {status}: {}", self.log());
            }
            if matches!(self.serves(api).await, Ok(true)) {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("the server does not serve after {START_TIMEOUT:?}: {}", self.log());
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

    /// Returns the end of what the server wrote.
    pub(crate) fn log(&self) -> String {
        workspace::end_of_log(&self.dir.path().join("log"))
    }

    /// Returns how the process ended, if it did.
    pub(crate) fn ended(&mut self) -> Option<String> {
        if let Some(Err(error)) = self.proxy.as_mut().map(Proxy::check_process) {
            return Some(error.to_string());
        }
        let status = self.child.try_wait().ok()??;
        Some(format!("{status}: {}", self.log()))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _already_ended = self.child.kill();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
