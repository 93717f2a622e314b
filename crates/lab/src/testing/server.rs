//! Starts the built binary, waits for what it says, and ends it.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};
use tempfile::TempDir;

use super::turns;
use crate::cluster::member_flags;
pub use crate::ports::free_port;
use crate::process::{self, Process};

/// How long anything may take that is expected to happen: generous, the machine may be busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const MIB: u64 = 1 << 20;
/// The line after which clients are served.
const READY: &str = "ready to serve client requests";
const LOG: &str = "stderr";

/// How a process is to be started.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    data_dir: Option<PathBuf>,
    client_url: Option<String>,
    flags: Vec<String>,
    /// Whether the flags above are all.
    is_exact: bool,
    environment: Vec<(String, String)>,
    working_directory: Option<PathBuf>,
    /// A shell line that ends in `exec "$@"`.
    shell: Option<String>,
}

impl Setup {
    pub fn new() -> Self {
        Self::default()
    }

    /// Uses exactly these flags; the others are not added.
    pub fn exact(flags: Vec<String>) -> Self {
        Self { flags, is_exact: true, ..Self::new() }
    }

    /// Sets an environment variable.
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn in_directory(mut self, path: &Path) -> Self {
        self.working_directory = Some(path.to_owned());
        self
    }

    pub fn flag(mut self, flag: impl Into<String>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Uses this data directory, which outlives the process.
    pub fn data_dir(mut self, path: &Path) -> Self {
        self.data_dir = Some(path.to_owned());
        self
    }

    /// Listens for clients here; otherwise on a free port of the loopback address.
    pub fn client_url(mut self, url: impl Into<String>) -> Self {
        self.client_url = Some(url.into());
        self
    }

    /// Runs the process from a shell, after `line`.
    pub fn after_shell(mut self, line: &str) -> Self {
        self.shell = Some(format!("{line}; exec \"$@\""));
        self
    }

    /// Starts and waits until clients are served.
    pub fn start(&self) -> Server {
        let server = self.spawn();
        assert!(server.serves(), "did not start:\n{}", server.log());
        server
    }

    /// Starts without waiting.
    pub fn spawn(&self) -> Server {
        turns::wait();
        self.launch()
    }

    fn launch(&self) -> Server {
        let temporary = TempDir::new().expect("a temporary directory");
        let data_dir = self.data_dir.clone().unwrap_or_else(|| temporary.path().join("data"));
        let client =
            self.client_url.clone().unwrap_or_else(|| format!("http://127.0.0.1:{}", free_port()));
        let peer = format!("http://127.0.0.1:{}", free_port());
        let mut command = self.command();
        if !self.is_exact {
            command
                // On a busy machine, a login at the default cost outlasts the client's timeout.
                .arg("--bcrypt-cost=4")
                .args(member_flags("default", &data_dir, &client, &peer))
                .arg(format!("--initial-cluster=default={peer}"));
        }
        command.args(&self.flags).env_clear().envs(self.environment.iter().cloned());
        if let Some(directory) = &self.working_directory {
            command.current_dir(directory);
        }
        let log = temporary.path().join(LOG);
        let process = Process::with_log(command.envs(portable()), &log).expect("the binary runs");
        Server { process: Mutex::new(process), client, data_dir, temporary }
    }

    fn command(&self) -> Command {
        match &self.shell {
            None => Command::new(binary()),
            Some(line) => {
                let mut command = Command::new("sh");
                command.args(["-c", line, "sh"]).arg(binary());
                command
            }
        }
    }
}

/// What is tested: the built binary, or what `QUORATE_BINARY` names, such as a release build, or etcd for comparison.
pub fn binary() -> PathBuf {
    let path =
        std::env::var_os("QUORATE_BINARY").or_else(|| std::env::var_os("CARGO_BIN_EXE_quorate"));
    path.expect("run the test with cargo, or set QUORATE_BINARY").into()
}

/// Returns the variable that selects the fallbacks for macOS, if the tests run with it.
pub fn portable() -> Option<(&'static str, &'static str)> {
    (!sys::is_linux()).then_some((sys::PORTABLE, "1"))
}

/// Runs the binary with exactly `flags` to its end; returns its exit code and what it wrote on standard error.
pub fn run_to_end(flags: &[&str]) -> (Option<i32>, String) {
    let mut server = Setup::exact(flags.iter().map(|flag| (*flag).to_owned()).collect()).launch();
    (server.wait().code(), server.log())
}

/// A running process; dropping it kills it.
#[derive(Debug)]
pub struct Server {
    /// Locked, because a wait for a line of the log has to notice an exit.
    process: Mutex<Process>,
    client: String,
    data_dir: PathBuf,
    /// Holds the log, and is removed after the process has ended.
    temporary: TempDir,
}

impl Server {
    /// The URL for clients.
    pub fn url(&self) -> &str {
        &self.client
    }

    /// The address for clients, if they come over TCP.
    pub fn address(&self) -> SocketAddr {
        let (_, address) = self.client.split_once("://").expect("a URL");
        address.parse().expect("a TCP address")
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The ID of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.process())
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.process().try_wait().expect("it is our child")
    }

    /// Sends a signal. Returns after a stop has taken effect: on a busy machine, some threads run a little longer.
    pub fn signal(&self, signal: Signal) {
        self.process().signal(signal).expect("it runs");
        if signal == Signal::STOP {
            eventually("all threads are stopped", || self.is_stopped());
        }
    }

    fn is_stopped(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        threads.expect("it runs").all(|thread| {
            let path = thread.expect("it runs").path().join("status");
            std::fs::read_to_string(path).is_ok_and(|status| status.contains("\nState:\tT"))
        })
    }

    /// Describes how the process has exited, or where its threads are. A silent log does not show
    /// whether a server was killed, stopped or blocked.
    fn state(&self) -> String {
        if let Some(status) = self.exit_status() {
            return format!("the server has exited: {status}");
        }
        let mut lines = vec!["the server's threads:".to_owned()];
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        for thread in threads.into_iter().flatten().flatten() {
            let read = |file| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            let status = read("status");
            let state = status.lines().find_map(|line| line.strip_prefix("State:\t"));
            let (name, state) = (read("comm"), state.unwrap_or_default());
            lines.push(format!("  {}: {state} in {}", name.trim_end(), read("wchan")));
        }
        // A pool of idle threads would push the test's own message out of a report.
        lines[1..].sort();
        lines.dedup();
        lines.join("\n")
    }

    /// Ends it without warning, as a crash does.
    pub fn kill(&mut self) {
        let mut child = self.process();
        child.kill().and_then(|()| child.wait()).expect("it is our child");
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) -> ExitStatus {
        let status = poll(|| self.exit_status());
        status.unwrap_or_else(|| panic!("did not end:\n{}", self.log()))
    }

    /// Waits until it has ended by itself and gives the signal that ended it, or the exit code.
    pub fn wait_code(&mut self) -> i32 {
        let status = self.wait();
        status.code().or_else(|| status.signal().map(|signal| 128 + signal)).expect("either")
    }

    /// Returns the kilobytes of a line in the process's `status`, such as `RssAnon`.
    pub fn kilobytes(&self, name: &str) -> u64 {
        process::status_kib(self.process().id(), &format!("{name}:")).expect("it runs").into()
    }

    pub fn is_running(&mut self) -> bool {
        self.exit_status().is_none()
    }

    /// Waits until clients are served, or the process has ended.
    pub fn serves(&self) -> bool {
        self.logs_any(&[READY])
    }

    /// Waits for a line of the log that contains `text`.
    pub fn wait_for_line(&self, text: &str) {
        self.wait_for_any_line(&[text]);
    }

    /// Waits for a line of the log that contains one of `texts`.
    pub fn wait_for_any_line(&self, texts: &[&str]) {
        assert!(self.logs_any(texts), "no line with {texts:?}:\n{}", self.log());
    }

    /// Waits until the log has one of `texts`, or the process has ended.
    fn logs_any(&self, texts: &[&str]) -> bool {
        let found = poll(|| {
            // In this order, so that the last lines before an exit count.
            let has_ended = self.exit_status().is_some();
            let log = self.log();
            let is_found = texts.iter().any(|text| log.contains(text));
            (is_found || has_ended).then_some(is_found)
        });
        found.unwrap_or(false)
    }

    /// All lines so far, without the last line break.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.temporary.path().join(LOG)).expect("it is there");
        let text = String::from_utf8_lossy(&bytes);
        text.strip_suffix('\n').unwrap_or(&text).to_owned()
    }

    /// Resident memory now and at its highest, in bytes.
    pub fn memory(&self) -> Memory {
        Memory { resident: self.kilobytes("VmRSS") << 10, highest: self.kilobytes("VmHWM") << 10 }
    }

    /// Returns by how many bytes the peak of resident memory exceeds `before`. The kernel counts
    /// pages in batches, so even the peak can be lower than an earlier reading.
    pub fn growth_over(&self, before: u64) -> u64 {
        self.memory().highest.saturating_sub(before)
    }

    /// Changes how many file descriptors the running process may have open; `None` for as many as this one.
    pub fn limit_descriptors(&self, max: Option<u64>) {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let limit = Rlimit { current: max.or(current), maximum };
        prlimit(Some(self.pid()), Resource::Nofile, limit).expect("it is our child");
    }

    /// Open file descriptors.
    pub fn descriptors(&self) -> usize {
        let path = format!("/proc/{}/fd", self.pid());
        std::fs::read_dir(path).expect("it runs").count()
    }
}

impl Drop for Server {
    #[expect(clippy::print_stderr, reason = "what a failed test needs")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (state, text) = (self.state(), self.log());
            let tail: Vec<&str> = text.lines().rev().take(20).collect();
            eprintln!("{state}\nthe last lines of its log, newest first:\n{}", tail.join("\n"));
        }
    }
}

/// Resident memory in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    pub resident: u64,
    pub highest: u64,
}

/// Calls `look` until it finds something, or [`TIMEOUT`] has passed.
fn poll<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        let found = look();
        if found.is_some() || started.elapsed() > TIMEOUT {
            return found;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Looks until `is_so` holds.
pub fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    assert!(poll(|| is_so().then_some(())).is_some(), "never came about: {what}");
}
