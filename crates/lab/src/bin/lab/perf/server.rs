//! A fresh cluster of etcd or Quorate, with what is measured of its processes.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use lab::api::Api;
use lab::cluster::{Cluster, Directory, Software};
use lab::grpc::Connection;
use lab::network::Network;
use lab::proxy::{self, Proxy};
use lab::workspace;
use lab::{certificates, process};
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use rustix::process::Signal;
use serde_json::Value;
use tokio_rustls::TlsConnector;

use super::Pair;

/// Large enough for every load. Everything else has its default.
const QUOTA: &str = "--quota-backend-bytes=1000000000000";
/// A member listens before its start is complete.
const START_SETTLES: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_mins(5);
/// The folder of the files for TLS with clients.
const CERTIFICATES: &str = "client-certificates";
const PUTS_PER_TXN: usize = 125;

/// The members are killed and their data is removed when it is dropped.
pub(super) struct Server {
    /// If there is one, clients connect to it, and it is measured instead of the members.
    pub(super) proxy: Option<Proxy>,
    pub(super) cluster: Cluster,
    /// For a target that requires client certificates.
    tls: Option<TlsConnector>,
    /// The binary whose `bench` makes the load.
    generator: Rc<Software>,
    directory: Directory,
}

/// Where clients connect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    All,
    Leader,
    Follower,
    /// The port with TLS of each member.
    Tls,
    /// The same, with client certificates. Several members also have mutual TLS between each other.
    Certificates,
    /// A proxy. The member behind it is the subject's on both sides.
    Proxy,
    ProxyWithCertificates,
}

impl Server {
    fn new(pair: &Pair, side: usize, members: usize) -> Result<Self> {
        let directory = Directory::new("perf")?;
        // Each member has a second place, with its port for TLS.
        let mut cluster = Cluster::new(Network::loopback(2 * members), directory.path(), None);
        for _ in 0..members {
            cluster.add(&pair[side])?;
        }
        Ok(Self { proxy: None, cluster, tls: None, generator: Rc::clone(&pair[1]), directory })
    }

    /// Starts `members` of one side of the pair, and waits until they serve `target`.
    pub(super) async fn start(
        pair: &Pair,
        side: usize,
        members: usize,
        target: Target,
    ) -> Result<Self> {
        let has_proxy = matches!(target, Target::Proxy | Target::ProxyWithCertificates);
        let mut server = Self::new(pair, if has_proxy { 1 } else { side }, members)?;
        let (cluster, directory) = (&mut server.cluster, server.directory.path());
        // Of the process that clients connect to.
        let mut flags = Vec::new();
        if matches!(target, Target::Certificates | Target::ProxyWithCertificates) {
            let files = directory.join(CERTIFICATES);
            certificates::write(&files, [Ipv4Addr::LOCALHOST.into()].into_iter())?;
            flags.extend(certificates::flags(&files, "--"));
            server.tls = Some(certificates::connector(&files)?);
        }
        cluster.flags.push(QUOTA.to_owned());
        if matches!(target, Target::Tls | Target::Certificates) {
            for (number, member) in cluster.members.iter_mut().enumerate() {
                let [plain, secured] =
                    [number, members + number].map(|place| cluster.network.place(place).client);
                member.flags.push(format!("--listen-client-urls=http://{plain},https://{secured}"));
            }
            let mode = if target == Target::Tls { "--auto-tls" } else { "--client-cert-auth" };
            cluster.flags.push(mode.to_owned());
            cluster.flags.append(&mut flags);
        }
        if target == Target::Certificates && members > 1 {
            cluster.use_peer_tls(members)?;
        }
        cluster.start().await?;
        if has_proxy {
            flags.extend(pair[side].is_ours.then(|| proxy::SHARE_ALL.to_owned()));
            let (binary, members) = (pair[side].binary(), cluster.addresses());
            server.proxy = Some(Proxy::start(binary, &members, &flags, directory).await?);
        }
        tokio::time::sleep(START_SETTLES).await;
        Ok(server)
    }

    /// Starts one member with the v2 API.
    pub(super) async fn start_v2(pair: &Pair, side: usize) -> Result<Self> {
        let mut server = Self::new(pair, side, 1)?;
        if pair[side].is_ours {
            server.cluster.flags.push("--enable-v2".to_owned());
        }
        server.cluster.rerun(0)?;
        server.wait_for_listener().await?;
        tokio::time::sleep(3 * START_SETTLES).await;
        Ok(server)
    }

    async fn wait_for_listener(&mut self) -> Result<()> {
        let started = Instant::now();
        while TcpStream::connect(self.cluster.network.place(0).client).is_err() {
            self.cluster.check_processes()?;
            ensure!(started.elapsed() < TIMEOUT, "the server does not listen");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Returns the client port of a member.
    pub(super) fn port(&self, number: usize) -> u16 {
        self.cluster.network.place(number).client.port()
    }

    /// Returns a new connection to a member, whose calls may take long.
    pub(super) fn api(&self, number: usize) -> Result<Api> {
        Api::new(self.cluster.network.place(number).client, TIMEOUT)
    }

    /// Opens a connection to the proxy, or else to the only member.
    pub(super) async fn connect(&self) -> Result<Connection> {
        Connection::open_at(self.address(usize::from(self.tls.is_some())), self.tls.as_ref()).await
    }

    /// Returns the folder of the files for TLS with clients.
    pub(super) fn certificates(&self) -> PathBuf {
        self.directory.path().join(CERTIFICATES)
    }

    pub(super) fn tls_endpoints(&self) -> Vec<String> {
        let count = self.cluster.members.len();
        (count..2 * count).map(|place| format!("https://{}", self.address(place))).collect()
    }

    /// Returns where clients reach the member in a place of the network.
    fn address(&self, place: usize) -> SocketAddr {
        self.proxy
            .as_ref()
            .map_or_else(|| self.cluster.network.place(place).client, |proxy| proxy.address)
    }

    /// Ends the only member with `signal`.
    pub(super) async fn stop(&mut self, signal: Signal) -> Result<()> {
        self.cluster.signal(0, signal)?;
        self.cluster.wait_for_end(0).await.map(drop)
    }

    /// Starts it again. Returns the time from the start to a linearizable read.
    pub(super) async fn start_again(&mut self) -> Result<Duration> {
        let started = Instant::now();
        self.cluster.rerun(0)?;
        self.wait_for_listener().await?;
        while let Err(status) = self.api(0)?.get("any").await {
            ensure!(started.elapsed() < TIMEOUT, "the server does not serve: {status}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(started.elapsed())
    }

    /// Runs `quorate bench` and returns its report. The keys stay.
    pub(super) async fn bench(&self, target: Target, arguments: &str) -> Result<Value> {
        let mut bench = self.bench_command(target, arguments).await?;
        serde_json::from_str(&workspace::output(&mut bench)?).context("the report of bench")
    }

    pub(super) async fn bench_command(&self, target: Target, arguments: &str) -> Result<Command> {
        let (leader, count) = (self.cluster.wait_for_leader().await?, self.cluster.members.len());
        let (scheme, members) = match target {
            Target::All | Target::Proxy => ("http", (0..count).collect()),
            Target::Leader => ("http", vec![leader]),
            Target::Follower => ("http", vec![(leader + 1) % count]),
            Target::Tls | Target::Certificates | Target::ProxyWithCertificates => {
                ("https", (count..2 * count).collect())
            }
        };
        let endpoints =
            members.iter().map(|number| format!("{scheme}://{}", self.address(*number)));
        let mut bench = Command::new(self.generator.binary());
        bench.arg("bench").args(arguments.split(' '));
        bench.args(["--keep", "--write-out=json", "--command-timeout=1m"]);
        if self.tls.is_some() {
            bench.args(certificates::client_flags(&self.certificates()));
        } else {
            bench.arg("--insecure-skip-tls-verify");
        }
        bench.args(endpoints.map(|endpoint| format!("--endpoints={endpoint}")));
        bench.args(self.pids().map(|pid| format!("--server-pids={pid}")));
        Ok(bench)
    }

    /// Writes `count` keys, numbered with twelve digits, in transactions.
    pub(super) async fn fill(
        &self,
        prefix: &str,
        count: usize,
        value_bytes: usize,
        lease: i64,
    ) -> Result<()> {
        let (api, value) = (self.api(0)?, Bytes::from(vec![b'v'; value_bytes]));
        for first in (0..count).step_by(PUTS_PER_TXN) {
            let puts = (first..count.min(first + PUTS_PER_TXN)).map(|number| {
                let (key, value) = (format!("{prefix}{number:012}").into(), value.clone());
                let put = PutRequest { key, value, lease, ..PutRequest::default() };
                RequestOp { request: Some(request_op::Request::RequestPut(put)) }
            });
            let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
            api.call(api.kv().txn(txn)).await?;
        }
        Ok(())
    }

    /// Returns the memory of all members that no file backs, in MiB.
    pub(super) fn anonymous_mib(&self) -> Result<f64> {
        self.status_mib("RssAnon:")
    }

    /// Returns the resident memory of all members, mapped files included, in MiB.
    pub(super) fn resident_mib(&self) -> Result<f64> {
        self.status_mib("VmRSS:")
    }

    fn status_mib(&self, name: &str) -> Result<f64> {
        self.pids().map(|pid| process::status_mib(pid, name)).sum()
    }

    /// Returns the user and system time of all members.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.pids().map(process::cpu_seconds).sum()
    }

    /// Returns the processes that are measured.
    fn pids(&self) -> impl Iterator<Item = u32> {
        let members = self.cluster.pids().filter(|_| self.proxy.is_none());
        members.chain(self.proxy.as_ref().map(Proxy::pid))
    }
}
