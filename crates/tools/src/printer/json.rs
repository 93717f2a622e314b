//! The parts of the JSON format: numbers as numbers, bytes in base64, zeros omitted.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::etcdserverpb::ResponseHeader;
use serde_json::{Map, Value};

/// Writes one line. Escapes characters that could end a script in a web page, like Go.
pub(super) fn line(out: &mut dyn Write, value: &Value) -> io::Result<()> {
    let mut text = value.to_string();
    for (c, escaped) in [
        ('<', "\\u003c"),
        ('>', "\\u003e"),
        ('&', "\\u0026"),
        ('\u{2028}', "\\u2028"),
        ('\u{2029}', "\\u2029"),
    ] {
        // These characters occur only in strings.
        if text.contains(c) {
            text = text.replace(c, escaped);
        }
    }
    writeln!(out, "{text}")
}

/// An object without its empty members.
#[derive(Default)]
pub(super) struct Object(Map<String, Value>);

impl Object {
    /// Adds a member with any value.
    pub(super) fn always(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a member unless it is zero, empty or null.
    pub(super) fn with(self, name: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        let is_empty = match &value {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Number(number) => number.as_i64() == Some(0),
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            // A message that is present is shown, even if all of its fields are zero.
            Value::Object(_) => false,
        };
        if is_empty { self } else { self.always(name, value) }
    }

    pub(super) fn value(self) -> Value {
        Value::Object(self.0)
    }
}

pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Returns a list. Go writes an empty one as null if it was not made with elements.
pub(super) fn list(items: impl Iterator<Item = Value>) -> Value {
    let items: Vec<Value> = items.collect();
    if items.is_empty() { Value::Null } else { Value::Array(items) }
}

/// Returns the members of a header, to which those of the response are added.
pub(super) fn flat_header(header: Option<ResponseHeader>) -> Object {
    let Some(header) = header else { return Object::default() };
    Object::default()
        .with("cluster_id", header.cluster_id)
        .with("member_id", header.member_id)
        .with("revision", header.revision)
        .with("raft_term", header.raft_term)
}

pub(super) fn header(header: Option<ResponseHeader>) -> Value {
    header.map_or(Value::Null, |header| flat_header(Some(header)).value())
}

/// Returns an object that begins with a header.
pub(super) fn headed(one: Option<ResponseHeader>) -> Object {
    Object::default().with("header", header(one))
}
