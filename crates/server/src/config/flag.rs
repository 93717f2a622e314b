//! Flags and the conversion of their values, in the syntax of Go's `flag` and `strconv`, which etcd's users rely on
//! (`0x10`, `1_000`, `T`).

use std::collections::BTreeSet;

use proto::url::Url;
use text::go_duration::GoDuration;
use text::go_values::{IntegerError, parse_bool, parse_signed, parse_unsigned};
use text::units::{parse_period, parse_size};

use super::features::FeatureGates;

/// One flag, which is also an environment variable and usually a key of the configuration file.
#[derive(Debug)]
pub(super) struct Flag {
    /// Its name, without dashes.
    pub(super) name: &'static str,
    /// The type of its value.
    pub(super) kind: Kind,
    /// The text from which its default is parsed.
    pub(super) default: &'static str,
    /// Its key in the configuration file.
    pub(super) place: Place,
    /// Its text for `--help`, the reference and the man page.
    pub(super) help: &'static str,
}

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any text.
    Text,
    /// `--flag`, `--flag=false`.
    Bool,
    /// Go's `uint`.
    Uint,
    /// Go's `uint64`.
    Uint64,
    /// Go's `uint32`, which has different parse errors than the other numbers.
    Uint32,
    /// Go's `int`.
    Int,
    /// Go's `int64`.
    Int64,
    /// `1h30m`; integer nanoseconds in a file.
    Duration,
    /// Bytes, with or without a unit. This and the next two are for settings that etcd lacks.
    Size,
    /// A duration that may also have days, weeks and words.
    Period,
    /// One of these texts, in any case.
    Mode(&'static [&'static str]),
    /// A list of URLs; an empty text leaves the default.
    Urls,
    /// `*` or a list of URLs.
    Origins,
    /// A comma-separated list.
    Words,
    /// A comma-separated list, which a repetition of the flag extends.
    RepeatedWords,
    /// A comma-separated list in which order and duplicates do not matter.
    UniqueWords,
    /// The same, but a single text in the configuration file.
    Hosts,
    /// One of these texts.
    Choice(&'static [&'static str]),
    /// A list of these texts.
    Choices(&'static [&'static str]),
    /// Feature gates.
    Gates,
    /// A removed flag: a switch that may have any value.
    Ignored,
}

/// The key of a flag in the configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// None: flag and variable only.
    Nowhere,
    /// At the top level, under the flag's name.
    Top,
    /// The same, but etcd decodes a text and converts it later.
    Translated,
    /// In a group. Contains the keys that lead there, separated by dots.
    Under(&'static str),
}

/// A parsed value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Text(String),
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Duration(GoDuration),
    Urls(Vec<Url>),
    Words(Vec<String>),
    Gates(FeatureGates),
}

impl Flag {
    /// Returns what to write instead of `text`, if that has a unit which etcd refuses. Accepting the unit would make settings with
    /// which there is no way back to etcd.
    pub(super) fn advice(&self, text: &str, is_in_file: bool) -> Option<String> {
        if !text.ends_with(char::is_alphabetic) {
            return None;
        }
        let value = match (self.kind, self.name) {
            (Kind::Duration, _) if is_in_file => parse_period(text)?.as_nanos().to_string(),
            (Kind::Duration, _) => GoDuration::from(parse_period(text)?).to_string(),
            (_, "heartbeat-interval" | "election-timeout") => {
                parse_period(text)?.as_millis().to_string()
            }
            (_, "auth-token-ttl") => parse_period(text)?.as_secs().to_string(),
            (_, "quota-backend-bytes" | "max-request-bytes") => parse_size(text)?.to_string(),
            _ => return None,
        };
        Some(format!("; write {value}, as for etcd"))
    }
}

impl Kind {
    /// Returns whether the flag may be given without a value.
    pub(super) fn is_switch(self) -> bool {
        matches!(self, Self::Bool | Self::Ignored)
    }

    /// Parses `text`; `current` is the value so far. Returns `None` to keep it.
    pub(super) fn parse(
        self,
        text: &str,
        current: Option<&Value>,
    ) -> Result<Option<Value>, String> {
        let value = match self {
            Self::Text | Self::Ignored => Value::Text(text.to_owned()),
            Self::Bool => Value::Bool(parse_bool(text).ok_or("parse error")?),
            Self::Uint | Self::Uint64 => Value::Unsigned(parse_unsigned(text).map_err(flag_error)?),
            Self::Uint32 => Value::Unsigned(parse_uint32(text)?),
            Self::Int | Self::Int64 => Value::Signed(parse_signed(text).map_err(flag_error)?),
            Self::Duration => {
                Value::Duration(GoDuration::parse(text).map_err(|_error| "parse error")?)
            }
            Self::Size => {
                Value::Unsigned(parse_size(text).ok_or("write a size such as 4096, 500MB or 2GiB")?)
            }
            Self::Period => {
                let period = GoDuration::parse(text)
                    .ok()
                    .or_else(|| parse_period(text).map(GoDuration::from));
                Value::Duration(period.ok_or("give it a unit, as in 10s, 24h or 7d")?)
            }
            Self::Mode(allowed) => {
                let mode = allowed.iter().find(|mode| mode.eq_ignore_ascii_case(text.trim()));
                let mode = mode.ok_or_else(|| format!("write one of {}", allowed.join(", ")))?;
                Value::Text((*mode).to_owned())
            }
            Self::Urls if text.is_empty() => return Ok(None),
            Self::Urls => Value::Urls(unique(Url::parse_list(text).map_err(|e| e.to_string())?)),
            Self::Origins if text == "*" => Value::Words(vec![text.to_owned()]),
            Self::Origins => {
                let origins: Result<BTreeSet<_>, _> = text.split(',').map(origin).collect();
                Value::Words(origins?.into_iter().collect())
            }
            Self::Words => Value::Words(text.split(',').map(str::to_owned).collect()),
            Self::RepeatedWords => {
                let mut words = match current {
                    Some(Value::Words(words)) => words.clone(),
                    _ => Vec::new(),
                };
                words.extend(text.split(',').map(str::to_owned));
                Value::Words(words)
            }
            Self::UniqueWords | Self::Hosts => {
                let mut words: Vec<_> = text.split(',').map(str::to_owned).collect();
                words.sort();
                Value::Words(unique(words))
            }
            Self::Choice(allowed) if allowed.contains(&text) => Value::Text(text.to_owned()),
            Self::Choice(_) => return Err("invalid value".to_owned()),
            Self::Choices(allowed) => {
                if let Some(bad) = text.split(',').find(|word| !allowed.contains(word)) {
                    return Err(format!("invalid value {bad:?}"));
                }
                Value::Text(text.to_owned())
            }
            Self::Gates => {
                let mut gates = match current {
                    Some(Value::Gates(gates)) => gates.clone(),
                    _ => FeatureGates::default(),
                };
                gates.apply(text)?;
                Value::Gates(gates)
            }
        };
        Ok(Some(value))
    }
}

/// Returns the environment variable of a flag.
pub(super) fn variable(name: &str) -> String {
    format!("ETCD_{}", name.replace('-', "_").to_uppercase())
}

/// Returns an origin as browsers send it: in lower case, and without the scheme's default port.
fn origin(given: &str) -> Result<String, String> {
    let text = given.trim().to_ascii_lowercase();
    let port = if text.starts_with("https:") { ":443" } else { ":80" };
    if let Err(error) = Url::parse(given)
        && Url::parse(&format!("{text}{port}")).is_err()
    {
        return Err(error.to_string());
    }
    Ok(text.strip_suffix(port).unwrap_or(&text).to_owned())
}

fn unique<T: PartialEq>(mut sorted: Vec<T>) -> Vec<T> {
    sorted.dedup();
    sorted
}

/// Returns the text of Go's `flag` package.
fn flag_error(error: IntegerError) -> String {
    if error == IntegerError::Syntax { "parse error".to_owned() } else { error.to_string() }
}

/// Parses a number like the others, but with the errors of a type that etcd defines itself.
fn parse_uint32(text: &str) -> Result<u64, String> {
    let fits =
        |number| if number > u64::from(u32::MAX) { Err(IntegerError::Range) } else { Ok(number) };
    parse_unsigned(text)
        .and_then(fits)
        .map_err(|error| format!("strconv.ParseUint: parsing {text:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_named_after_flags() {
        assert_eq!(variable("listen-client-urls"), "ETCD_LISTEN_CLIENT_URLS");
    }
}
