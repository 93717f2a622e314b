//! `backup verify`.

use backup::{Expectation, Time, Verified};
use serde_json::{Value, json};
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::progress::steps;
use tools::session::print;
use tools::times::{period, time};
use tools::wording::counted;

use super::{is_json, open, point, texts, window_json, window_problems};

const MAX_AGE: Flag = Flag::text(
    "max-age",
    "Fail if the backup ends longer ago than this; 0 for an archive (default: 15m, or three upload \
     intervals)",
);
const MAX_GAP: Flag =
    Flag::text("max-gap", "Accept gaps shorter than this, such as 1m (default: none)");
const SINCE: Flag = Flag::text(
    "since",
    "The time from which the backup has to be complete (default: the members' retention)",
);

pub(super) const VERIFY: Command = Command::leaf(
    "verify <url>",
    "Reads the whole backup, and exits with 1 if it is damaged, stale or incomplete",
    run!(run),
)
.flags(&[MAX_AGE, MAX_GAP, SINCE]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (is_json, values) = (is_json(&invocation)?, &invocation.values);
    let expected = Expectation {
        since: time(values, &SINCE)?,
        age_max: period(values, &MAX_AGE)?,
        gap_max: period(values, &MAX_GAP)?,
    };
    let backup = open(&invocation).await?;
    let verdict =
        backup.verify((Time::now(), expected), &std::env::temp_dir(), &mut steps()).await?;
    if is_json {
        let chains: Value = verdict.chains.iter().map(as_json).collect();
        print(&format!(
            "{}\n",
            json!({ "chains": chains, "window": window_json(&verdict.window) })
        ))?;
    } else {
        let mut parts: Vec<String> = verdict.chains.iter().map(as_text).collect();
        parts.extend(
            window_problems(&verdict.window).iter().map(|(_, text)| format!("problem: {text}\n")),
        );
        let unbroken = verdict.window.as_ref().ok().and_then(|window| window.unbroken);
        parts.extend(
            unbroken.map(|(first, last)| format!("restorable without a gap: {first} to {last}\n")),
        );
        print(&parts.concat())?;
    }
    let text = match verdict.chains.iter().filter(|result| !result.problems.is_empty()).count() {
        _ if verdict.is_good() => return Ok(()),
        0 => "the files are intact, but the backup falls short. For a loss that you know of, --since, --max-gap and --max-age lower what is expected".to_owned(),
        chains => format!(
            "found problems in {}. If files are damaged, restart the member: it begins a new chain with a snapshot",
            counted(chains as u64, "chain")
        ),
    };
    Err(Failure::new(ERROR, text))
}

fn as_json(result: &Verified) -> Value {
    json!({
        "name": result.chain.to_string(),
        "files": result.files,
        "snapshotsCompared": result.snapshots_compared,
        "lastGood": result.last_good.map(point),
        "problems": texts(&result.problems),
    })
}

fn as_text(result: &Verified) -> String {
    let (files, snapshots) = (
        counted(result.files as u64, "file"),
        counted(result.snapshots_compared as u64, "snapshot"),
    );
    let mut lines = vec![result.chain.to_string()];
    lines.extend(result.problems.iter().map(|problem| format!("problem: {problem}")));
    lines.push(match result.last_good {
        Some(last) => format!("read {files}, compared {snapshots} with the changes before; the last good point is {last}"),
        None => "no good revision: it has no complete snapshot that can be read".to_owned(),
    });
    lines.join("\n  ") + "\n"
}
