//! `backup log`.

use std::io::{BufWriter, Write as _};
use std::ops::ControlFlow;
use std::time::Duration;

use backup::{LogEntry, LogQuery, Scope, Time};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use tools::backup_flags::{open, scope};
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::Failure;
use tools::go::quote;
use tools::session::complain;
use tools::times::time;
use tools::wording::{counted, grouped};

use super::is_json;

const MIN_DELETED: Flag = Flag::with(
    "min-deleted",
    Kind::Uint,
    "0",
    "List only revisions that delete at least this many keys",
);
const SINCE: Flag = Flag::text(
    "since",
    "The first time to list, as for --to-time (default: an hour before the end)",
);
const UNTIL: Flag = Flag::text("until", "The last time to list (default: the end of the backup)");
const PERIOD_DEFAULT: Duration = Duration::from_hours(1);
/// An idle member writes a file each minute.
const DELAY_MAX: Duration = Duration::from_mins(2);

pub(super) const LOG: Command = Command::leaf(
    "log <url> [prefix]",
    "Lists the revisions that have changed keys, with their times",
    run!(run),
)
.flags(&[MIN_DELETED, SINCE, UNTIL]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (is_json, values) = (is_json(&invocation)?, &invocation.values);
    let url = invocation.text(0).filter(|_| invocation.arguments.len() <= 2);
    let url = url.ok_or_else(|| {
        Failure::bad_arguments("backup log takes the URL of the backup, and optionally a prefix")
    })?;
    let (since, until) = (time(values, &SINCE)?, time(values, &UNTIL)?);
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(Failure::bad_arguments("--since is later than --until"));
    }
    let (scope, mut backup) = (scope(values)?, open(&url, values).await?);
    backup.narrow(scope.unwrap_or(Scope::All))?;
    let covered = backup.catalog().period();
    let end =
        until.or_else(|| covered.map(|(_, newest)| newest.min(Time::now()))).unwrap_or_default();
    let since = since.unwrap_or_else(|| end.before(PERIOD_DEFAULT));
    let query = LogQuery {
        prefix: invocation.bytes(1).unwrap_or_default(),
        period: since..=until.unwrap_or(Time(i64::MAX)),
    };
    let deleted_min = values.unsigned(&MIN_DELETED);
    let has_histories = backup.catalog().histories.len() > 1;
    let (mut out, mut written) = (BufWriter::new(std::io::stdout()), None);
    let mut show = |entry: LogEntry| {
        if entry.deleted >= deleted_min
            && written.insert(writeln!(out, "{}", line(&entry, is_json, has_histories))).is_err()
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    let listed = backup.log(&query, &mut show).await;
    let is_empty = written.transpose()?.is_none();
    out.flush()?;
    listed?;
    if is_empty {
        complain(&format!("the backup has no such change from {since} to {}\n", end.max(since)))?;
    }
    let Some((oldest, newest)) = covered else { return Ok(()) };
    if is_empty || oldest > since || newest < until.unwrap_or_else(Time::now).before(DELAY_MAX) {
        complain(&format!("the backup covers only {oldest} to {newest}\n"))?;
    }
    Ok(())
}

fn line(entry: &LogEntry, is_json: bool, has_histories: bool) -> String {
    let LogEntry { chain, history, time, unsure, revision, put, deleted, first_key } = entry;
    if is_json {
        let (time, chain, key) =
            (time.to_string(), chain.to_string(), BASE64_STANDARD.encode(first_key));
        let between = unsure.map(|(earliest, latest)| [earliest.to_string(), latest.to_string()]);
        return json!({ "time": time, "revision": revision, "put": put, "deleted": deleted, "firstKey": key, "chain": chain, "history": history.to_string(), "between": between }).to_string();
    }
    let more = if put + deleted > 1 { " ..." } else { "" };
    let history = if has_histories { format!("  in history {history}") } else { String::new() };
    let unsure = match unsure {
        Some((Time(..=0), latest)) => format!("  (written before {latest})"),
        Some((earliest, latest)) => format!("  (written between {earliest} and {latest})"),
        None => String::new(),
    };
    format!(
        "{time}  revision {revision}  deleted {}, put {}  {}{more}{history}{unsure}",
        counted(*deleted, "key"),
        grouped(*put),
        quote(first_key)
    )
}
