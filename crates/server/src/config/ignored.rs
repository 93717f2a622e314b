//! Warnings about settings that have no effect, so that none is ignored without a word.

use process::logging::{Level, Notice};
use text::go_values::parse_bool;
use text::suggest;

use super::document::Node;
use super::flag::{Flag, Kind, variable};
use super::load::Environment;
use super::values::Values;
use super::{file, table};

/// Variables of Go's runtime, and what replaces them.
const GO_VARIABLES: [(&str, &str); 4] = [
    ("GODEBUG", "There is no Go runtime."),
    ("GOGC", "There is no garbage collector."),
    ("GOMAXPROCS", "Threads follow the CPU limit of the container, or --serving-threads."),
    ("GOMEMLIMIT", "Budgets follow the memory limit of the container, or --memory-limit-bytes."),
];

const NO_KEY: &str = "There is no such key here";
const ONLY_FLAG: &str = "Only a flag or a variable can set this.";
const NOT_CONFIG: &str = "etcd has removed it; did you mean --config-file?";

/// Returns the setting and the reason, if `notice` is about a name that means nothing where it stands.
pub(super) fn unknown_in(notice: &Notice) -> Option<String> {
    let [("setting", setting), ("reason", reason)] = &notice.fields[..] else { return None };
    let reason = reason.as_str()?;
    let is_unknown = [NO_KEY, ONLY_FLAG, NOT_CONFIG].iter().any(|text| reason.starts_with(text));
    is_unknown.then(|| format!("{setting}. {reason}"))
}

pub(super) fn notice(setting: String, reason: String) -> Notice {
    Notice::new(Level::Warn, "a setting has no effect")
        .with("setting", setting)
        .with("reason", reason)
}

/// Warns about flags and gates that are accepted for etcd's sake.
pub(super) fn warn_of_values(
    values: &Values,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) {
    for flag in table::all().filter(|flag| values.is_given(flag.name)) {
        let is_used = flag.name == "debug" && parse_bool(&values.text("debug")) == Some(true);
        if let Some(reason) = reason(flag).filter(|_| !is_used) {
            notices.push(notice(flag.name.to_owned(), reason.to_owned()));
        }
    }
    for gate in values.gates("feature-gates").changed() {
        notices.extend(
            gate.no_effect().map(|reason| notice(gate.name().to_owned(), reason.to_owned())),
        );
    }
    for (name, reason) in GO_VARIABLES {
        if environment.get(name).is_some_and(|value| !value.is_empty()) {
            notices.push(notice(name.to_owned(), reason.to_owned()));
        }
    }
}

pub(super) fn reason(flag: &Flag) -> Option<&'static str> {
    match flag.help.strip_prefix("No effect: ") {
        None if flag.name == "config" => Some(NOT_CONFIG),
        None if flag.kind == Kind::Ignored => Some("etcd has removed it."),
        reason => reason,
    }
}

/// Warns about flags and variables beside a configuration file.
pub(super) fn warn_of_replaced(
    line: &Values,
    environment: &Environment,
    values: &Values,
    notices: &mut Vec<Notice>,
) {
    let is_used = |name| {
        matches!(name, "config-file" | "check-settings")
            || values.is_given(name) && !values.is_from_file(name)
    };
    let flags = || table::all().filter(|flag| !is_used(flag.name));
    let given =
        flags().filter(|flag| line.is_given(flag.name)).map(|flag| format!("--{}", flag.name));
    let is_set = |key: &String| environment.get(key).is_some_and(|value| !value.is_empty());
    for setting in given.chain(flags().map(|flag| variable(flag.name)).filter(is_set)) {
        notices.push(notice(setting, "The configuration file replaces it.".to_owned()));
    }
}

/// Warns about the keys of a file that are unknown or repeated. `group` is the path to `node`, with a final dot.
pub(super) fn warn_of_keys(node: &Node, group: &str, known: &[String], notices: &mut Vec<Notice>) {
    let Node::Mapping(entries) = node else { return };
    for (at, (key, value)) in entries.iter().enumerate() {
        let path = format!("{group}{}", key.to_lowercase());
        let inner = format!("{path}.");
        let is_group = known.iter().any(|known| known.starts_with(&inner));
        let reason = if key == "<<" {
            let merged =
                if let Node::List(all) = value { all } else { std::slice::from_ref(value) };
            for merged in merged {
                warn_of_keys(merged, group, known, notices);
            }
            continue;
        } else if key.contains('.') || !(is_group || known.contains(&path)) {
            unknown(key)
        } else if entries[at + 1..].iter().any(|(later, _)| later == key) {
            "The key occurs again, and the last one counts.".to_owned()
        } else {
            warn_of_keys(value, &inner, known, notices);
            continue;
        };
        if notices.len() < KEY_WARNINGS_MAX {
            notices.push(notice(format!("{group}{key}"), reason));
        }
    }
}

/// A file with more is no configuration file.
const KEY_WARNINGS_MAX: usize = 200;

fn unknown(key: &str) -> String {
    if table::find(key).is_some() && file::key_of(key).is_none() {
        return ONLY_FLAG.to_owned();
    }
    let similar = suggest::similar(key, table::names()).into_iter().filter_map(file::key_of);
    format!("{NO_KEY}{}", suggest::question(&similar.collect::<Vec<_>>()))
}
