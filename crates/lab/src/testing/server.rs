//! Starts the built binary, waits for what it says, and ends it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tempfile::TempDir;

use super::turns;
pub use crate::ports::free_port;
use crate::process;

/// How long anything may take that is expected to happen: generous, the machine may be busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const MIB: u64 = 1 << 20;
/// The line after which clients are served.
const READY: &str = "ready to serve client requests";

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
                .arg(format!("--data-dir={}", data_dir.display()))
                .arg(format!("--listen-client-urls={client}"))
                .arg(format!("--advertise-client-urls={client}"))
                .arg(format!("--listen-peer-urls={peer}"))
                .arg(format!("--initial-advertise-peer-urls={peer}"))
                .arg(format!("--initial-cluster=default={peer}"));
        }
        command.args(&self.flags).env_clear().envs(self.environment.iter().cloned());
        if let Some(directory) = &self.working_directory {
            command.current_dir(directory);
        }
        let (child, log) = launch(command);
        Server { child, log, client, data_dir, _temporary: temporary }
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
    let mut command = Command::new(binary());
    command.args(flags).env_clear();
    let (mut child, log) = launch(command);
    let status = wait_for_exit(&mut child, TIMEOUT);
    if status.is_none() {
        child.kill().expect("it runs");
        child.wait().expect("it was killed");
    }
    log.wait(|_| false, TIMEOUT);
    (status.expect("it ends").code(), log.text())
}

fn launch(mut command: Command) -> (Child, Arc<Log>) {
    command.envs(portable()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    let stderr = child.stderr.take().expect("piped");
    let log = Arc::new(Log::default());
    let writer = Arc::clone(&log);
    std::thread::spawn(move || {
        for line in BufReader::new(stderr).split(b'\n') {
            let Ok(line) = line else { break };
            writer.push(String::from_utf8_lossy(&line).into_owned());
        }
        writer.end();
    });
    (child, log)
}

/// A running process; dropping it kills it.
#[derive(Debug)]
pub struct Server {
    child: Child,
    log: Arc<Log>,
    client: String,
    data_dir: PathBuf,
    /// Removed at the end.
    _temporary: TempDir,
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
        Pid::from_child(&self.child)
    }

    /// Sends a signal. Returns after a stop has taken effect: on a busy machine, some threads run a little longer.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("it runs");
        if signal == Signal::STOP {
            eventually("all threads are stopped", || self.is_stopped());
        }
    }

    fn is_stopped(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id()));
        threads.expect("it runs").all(|thread| {
            let path = thread.expect("it runs").path().join("status");
            std::fs::read_to_string(path).is_ok_and(|status| status.contains("\nState:\tT"))
        })
    }

    /// Describes how the process has exited, or where its threads are. A silent log does not show
    /// whether a server was killed, stopped or blocked.
    fn state(&mut self) -> String {
        if let Ok(Some(status)) = self.child.try_wait() {
            return format!("the server has exited: {status}");
        }
        let mut lines = vec!["the server's threads:".to_owned()];
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id()));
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
        self.child.kill().expect("it can be killed");
        self.child.wait().expect("it is our child");
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) -> ExitStatus {
        let status = wait_for_exit(&mut self.child, TIMEOUT);
        status.unwrap_or_else(|| panic!("did not end:\n{}", self.log.text()))
    }

    /// Waits until it has ended by itself and gives the signal that ended it, or the exit code.
    pub fn wait_code(&mut self) -> i32 {
        let status = self.wait();
        self.log.wait(|_| false, TIMEOUT);
        status.code().or_else(|| status.signal().map(|signal| 128 + signal)).expect("either")
    }

    /// Returns the kilobytes of a line in the process's `status`, such as `RssAnon`.
    pub fn kilobytes(&self, name: &str) -> u64 {
        process::status_kib(self.child.id(), &format!("{name}:")).expect("it runs").into()
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("it is our child").is_none()
    }

    /// Waits until clients are served, or the process has ended.
    pub fn serves(&self) -> bool {
        matches!(self.log.wait(|lines| contains(lines, READY), TIMEOUT), Waited::Found)
    }

    /// Waits for a line of the log that contains `text`.
    pub fn wait_for_line(&self, text: &str) {
        self.wait_for_any_line(&[text]);
    }

    /// Waits for a line of the log that contains one of `texts`.
    pub fn wait_for_any_line(&self, texts: &[&str]) {
        match self.log.wait(|lines| texts.iter().any(|text| contains(lines, text)), TIMEOUT) {
            Waited::Found => {}
            Waited::Ended | Waited::Late => panic!("no line with {texts:?}:\n{}", self.log.text()),
        }
    }

    /// All lines so far.
    pub fn log(&self) -> String {
        self.log.text()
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
        let path = format!("/proc/{}/fd", self.child.id());
        std::fs::read_dir(path).expect("it runs").count()
    }
}

impl Drop for Server {
    #[expect(clippy::print_stderr, reason = "what a failed test needs")]
    fn drop(&mut self) {
        let state = std::thread::panicking().then(|| self.state());
        // Whether it still runs does not matter.
        drop(self.child.kill());
        drop(self.child.wait());
        if let Some(state) = state {
            let text = self.log.text();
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

fn wait_for_exit(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(status) = child.try_wait().expect("it is our child") {
            return Some(status);
        }
        if Instant::now() > deadline {
            return None;
        }
        pause();
    }
}

/// Between two looks at something that changes by itself.
fn pause() {
    std::thread::sleep(Duration::from_millis(2));
}

/// Looks until `is_so` holds.
pub fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(Instant::now() < deadline, "never came about: {what}");
        pause();
    }
}

fn contains(lines: &[String], text: &str) -> bool {
    lines.iter().any(|line| line.contains(text))
}

/// What the process wrote on standard error.
#[derive(Debug, Default)]
struct Log {
    state: Mutex<(Vec<String>, bool)>,
    changed: Condvar,
}

enum Waited {
    Found,
    Ended,
    Late,
}

impl Log {
    fn push(&self, line: String) {
        self.state.lock().expect("no panic").0.push(line);
        self.changed.notify_all();
    }

    fn end(&self) {
        self.state.lock().expect("no panic").1 = true;
        self.changed.notify_all();
    }

    fn wait(&self, is_found: impl Fn(&[String]) -> bool, timeout: Duration) -> Waited {
        let state = self.state.lock().expect("no panic");
        let (state, timeout) = self
            .changed
            .wait_timeout_while(state, timeout, |(lines, ended)| !is_found(lines) && !*ended)
            .expect("no panic");
        match (is_found(&state.0), timeout.timed_out()) {
            (true, _) => Waited::Found,
            (false, true) => Waited::Late,
            (false, false) => Waited::Ended,
        }
    }

    fn text(&self) -> String {
        self.state.lock().expect("no panic").0.join("\n")
    }
}
