//! `backup delete`.

use std::time::Duration;

use backup::{Chain, Scope, Time};
use serde_json::json;
use tools::backup_flags::scope;
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::go::parse_unsigned_hex;
use tools::progress::steps;
use tools::session::print;

use super::{is_json, open_all};

const APPLY: Flag =
    Flag::switch("apply", "Delete the chains; without it, only show what would be done");
const CLUSTER: Flag = Flag::text("cluster", "Delete all chains of the cluster with this ID");
const FORCE: Flag =
    Flag::switch("force", "Delete a chain even if a member may still be writing it");

/// An idle member writes a file each minute.
const SILENCE_MIN: Duration = Duration::from_mins(5);

pub(super) const DELETE: Command = Command::leaf(
    "delete <url> --chain <name>",
    "Deletes a chain, a timeline, or all chains of a former cluster",
    run!(run),
)
.flags(&[APPLY, CLUSTER, FORCE]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (is_json, values) = (is_json(&invocation)?, &invocation.values);
    let scope = match (scope(values)?, values.given(CLUSTER.name)) {
        (Some(scope), None) => Ok(scope),
        (None, Some(id)) => parse_unsigned_hex(id)
            .map(Scope::Cluster)
            .map_err(|_syntax| format!("--cluster {id:?} is no hexadecimal ID")),
        _ => Err("backup delete needs either --chain or --cluster or --history".to_owned()),
    };
    let (scope, backup) = (scope.map_err(Failure::bad_arguments)?, open_all(&invocation).await?);
    backup.check_has(scope)?;
    let chains: Vec<&Chain> =
        backup.catalog().chains().filter(|chain| scope.includes(chain)).collect();
    let is_recent = |chain: &&Chain| chain.written() > Time::now().before(SILENCE_MIN);
    let is_applied = values.bool(&APPLY);
    if let Some(Chain { name, .. }) =
        chains.iter().copied().find(is_recent).filter(|_| is_applied && !values.bool(&FORCE))
    {
        return Err(Failure::new(
            ERROR,
            format!(
                "{name} was written in the last 5 minutes, and its member may still run. \
                 Stop or restart the member first, and pass --force"
            ),
        ));
    }
    if is_applied {
        backup.delete(scope, &mut steps()).await?;
    }
    let names: Vec<String> = chains.iter().map(|chain| chain.name.to_string()).collect();
    if is_json {
        let deleted = if is_applied { &names[..] } else { &[] };
        let result = json!({ "applied": is_applied, "chains": names, "deleted": deleted });
        return print(&format!("{result}\n"));
    }
    let verb = if is_applied { "deleted" } else { "would delete" };
    names.iter().try_for_each(|name| print(&format!("{verb} {name}\n")))?;
    if is_applied { Ok(()) } else { print("Nothing was deleted. Repeat with --apply.\n") }
}
