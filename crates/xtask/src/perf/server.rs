//! A fresh cluster of etcd or Quorate, with what is measured of its processes.

use std::net::TcpStream;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use rustix::process::Signal;
use serde_json::Value;

use super::Pair;
use crate::harness::api::Api;
use crate::harness::cluster::{Cluster, Directory, Software};
use crate::harness::network::Network;
use crate::workspace;

/// Large enough for every load. Everything else has its default.
const QUOTA: &str = "--quota-backend-bytes=8000000000";
/// A member listens before its start is complete.
const START_SETTLES: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_mins(5);
const PUTS_PER_TXN: usize = 125;
/// In which `/proc` counts time, on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The members are killed and their data is removed when it is dropped.
pub(super) struct Server {
    pub(super) cluster: Cluster,
    /// The binary whose `bench` makes the load.
    generator: Rc<Software>,
    _directory: Directory,
}

/// Where `bench` connects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    All,
    Leader,
    Follower,
    /// The port with TLS of a single member.
    Tls,
}

impl Server {
    fn new(pair: &Pair, side: usize, members: usize) -> Result<Self> {
        let directory = Directory::new("perf")?;
        // The place of one more member has the port for TLS.
        let mut cluster = Cluster::new(Network::loopback(members + 1), directory.path(), None);
        for _ in 0..members {
            cluster.add(&pair[side])?;
        }
        Ok(Self { cluster, generator: Rc::clone(&pair[1]), _directory: directory })
    }

    /// Starts `members` of one side of the pair, and waits until they serve `target`.
    pub(super) async fn start(
        pair: &Pair,
        side: usize,
        members: usize,
        target: Target,
    ) -> Result<Self> {
        let mut server = Self::new(pair, side, members)?;
        let cluster = &mut server.cluster;
        cluster.flags.push(QUOTA.to_owned());
        if target == Target::Tls {
            let [plain, secured] = [0, 1].map(|number| cluster.network.place(number).client);
            let urls = format!("--listen-client-urls=http://{plain},https://{secured}");
            cluster.flags.extend([urls, "--auto-tls".to_owned()]);
        }
        cluster.start().await?;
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

    /// Ends the only member with `signal` and starts it again. Returns the time from the start to a linearizable read.
    pub(super) async fn restart(&mut self, signal: Signal) -> Result<Duration> {
        self.cluster.signal(0, signal)?;
        self.cluster.wait_for_end(0).await?;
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
        let (leader, count) = (self.cluster.wait_for_leader().await?, self.cluster.members.len());
        let (scheme, members) = match target {
            Target::All => ("http", (0..count).collect()),
            Target::Leader => ("http", vec![leader]),
            Target::Follower => ("http", vec![(leader + 1) % count]),
            Target::Tls => ("https", vec![count]),
        };
        let endpoints =
            members.iter().map(|number| format!("{scheme}://127.0.0.1:{}", self.port(*number)));
        let mut bench = Command::new(self.generator.binary());
        bench.arg("bench").args(arguments.split(' '));
        bench.args([
            "--keep",
            "--write-out=json",
            "--command-timeout=1m",
            "--insecure-skip-tls-verify",
        ]);
        bench.args(endpoints.map(|endpoint| format!("--endpoints={endpoint}")));
        bench.args(self.cluster.pids().map(|pid| format!("--server-pids={pid}")));
        serde_json::from_str(&workspace::output(&mut bench)?).context("the report of bench")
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
        self.sum("status", |status| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.trim().strip_suffix(" kB")?.parse::<f64>().ok()? / 1024.0)
        })
    }

    /// Returns the user and system time of all members.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.sum("stat", |stat| {
            // The name, in parentheses, may contain anything.
            let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
            ticks.map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)).sum()
        })
    }

    fn sum(&self, file: &str, read: impl Fn(&str) -> Option<f64>) -> Result<f64> {
        let of = |pid| {
            let path = format!("/proc/{pid}/{file}");
            read(&std::fs::read_to_string(&path)?).with_context(|| format!("reading {path}"))
        };
        self.cluster.pids().map(of).sum()
    }
}
