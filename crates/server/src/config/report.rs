//! What `--check-settings` prints: each effective value with its source, and the warnings of a start.

use std::fmt::Write as _;

use process::logging::{Level, Notice};
use serde_json::Value as Json;

use super::exit::Exit;
use super::flag::{Flag, Value, variable};
use super::load::Environment;
use super::notices::go;
use super::secrets::{HIDDEN, loggable};
use super::values::Values;
use super::{Config, environment, ignored, table, texts};

/// The exit code for settings with which a member would start, although it does not know them all.
const UNKNOWN: u8 = 3;

/// The effective values, and what they were read from.
pub(super) struct Sources<'a> {
    pub(super) values: &'a Values,
    pub(super) command_line: &'a Values,
    pub(super) environment: &'a Environment,
}

/// Returns the result of a check whose settings are valid.
pub(super) fn report(config: &Config, sources: &Sources<'_>, notices: &[Notice]) -> Exit {
    let mut exit = Exit::answer(settings(config, sources));
    let mut unknown = Vec::new();
    for notice in notices.iter().filter(|notice| notice.level >= Level::Warn) {
        if let Some(setting) = ignored::unknown_in(notice) {
            unknown.push(setting);
        } else if notice.message != environment::UNRECOGNIZED {
            let fields = notice.fields.iter().map(|(name, value)| format!(" {name}={value}"));
            let fields: Vec<String> = fields.collect();
            exit.stderr.extend(["warning: ", &notice.message, &fields.concat(), "\n"]);
        }
    }
    unknown.extend(environment::unknown(sources.environment));
    for setting in &unknown {
        exit.stderr.extend(["quorate: unknown setting ", setting, "\n"]);
    }
    if unknown.is_empty() {
        exit.stdout.push_str("\nThe settings are valid.\n");
    } else {
        exit.code = UNKNOWN;
    }
    exit
}

fn settings(config: &Config, sources: &Sources<'_>) -> String {
    let derived = derived(config).fields;
    let flags = table::SECTIONS.iter().flat_map(|section| section.flags).chain(table::FILE_ONLY);
    let mut flags: Vec<&Flag> = flags.filter(|flag| ignored::reason(flag).is_none()).collect();
    // What was given comes last, and so stays on the screen.
    flags.sort_by_key(|flag| (sources.values.is_given(flag.name), flag.name));
    let mut text = format!("{:<38}{:<10}VALUE\n", "SETTING", "SOURCE");
    for Flag { name, .. } in flags {
        let value = match derived.iter().find(|(field, _)| field == name) {
            Some((_, Json::String(value))) => value.clone(),
            Some((_, Json::Array(list))) => {
                list.iter().filter_map(Json::as_str).collect::<Vec<_>>().join(",")
            }
            Some((_, value)) => value.to_string(),
            None => shown(sources.values.value(name)),
        };
        if !value.is_empty() {
            let (source, value) = (sources.of(name), printable(name, &value));
            writeln!(text, "{name:<38}{source:<10}{value}").expect("a string takes all text");
        }
    }
    text
}

/// Returns the values that are derived from others, from the machine, or from a 0.
fn derived(config: &Config) -> Notice {
    let store = &config.store;
    let commit_interval = node::BackendConfig::default().commit_interval;
    config
        .starting_notice(false)
        .with("backend-batch-interval", go(store.batch_interval.unwrap_or(commit_interval)))
        .with("compaction-batch-limit", store.compaction_batch_limit)
        .with("compaction-sleep-interval", go(store.compaction_sleep_interval))
        .with("watch-progress-notify-interval", go(config.limits.watch_progress_interval))
        .with(
            "warning-unary-request-duration",
            go(config.monitoring.warning_unary_request_duration),
        )
        .with("bcrypt-cost", config.auth.bcrypt_cost)
        .with("auth-token-ttl", config.auth.token_ttl.as_secs())
}

impl Sources<'_> {
    fn of(&self, name: &str) -> &'static str {
        if !self.values.is_given(name) {
            "default"
        } else if self.values.is_from_file(name) {
            "file"
        } else if self.command_line.is_given(name) {
            "flag"
        } else if self.environment.contains_key(&variable(name)) {
            "variable"
        } else {
            "old name"
        }
    }
}

fn shown(value: Value) -> String {
    match value {
        Value::Text(text) => text,
        Value::Bool(on) => on.to_string(),
        Value::Unsigned(number) => number.to_string(),
        Value::Signed(number) => number.to_string(),
        Value::Duration(duration) => duration.to_string(),
        Value::Urls(urls) => texts(&urls).join(","),
        Value::Words(words) => words.join(","),
        Value::Gates(gates) => gates.to_string(),
    }
}

/// Returns one line without secrets.
fn printable(name: &str, value: &str) -> String {
    let is_secret = name == "discovery-token" || (value.contains("://") && value.contains('@'));
    if is_secret {
        return HIDDEN.to_owned();
    }
    let value = loggable(name, value);
    if value.contains(char::is_control) { format!("{value:?}") } else { value }
}
