//! Formats log lines with their fields.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::panic::Location;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;
use tracing::field::{Field, Visit};

use super::{Format, Level};

/// Prefix of the debug text of a field whose value is JSON already. Other text with this prefix is only treated as JSON
/// if it is valid, so it cannot break a line.
const JSON_MARK: char = '\u{1}';

/// Maximum bytes of one field. Longer ones are truncated, so that requests cannot cause arbitrarily long lines.
const FIELD_BYTES_MAX: usize = 16 << 10;

/// A log line that is created before there is a logger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// Its level.
    pub level: Level,
    /// The message.
    pub message: Cow<'static, str>,
    /// Its fields, in order.
    pub fields: Vec<(&'static str, Value)>,
    pub(super) is_detail: bool,
    caller: Option<(Cow<'static, str>, u32)>,
}

impl Notice {
    /// Creates a notice with the caller's position.
    #[track_caller]
    pub fn new(level: Level, message: impl Into<Cow<'static, str>>) -> Self {
        let place = Location::caller();
        Self::at(level, message, Some((Cow::Borrowed(place.file()), place.line())))
    }

    /// Creates a notice with another position.
    pub(super) fn at(
        level: Level,
        message: impl Into<Cow<'static, str>>,
        caller: Option<(Cow<'static, str>, u32)>,
    ) -> Self {
        Self { level, message: message.into(), fields: Vec::new(), is_detail: false, caller }
    }

    /// The same, but people at a terminal do not see it.
    pub fn detail(mut self) -> Self {
        self.is_detail = true;
        self
    }

    /// Adds a field.
    pub fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.fields.push((name, value.into()));
        self
    }
}

/// A list as a field: `urls = ?List(&urls)`.
pub struct List<'a, T>(pub &'a [T]);

impl<T: fmt::Display> fmt::Debug for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<_> = self.0.iter().map(|item| Value::String(item.to_string())).collect();
        write!(f, "{JSON_MARK}{}", Value::Array(texts))
    }
}

/// The source position of a line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) logger: Option<&'a str>,
    pub(super) caller: Option<(&'a str, u32)>,
    /// Whether people at a terminal do not need it.
    pub(super) is_detail: bool,
    /// Whether it says how far a long operation is.
    pub(super) is_progress: bool,
}

/// Encodes lines in one format.
#[derive(Debug, Clone)]
pub(super) struct Encoder {
    format: Format,
    zone: TimeZone,
}

impl Encoder {
    pub(super) fn new(format: Format) -> Self {
        Self { format, zone: TimeZone::system() }
    }

    pub(super) fn is_for_people(&self) -> bool {
        self.format == Format::Terminal
    }

    pub(super) fn notice(&self, notice: &Notice) -> String {
        let caller = notice.caller.as_ref().map(|(file, line)| (file.as_ref(), *line));
        let source = Source { logger: None, caller, is_detail: false, is_progress: false };
        self.line(notice.level, &source, &notice.message, |fields| {
            for (name, value) in &notice.fields {
                fields.push(name, value);
            }
        })
    }

    pub(super) fn event(
        &self,
        level: Level,
        source: &Source<'_>,
        message: &str,
        record: &dyn Fn(&mut dyn Visit),
    ) -> String {
        self.line(level, source, message, |fields| record(fields))
    }

    fn line(
        &self,
        level: Level,
        source: &Source<'_>,
        message: &str,
        fill: impl FnOnce(&mut Fields),
    ) -> String {
        let mut fields = Fields { text: String::new(), format: self.format };
        fill(&mut fields);
        let time = self.time(Timestamp::now());
        let caller = source.caller.map(|(file, line)| format!("{}:{line}", short(file)));
        let mut text = String::with_capacity(160 + message.len() + fields.text.len());
        match self.format {
            Format::Json => {
                put(&mut text, format_args!("{{\"level\":\"{}\",\"ts\":\"{time}\"", level.name()));
                for (key, value) in [("logger", source.logger), ("caller", caller.as_deref())] {
                    if let Some(value) = value {
                        put(&mut text, format_args!(",\"{key}\":{}", Value::from(value)));
                    }
                }
                put(&mut text, format_args!(",\"msg\":{}", Value::from(message)));
                text.push_str(&fields.text);
                text.push('}');
            }
            Format::Terminal => {
                let end = if source.is_progress { "" } else { "\n" };
                return self.terminal_line(level, message, &fields.text) + end;
            }
            Format::Console => {
                put(&mut text, format_args!("{time}\t{}", level.name()));
                for value in [source.logger, caller.as_deref(), Some(message)].into_iter().flatten()
                {
                    put(&mut text, format_args!("\t{}", value.replace('\n', "\\n")));
                }
                if !fields.text.is_empty() {
                    put(&mut text, format_args!("\t{{{}}}", fields.text));
                }
            }
        }
        text.push('\n');
        text
    }

    /// Takes the place of a line that has no end: one about progress.
    fn terminal_line(&self, level: Level, message: &str, fields: &str) -> String {
        let time = Timestamp::now()
            .to_zoned_datetime(self.zone.clone())
            .strftime("%H:%M:%S%.3f")
            .to_string();
        // Removes control characters, which could change the terminal's state.
        let message: String =
            message.chars().filter(|letter| *letter == '\n' || !letter.is_control()).collect();
        let (color, name) = match level {
            Level::Debug => ("2", "debug"),
            Level::Info => ("32", "info"),
            Level::Warn => ("33", "warn"),
            Level::Error | Level::DPanic | Level::Panic | Level::Fatal => ("31", level.name()),
        };
        format!(
            "\r\x1b[K\x1b[2m{time}\x1b[0m \x1b[{color}m{name:>5}\x1b[0m {message}\x1b[2m{fields}\x1b[0m"
        )
    }

    /// RFC 3339 with microseconds, in the local time zone.
    fn time(&self, now: Timestamp) -> String {
        let zoned = now.to_zoned_datetime(self.zone.clone());
        let format = if zoned.offset().seconds() == 0 {
            "%Y-%m-%dT%H:%M:%S%.6fZ"
        } else {
            "%Y-%m-%dT%H:%M:%S%.6f%z"
        };
        zoned.strftime(format).to_string()
    }
}

/// The last directory and the file's name.
fn short(file: &str) -> &str {
    let mut slashes = file.rmatch_indices('/').map(|(at, _)| at);
    slashes.next();
    slashes.next().map_or(file, |at| &file[at + 1..])
}

/// Collects fields as JSON text, with the separators of the format.
struct Fields {
    text: String,
    format: Format,
}

impl Fields {
    fn push(&mut self, name: &str, value: &Value) {
        let name = name.replace('_', "-");
        if self.format == Format::Terminal {
            let is_word = |text: &&str| !text.is_empty() && !text.contains([' ', '"', '\\']);
            match value.as_str().filter(is_word).filter(|text| !text.contains(char::is_control)) {
                Some(word) => put(&mut self.text, format_args!(" {name}={word}")),
                None => put(&mut self.text, format_args!(" {name}={value}")),
            }
            return;
        }
        let name = Value::from(name);
        if self.format == Format::Json {
            put(&mut self.text, format_args!(",{name}:{value}"));
            return;
        }
        let separator = if self.text.is_empty() { "" } else { ", " };
        match value {
            Value::Array(items) => {
                let items: Vec<_> = items.iter().map(ToString::to_string).collect();
                put(&mut self.text, format_args!("{separator}{name}: [{}]", items.join(", ")));
            }
            other => put(&mut self.text, format_args!("{separator}{name}: {other}")),
        }
    }

    fn push_text(&mut self, field: &Field, text: &str) {
        let value = text.strip_prefix(JSON_MARK).and_then(|json| serde_json::from_str(json).ok());
        let value = value.unwrap_or_else(|| Value::from(cut(text).into_owned()));
        self.push(field.name(), &value);
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() != "message" {
            self.push_text(field, &format!("{value:?}"));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() != "message" {
            self.push(field.name(), &Value::from(cut(value).into_owned()));
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field.name(), &Value::from(cut(&value.to_string()).into_owned()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field.name(), &Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field.name(), &Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field.name(), &Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field.name(), &Value::from(value));
    }
}

/// Extracts the message of an event.
#[derive(Debug, Default)]
pub(super) struct MessageVisitor {
    pub(super) text: String,
}

impl Visit for MessageVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.text = cut(&format!("{value:?}")).into_owned();
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.text = cut(value).into_owned();
        }
    }
}

fn cut(text: &str) -> Cow<'_, str> {
    if text.len() <= FIELD_BYTES_MAX {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}…", &text[..text.floor_char_boundary(FIELD_BYTES_MAX)]))
}

fn put(text: &mut String, piece: fmt::Arguments<'_>) {
    text.write_fmt(piece).expect("writing to a string does not fail");
}
