//! `backup`: the commands for a continuous backup. They need no member.

mod delete;
mod list;
mod log;
mod restore;
mod verify;

use backup::{Backup, Point, Scope};
use serde_json::{Value, json};

use super::report;
use crate::command::{Command, Invocation};
use crate::exit::Failure;
use crate::{backup_flags, text};

pub(super) const BACKUP: Command = Command {
    usage: "backup <subcommand>",
    short: "Reads the continuous backup that members write with --backup-url",
    inherited: &[backup_flags::KEY_FILE, backup_flags::CHAIN],
    children: &[delete::DELETE, list::LIST, log::LOG, restore::RESTORE, verify::VERIFY],
    ..Command::NONE
};

/// Opens the backup that the only argument names.
async fn open(invocation: &Invocation, scope: Scope) -> Result<Backup, Failure> {
    let [url] = invocation.texts("the command takes one argument, the URL of the backup")?;
    backup_flags::open(&url, &invocation.values, scope).await
}

fn is_json(invocation: &Invocation) -> Result<bool, Failure> {
    text::is_json(report::format(invocation)?)
}

fn point(point: Point) -> Value {
    json!({ "revision": point.revision, "time": point.time.to_string() })
}

fn texts(problems: &[backup::Error]) -> Vec<String> {
    problems.iter().map(ToString::to_string).collect()
}
