//! Recognizes JSON and YAML, and checks their syntax.
//!
//! The parsers skip the content and build no tree. So they expand no alias, do not recurse, and accept numbers of any size.

use serde::de::IgnoredAny;
use serde::{Deserialize as _, Serialize};

use super::name::escaped;

pub(crate) const BOM: &[u8] = b"\xef\xbb\xbf";
const YAML_BYTES_MAX: usize = 512 << 10;
/// Bounds bytes times opening brackets, because the YAML scanner visits every open bracket for each token.
const YAML_STEPS_MAX: usize = 1 << 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Syntax {
    Json,
    Yaml,
}

/// Why the user should look at a value again before it is written.
#[derive(Debug, Serialize)]
pub(crate) struct Warning {
    text: String,
    /// The first line is 1.
    line: Option<usize>,
}

/// Checks that `new` has the syntax of `old`, or else the one that the name of the key announces.
pub(crate) fn warning(key: &[u8], old: &[u8], new: &[u8]) -> Option<Warning> {
    Syntax::of(key, old)?.check(new).err()
}

impl Syntax {
    /// Returns the syntax that the readers of this key are likely to expect.
    pub(super) fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        let value = value.strip_prefix(BOM).unwrap_or(value);
        if key.ends_with(b".yaml") || key.ends_with(b".yml") {
            Some(Self::Yaml)
        } else if key.ends_with(b".json") || is_json(value) {
            Some(Self::Json)
        } else {
            let is_yaml =
                begins_like_yaml(value) && (is_costly(value) || Self::Yaml.check(value).is_ok());
            is_yaml.then_some(Self::Yaml)
        }
    }

    fn check(self, value: &[u8]) -> Result<(), Warning> {
        let value = value.strip_prefix(BOM).unwrap_or(value);
        let invalid = |name, cause: String, line| Warning {
            text: format!("The new value is not valid {name}: {}.", escaped(cause.as_bytes())),
            line,
        };
        match self {
            Self::Json => serde_json::from_slice::<IgnoredAny>(value)
                .map(drop)
                .map_err(|error| invalid("JSON", error.to_string(), Some(error.line()))),
            Self::Yaml if is_costly(value) => Err(Warning {
                text: "The new value was not checked as YAML: it is too long, or has too many brackets.".to_owned(),
                line: None,
            }),
            Self::Yaml => yaml_serde::Deserializer::from_slice(value)
                .try_for_each(|document| IgnoredAny::deserialize(document).map(drop))
                .map_err(|error| invalid("YAML", error.to_string(), error.location().map(|at| at.line()))),
        }
    }
}

/// Returns true for an object or an array. A number or a quoted word is more likely plain text.
pub(super) fn is_json(value: &[u8]) -> bool {
    matches!(value.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(value).is_ok()
}

/// Nearly any text is a valid YAML scalar, so this asks for a mapping, a list or the start of a document.
fn begins_like_yaml(value: &[u8]) -> bool {
    let mut lines = str::from_utf8(value).unwrap_or_default().lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
    let word = first.split_whitespace().next().unwrap_or_default();
    let is_field = word.ends_with(':') || first.contains(": ") && lines.next().is_some();
    matches!(word, "---" | "-" | "%YAML") || is_field && !word.starts_with(['{', '['])
}

/// Only a parser can tell which brackets are quoted, so each that is not closed at once counts as open.
fn is_costly(yaml: &[u8]) -> bool {
    let open = yaml.windows(2).filter(|pair| b"[{".contains(&pair[0]) && !b"]}".contains(&pair[1]));
    yaml.len() > YAML_BYTES_MAX || open.count().saturating_mul(yaml.len()) > YAML_STEPS_MAX
}
