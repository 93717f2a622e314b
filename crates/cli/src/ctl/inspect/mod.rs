//! The commands that show what a cluster is doing. [`tools::inspect`] makes their reports.

mod console;
mod doctor;
mod du;
mod history;
mod top;

use bytes::Bytes;
use serde::Serialize;
use tools::command::{Command, Flag, Invocation, Kind, Running, Values};
use tools::exit::{ERROR, Failure};
use tools::inspect::cluster::Cluster;
use tools::inspect::name::Name;
use tools::inspect::value::Secrets;
use tools::session::print;
use tools::wording::is_json;

pub(super) use {console::CONSOLE, doctor::DOCTOR, du::DU, history::HISTORY, top::TOP};

pub(super) const HIDE: Flag = Flag::with(
    "hide",
    Kind::Strings,
    "",
    "Treat the values below these prefixes as secrets, and do not show them",
);
const V2: Flag = Flag::switch("v2", "The argument is a path of the v2 API");
pub(super) const SHOW_SECRETS: Flag =
    Flag::switch("show-secrets", "Show the values that are withheld as secrets");

const fn command(
    usage: &'static str,
    short: &'static str,
    run: fn(Invocation) -> Running,
) -> Command {
    Command { group: super::INSPECTION, is_exact: true, ..Command::leaf(usage, short, run) }
}

/// Returns the key or prefix that the first argument names.
fn key(invocation: &Invocation) -> Option<Bytes> {
    let given = invocation.bytes(0);
    if invocation.values.bool(&V2) {
        Some(Name::of_v2(&given.unwrap_or_default()).0)
    } else {
        given
    }
}

pub(super) fn secrets(values: &Values) -> Secrets {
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
