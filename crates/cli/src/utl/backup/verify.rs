//! `backup verify`.

use backup::{Scope, Verified};
use serde_json::{Value, json};

use super::{is_json, open, point, texts};
use crate::command::{Command, Invocation, run};
use crate::ctl::print;
use crate::exit::{ERROR, Failure};
use crate::progress::steps;
use crate::text::counted;

pub(super) const VERIFY: Command = Command::leaf(
    "verify <url>",
    "Reads the whole backup, and exits with 1 if it is damaged",
    run!(run),
);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let is_json = is_json(&invocation)?;
    let backup = open(&invocation, Scope::All).await?;
    let results = backup.verify(&std::env::temp_dir(), &mut steps()).await?;
    if is_json {
        print(&format!(
            "{}\n",
            json!({ "chains": results.iter().map(as_json).collect::<Value>() })
        ))?;
    } else {
        print(&results.iter().map(as_text).collect::<String>())?;
    }
    match results.iter().filter(|result| !result.problems.is_empty()).count() {
        0 => Ok(()),
        chains => Err(Failure::new(
            ERROR,
            format!(
                "found problems in {}. If files are damaged, restart the member: it begins a new chain with a snapshot",
                counted(chains as u64, "chain")
            ),
        )),
    }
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
