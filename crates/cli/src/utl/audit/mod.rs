//! `audit verify`: checks that the audit logs of a cluster are complete.

mod findings;
mod input;
mod runs;

use std::path::Path;

use jiff::Timestamp;
use serde_json::json;
use tools::command::{Command, Flag, Invocation, Values};
use tools::exit::{ERROR, Failure};
use tools::session::print;
use tools::times;
use tools::wording::{self, counted};

use super::report;
use findings::Findings;
use runs::{Period, Runs};

const SINCE: Flag = Flag::text("since", "Check only from this time on, such as 24h or 2026-12-31");
const UNTIL: Flag = Flag::text("until", "Check only up to this time, such as 5m");
const REVISION: Flag = Flag::int("revision", "A revision of the cluster that the logs must reach");

const VERIFY: Command = Command::leaf(
    "verify <file, folder or ->...",
    "Reads the audit logs of all members, and exits with 1 if lines are missing",
    |invocation| Box::pin(async move { run(&invocation) }),
)
.flags(&[REVISION, SINCE, UNTIL]);

pub(super) const AUDIT: Command = Command {
    usage: "audit <subcommand>",
    short: "Reads the logs that members write with --audit-log",
    children: &[VERIFY],
    ..Command::NONE
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let is_json = wording::is_json(report::format(invocation)?)?;
    let values = &invocation.values;
    if invocation.arguments.is_empty() {
        let text = "name the audit logs of all members: files, folders, or - for standard input";
        return Err(Failure::bad_arguments(text));
    }
    let revision = u64::try_from(values.int(&REVISION))
        .map_err(|_negative| Failure::bad_arguments("--revision cannot be negative"))?;
    let mut runs = Runs::new(Period {
        from: time(values, &SINCE)?.unwrap_or(Timestamp::MIN),
        to: time(values, &UNTIL)?.unwrap_or(Timestamp::MAX),
    });
    for argument in &invocation.arguments {
        input::read(Path::new(argument), &mut runs).map_err(|text| Failure::new(ERROR, text))?;
    }
    let findings = Findings::new(&runs, revision);
    if findings.lines == 0 && findings.problems.is_empty() {
        return Err(Failure::new(ERROR, "found no line; check the files, --since and --until"));
    }
    print(&if is_json { format!("{}\n", json!(findings)) } else { findings.to_string() })?;
    if findings.problems.is_empty() {
        return Ok(());
    }
    let problems = counted(findings.problems.len() as u64 + findings.omitted_problems, "problem");
    let remedy = "Give all files of all members. \
        --since and --until leave out deleted files, a restore, or a loss that you know of";
    Err(Failure::new(ERROR, format!("found {problems}. {remedy}")))
}

fn time(values: &Values, flag: &Flag) -> Result<Option<Timestamp>, Failure> {
    let given = times::time(values, flag)?;
    given
        .map(|time| Timestamp::from_millisecond(time.0))
        .transpose()
        .map_err(Failure::bad_arguments)
}
