//! `help`, `options`, `version`.

use tools::command::{Command, flag_usages};
use tools::exit::Failure;
use tools::session::{UTILITY, global, print};

/// The release that this tool is compatible with.
const VERSION: &str = server::ETCD_VERSION;
const API_VERSION: &str = "3.7";

pub(super) const OPTIONS: Command = Command {
    usage: "options",
    short: "Show the global command-line flags",
    group: UTILITY,
    run: Some(|_| Box::pin(async { options() })),
    ..Command::NONE
};

pub(super) const VERSION_COMMAND: Command = Command {
    usage: "version",
    short: "Prints the version of etcdctl",
    group: UTILITY,
    run: Some(|_| Box::pin(async { version() })),
    ..Command::NONE
};

fn options() -> Result<(), Failure> {
    let flags: Vec<_> = global::FLAGS.iter().collect();
    let table = flag_usages(&flags, None);
    print(&format!("The following options can be passed to any command:\n\n{table}"))
}

fn version() -> Result<(), Failure> {
    print(&format!("etcdctl version: {VERSION}\nAPI version: {API_VERSION}\n"))
}
