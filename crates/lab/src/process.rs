//! The launcher of all members, proxies and helpers, and what `/proc` and their HTTP pages say of
//! them.

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::grpc::TIMEOUT;
use crate::workspace;

/// In which `/proc` counts time, on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// A child that is killed when it is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: Option<PathBuf>,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn().with_context(|| format!("starting {command:?}"))?;
        Ok(Self { child, log: None })
    }

    /// Starts a server, whose standard error is appended to `log`.
    pub fn with_log(command: &mut Command, log: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        let mut process =
            Self::spawn(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file))?;
        process.log = Some(log.to_owned());
        Ok(process)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Fails if the process has exited. The error calls it `name`.
    pub fn check(&mut self, name: &str) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let Some(log) = &self.log else { bail!("{name} has ended by itself: {status}") };
        bail!("{name} has ended by itself: {status}; its log ends:\n{}", workspace::end_of_log(log))
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _already_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Lets this process and its children open as many descriptors as the hard limit allows, and returns that number.
pub fn use_all_descriptors() -> Result<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    Ok(maximum.unwrap_or(u64::MAX))
}

/// Returns a field of a process's status, such as `VmRSS:`, in MiB.
pub fn status_mib(pid: u32, name: &str) -> Result<f64> {
    Ok(f64::from(status_kib(pid, name)?) / 1024.0)
}

/// Like [`status_mib`], in KiB.
pub fn status_kib(pid: u32, name: &str) -> Result<u32> {
    read(pid, "status", |status| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix(" kB")?.parse().ok()
    })
}

/// Returns user and system time.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    read(pid, "stat", |stat| {
        // The name, in parentheses, may contain anything.
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        ticks.map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)).sum()
    })
}

/// Returns how often the present threads of a process have left a CPU.
pub fn switches(pid: u32) -> Result<f64> {
    let mut sum = 0.0;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // The thread may have ended.
        let Ok(status) = std::fs::read_to_string(thread?.path().join("status")) else { continue };
        for (_, count) in status.lines().filter_map(|line| line.split_once("ctxt_switches:")) {
            sum += count.trim().parse::<f64>()?;
        }
    }
    Ok(sum)
}

fn read<T>(pid: u32, file: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T> {
    let path = format!("/proc/{pid}/{file}");
    parse(&std::fs::read_to_string(&path)?).with_context(|| format!("reading {path}"))
}

/// Returns the response to a GET, like [`request`].
pub async fn page(address: SocketAddr, path: &str) -> Result<String> {
    request(address, "GET", path, "").await
}

/// Returns the response to a request, with its head. Fails unless the status is 200 or 204.
pub async fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Result<String> {
    let mut socket = TcpStream::connect(address).await?;
    // HTTP/1.0 has no chunks.
    let head =
        format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(TIMEOUT, socket.read_to_string(&mut response)).await??;
    ensure!(
        matches!(response.split(' ').nth(1), Some("200" | "204")),
        "{address}{path}: {response}"
    );
    Ok(response)
}

/// Returns the value of a series, which is named with its labels, on a page of metrics.
pub fn metric(page: &str, series: &str) -> Result<f64> {
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {series}"))?.parse()?)
}
