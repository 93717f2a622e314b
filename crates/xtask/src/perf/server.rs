//! A server process of its own for a measurement, etcd or ours.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::workspace;

const START_TIMEOUT: Duration = Duration::from_mins(1);
/// In which `/proc` counts time, on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The members of one cluster; they are killed when it is dropped.
pub(super) struct Server {
    members: Vec<Member>,
}

struct Member {
    command: Command,
    process: Child,
    port: u16,
    address: String,
    log: PathBuf,
}

impl Server {
    /// Starts `binary` as the only member and waits until it listens.
    pub(super) fn start(binary: &Path, directory: &Path) -> Result<Self> {
        Self::start_members(binary, directory, 1)
    }

    /// Like [`Self::start`], with the v2 API.
    pub(super) fn start_v2(binary: &Path, directory: &Path) -> Result<Self> {
        // As a variable: etcd 2 does not know the flag, and stops.
        Self::start_with(binary, directory, 1, &[("ETCD_ENABLE_V2", "true")])
    }

    /// Starts `binary` as `count` members of a new cluster and waits until they listen.
    pub(super) fn start_members(binary: &Path, directory: &Path, count: usize) -> Result<Self> {
        Self::start_with(binary, directory, count, &[])
    }

    fn start_with(
        binary: &Path,
        directory: &Path,
        count: usize,
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let ports = workspace::free_ports(2 * count)?;
        let (clients, peers) = ports.split_at(count);
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let name = |number: usize| format!("m{number}");
        let cluster: Vec<String> = peers
            .iter()
            .enumerate()
            .map(|(n, &peer)| format!("{}={}", name(n), url(peer)))
            .collect();
        std::fs::create_dir_all(directory)?;
        let mut server = Self { members: Vec::new() };
        for (number, (&client, &peer)) in clients.iter().zip(peers).enumerate() {
            let (client_url, peer_url) = (url(client), url(peer));
            let log = directory.join(name(number)).with_extension("log");
            let mut command = Command::new(binary);
            let process = command
                .envs(variables.iter().copied())
                .args(["--name", &name(number)])
                .arg("--data-dir")
                .arg(directory.join(name(number)))
                .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
                .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
                .args(["--initial-cluster", &cluster.join(",")])
                .stdout(Stdio::null())
                .stderr(File::create(&log)?)
                .spawn()
                .with_context(|| format!("starting {}", binary.display()))?;
            let address = format!("127.0.0.1:{client}");
            server.members.push(Member { command, process, port: client, address, log });
        }
        server.wait_for_listeners()?;
        Ok(server)
    }

    fn wait_for_listeners(&self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        for member in &self.members {
            while TcpStream::connect(&member.address).is_err() {
                ensure!(
                    Instant::now() < deadline,
                    "{} does not listen: {}",
                    member.command.get_program().display(),
                    workspace::end_of_log(&member.log)
                );
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }

    /// Port of the first member's listener for clients.
    pub(super) fn port(&self) -> Result<u16> {
        self.ports().next().context("no member")
    }

    /// Ports of all members' listeners for clients.
    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        self.members.iter().map(|member| member.port)
    }

    /// Anonymous memory of all members that is resident, in MiB.
    pub(super) fn anonymous_mib(&self) -> Result<f64> {
        self.sum(|member| member.status_mib("RssAnon:"))
    }

    /// All memory of all members that is resident, mapped files included, in MiB.
    pub(super) fn resident_mib(&self) -> Result<f64> {
        self.sum(|member| member.status_mib("VmRSS:"))
    }

    /// Seconds of CPU that all members have taken.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.sum(Member::cpu_seconds)
    }

    fn sum(&self, of: impl Fn(&Member) -> Result<f64>) -> Result<f64> {
        self.members.iter().map(of).sum()
    }

    /// Ends all members with `signal` and starts them again; returns the time of the start.
    pub(super) fn restart(&mut self, signal: Signal) -> Result<Instant> {
        for member in &mut self.members {
            kill_process(Pid::from_child(&member.process), signal)?;
            member.process.wait()?;
        }
        let started = Instant::now();
        for member in &mut self.members {
            member.process = member.command.spawn()?;
        }
        self.wait_for_listeners()?;
        Ok(started)
    }

    /// Runs the load generator against the members; returns what it printed.
    pub(super) fn run(&self, lab: &Path, arguments: &str) -> Result<Value> {
        let addresses: Vec<&str> = self.members.iter().map(|member| &*member.address).collect();
        self.run_at(&addresses, lab, arguments)
    }

    /// Runs the load generator with one connection, to the leader or to a follower.
    pub(super) fn run_at_one(&self, is_leader: bool, lab: &Path, arguments: &str) -> Result<Value> {
        let status = self.run(lab, "status")?;
        let is_it = |member: &&Member| status[&*member.address]["leader"] == is_leader;
        let member = self.members.iter().find(is_it).context("no such member")?;
        self.run_at(&[&member.address], lab, arguments)
    }

    fn run_at(&self, addresses: &[&str], lab: &Path, arguments: &str) -> Result<Value> {
        let ids: Vec<String> =
            self.members.iter().map(|member| member.process.id().to_string()).collect();
        let output = Command::new(lab)
            .args(arguments.split(' '))
            .args(["--endpoints", &addresses.join(","), "--pid", &ids.join(",")])
            .stderr(Stdio::inherit())
            .output()
            .with_context(|| format!("starting {}", lab.display()))?;
        ensure!(output.status.success(), "{} {arguments:?} failed", lab.display());
        let line: Value = serde_json::from_slice(&output.stdout)
            .context("reading what the load generator printed")?;
        let errors = line["errors"].as_u64().unwrap_or(0);
        ensure!(errors == 0, "{arguments}: {errors} errors, the last: {}", line["last_error"]);
        Ok(line)
    }
}

impl Member {
    fn status_mib(&self, name: &str) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.trim().strip_suffix("kB"));
        let kib = kib.with_context(|| format!("no {name} in the process's status"))?;
        Ok(kib.trim().parse::<f64>()? / 1024.0)
    }

    fn cpu_seconds(&self) -> Result<f64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id()))?;
        // The name, in parentheses, may hold anything; user and system time are the 12th and 13th field behind it.
        let (_, fields) = stat.rsplit_once(')').context("an odd /proc/PID/stat")?;
        let ticks: Vec<f64> = fields
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(str::parse)
            .collect::<Result<_, std::num::ParseFloatError>>()?;
        Ok(ticks.iter().sum::<f64>() / TICKS_PER_SECOND)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // One that has ended by itself has made its run fail already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
