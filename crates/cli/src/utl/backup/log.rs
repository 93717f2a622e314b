//! `backup log`.

use std::io::{BufWriter, Write as _};
use std::ops::ControlFlow;
use std::time::Duration;

use backup::{Chain, LogEntry, LogQuery, Scope, Time};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::is_json;
use crate::backup_flags::{open, time};
use crate::command::{Command, Flag, Invocation, Kind, run};
use crate::ctl::complain;
use crate::exit::Failure;
use crate::go::quote;
use crate::text::{counted, grouped};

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
    let backup = open(&url, values, Scope::All).await?;
    let newest =
        backup.catalog().chains.iter().filter_map(Chain::newest).map(|point| point.time).max();
    let end = until.or(newest).unwrap_or_default();
    let since = since.unwrap_or_else(|| end.before(PERIOD_DEFAULT));
    let query = LogQuery {
        prefix: invocation.bytes(1).unwrap_or_default(),
        period: since..=until.unwrap_or(Time(i64::MAX)),
    };
    let deleted_min = values.unsigned(&MIN_DELETED);
    let (mut out, mut written) = (BufWriter::new(std::io::stdout()), None);
    let mut show = |entry: LogEntry| {
        if entry.deleted >= deleted_min
            && written.insert(writeln!(out, "{}", line(&entry, is_json))).is_err()
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    backup.log(&query, &mut show).await?;
    match written {
        Some(written) => Ok(written.and_then(|()| out.flush())?),
        None => complain(&format!("the backup has no such change from {since} to {end}\n")),
    }
}

fn line(entry: &LogEntry, is_json: bool) -> String {
    let LogEntry { chain, time, revision, put, deleted, first_key } = entry;
    if is_json {
        let (time, chain, key) =
            (time.to_string(), chain.to_string(), BASE64_STANDARD.encode(first_key));
        return json!({ "time": time, "revision": revision, "put": put, "deleted": deleted, "firstKey": key, "chain": chain }).to_string();
    }
    let more = if put + deleted > 1 { " ..." } else { "" };
    format!(
        "{time}  revision {revision}  deleted {}, put {}  {}{more}",
        counted(*deleted, "key"),
        grouped(*put),
        quote(first_key)
    )
}
