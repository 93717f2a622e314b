//! `backup choose`.

use serde_json::json;
use tools::backup_flags::history;
use tools::command::{Command, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::session::print;

use super::{is_json, open_all};

pub(super) const CHOOSE: Command = Command::leaf(
    "choose <url> --history <name>",
    "Resolves a fork: makes one timeline the current one",
    run!(run),
);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let is_json = is_json(&invocation)?;
    let chosen = history(&invocation.values)?
        .ok_or_else(|| Failure::bad_arguments("backup choose needs --history"))?;
    open_all(&invocation).await?.choose(chosen).await?;
    if !open_all(&invocation).await?.catalog().head().is_ok_and(|head| head.id == chosen) {
        return Err(Failure::new(
            ERROR,
            "a member of another timeline still writes here; stop it, and repeat the command",
        ));
    }
    if is_json {
        return print(&format!("{}\n", json!({ "current": chosen.to_string() })));
    }
    print(&format!(
        "history {chosen} is current, until a member of another one writes here again\n"
    ))
}
