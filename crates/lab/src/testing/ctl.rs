//! Runs the command line tools of the built binary.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use super::server::{binary, eventually};
use crate::process::Process;

/// How the client is called.
#[derive(Debug, Clone)]
pub struct Ctl {
    pub name: &'static str,
    /// The words before each command.
    pub first: Vec<String>,
    pub api: &'static str,
}

/// A command that runs; dropping it kills it.
pub struct Running {
    pub child: Process,
    pub outputs: TempDir,
}

/// A command that has ended.
#[derive(Debug)]
pub struct Ended {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Ctl {
    /// `quorate ctl` with these endpoints.
    pub fn at(endpoints: &str) -> Self {
        let first = vec!["ctl".to_owned(), format!("--endpoints={endpoints}")];
        Self { name: "quorate", first, api: "3" }
    }

    /// `quorate` with another first word.
    pub fn tool(word: &str) -> Self {
        Self { name: "quorate", first: vec![word.to_owned()], api: "3" }
    }

    /// The same by the name `etcdctl`.
    pub fn etcdctl(self) -> Self {
        Self { name: "etcdctl", first: self.first[1..].to_vec(), ..self }
    }

    /// The same with the commands of the v2 API.
    pub fn v2(self) -> Self {
        Self { api: "2", ..self }
    }

    /// The same with one more option.
    pub fn with(&self, option: &str) -> Self {
        Self { first: [&self.first[..], &[option.to_owned()]].concat(), ..self.clone() }
    }

    pub fn spawn(&self, words: &[&str], input: &[u8]) -> Running {
        let mut running = self.open(words);
        // A command that does not read leaves the pipe broken.
        drop(running.child.stdin.take().expect("piped").write_all(input));
        running
    }

    /// Leaves the standard input open.
    pub fn open(&self, words: &[&str]) -> Running {
        self.launch(&mut Command::new(binary()), words)
    }

    /// Starts a command in a process group of its own, as an interactive shell does.
    pub fn in_group(&self, words: &[&str]) -> Running {
        self.launch(Command::new(binary()).process_group(0), words)
    }

    fn launch(&self, command: &mut Command, words: &[&str]) -> Running {
        let outputs = TempDir::new().expect("a temporary directory");
        let file = |name| File::create(outputs.path().join(name)).expect("a file");
        command
            .arg0(self.name)
            .args(&self.first)
            .args(words)
            .env_clear()
            .envs(super::server::portable())
            .env("PATH", "/usr/bin:/bin")
            .env("ETCDCTL_API", self.api)
            .stdin(Stdio::piped())
            .stdout(file("out"))
            .stderr(file("err"));
        Running { child: Process::spawn(command).expect("the binary runs"), outputs }
    }

    pub fn start(&self, line: &str) -> Running {
        self.spawn(&line.split(' ').collect::<Vec<_>>(), b"")
    }

    /// Runs a command that has to succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let ended = self.start(line).wait();
        assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
        ended.out
    }

    /// Runs a command that has to fail with `error`, and returns its output.
    #[track_caller]
    pub fn fails(&self, line: &str, error: &str) -> String {
        let ended = self.start(line).wait();
        let mut said = ended.err.lines().filter(|line| !line.starts_with('{'));
        let is_said = said.any(|line| line.contains(error));
        assert!(ended.code.is_some_and(|code| code != 0) && is_said, "{line}: {ended:?}");
        ended.out
    }

    /// Enables authentication, and returns the client of `root`.
    pub fn enable_auth(&self) -> Self {
        for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
            self.ok(line);
        }
        self.with("--user=root:secret")
    }
}

impl Running {
    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal).expect("it runs");
    }

    /// Signals the group of [`Ctl::in_group`], as a terminal does.
    pub fn signal_group(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.child), signal).expect("it runs");
    }

    pub fn read(&self, name: &str) -> String {
        let bytes = std::fs::read(self.outputs.path().join(name)).expect("it is there");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the output has `text` at least `count` times.
    pub fn wait_for(&mut self, text: &str, count: usize) {
        eventually(text, || {
            let has_ended = self.child.try_wait().expect("it is our child").is_some();
            let is_there = self.read("out").matches(text).count() >= count;
            assert!(is_there || !has_ended, "{text}: {:?}", self.wait());
            is_there
        });
    }

    pub fn wait(&mut self) -> Ended {
        eventually("the command ends", || self.child.try_wait().expect("our child").is_some());
        let code = self.child.wait().expect("it has ended").code();
        Ended { code, out: self.read("out"), err: self.read("err") }
    }
}

impl Ctl {
    /// `quorate bench` with the same options.
    pub fn bench(&self) -> Self {
        Self { first: [&["bench".to_owned()], &self.first[1..]].concat(), ..self.clone() }
    }

    pub fn keys(&self) -> Vec<String> {
        self.ok("get --from-key --keys-only ").split_whitespace().map(str::to_owned).collect()
    }
}
