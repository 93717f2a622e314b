//! How bytes and large numbers appear in reports.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::go::quote;
use crate::text::shell_word;

const SHOWN_BYTES_MAX: usize = 512;

/// A key, a prefix or the name of a user. It is written as its text and its base64, and read from base64.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) Bytes);

impl Name {
    /// Copies `bytes`, which may be a part of a large response.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    pub(crate) fn text(&self) -> String {
        match self.0.split_at_checked(SHOWN_BYTES_MAX) {
            Some((shown, [_, ..])) => escaped(shown) + "…",
            _ => escaped(&self.0),
        }
    }

    /// Returns it as an argument for a shell; `None` if that would not show what it is. Shells differ in backslashes.
    pub(crate) fn argument(&self) -> Option<String> {
        Some(self.text())
            .filter(|text| *text == self.0 && !text.contains('\\'))
            .as_deref()
            .map(shell_word)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([("text", self.text()), ("base64", BASE64_STANDARD.encode(&self.0))])
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(|bytes| Self(bytes.into())).map_err(D::Error::custom)
    }
}

/// A revision. It is a string in JSON, whose numbers have 53 bits in a browser.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision(pub(crate) i64);

impl Serialize for Revision {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Revision {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let revision =
            String::deserialize(deserializer)?.parse().ok().filter(|number| *number >= 0);
        revision.map(Self).ok_or_else(|| D::Error::custom("that is no revision"))
    }
}

/// Returns one line, with escapes for control characters, bidirectional marks and invalid UTF-8.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    escaped_except(bytes, b"\"\\")
}

/// Like [`escaped`], with line breaks and tabs.
pub(crate) fn escaped_lines(bytes: &[u8]) -> String {
    escaped_except(bytes, b"\"\\\n\t")
}

fn escaped_except(bytes: &[u8], kept: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for piece in bytes.split_inclusive(|byte| kept.contains(byte)) {
        let end = piece.last().filter(|byte| kept.contains(byte));
        let quoted = quote(&piece[..piece.len() - usize::from(end.is_some())]);
        text.push_str(&quoted[1..quoted.len() - 1]);
        text.extend(end.copied().map(char::from));
    }
    text
}
