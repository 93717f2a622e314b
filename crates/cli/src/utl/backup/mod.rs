//! `backup`: the commands for a continuous backup. They need no member.

mod choose;
mod delete;
mod list;
mod log;
mod prune;
mod restore;
mod verify;

use backup::{Backup, Point, Scope, Window};
use serde_json::{Value, json};
use tools::command::{Command, Invocation};
use tools::exit::Failure;
use tools::{backup_flags, wording};

use super::report;

pub(super) const BACKUP: Command = Command {
    usage: "backup <subcommand>",
    short: "Reads the continuous backup that members write with --backup-url",
    inherited: &[backup_flags::KEY_FILE, backup_flags::CHAIN, backup_flags::HISTORY],
    children: &[
        choose::CHOOSE,
        delete::DELETE,
        list::LIST,
        log::LOG,
        prune::PRUNE,
        restore::RESTORE,
        verify::VERIFY,
    ],
    ..Command::NONE
};

/// Opens the backup that the only argument names.
async fn open_all(invocation: &Invocation) -> Result<Backup, Failure> {
    let [url] = invocation.texts("the command takes one argument, the URL of the backup")?;
    backup_flags::open(&url, &invocation.values).await
}

/// Like [`open_all`], with only the chains that the user has chosen.
async fn open(invocation: &Invocation) -> Result<Backup, Failure> {
    let scope = backup_flags::scope(&invocation.values)?;
    let mut backup = open_all(invocation).await?;
    backup.narrow(scope.unwrap_or(Scope::All))?;
    Ok(backup)
}

fn is_json(invocation: &Invocation) -> Result<bool, Failure> {
    wording::is_json(report::format(invocation)?)
}

fn point(point: Point) -> Value {
    json!({ "revision": point.revision, "time": point.time.to_string() })
}

fn texts(problems: &[backup::Error]) -> Vec<String> {
    problems.iter().map(ToString::to_string).collect()
}

/// Returns what is wrong with the current history: the kind and the text of each problem.
fn window_problems(window: &Result<Window, backup::Error>) -> Vec<(&'static str, String)> {
    match window {
        Ok(window) => {
            window.findings.iter().map(|finding| (finding.kind(), finding.to_string())).collect()
        }
        Err(fork @ backup::Error::Ambiguous(_)) => vec![(
            "fork",
            format!(
                "{fork}\n  Select one of these timelines with --history. To resolve the fork, stop \
                 the members of the other timelines, and run `quorate utl backup choose` with the \
                 URL and --history"
            ),
        )],
        Err(error) => vec![("damage", error.to_string())],
    }
}

fn window_json(window: &Result<Window, backup::Error>) -> Value {
    let (first, last) = window.as_ref().ok().and_then(|window| window.unbroken).unzip();
    let problems = window_problems(window)
        .into_iter()
        .map(|(kind, text)| json!({ "kind": kind, "text": text }));
    json!({ "first": first.map(point), "last": last.map(point), "problems": problems.collect::<Value>() })
}
