//! The process of one member of a demo.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{HttpClient, Tls};
use http::Request;
use rustix::process::{Signal, getpid, kill_process};
use tools::exit::{ERROR, Failure};
use tools::inspect::name::escaped;
use tools::session::complain;

use super::Options;
use super::directory::Directory;

/// The first argument of a member of a demo.
pub const ARGUMENT: &str = "--member-of-demo";
const START_TIMEOUT: Duration = Duration::from_mins(1);
const START_POLL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Kills this process when its standard input ends, which is a pipe from the demo. So even a killed demo leaves no member.
pub fn end_with_demo() {
    std::thread::spawn(|| {
        let _ended = io::copy(&mut io::stdin(), &mut io::sink());
        kill_process(getpid(), Signal::KILL)
    });
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Down,
    Starting,
    Learner,
    Leaderless,
    Follower,
    Leader,
}

impl State {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Starting => "starting",
            Self::Learner => "rejoining",
            Self::Leaderless => "without a leader",
            Self::Follower => "follower",
            Self::Leader => "leader",
        }
    }

    pub(super) fn votes(self) -> bool {
        matches!(self, Self::Follower | Self::Leader)
    }
}

/// Dropping it kills its process.
pub(super) struct Member {
    pub(super) name: String,
    pub(super) endpoint: String,
    data_dir: PathBuf,
    command: Command,
    process: Option<Child>,
}

impl Member {
    pub(super) fn start_all(directory: &Directory, options: &Options) -> io::Result<Vec<Self>> {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let numbered = || (1..).zip(&directory.ports);
        let all: Vec<String> =
            numbered().map(|(number, ports)| format!("m{number}={}", url(ports.peer))).collect();
        let mut members = Vec::new();
        for (number, ports) in numbered() {
            let (name, endpoint) = (format!("m{number}"), url(ports.client));
            let data_dir = directory.path.join(&name);
            let log =
                File::options().append(true).create(true).open(data_dir.with_extension("log"))?;
            let mut command = Command::new(sys::process::program()?);
            // A cluster of one or two cannot replace a lost disk.
            let repair = if all.len() > 2 { "--auto-repair=full" } else { "--auto-repair=data" };
            command.arg0("quorate").args([ARGUMENT, repair, "--auto-compaction-retention=1h"]);
            if options.command.is_empty() {
                // The console names authors.
                command.arg("--audit-log").arg(data_dir.with_extension("audit.log"));
            }
            // The last flag counts, so the user's cannot move the data or the ports.
            command.args(&options.flags).args([
                format!("--name={name}"),
                format!("--listen-client-urls={endpoint}"),
                format!("--advertise-client-urls={endpoint}"),
                format!("--listen-peer-urls={}", url(ports.peer)),
                format!("--initial-advertise-peer-urls={}", url(ports.peer)),
                format!("--initial-cluster={}", all.join(",")),
            ]);
            command.args(["--config-file=", "--wal-dir=", "--data-dir"]).arg(&data_dir);
            // These variables are meant for a real member. Signals of the terminal are meant for the demo.
            for (variable, _) in std::env::vars_os() {
                if variable.as_encoded_bytes().starts_with(b"ETCD_") || variable == "NOTIFY_SOCKET"
                {
                    command.env_remove(variable);
                }
            }
            command.process_group(0).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
            let process = Some(command.spawn()?);
            members.push(Self { name, endpoint, data_dir, command, process });
        }
        Ok(members)
    }

    pub(super) fn start(&mut self) -> io::Result<()> {
        if self.process.is_none() {
            self.process = Some(self.command.spawn()?);
        }
        Ok(())
    }

    pub(super) fn kill(&mut self) -> io::Result<()> {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        process.kill()?;
        process.wait().map(drop)
    }

    /// Starts it again with an empty disk.
    pub(super) fn wipe(&mut self) -> io::Result<()> {
        self.kill()?;
        if self.data_dir.exists() {
            fs::remove_dir_all(&self.data_dir)?;
        }
        self.start()
    }

    /// Returns the reason, once, if the process has exited without an order of the demo.
    pub(super) fn exit(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        let log = fs::read(self.data_dir.with_extension("log")).unwrap_or_default();
        let last = log.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        Some(format!("{} has exited ({status}). Its log ends with: {}", self.name, escaped(last)))
    }

    /// Reads the metrics, because they need no user, even after `auth enable`.
    pub(super) async fn state(&self) -> State {
        if self.process.is_none() {
            return State::Down;
        }
        let page = self.page("/metrics").await.unwrap_or_default();
        let has = |line: &str| page.lines().any(|found| found == line);
        if has("etcd_server_is_learner 1") {
            State::Learner
        } else if has("etcd_server_is_leader 1") {
            State::Leader
        } else if has("etcd_server_has_leader 1") {
            if self.page("/readyz?exclude=linearizable_read").await.is_some() {
                State::Follower
            } else {
                State::Starting
            }
        } else if has("etcd_server_has_leader 0") {
            State::Leaderless
        } else {
            State::Starting
        }
    }

    /// Returns the page at `path` if the member responds with success.
    async fn page(&self, path: &str) -> Option<String> {
        let read = async {
            let request = Request::get(path).body(Bytes::new()).ok()?;
            let connection =
                HttpClient::new(Tls::default()).ok()?.connect(&self.endpoint).await.ok()?;
            let (head, body) = connection.send(request).await.ok()?.whole().await.ok()?;
            head.status.is_success().then(|| String::from_utf8_lossy(&body).into_owned())
        };
        tokio::time::timeout(PROBE_TIMEOUT, read).await.ok()?
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // If this fails, the process ends because its standard input is closed.
        drop(self.kill());
    }
}

/// Waits until all members are ready. A cluster from an earlier demo may lose a minority.
pub(super) async fn until_serving(members: &mut [Member], is_new: bool) -> Result<(), Failure> {
    let started = Instant::now();
    for index in 0..members.len() {
        while members[index].process.is_some() && members[index].page("/readyz").await.is_none() {
            if let Some(reason) = members.iter_mut().find_map(Member::exit) {
                let running = members.iter().filter(|member| member.process.is_some()).count();
                if is_new || running <= members.len() / 2 {
                    return Err(Failure::new(ERROR, reason));
                }
                complain(&(reason + "\n"))?;
            }
            if started.elapsed() > START_TIMEOUT {
                let name = &members[index].name;
                return Err(Failure::new(
                    ERROR,
                    format!("{name} is not ready after a minute; with --dir, its log is kept"),
                ));
            }
            tokio::time::sleep(START_POLL).await;
        }
    }
    Ok(())
}
