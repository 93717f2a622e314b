//! `ctl`: the commands of etcdctl, one file per group.

mod alarm;
mod auth;
mod check;
mod compaction;
pub(crate) mod completion;
mod context;
mod defrag;
mod del;
mod downgrade;
mod elect;
mod endpoint;
mod former;
pub(crate) mod get;
pub(crate) mod global;
mod inspect;
mod lease;
mod lock;
pub(crate) mod log;
mod make_mirror;
mod member;
mod move_leader;
pub(crate) mod page;
mod prompt;
mod put;
mod race;
mod revert;
mod role;
pub(crate) mod signal;
mod snapshot;
mod srv;
mod txn;
mod user;
pub(crate) mod utility;
mod v2;
mod watch;
mod words;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use crate::command::{Command, Misuse, Request, help, see_help, understand};
use crate::exit::{BAD_ARGUMENTS, ERROR, Failure};
use crate::program::{is_quorate, localized};

const KEY_VALUE: &str = "Key-value commands";
const MAINTENANCE: &str = "Cluster maintenance commands";
const INSPECTION: &str = "Inspection commands";
const CONCURRENCY: &str = "Concurrency commands";
const AUTHENTICATION: &str = "Authentication commands";
const UTILITY: &str = "Utility commands";

/// The headings of the root's help, in order.
const GROUPS: &[&str] = &[KEY_VALUE, MAINTENANCE, INSPECTION, CONCURRENCY, AUTHENTICATION, UTILITY];

/// Shown after every help text.
const HINT: &str = "Use \"etcdctl options\" for a list of global command-line options \
                    (applies to all commands).\n";

/// All commands of `ctl`.
pub(crate) static ROOT: Command = Command {
    usage: "etcdctl",
    short: "A simple command line client for etcd3.",
    inherited: global::FLAGS,
    groups: GROUPS,
    hint: HINT,
    // Sorted by name, as help lists them.
    children: &[
        alarm::ALARM,
        auth::AUTH,
        check::CHECK,
        compaction::COMPACTION,
        completion::COMPLETION,
        inspect::CONSOLE,
        defrag::DEFRAG,
        del::DEL,
        inspect::DOCTOR,
        downgrade::DOWNGRADE,
        inspect::DU,
        elect::ELECT,
        endpoint::ENDPOINT,
        get::GET,
        utility::HELP,
        inspect::HISTORY,
        lease::LEASE,
        lock::LOCK,
        make_mirror::MAKE_MIRROR,
        member::MEMBER,
        move_leader::MOVE_LEADER,
        utility::OPTIONS,
        put::PUT,
        revert::REVERT,
        role::ROLE,
        snapshot::SNAPSHOT,
        inspect::TOP,
        txn::TXN,
        user::USER,
        utility::VERSION_COMMAND,
        watch::WATCH,
    ],
    former: &[former::MIGRATE],
    ..Command::NONE
};

/// Runs a command line, which does not include the program's name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    if v2::is_chosen() {
        return v2::main(&arguments.collect::<Vec<_>>());
    }
    run_line(&ROOT, arguments)
}

/// Runs a command line with the commands of `root`.
pub(crate) fn run_line(
    root: &'static Command,
    arguments: impl Iterator<Item = OsString>,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let outcome = match understand(root, &arguments) {
        Ok(Request::Help(path)) => print(&help(&path)),
        Ok(Request::Run(run, invocation)) => {
            let hint = localized(see_help(&invocation.path));
            run_to_end(run(invocation)).map_err(|failure| match failure {
                Failure { code: BAD_ARGUMENTS, message: Some(message) } if is_quorate() => {
                    Failure::bad_arguments(format!("{message}. {hint}"))
                }
                other => other,
            })
        }
        Err(Misuse(text)) => {
            // Like etcdutl, prints the error again below the usage.
            let is_repeated = root.groups.is_empty() && !is_quorate();
            let again = text.split_inclusive('\n').next().filter(|_| is_repeated);
            let printed = complain(&text).and_then(|()| complain(again.unwrap_or_default()));
            printed.and_then(|()| Err(Failure::silent(ERROR)))
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, message }) => {
            if let Some(message) = message {
                // If this fails too, only the exit code is left.
                drop(complain(&format!("Error: {message}\n")));
            }
            ExitCode::from(code)
        }
    }
}

fn run_to_end(command: crate::command::Running) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(command);
    // A blocked read of standard input must not keep the process running.
    runtime.shutdown_background();
    outcome
}

/// Writes to standard output.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

/// Writes to standard error.
pub(crate) fn complain(text: &str) -> Result<(), Failure> {
    Ok(std::io::stderr().lock().write_all(text.as_bytes())?)
}
