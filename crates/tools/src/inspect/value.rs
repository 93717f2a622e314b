//! Values as text for people, and differences between them. Every value of a report passes [`Secrets`].

use std::borrow::Cow;
use std::time::Duration;

use prost::Message;
use serde::Serialize;
use serde_json::Value as Json;
use similar::{ChangeTag, TextDiff};

use super::kubernetes;
use super::name::{Name, V2_NODES, escaped_lines, v2_path};
use super::syntax::{BOM, Syntax, is_json};
use crate::go::push;

pub(super) const TEXT_BYTES_MAX: usize = 256 << 10;
const HEX_BYTES_MAX: usize = 32 << 10;
pub(super) const LEVELS_MAX: usize = 32;
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);
const DIFF_CONTEXT_LINES: usize = 3;
const DIFF_LINES_MAX: usize = 2000;
pub const WITHHELD: &str = "This value is a secret, and is withheld. --show-secrets shows it.";

/// The field of a stored v2 node that has a file's value (`service/src/v2/node.rs`).
#[derive(Message)]
struct V2File {
    #[prost(bytes = "bytes", tag = "1")]
    value: bytes::Bytes,
}

/// Decides which values are withheld.
#[derive(Debug, Default)]
pub struct Secrets {
    pub are_shown: bool,
    pub prefixes: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Value {
    /// `JSON`, `text`, `binary`, `withheld`, or the API version and kind of a Kubernetes object.
    pub(super) format: String,
    pub(super) text: String,
    pub(super) is_cut: bool,
    /// The value itself, if the page's editor can hold it without changing it.
    pub(super) editable: Option<String>,
    /// Why the value is not editable.
    pub(super) read_only: Option<&'static str>,
    /// How `text` is highlighted.
    pub(super) syntax: Option<Syntax>,
}

#[derive(Debug, Default, Serialize)]
pub struct Difference {
    /// Each begins with `+`, `-` or a space; one that is only `…` stands for lines that are equal.
    pub lines: Vec<String>,
    pub note: Option<&'static str>,
    /// The command that brings a deleted key back.
    pub undo: Option<String>,
}

impl Secrets {
    pub(super) fn value(&self, key: &Name, value: &[u8]) -> Value {
        if self.withholds(&key.0, value) {
            return Value {
                format: "withheld".to_owned(),
                text: WITHHELD.to_owned(),
                ..Value::default()
            };
        }
        let shown = of_key(key, value);
        let syntax = match &*shown.format {
            "binary" => None,
            "JSON" => Some(Syntax::Json),
            "text" => Syntax::of(&key.0, value),
            _kubernetes => Some(Syntax::Yaml),
        };
        Value { syntax, ..shown }
    }

    /// Compares two versions of `key`, of which a missing one is empty.
    pub fn difference(
        &self,
        key: &Name,
        before: Option<&[u8]>,
        after: Option<&[u8]>,
    ) -> Difference {
        if [before, after].iter().any(|value| self.withholds(&key.0, value.unwrap_or_default())) {
            return Difference { note: Some(WITHHELD), ..Difference::default() };
        }
        let [mut old, mut new] =
            [before, after].map(|value| value.map_or_default(|value| of_key(key, value)));
        // A review has to show an edit that lies beyond the end of the indented text.
        if (old.is_cut || new.is_cut) && old.editable.is_some() && new.editable.is_some() {
            for value in [&mut old, &mut new] {
                let stored = value.editable.take().unwrap_or_default();
                (value.text, value.is_cut) =
                    (escaped_lines(stored.replace(',', ",\n").as_bytes()), false);
            }
        }
        // Broken JSON cannot be indented. Compared with an indented version, all of its lines would differ.
        if new.format == "text"
            && let Some(stored) =
                old.editable.as_ref().filter(|text| text.trim_end().contains('\n'))
        {
            old.text = escaped_lines(stored.as_bytes());
        }
        let [old_lines, new_lines] =
            [&old, &new].map(|value| value.text.lines().collect::<Vec<_>>());
        let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(&old_lines, &new_lines);
        let mut lines = Vec::new();
        for group in diff.grouped_ops(DIFF_CONTEXT_LINES) {
            lines.extend((!lines.is_empty()).then(|| "…".to_owned()));
            lines.extend(group.iter().flat_map(|op| diff.iter_changes(op)).map(|change| {
                match change.tag() {
                    ChangeTag::Equal => format!(" {}", change.value()),
                    ChangeTag::Delete => format!("-{}", change.value()),
                    ChangeTag::Insert => format!("+{}", change.value()),
                }
            }));
        }
        let note = match lines.len() {
            _ if before == after => Some("The value has not changed."),
            count if old.is_cut || new.is_cut || count > DIFF_LINES_MAX => {
                Some("The value is long: only its beginning is compared.")
            }
            0 if old.text.is_empty() => Some("The value is empty."),
            0 => Some("Only white space or the encoding has changed."),
            _ => None,
        };
        lines.truncate(DIFF_LINES_MAX);
        Difference { lines, note, undo: None }
    }

    fn withholds(&self, key: &[u8], value: &[u8]) -> bool {
        let node = v2_path(key);
        let path = node.as_deref().unwrap_or(key);
        let is_secret = self.prefixes.iter().any(|prefix| path.starts_with(prefix.as_bytes()))
            || path
                .split(|byte| *byte == b'/')
                .any(|segment| segment.eq_ignore_ascii_case(b"secrets"))
            || key.starts_with(b"\0v2u")
            || value.starts_with(b"k8s:enc:")
            || has_private_key(value)
            || is_of_kind_secret(&kubernetes::inflated(value));
        is_secret && !self.are_shown
    }
}

fn has_private_key(value: &[u8]) -> bool {
    let text = String::from_utf8_lossy(value);
    text.contains("PRIVATE KEY-----") || text.contains("PRIVATE KEY BLOCK-----")
}

fn is_of_kind_secret(value: &[u8]) -> bool {
    if let Some(kind) = kubernetes::kind(value) {
        return is_secret_kind(&kind);
    }
    let json = serde_json::from_slice::<Json>(value).ok();
    if json.as_ref().is_some_and(has_secret) {
        return true;
    }
    // In YAML, CBOR, damaged JSON or a string, the kind follows its field after a few marks. Other fields of JSON are references.
    let text = String::from_utf8_lossy(value);
    text.split("kind").skip(1).filter(|rest| json.is_none() || !rest.starts_with('"')).any(|rest| {
        rest.trim_start_matches(['"', '\'', '\\', ':', ' ', '\t', 'f', 'F']).starts_with("Secret")
    })
}

fn is_secret_kind(kind: &str) -> bool {
    matches!(kind, "Secret" | "SecretList")
}

/// Looks at every level. A reference to a Secret has its kind too, but none of these fields.
fn has_secret(json: &Json) -> bool {
    match json {
        Json::Object(fields) => {
            let is_secret = json["kind"].as_str().is_some_and(is_secret_kind)
                && ["data", "stringData", "items", "metadata"]
                    .iter()
                    .any(|it| fields.contains_key(*it));
            is_secret || fields.values().any(has_secret)
        }
        Json::Array(items) => items.iter().any(has_secret),
        _ => false,
    }
}

fn of_key(key: &Name, value: &[u8]) -> Value {
    match key
        .0
        .starts_with(V2_NODES)
        .then(|| V2File::decode(value).ok())
        .flatten()
        .map(|it| it.value)
    {
        Some(inner) => {
            Value { editable: None, read_only: Some("it belongs to the v2 API"), ..decode(&inner) }
        }
        None => match kubernetes::inflated(value) {
            Cow::Borrowed(value) => decode(value),
            Cow::Owned(inner) => {
                Value { editable: None, read_only: Some("it is compressed"), ..decode(&inner) }
            }
        },
    }
}

fn decode(value: &[u8]) -> Value {
    let beginning = &value[..value.len().min(TEXT_BYTES_MAX)];
    let is_binary = beginning.contains(&0)
        || std::str::from_utf8(beginning)
            .is_err_and(|error| error.error_len().is_some() || beginning == value);
    let (format, mut text, shown) = if let Some((kind, text)) = kubernetes::describe(value) {
        (kind, text, value.len())
    } else if is_binary {
        ("binary".to_owned(), hex(&value[..value.len().min(HEX_BYTES_MAX)]), HEX_BYTES_MAX)
    } else if is_json(value) {
        ("JSON".to_owned(), escaped_lines(&indented(beginning)), TEXT_BYTES_MAX)
    } else {
        ("text".to_owned(), escaped_lines(beginning), TEXT_BYTES_MAX)
    };
    let is_cut = value.len() > shown || text.len() > TEXT_BYTES_MAX;
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    let editable = match (is_binary, value.len() > TEXT_BYTES_MAX) {
        (true, _) => Err("it is not stored as text"),
        (_, true) => Err("it is too long"),
        _ => editable(value),
    };
    let read_only = editable.as_ref().err().copied();
    Value { format, text, is_cut, editable: editable.ok(), read_only, syntax: None }
}

/// Returns UTF-8 as text, or why it cannot be edited. The editor restores a byte order mark, and one kind of line ending.
fn editable(value: &[u8]) -> Result<String, &'static str> {
    let text = String::from_utf8_lossy(value.strip_prefix(BOM).unwrap_or(value));
    let plain = text.replace("\r\n", "\n");
    if escaped_lines(plain.as_bytes()) != plain {
        return Err("it has control characters");
    }
    if plain != text && plain.replace('\n', "\r\n") != text {
        return Err("it mixes CRLF and LF line endings");
    }
    Ok(String::from_utf8_lossy(value).into_owned())
}

/// Puts each element of valid JSON on a line. Parsing and printing it would round numbers and drop repeated names.
fn indented(json: &[u8]) -> Vec<u8> {
    let (mut out, mut level, mut previous) = (Vec::new(), 0_usize, b' ');
    let (mut is_in_string, mut is_escaped) = (false, false);
    for &byte in json {
        if is_in_string {
            (is_in_string, is_escaped) = (is_escaped || byte != b'"', !is_escaped && byte == b'\\');
        } else if byte.is_ascii_whitespace() {
            continue;
        } else {
            let (has_opened, closes) = (b"{[".contains(&previous), b"}]".contains(&byte));
            level = level + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || previous == b',' {
                out.push(b'\n');
                out.resize(out.len() + 2 * level.min(LEVELS_MAX), b' ');
            }
            out.extend((previous == b':').then_some(b' '));
            (previous, is_in_string) = (byte, byte == b'"');
        }
        out.push(byte);
        if out.len() > TEXT_BYTES_MAX {
            break;
        }
    }
    out
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (offset, row) in (0..).step_by(16).zip(bytes.chunks(16)) {
        let digits: Vec<String> = row.iter().map(|byte| format!("{byte:02x}")).collect();
        let letters: String = row
            .iter()
            .map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' })
            .collect();
        push(&mut text, format_args!("{offset:06x}  {:<47}  {letters}\n", digits.join(" ")));
    }
    text
}
