//! `utl`: the commands of etcdutl, which work on files without a server.

mod audit;
mod backup;
mod beside_log;
mod check;
mod convert;
pub(crate) mod defrag;
mod digest;
pub(crate) mod duplicate;
mod files;
mod hashkv;
pub(crate) mod migrate;
mod new_directory;
mod owner;
mod packed;
mod report;
pub(crate) mod restore;
mod running;
mod salvage;
pub(crate) mod snapshot_keys;
pub(crate) mod status;
mod v2;

use std::ffi::OsString;
use std::process::ExitCode;

use tools::command::{Command, Flag, Kind};
use tools::session::help::HELP;
use tools::session::{log, run_line};

use crate::completion::COMPLETION;

/// The release that this tool is compatible with.
const VERSION: &str = "etcdutl version: 3.7.5\nAPI version: 3.7\n";

const WRITE_OUT: Flag = Flag::with(
    "write-out",
    Kind::String,
    "simple",
    "set the output format (fields, json, protobuf, simple, table)",
)
.short('w');
const TIMEOUT: Flag = Flag::with(
    "timeout",
    Kind::Duration,
    "10s",
    "time to wait to obtain a file lock on db file, 0 to block indefinitely",
);

/// All commands of `utl`.
pub(crate) static ROOT: Command = Command {
    usage: "etcdutl",
    short: "An administrative command line tool for etcd3.",
    inherited: &[TIMEOUT, WRITE_OUT],
    // Sorted by name, as help lists them.
    children: &[
        audit::AUDIT,
        backup::BACKUP,
        check::CHECK,
        COMPLETION,
        convert::CONVERT,
        defrag::DEFRAG,
        hashkv::HASHKV,
        HELP,
        migrate::MIGRATE,
        salvage::SALVAGE,
        Command {
            usage: "snapshot <subcommand>",
            short: "Manages etcd node snapshots",
            children: &[restore::RESTORE, status::STATUS],
            ..Command::NONE
        },
        Command::leaf("version", "Prints the version of etcdutl", |_| {
            Box::pin(async { tools::session::print(VERSION) })
        }),
    ],
    ..Command::NONE
};

/// Runs a command line, which does not include the program's name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    log::start_for_files();
    run_line(&ROOT, arguments)
}
