//! Log lines on standard error, in the JSON of etcd's logger.

use std::fmt::Write as _;
use std::io::Write as _;
use std::panic::Location;

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::program;

/// Prints the client library's events: warnings, or all with `is_debug`.
pub fn start(is_debug: bool) {
    let max = if is_debug { Level::TRACE } else { Level::WARN };
    set_up(Lines { max, write });
}

/// Prints only errors. A later [`start`] has no effect.
pub fn start_quietly() {
    set_up(Lines { max: Level::ERROR, write });
}

/// Prints events in the format of `lines`.
pub fn set_up(lines: Lines) {
    // If the application has installed a subscriber, that one is used.
    drop(tracing::subscriber::set_global_default(lines));
}

/// For information.
#[track_caller]
pub fn info(message: &str, fields: &[(&str, String)]) {
    own("info", message, fields);
}

/// Needs attention.
#[track_caller]
pub fn warn(message: &str, fields: &[(&str, String)]) {
    own("warn", message, fields);
}

/// The command fails.
#[track_caller]
pub(crate) fn fatal(message: &str, fields: &[(&str, String)]) {
    own("fatal", message, fields);
}

#[track_caller]
fn own(level: &str, message: &str, fields: &[(&str, String)]) {
    let place = Location::caller();
    let mut line = begin(level, "", place.file(), place.line());
    line.insert("msg".to_owned(), message.into());
    for (name, value) in fields {
        line.insert((*name).to_owned(), value.as_str().into());
    }
    write(line);
}

fn begin(level: &str, logger: &str, file: &str, number: u32) -> Map<String, Value> {
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
    let mut line = Map::new();
    line.insert("level".to_owned(), level.into());
    line.insert("ts".to_owned(), now.into());
    if !logger.is_empty() {
        line.insert("logger".to_owned(), logger.into());
    }
    // A file and its directory, shortened like in etcd's logger.
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(index, _)| index + 1);
    let mut caller = file.get(start..).unwrap_or(file).to_owned();
    // Writing to a string cannot fail.
    let _infallible = write!(caller, ":{number}");
    line.insert("caller".to_owned(), caller.into());
    line
}

fn write(line: Map<String, Value>) {
    if program::is_for_people() {
        // The answer says what went well.
        return if line["level"] != "info" {
            write_for_people(&line)
        };
    }
    let text = format!("{}\n", Value::Object(line));
    // Errors of standard error cannot be reported.
    drop(std::io::stderr().lock().write_all(text.as_bytes()));
}

/// Prints level, message and fields of a line.
pub fn write_for_people(line: &Map<String, Value>) {
    let text = |name| line.get(name).and_then(Value::as_str).unwrap_or_default();
    let mut shown = format!("{}: {}", text("level"), text("msg"));
    let is_own = |name: &str| !["level", "ts", "logger", "caller", "msg"].contains(&name);
    for (name, value) in line.iter().filter(|(name, _)| is_own(name)) {
        // Writing to a string cannot fail.
        let _infallible = match value.as_str() {
            Some(value) => write!(shown, " {name}={value}"),
            None => write!(shown, " {name}={value}"),
        };
    }
    shown.retain(|letter| !letter.is_control());
    // Standard error is the last place to complain at.
    drop(writeln!(std::io::stderr().lock(), "{shown}"));
}

/// Writes every event as a line and ignores spans.
#[derive(Debug)]
pub struct Lines {
    pub max: Level,
    /// Collects the fields of a line, including those of every line.
    pub write: fn(Map<String, Value>),
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.max && metadata.target() != process::logging::PROGRESS
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let level = metadata.level().as_str().to_lowercase();
        let (file, number) = (metadata.file().unwrap_or_default(), metadata.line());
        let mut line = begin(&level, metadata.target(), file, number.unwrap_or_default());
        let mut fields = Fields::default();
        event.record(&mut fields);
        // The command's own error says the same, if the call fails in the end.
        if self.max <= Level::WARN
            && program::is_for_people()
            && fields.message.starts_with("retrying of unary")
        {
            return;
        }
        line.insert("msg".to_owned(), fields.message.into());
        line.extend(fields.others);
        (self.write)(line);
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}

#[derive(Default)]
struct Fields {
    message: String,
    others: Map<String, Value>,
}

impl Fields {
    fn push(&mut self, field: &Field, value: Value) {
        match value {
            Value::String(text) if field.name() == "message" => self.message = text,
            value => {
                self.others.insert(field.name().to_owned(), value);
            }
        }
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.push(field, format!("{value:?}").into());
    }
}
