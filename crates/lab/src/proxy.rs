//! `grpc-proxy start` as a process on a loopback port, of Quorate or of etcd, and the options that put it into a test.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};

use super::api::Api;
use super::ports::free_address;
use super::process::{self, Process};
use crate::grpc::TIMEOUT;

/// Makes Quorate's proxy share every watch stream that has no token.
pub const SHARE_ALL: &str = "--shared-watch-streams-min=0";
const SHARE_NONE: &str = "--shared-watch-streams-min=1000000";
const PAUSE: Duration = Duration::from_millis(20);

/// The options `--through` and `--namespace`.
#[derive(Clone, clap::Args)]
pub struct Through {
    /// Clients go through proxies, which relay or share their watches.
    #[arg(long = "through", value_name = "MODE", required = false, action = clap::ArgAction::Set)]
    #[arg(value_parser = PossibleValuesParser::new(["relayed", "shared"]).map(|it| it == "shared"))]
    pub is_shared: bool,
    /// The key prefix of the proxies; empty for none.
    #[arg(long, default_value = "", requires = "is_shared")]
    pub namespace: String,
}

impl Through {
    /// Starts as many proxies as there are members, each in front of all of them, and waits until they are healthy.
    pub async fn start(
        &self,
        binary: &Path,
        members: &[SocketAddr],
        directory: &Path,
    ) -> Result<Vec<Proxy>> {
        let sharing = if self.is_shared { SHARE_ALL } else { SHARE_NONE };
        let flags = [sharing.to_owned(), format!("--namespace={}", self.namespace)];
        let mut proxies = Vec::new();
        for _ in members {
            let mut proxy = Proxy::start(binary, members, &flags, directory).await?;
            proxy.wait_until_healthy().await?;
            proxies.push(proxy);
        }
        Ok(proxies)
    }
}

/// One proxy, whether it runs or not. Dropping it kills the process.
pub struct Proxy {
    pub address: SocketAddr,
    pub api: Api,
    pub log: PathBuf,
    command: Command,
    process: Process,
}

impl Proxy {
    /// Starts a proxy with its log in `directory`, and waits until it listens.
    pub async fn start(
        binary: &Path,
        members: &[SocketAddr],
        flags: &[String],
        directory: &Path,
    ) -> Result<Self> {
        let address = free_address();
        let log = directory.join(format!("proxy-{}.log", address.port()));
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        let mut command = Command::new(binary);
        command
            .args(["grpc-proxy", "start"])
            .arg(format!("--endpoints={}", members.join(",")))
            .arg(format!("--listen-addr={address}"))
            // `MemberList` is then relayed, and etcd's proxy does not connect to the default URL.
            .arg("--advertise-client-url=")
            .args(flags);
        let process = Process::with_log(&mut command, &log)?;
        let mut proxy = Self { address, api: Api::new(address, TIMEOUT)?, log, command, process };
        proxy.wait_until(async |_| Ok(TcpStream::connect(address)?)).await?;
        Ok(proxy)
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the proxy has a member.
    pub async fn wait_until_healthy(&mut self) -> Result<()> {
        self.wait_until(async |proxy| process::page(proxy.address, "/health").await).await
    }

    /// Returns how many events were sent from a shared watch.
    pub async fn shared_events(&self) -> Result<f64> {
        let page = process::page(self.address, "/proxy/metrics").await?;
        process::metric(&page, "etcd_grpc_proxy_events_coalescing_total")
    }

    /// Fails unless watch streams are open, and the metrics show that all of them are shared, or that none is.
    pub async fn check_sharing(&mut self, is_shared: bool) -> Result<()> {
        self.wait_until(async |proxy| {
            let page = process::page(proxy.address, "/proxy/metrics").await?;
            let shared = process::metric(&page, r#"quorate_proxy_watch_streams{mode="shared"}"#)?;
            let relayed = process::metric(&page, r#"quorate_proxy_watch_streams{mode="relayed"}"#)?;
            let events = proxy.shared_events().await?;
            ensure!(
                [shared > 0.0, events > 0.0, relayed == 0.0] == [is_shared; 3],
                "{relayed} relayed streams, {shared} shared streams, {events} shared events"
            );
            Ok(())
        })
        .await
    }

    /// Fails if the proxy has exited.
    pub fn check_process(&mut self) -> Result<()> {
        self.process.check("the proxy")
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.check_process()?;
        Ok(self.process.kill()?)
    }

    /// Starts a killed proxy again, on the same port.
    pub fn rerun(&mut self) -> Result<()> {
        self.process.wait()?;
        self.process = Process::with_log(&mut self.command, &self.log)?;
        Ok(())
    }

    async fn wait_until<T>(&mut self, succeeds: impl AsyncFn(&Self) -> Result<T>) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = succeeds(self).await {
            self.check_process()?;
            ensure!(started.elapsed() < TIMEOUT, "the proxy at {}: {error:#}", self.address);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}
