//! `ctl`: the commands of etcdctl, one file per group.

mod alarm;
mod auth;
mod check;
mod compaction;
mod compare;
mod defrag;
mod del;
mod downgrade;
mod elect;
mod endpoint;
mod former;
mod get;
mod inspect;
mod join;
mod lease;
mod lock;
mod make_mirror;
mod member;
mod move_leader;
mod prefix;
mod prune;
mod put;
mod race;
mod revert;
mod role;
mod snapshot;
mod standby;
mod suspend;
mod transfer;
mod txn;
mod user;
mod utility;
mod v2;
mod watch;
mod words;

use std::ffi::OsString;
use std::process::ExitCode;

use tools::command::Command;
use tools::session::help::HELP;
use tools::session::{UTILITY, global, run_line};

use crate::completion;

const KEY_VALUE: &str = "Key-value commands";
const MAINTENANCE: &str = "Cluster maintenance commands";
const INSPECTION: &str = "Inspection commands";
const CONCURRENCY: &str = "Concurrency commands";
const AUTHENTICATION: &str = "Authentication commands";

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
        compare::COMPARE,
        completion::COMPLETION,
        inspect::CONSOLE,
        defrag::DEFRAG,
        del::DEL,
        transfer::DIFF,
        inspect::DOCTOR,
        downgrade::DOWNGRADE,
        inspect::DU,
        elect::ELECT,
        endpoint::ENDPOINT,
        transfer::EXPORT,
        get::GET,
        HELP,
        inspect::HISTORY,
        transfer::IMPORT,
        lease::LEASE,
        lock::LOCK,
        make_mirror::MAKE_MIRROR,
        member::MEMBER,
        move_leader::MOVE_LEADER,
        utility::OPTIONS,
        prefix::PREFIX,
        put::PUT,
        revert::REVERT,
        role::ROLE,
        snapshot::SNAPSHOT,
        standby::STANDBY,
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
    sys::process::keep_exit_statuses();
    if v2::is_chosen() {
        return v2::main(&arguments.collect::<Vec<_>>());
    }
    run_line(&ROOT, arguments)
}
