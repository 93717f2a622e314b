//! What all tools need for one run: the command line, the connection, output, logs and signals.

pub mod context;
pub mod global;
pub mod help;
pub mod input;
pub mod log;
pub mod page;
pub mod pages;
pub mod prompt;
pub mod range;
pub mod signal;
pub mod srv;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use crate::command::{Command, Misuse, Path, Request, see_help, understand};
use crate::exit::{BAD_ARGUMENTS, Failure};
use crate::program::{is_quorate, localized};

/// The heading of the commands that every tool has.
pub const UTILITY: &str = "Utility commands";

/// Runs a command line with the commands of `root`.
pub fn run_line(root: &'static Command, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    let outcome = match understand(root, &arguments) {
        Ok(Request::Help(path)) => print(&crate::command::help(&path)),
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
            let (path, _rest) = Path::find(root, &arguments);
            printed.and_then(|()| Err(Failure::silent(path.command().misuse_code)))
        }
    };
    exit_code(outcome)
}

/// Prints the error, if there is one.
pub fn exit_code(outcome: Result<(), Failure>) -> ExitCode {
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

pub fn run_to_end(command: crate::command::Running) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(command);
    // A blocked read of standard input must not keep the process running.
    runtime.shutdown_background();
    outcome
}

/// Writes to standard output.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}

/// Writes to standard error.
pub fn complain(text: &str) -> Result<(), Failure> {
    Ok(std::io::stderr().lock().write_all(text.as_bytes())?)
}
