//! The commands of etcdctl 2, with `ETCDCTL_API=2`. They use the v2 API over HTTP.
//!
//! Command lines, outputs, error texts and exit codes are those of etcdctl 2.0.5. The commands and options that
//! etcdctl had gained by 3.4 are there, too.

mod arguments;
mod auth;
mod backup;
mod choice;
mod cluster;
mod health;
mod help;
mod keys;
mod member;
mod node;
mod watch;

use std::ffi::OsString;
use std::fmt;
use std::process::ExitCode;

use tools::command::{Flag, Kind, Running, Values};
use tools::exit::Failure;
use tools::session::{complain, run_to_end};

/// The exit codes: bad arguments or an unhealthy cluster.
const FAILED: u8 = 1;
/// No member can be reached.
const UNREACHABLE: u8 = 2;
/// A member has refused the request.
const REFUSED: u8 = 4;

const HELP: Flag = Flag::switch("help", "show help").short('h');
const VERSION: Flag = Flag::switch("version", "print the version").short('v');
const TOTAL_TIMEOUT: Flag = Flag::with(
    "total-timeout",
    Kind::Duration,
    "0",
    "timeout for the command execution (except watch)",
);

/// The options before a command.
const GLOBAL: &[Flag] = &[
    cluster::DEBUG,
    cluster::NO_SYNC,
    node::OUTPUT,
    cluster::DISCOVERY_SRV,
    cluster::INSECURE_DISCOVERY,
    cluster::PEERS,
    cluster::ENDPOINT,
    cluster::ENDPOINTS,
    cluster::USERNAME,
    cluster::CERT_FILE,
    cluster::KEY_FILE,
    cluster::CA_FILE,
    cluster::TIMEOUT,
    TOTAL_TIMEOUT,
    HELP,
    VERSION,
];

/// A command, or a group of them.
#[derive(Debug)]
struct Command {
    name: &'static str,
    usage: &'static str,
    flags: &'static [Flag],
    action: Action,
}

#[derive(Debug)]
enum Action {
    Run(fn(Call) -> Running),
    Group(&'static [Command]),
}

impl Command {
    const fn new(
        name: &'static str,
        usage: &'static str,
        flags: &'static [Flag],
        run: fn(Call) -> Running,
    ) -> Self {
        Self { name, usage, flags, action: Action::Run(run) }
    }
}

/// What a command is called with.
#[derive(Debug)]
struct Call {
    /// The name of the command.
    name: &'static str,
    /// Of the options before the command, too.
    values: Values,
    arguments: Vec<String>,
}

const ROOT: Command = Command {
    name: "etcdctl",
    usage: "A simple command line client for etcd.",
    flags: GLOBAL,
    action: Action::Group(&[
        backup::BACKUP,
        health::CLUSTER_HEALTH,
        keys::MK,
        keys::MKDIR,
        keys::RM,
        keys::RMDIR,
        keys::GET,
        keys::LS,
        keys::SET,
        keys::SETDIR,
        keys::UPDATE,
        keys::UPDATEDIR,
        watch::WATCH,
        watch::EXEC_WATCH,
        member::MEMBER,
        auth::USER,
        auth::ROLE,
        auth::AUTH,
    ]),
};

/// Whether the user has asked for these commands.
pub(super) fn is_chosen() -> bool {
    std::env::var_os("ETCDCTL_API").is_some_and(|version| version == "2")
}

/// Runs a command line, which does not include the program's name.
pub(super) fn main(words: &[OsString]) -> ExitCode {
    let outcome = match arguments::understand(&ROOT, words) {
        Ok(arguments::Request::Print(text)) => tools::session::print(&text),
        Ok(arguments::Request::Run(run, call)) => run_to_end(Box::pin(run_in_time(run, call))),
        Err(failure) => Err(failure),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, message }) => {
            if let Some(message) = message {
                // If this fails too, only the exit code is left.
                drop(complain(&format!("{message}\n")));
            }
            ExitCode::from(code)
        }
    }
}

/// Runs a command, within `--total-timeout` unless it is one that waits.
async fn run_in_time(run: fn(Call) -> Running, call: Call) -> Result<(), Failure> {
    let limit = call.values.duration(&TOTAL_TIMEOUT);
    if limit.is_zero() || call.name.ends_with("watch") || call.values.bool(&health::FOREVER) {
        return run(call).await;
    }
    let late = "context deadline exceeded: no answer within --total-timeout";
    tokio::time::timeout(limit, run(call)).await.map_err(|_elapsed| error(REFUSED, late))?
}

impl Call {
    /// Returns the first argument.
    fn key(&self) -> Result<&str, Failure> {
        self.arguments.first().map(String::as_str).ok_or_else(|| error(REFUSED, "Key required"))
    }
}

/// An option with a number, which is 0 if it is not given.
const fn number(name: &'static str, usage: &'static str) -> Flag {
    Flag::with(name, Kind::Int, "0", usage)
}

/// An option with a text, which is empty if it is not given.
const fn text(name: &'static str, usage: &'static str) -> Flag {
    Flag::with(name, Kind::String, "", usage)
}

/// An error as most commands show it.
fn error(code: u8, message: impl fmt::Display) -> Failure {
    Failure::new(code, format_args!("Error:  {message}"))
}
