//! The configuration file: YAML or JSON.
//!
//! etcd uses Go's JSON decoder, whose behavior is visible: keys match in any case, `null` keeps the default, durations
//! are integer nanoseconds, and a value of the wrong type is an error that names a Go type. Unknown keys get a warning, or
//! are refused if they look like a restriction. Scalars follow YAML 1.1, and only the first document counts.

use std::io::Read;
use std::path::Path;

use process::logging::{Level, Notice, json_type};
use proto::url::Url;
use serde::Deserialize as _;
use serde_json::{Map, Value as Json};
use text::go_duration::GoDuration;
use text::go_values::parse_signed;

use super::document::Node;
use super::exit::Exit;
use super::flag::{Flag, Kind, Place, Value};
use super::values::Values;
use super::{ignored, restrictions, root, table};

/// Larger files are refused. A device or a log file, given by mistake, might be endless.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads `path` into settings.
pub(super) fn read(path: &Path, notices: &mut Vec<Notice>) -> Result<Values, Exit> {
    let text = read_text(path).map_err(|(operation, error)| {
        let reason = process::logging::io_text(&error);
        Exit::invalid(format!("{operation} {}: {reason}", path.display()))
    })?;
    parse(&text, notices)
}

/// The file's text, or the operation that failed.
fn read_text(path: &Path) -> Result<String, (&'static str, std::io::Error)> {
    let file = std::fs::File::open(path).map_err(|error| ("open", error))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| ("read", error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let limit = format!("a configuration file may have at most {FILE_BYTES_MAX} bytes");
        return Err(("read", std::io::Error::new(std::io::ErrorKind::FileTooLarge, limit)));
    }
    text::file::decode(&bytes).ok_or_else(|| {
        let text = "the file is neither UTF-8, nor UTF-16 with a byte order mark; save it as UTF-8";
        ("read", std::io::Error::new(std::io::ErrorKind::InvalidData, text))
    })
}

/// Decodes a document into settings.
fn parse(text: &str, notices: &mut Vec<Notice>) -> Result<Values, Exit> {
    let invalid = |error| Exit::invalid(format!("error converting YAML to JSON: yaml: {error}"));
    super::document::check_size(text).map_err(invalid)?;
    let mut documents = yaml_serde::Deserializer::from_str(text).map(Node::deserialize);
    let written = documents.next().unwrap_or(Ok(Node::Scalar(Json::Null)));
    let written = written.map_err(|error| invalid(error.to_string()))?;
    let later = documents.find(|document| !matches!(document, Ok(Node::Scalar(Json::Null))));
    // The parser also ends a document at a line that is indented less than the first one.
    if let Some(Err(error)) = &later
        && error.to_string().contains("expected <document start>")
    {
        return Err(invalid(format!("{error}; all settings at the top need the same indentation")));
    }
    if later.is_some() {
        let text =
            "ignored what follows `---` in the configuration file: only the first document counts";
        notices.push(Notice::new(Level::Warn, text));
    }
    let document = written.resolved().map_err(invalid)?;
    let mut values = Values::default();
    let entries = match &document {
        Json::Null => return Ok(values),
        Json::Object(entries) => entries,
        other => {
            let found = json_type(other);
            return Err(decoding(&format!("{found} into Go value of type embed.configYAML")));
        }
    };
    let mut flags: Vec<_> = table::all()
        .chain(table::FILE_ONLY)
        .filter_map(|flag| Some((path_of(flag)?, flag)))
        .collect();
    // Go's decoder processes the keys in this order and reports the first error.
    flags.sort_by(|(one, _), (other, _)| one.cmp(other));
    let mut known: Vec<_> = flags.iter().map(|(path, _)| path.join(".")).collect();
    known.push("v2-deprecation".to_owned());
    ignored::warn_of_keys(&written, "", &known, notices);
    for (path, flag) in flags {
        if let Some(value) = look_up(entries, &path, flag)? {
            take(&mut values, flag, &path, value, notices)?;
        }
    }
    // It has no effect, but causes a warning.
    if entries.contains_key("v2-deprecation") {
        values.mark("v2-deprecation");
    }
    for name in root::NEVER_EMPTY.into_iter().filter(|name| get(entries, name).is_some()) {
        values.mark(name);
    }
    for document in [written].into_iter().chain(later.and_then(Result::ok)) {
        restrictions::check_file(&document, &values).map_err(Exit::invalid)?;
    }
    Ok(values)
}

/// Returns the keys that lead to a flag in a file, if any do.
pub(super) fn key_of(name: &str) -> Option<String> {
    let flag = table::all().chain(table::FILE_ONLY).find(|flag| flag.name == name)?;
    Some(path_of(flag)?.join("."))
}

fn path_of(flag: &'static Flag) -> Option<Vec<&'static str>> {
    match flag.place {
        Place::Nowhere => None,
        Place::Top | Place::Translated => Some(vec![flag.name]),
        Place::Under(path) => Some(path.split('.').collect()),
    }
}

/// Returns the value at `path`, or `None` if it is missing or `null` is on the way.
fn look_up<'a>(
    mut entries: &'a Map<String, Json>,
    path: &[&str],
    flag: &Flag,
) -> Result<Option<&'a Json>, Exit> {
    let (key, groups) = path.split_last().expect("a path has a key");
    for (depth, group) in groups.iter().enumerate() {
        entries = match get(entries, group) {
            None | Some(Json::Null) => return Ok(None),
            Some(Json::Object(inner)) => inner,
            Some(other) => {
                let (go_type, _) = go_types(group);
                return Err(mismatch(flag, &path[..=depth], json_type(other), go_type));
            }
        };
    }
    Ok(get(entries, key).filter(|value| !value.is_null()))
}

/// Returns the value with exactly this key, or the last one whose key differs only in case.
fn get<'a>(entries: &'a Map<String, Json>, key: &str) -> Option<&'a Json> {
    let similar = || entries.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(key));
    entries.get(key).or_else(|| similar().map(|(_, value)| value))
}

/// Sets `flag` from `json`. Returns Go's error text if that is not possible.
fn take(
    values: &mut Values,
    flag: &'static Flag,
    path: &[&str],
    json: &Json,
    notices: &mut Vec<Notice>,
) -> Result<(), Exit> {
    if table::own().any(|own| own.name == flag.name) {
        let invalid = |error| {
            Exit::invalid(format!(
                "invalid value of {} in the configuration file: {error}",
                flag.name
            ))
        };
        return take_own(values, flag, json).map_err(invalid);
    }
    let is_text = matches!(flag.kind, Kind::Urls | Kind::Origins | Kind::Hosts | Kind::Gates);
    if let (true, Json::String(text)) = (is_text, json) {
        return take_text(values, flag, text);
    }
    let value = match convert(flag, json) {
        Ok(value) => value,
        // etcd 3.7 does not know the key, so it starts whatever the value is.
        Err(_) if table::is_removed(flag) => {
            let text = json.as_str().map_or_else(|| json.to_string(), str::to_owned);
            if let Err(error) = values.set(flag, &text) {
                notices.push(ignored::notice(
                    flag.name.to_owned(),
                    format!("Its value is invalid: {error}."),
                ));
            }
            return Ok(());
        }
        Err((found, go_type)) => {
            let advice = json.as_str().and_then(|text| flag.advice(text, true)).unwrap_or_default();
            return Err(mismatch(flag, path, &found, &format!("{go_type}{advice}")));
        }
    };
    values.put(flag.name, value);
    values.mark(flag.name);
    Ok(())
}

/// Sets a setting that etcd lacks, with the parser of its flag. What YAML has read as a number or a bool is spelled out for that.
fn take_own(values: &mut Values, flag: &'static Flag, json: &Json) -> Result<(), String> {
    let text = match (convert(flag, json), json) {
        (Ok(Value::Bool(on)), _) => on.to_string(),
        (Ok(Value::Unsigned(number)), _) => number.to_string(),
        (Ok(Value::Words(words)), _) => words.join(","),
        // A number means nanoseconds, as for etcd.
        (Ok(Value::Duration(period)), _) if !means_another_unit(flag, period) => period.to_string(),
        (_, Json::String(text)) => text.clone(),
        // YAML would make `16` of the password `0x10`.
        (_, Json::Number(number)) if !number.is_f64() && flag.name != root::PASSWORD => {
            number.to_string()
        }
        _ => return Err("write one text, in quotes".to_owned()),
    };
    if text.is_empty() { Ok(()) } else { values.set(flag, &text) }
}

/// Returns whether a number of nanoseconds is below a millisecond, or far below the default, as a week in milliseconds is.
fn means_another_unit(flag: &Flag, period: GoDuration) -> bool {
    let default = GoDuration::parse(flag.default).unwrap_or_default().as_nanos();
    (1..(default / 10_000).max(1_000_000)).contains(&period.as_nanos())
}

/// Converts a value. Returns what was found and the Go type that was expected if that is not possible.
fn convert(flag: &Flag, json: &Json) -> Result<Value, (String, &'static str)> {
    let mismatch = |go_type| (json_type(json).to_owned(), go_type);
    let wrong_number = |go_type| (digits(json), go_type);
    let unsigned = |go_type, max| {
        let number = integer(json).and_then(|number| u64::try_from(number).ok());
        let number = number.filter(|number| *number <= max);
        number.map(Value::Unsigned).ok_or_else(|| wrong_number(go_type))
    };
    let signed = |go_type| {
        let number = integer(json).and_then(|number| i64::try_from(number).ok());
        number.ok_or_else(|| wrong_number(go_type))
    };
    match flag.kind {
        Kind::Bool => {
            let on = json.as_bool().or_else(|| old_bool(json.as_str()?));
            on.map(Value::Bool).ok_or_else(|| mismatch("bool"))
        }
        Kind::Uint | Kind::Size => unsigned("uint", u64::MAX),
        Kind::Uint64 => unsigned("uint64", u64::MAX),
        Kind::Uint32 => unsigned("uint32", u64::from(u32::MAX)),
        Kind::Int => signed("int").map(Value::Signed),
        Kind::Int64 => signed("int64").map(Value::Signed),
        Kind::Duration | Kind::Period => {
            signed("time.Duration").map(|nanos| Value::Duration(GoDuration::from_nanos(nanos)))
        }
        Kind::Words | Kind::RepeatedWords | Kind::UniqueWords => {
            let items = json.as_array().ok_or_else(|| mismatch("[]string"))?;
            let words = items.iter().map(|item| match item {
                Json::String(text) => Ok(text.clone()),
                Json::Null => Ok(String::new()),
                other => Err((json_type(other).to_owned(), "string")),
            });
            words.collect::<Result<_, _>>().map(Value::Words)
        }
        Kind::Ignored => {
            Ok(Value::Text(json.as_str().map_or_else(|| json.to_string(), str::to_owned)))
        }
        Kind::Text
        | Kind::Mode(_)
        | Kind::Choice(_)
        | Kind::Choices(_)
        | Kind::Urls
        | Kind::Origins
        | Kind::Hosts
        | Kind::Gates => {
            let text = json.as_str().ok_or_else(|| mismatch("string"))?;
            Ok(Value::Text(text.to_owned()))
        }
    }
}

/// Returns Go's name for the value's type, with the digits of a number, which is out of range.
fn digits(json: &Json) -> String {
    match integer(json) {
        Some(number) => format!("number {number}"),
        None => json
            .as_f64()
            .map_or_else(|| json_type(json).to_owned(), |number| format!("number {number}")),
    }
}

/// Returns the value as an integer; `1e2` is one.
fn integer(json: &Json) -> Option<i128> {
    // The parser follows YAML 1.2, where `1_000` and the octal `010` are text.
    if let Some(text) = json.as_str() {
        let is_old = text.contains('_') || text.len() > 1 && text.starts_with('0');
        return parse_signed(&text.replace('_', "")).ok().filter(|_| is_old).map(i128::from);
    }
    let number = json.as_number()?;
    let float = || number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 9e15);
    #[expect(clippy::cast_possible_truncation, reason = "whole numbers below 2^53 are exact")]
    number.as_i128().or_else(|| float().map(|float| float as i128))
}

/// Lists and gates that are a single text in a file. An empty one keeps the default.
fn take_text(values: &mut Values, flag: &'static Flag, text: &str) -> Result<(), Exit> {
    values.mark(flag.name);
    if text.is_empty() {
        return Ok(());
    }
    if flag.kind == Kind::Urls {
        // Unlike on the command line, duplicate URLs are kept. They are refused or merged later.
        let urls = Url::parse_list(text).map_err(|error| {
            // The only key that has another name in etcd's message.
            let key = match flag.name {
                "advertise-client-urls" => "advertise-peer-urls",
                name => name,
            };
            Exit::plain(1, &format!("unexpected error setting up {key}: {error}"))
        })?;
        values.put(flag.name, Value::Urls(urls));
        return Ok(());
    }
    values.set(flag, text).map_err(|error| match flag.kind {
        // etcd panics here, which is exit code 2.
        Kind::Origins => Exit::plain(2, &format!("invalid value {text:?} for cors: {error}")),
        _ => Exit::invalid(error),
    })
}

/// YAML 1.1 accepts more words for a bool than 1.2.
fn old_bool(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// Returns the Go type of a group, and the one that its keys belong to in etcd's errors.
fn go_types(group: &str) -> (&'static str, &'static str) {
    match group {
        "socket-options" => ("transport.SocketOpts", "SocketOpts.Config"),
        "discovery-config" => ("v3discovery.DiscoveryConfig", "DiscoveryConfig.Config"),
        "client" => ("clientv3.ConfigSpec", "ConfigSpec.Config"),
        "secure" => ("clientv3.SecureConfig", "SecureConfig.Config"),
        "auth" => ("clientv3.AuthConfig", "AuthConfig.Config"),
        _ => ("embed.securityConfig", "securityConfig.configJSON"),
    }
}

/// The error for a value at `path` of another type than the one that Go expects.
fn mismatch(flag: &Flag, path: &[&str], found: &str, go_type: &str) -> Exit {
    let owner = match path {
        [.., group, _key] => go_types(group).1,
        [key] if flag.place == Place::Translated || key.ends_with("-transport-security") => {
            "configYAML.configJSON"
        }
        _ => "configYAML.Config",
    };
    let path = path.join(".");
    decoding(&format!("{found} into Go struct field {owner}.{path} of type {go_type}"))
}

fn decoding(what: &str) -> Exit {
    Exit::invalid(format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {what}"
    ))
}
