//! How the process ends when it does not start: its output, log lines and exit code, as in etcd.

use std::io::Write;
use std::process::ExitCode;

use process::logging::{self, Level, Notice};

use super::{Discovery, help};

const NOT_VERIFIED: &str = "failed to verify flags";

/// The end of a start. Call [`report`](Self::report) from `main` and return its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// The exit code: 0 for `--help` and `--version`, 1 for an invalid configuration, 2 for invalid syntax.
    pub code: u8,
    /// Text for standard output.
    pub stdout: String,
    /// Text for standard error.
    pub stderr: String,
    /// Lines for the log, in order.
    pub notices: Vec<Notice>,
}

impl Exit {
    /// An answer to a question.
    pub(super) fn answer(stdout: String) -> Self {
        Self { code: 0, stdout, stderr: String::new(), notices: Vec::new() }
    }

    /// The regular end of a start that has nothing to serve.
    pub(crate) fn done() -> Self {
        Self::answer(String::new())
    }

    /// An answer to `etcd --help`.
    pub(super) fn help() -> Self {
        Self { code: 0, stdout: help::flags(), stderr: help::usage(), notices: Vec::new() }
    }

    /// Flags that cannot be parsed: the message and the usage.
    pub(super) fn syntax(message: &str) -> Self {
        let stderr = format!("{message}\n{}", help::usage());
        Self { code: 2, stdout: String::new(), stderr, notices: Vec::new() }
    }

    /// Text on standard error.
    pub(crate) fn plain(code: u8, message: &str) -> Self {
        Self { code, stdout: String::new(), stderr: format!("{message}\n"), notices: Vec::new() }
    }

    /// An invalid configuration.
    #[track_caller]
    pub fn invalid(error: impl Into<String>) -> Self {
        let error = error.into();
        let mut exit =
            Self::fatal(Notice::new(Level::Warn, NOT_VERIFIED).with("error", error.clone()));
        if error == super::validate::ADVERTISE_CLIENT_URLS_UNSET {
            exit.notices.push(
                Notice::new(Level::Warn, "advertise client URLs are not set").with("error", error),
            );
        }
        exit
    }

    /// A start that failed with a valid configuration.
    #[track_caller]
    pub fn start_failed(error: impl Into<String>) -> Self {
        Self::fatal(Notice::new(Level::Fatal, "discovery failed").with("error", error.into()))
    }

    /// A restore from the backup that failed or was refused.
    #[track_caller]
    pub fn restore_failed(error: impl Into<String>) -> Self {
        Self::fatal(Notice::new(Level::Fatal, "the restore has failed").with("error", error.into()))
    }

    /// A fault that stopped the member while it was serving.
    #[track_caller]
    pub fn member_stopped(error: impl Into<String>) -> Self {
        let notice = Notice::new(Level::Fatal, "the member stopped itself");
        Self::fatal(notice.with("error", error.into()))
    }

    /// A failed discovery through another cluster.
    #[track_caller]
    pub fn discovery_refused(discovery: &Discovery, error: String, remedy: String) -> Self {
        let refused =
            Notice::new(Level::Warn, "failed to bootstrap; discovery token was already used")
                .with("discovery-token", discovery.token.clone())
                .with("discovery-endpoints", discovery.client.endpoints.join(","))
                .with("error", error)
                .with("remedy", remedy);
        let mut exit = Self::fatal(refused);
        exit.notices.push(Notice::new(
            Level::Warn,
            "do not reuse discovery token; generate a new one to bootstrap a cluster",
        ));
        exit
    }

    /// A port or socket that cannot be listened on.
    #[track_caller]
    pub fn listener_failed(error: impl Into<String>) -> Self {
        Self::fatal(Notice::new(Level::Fatal, "listener failed").with("error", error.into()))
    }

    /// A log line, and exit code 1.
    pub(super) fn fatal(notice: Notice) -> Self {
        Self { code: 1, stdout: String::new(), stderr: String::new(), notices: vec![notice] }
    }

    /// Returns whether the configuration was refused, as opposed to invalid syntax or `--help`.
    pub(super) fn is_refusal(&self) -> bool {
        self.notices.first().is_some_and(|notice| notice.message == NOT_VERIFIED)
    }

    /// The error in the log that ends the process, or the message where it has none.
    pub fn reason(&self) -> Option<String> {
        let grave = || self.notices.iter().filter(|notice| notice.level >= Level::Warn);
        let mut fields = grave().flat_map(|notice| &notice.fields);
        let error = fields.find(|(name, _)| *name == "error").and_then(|(_, error)| error.as_str());
        error.map(str::to_owned).or_else(|| {
            let last = grave().next_back()?;
            let subject = last.fields.first().map(|(_, value)| format!(": {value}"));
            Some(format!("{}{}", last.message, subject.unwrap_or_default()))
        })
    }

    /// The same with only its reason, because log lines repeat flags and variables, which may have secrets.
    pub(crate) fn without_log(self) -> Self {
        match self.reason() {
            Some(reason) => Self::plain(self.code, &format!("quorate: {reason}")),
            None => self,
        }
    }

    /// The same, after what was said before.
    pub(super) fn after(mut self, mut earlier: Vec<Notice>) -> Self {
        earlier.append(&mut self.notices);
        self.notices = earlier;
        self
    }

    /// Prints and logs everything, with the default logger on standard error; `for_people` says in one line why the
    /// process ends.
    ///
    /// If standard output or error is closed, only the exit code is left.
    pub fn report(&self, for_people: bool) -> ExitCode {
        let mut stdout = std::io::stdout().lock();
        let _closed = stdout.write_all(self.stdout.as_bytes()).and_then(|()| stdout.flush());
        let _closed = std::io::stderr().lock().write_all(self.stderr.as_bytes());
        match self.reason().filter(|_| for_people) {
            Some(reason) => {
                let line = format!("quorate: {reason}\n");
                let _closed = std::io::stderr().lock().write_all(line.as_bytes());
            }
            None => logging::write_directly(logging::Format::Json, &self.notices),
        }
        ExitCode::from(self.code)
    }
}
