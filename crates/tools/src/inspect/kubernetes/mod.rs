//! Shows the protobuf objects of Kubernetes much as `kubectl get -o yaml` does.
//!
//! The wire format has no names. A field that the schema lacks appears under its number, and its type is guessed.

mod frame;
mod schema;

use prost::encoding::decode_varint;

use super::name::{escaped, escaped_lines};
use super::value::{LEVELS_MAX, TEXT_BYTES_MAX};
use crate::go::push;
pub use frame::inflated;
use schema::{Declared, Kind, Message, Shape};

const MAGIC: &[u8] = b"k8s\0";
const CBOR_TAG: &[u8] = b"\xd9\xd9\xf7";
const HEX_BYTES_MAX: usize = 64;

#[derive(Clone, Copy)]
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// What decides whether Kubernetes keeps an object.
#[derive(Debug, Clone, Copy)]
pub struct Lifecycle {
    /// It has `ownerReferences`, or cannot be read.
    pub may_have_owner: bool,
    /// It has a `namespace`, or cannot be read.
    pub may_have_namespace: bool,
    /// It has a `deletionTimestamp`; `None` if it cannot be read.
    pub is_terminating: Option<bool>,
}

impl Lifecycle {
    const NAMESPACE: u64 = 3;
    const DELETION_TIMESTAMP: u64 = 9;
    const OWNER_REFERENCES: u64 = 13;

    /// Returns `None` if `value` is no object of Kubernetes.
    pub fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        let unknown = Self { may_have_owner: true, may_have_namespace: true, is_terminating: None };
        Self::read(&inflated(value)).or_else(|| may_be_object(key, value).then_some(unknown))
    }

    fn read(value: &[u8]) -> Option<Self> {
        if let Some(envelope) = value.strip_prefix(MAGIC) {
            let metadata = part(part(envelope, 2)?, 1)?;
            let has = |number| part(metadata, number).is_some_and(|field| !field.is_empty());
            return Some(Self {
                may_have_owner: has(Self::OWNER_REFERENCES),
                may_have_namespace: has(Self::NAMESPACE),
                is_terminating: Some(has(Self::DELETION_TIMESTAMP)),
            });
        }
        // Custom resources are JSON.
        let object: serde_json::Value = serde_json::from_slice(value).ok()?;
        let has = |name: &str| !object["metadata"][name].is_null();
        (object["apiVersion"].is_string() && has("uid")).then(|| Self {
            may_have_owner: has("ownerReferences"),
            may_have_namespace: has("namespace"),
            is_terminating: Some(has("deletionTimestamp")),
        })
    }
}

/// Returns whether a value that cannot be decoded may still be an object. Text below `/registry/` does not count, because
/// service registries use that prefix too.
fn may_be_object(key: &[u8], value: &[u8]) -> bool {
    let text = String::from_utf8_lossy(value);
    value.starts_with(b"k8s:enc:")
        || value.starts_with(frame::MARK)
        || value.starts_with(CBOR_TAG) && text.contains("apiVersion")
        || key.starts_with(b"/registry/") && text.contains(['\0', char::REPLACEMENT_CHARACTER])
}

pub fn kind(value: &[u8]) -> Option<String> {
    Some(escaped(part(part(value.strip_prefix(MAGIC)?, 1)?, 2)?))
}

/// Returns API version and kind, and the fields.
pub(super) fn describe(value: &[u8]) -> Option<(String, String)> {
    let (kind, envelope) = (kind(value)?, value.strip_prefix(MAGIC)?);
    let (version, object) = (
        escaped(part(part(envelope, 1)?, 1)?),
        part(envelope, 2).filter(|object| is_message(object))?,
    );
    let mut text = String::new();
    message(&mut text, object, Message::find(&version, &kind).unwrap_or(Message::OBJECT), 0);
    Some((format!("{version:.64} {kind:.64}"), text))
}

fn message(out: &mut String, bytes: &[u8], of: Message, level: usize) {
    let mut previous = 0;
    for (number, field) in fields(bytes) {
        if out.len() > TEXT_BYTES_MAX {
            return;
        }
        match of.field(number) {
            Some(declared) => declared_field(out, field, declared, number != previous, level),
            None if is_zero(field) => {}
            None => value(out, Label::Name(&number.to_string()), field, Kind::Unknown, level),
        }
        previous = number;
    }
}

/// `is_first` is false for the further items of a list or a map.
fn declared_field(
    out: &mut String,
    field: Field<'_>,
    declared: Declared,
    is_first: bool,
    level: usize,
) {
    let Declared { name, shows_zero, shape, kind } = declared;
    if shape != Shape::Single && is_first {
        push(out, format_args!("{}{name}:\n", "  ".repeat(level)));
    }
    match (shape, field, kind) {
        (Shape::List, ..) => value(out, Label::Item, field, kind, level),
        (Shape::Map, Field::Bytes(entry), _) => {
            let [key, content] = [1, 2].map(|number| part(entry, number).unwrap_or_default());
            value(out, Label::Name(&escaped(key)), Field::Bytes(content), kind, level + 1);
        }
        (_, Field::Bytes(bytes), Kind::Message(inner)) if name.is_empty() => {
            message(out, bytes, inner, level);
        }
        _ if is_zero(field) && !shows_zero => {}
        _ => {
            let start = out.len();
            value(out, Label::Name(name), field, kind, level);
            let is_empty = out[start..].trim_start().strip_prefix(name) == Some(": {}\n");
            if is_empty && !shows_zero && matches!(kind, Kind::Message(_)) {
                out.truncate(start);
            }
        }
    }
}

/// What stands before a value.
#[derive(Clone, Copy)]
enum Label<'a> {
    Name(&'a str),
    Item,
}

fn value(out: &mut String, label: Label<'_>, field: Field<'_>, kind: Kind, level: usize) {
    let indent = "  ".repeat(level);
    match label {
        Label::Name(name) => push(out, format_args!("{indent}{name}: ")),
        Label::Item => push(out, format_args!("{indent}- ")),
    }
    let bytes = match (field, kind) {
        (Field::Number(number), Kind::Bool) => return push(out, format_args!("{}\n", number != 0)),
        (Field::Number(number), _) => return push(out, format_args!("{}\n", number.cast_signed())),
        (Field::Bytes(bytes), _) => bytes,
    };
    let may_nest = level < LEVELS_MAX && is_message(bytes);
    match kind {
        Kind::Time => leaf(out, &indent, time(bytes).as_ref().map_or(bytes, String::as_bytes)),
        Kind::Wrapper => leaf(out, &indent, part(bytes, 1).unwrap_or(bytes)),
        Kind::Either => leaf(out, &indent, &number_or_text(bytes)),
        Kind::Message(inner) if may_nest => nested(out, label, bytes, inner, level + 1),
        Kind::Unknown if may_nest && !is_line(bytes) => {
            nested(out, label, bytes, Message::UNKNOWN, level + 1);
        }
        _ => leaf(out, &indent, bytes),
    }
}

/// Continues the line of a label with a message. The first field of an item stands on that line.
fn nested(out: &mut String, label: Label<'_>, bytes: &[u8], of: Message, level: usize) {
    let start = out.len();
    message(out, bytes, of, level);
    match label {
        _ if out.len() == start => out.push_str("{}\n"),
        Label::Item => out.replace_range(start..start + 2 * level, ""),
        Label::Name(_) => out.replace_range(start - 1..start, "\n"),
    }
}

fn is_zero(field: Field<'_>) -> bool {
    matches!(field, Field::Number(0) | Field::Bytes([]))
}

fn number_or_text(bytes: &[u8]) -> Vec<u8> {
    let number = fields(bytes).find_map(|field| match field {
        (2, Field::Number(number)) => Some(number.cast_signed()),
        _ => None,
    });
    match part(bytes, 3) {
        Some(text @ [_, ..]) => text.to_vec(),
        _ => number.unwrap_or_default().to_string().into_bytes(),
    }
}

/// Continues the line of a label with text or bytes.
fn leaf(out: &mut String, indent: &str, bytes: &[u8]) {
    if bytes.is_empty() {
        return out.push_str("\"\"\n");
    }
    if std::str::from_utf8(bytes).is_err() {
        bytes.iter().take(HEX_BYTES_MAX).for_each(|byte| push(out, format_args!("{byte:02x}")));
        // The checksum makes a change further on show in a difference.
        push(out, format_args!(" ({} bytes, CRC {:08x})\n", bytes.len(), crc32c::crc32c(bytes)));
        return;
    }
    let text = escaped_lines(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
    if text.contains('\n') {
        out.push('|');
        text.lines().for_each(|line| push(out, format_args!("\n{indent}  {line}")));
    } else {
        out.push_str(&text);
    }
    out.push('\n');
}

fn time(bytes: &[u8]) -> Option<String> {
    let mut parts = [0; 2];
    for (number, field) in fields(bytes) {
        let Field::Number(value) = field else { return None };
        parts[usize::from(number != 1)] = value.cast_signed();
    }
    Some(jiff::Timestamp::new(parts[0], parts[1].try_into().ok()?).ok()?.to_string())
}

fn is_line(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

fn is_message(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        if take_field(&mut bytes).is_none() {
            return false;
        }
    }
    true
}

fn part(message: &[u8], wanted: u64) -> Option<&[u8]> {
    fields(message).find_map(|(number, field)| match field {
        Field::Bytes(bytes) if number == wanted => Some(bytes),
        _ => None,
    })
}

fn fields(mut bytes: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    std::iter::from_fn(move || take_field(&mut bytes))
}

/// Kubernetes has no fields of fixed width, so bytes that look like one are no message.
fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let (tag, value) = (decode_varint(bytes).ok()?, decode_varint(bytes).ok()?);
    match (tag >> 3, tag & 7) {
        (number @ 1.., 0) => Some((number, Field::Number(value))),
        (number @ 1.., 2) => {
            Some((number, Field::Bytes(bytes.split_off(..usize::try_from(value).ok()?)?)))
        }
        _ => None,
    }
}
