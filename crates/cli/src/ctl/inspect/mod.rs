//! The commands that show what a cluster is doing. [`crate::inspect`] makes their reports.

mod console;
mod doctor;
mod du;
mod history;
mod top;

use serde::Serialize;

use crate::command::{Command, Flag, Invocation, Kind, Running, Values};
use crate::exit::{ERROR, Failure};
use crate::inspect::cluster::Cluster;
use crate::inspect::value::Secrets;
use crate::session::print;
use crate::text::is_json;
pub(super) use {console::CONSOLE, doctor::DOCTOR, du::DU, history::HISTORY, top::TOP};

const HIDE: Flag =
    Flag::with("hide", Kind::Strings, "", "Also withhold the values below these prefixes");
const SHOW_SECRETS: Flag =
    Flag::switch("show-secrets", "Show the values that are withheld as secrets");

const fn command(
    usage: &'static str,
    short: &'static str,
    run: fn(Invocation) -> Running,
) -> Command {
    Command { group: super::INSPECTION, is_exact: true, ..Command::leaf(usage, short, run) }
}

fn secrets(values: &Values) -> Secrets {
    let prefixes = values
        .given(HIDE.name)
        .into_iter()
        .flat_map(|list| list.split(','))
        .map(|prefix| prefix.trim().to_owned());
    Secrets { are_shown: values.bool(&SHOW_SECRETS), prefixes: prefixes.collect() }
}

/// Prints `report` as JSON, or as `text` makes it.
fn show<R: Serialize>(
    cluster: &Cluster,
    report: &R,
    text: impl FnOnce(&R) -> String,
) -> Result<(), Failure> {
    if is_json(cluster.context.printer.format)? {
        return print(
            &(serde_json::to_string(report).map_err(|error| Failure::new(ERROR, error))? + "\n"),
        );
    }
    print(&text(report))
}

/// Joins the parts that are not empty, with an empty line between them.
fn paragraphs(parts: impl IntoIterator<Item = String>) -> String {
    let parts = parts
        .into_iter()
        .filter(|part| !part.is_empty())
        .map(|part| part.trim_end().to_owned() + "\n");
    parts.collect::<Vec<_>>().join("\n")
}
