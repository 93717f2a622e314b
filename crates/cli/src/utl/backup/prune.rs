//! `backup prune`.

use backup::{Chain, Expired, Time};
use serde_json::{Value, json};
use tools::backup_flags::history;
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::Failure;
use tools::printer::si_bytes;
use tools::progress::steps;
use tools::session::print;
use tools::times;
use tools::wording::counted;

use super::{is_json, open_all};

const APPLY: Flag =
    Flag::switch("apply", "Delete the files; without it, only show what would be done");
const RETENTION: Flag = Flag::text(
    "retention",
    "How far back restores stay possible, such as 2d (default: the members' --backup-retention)",
);

pub(super) const PRUNE: Command = Command::leaf(
    "prune <url>",
    "Deletes the files that no restore within the retention needs",
    run!(run),
)
.flags(&[APPLY, RETENTION]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (is_json, values) = (is_json(&invocation)?, &invocation.values);
    let (retention, chosen, is_applied) =
        (times::period(values, &RETENTION)?, history(values)?, values.bool(&APPLY));
    let backup = open_all(&invocation).await?;
    backup.check_exists()?;
    let catalog = backup.catalog();
    let history = chosen.map_or_else(|| catalog.head().map(|head| head.id), Ok)?;
    backup.check_has(backup::Scope::History(history))?;
    // For a member, 0 means that nothing is deleted.
    let retention = retention.or_else(|| catalog.retention(history)).filter(|kept| !kept.is_zero());
    let retention = retention.ok_or_else(|| Failure::bad_arguments("give a --retention above 0, such as 2d; the members have noted none, or delete nothing"))?;
    // This machine's clock may be ahead, so the retention counts from the newest file.
    let now =
        Time::now().min(catalog.chains_of(history).map(Chain::written).max().unwrap_or_default());
    let (expired, since) = (catalog.expired(history, now, retention), now.before(retention));
    if is_applied {
        backup.prune(&expired, &mut steps()).await?;
    }
    let expired: Vec<&Expired<'_>> = expired.iter().filter(|part| part.size().0 > 0).collect();
    if is_json {
        let chains = expired.iter().map(|it| json!({ "name": it.chain.name.to_string(), "files": it.size().0, "bytes": it.size().1, "whole": it.is_whole() }));
        return print(&format!(
            "{}\n",
            json!({ "applied": is_applied, "since": since.to_string(), "chains": chains.collect::<Value>() })
        ));
    }
    let mut lines = vec![format!("keeps what history {history} needs for restores since {since}")];
    for part in &expired {
        let ((files, bytes), verb) =
            (part.size(), if is_applied { "deleted" } else { "would delete" });
        let which = if part.is_whole() { "all" } else { "the beginning" };
        lines.push(format!(
            "{verb} {which} of {}: {}, {}",
            part.chain.name,
            counted(files as u64, "file"),
            si_bytes(bytes)
        ));
    }
    if expired.is_empty() {
        lines.push("No file has expired: the newest snapshot before that time stays, with all that follows it.".to_owned());
    } else if !is_applied {
        lines.push("Nothing was deleted. Repeat with --apply.".to_owned());
    }
    if !expired.is_empty() && catalog.retention(history).is_none_or(|kept| kept > retention) {
        lines.push(
            "Lower the members' --backup-retention too, or `verify` reports these files as lost."
                .to_owned(),
        );
    }
    print(&(lines.join("\n") + "\n"))
}
