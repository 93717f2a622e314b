//! How bytes and large numbers appear in reports.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rpc::api::V2_PREFIX;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use text::escape::is_control;

use crate::go::quote;
use crate::wording::shell_word;

const SHOWN_BYTES_MAX: usize = 512;
pub(super) const V2_NODES: &[u8] = b"\0v2n";

/// A key, a prefix or the name of a user. It is written as its text and its base64, and read from base64.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub Bytes);

impl Name {
    /// Copies `bytes`, which may be a part of a large response.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    /// Returns the key under which the v2 API stores the file at `path`.
    pub fn of_v2(path: &[u8]) -> Self {
        let key = [V2_NODES, b"/", path.strip_prefix(b"/").unwrap_or(path)].concat();
        Self(key.into_iter().map(|byte| if byte == b'/' { 0 } else { byte }).collect())
    }

    pub fn text(&self) -> String {
        let name = readable(&self.0);
        match name.split_at_checked(SHOWN_BYTES_MAX) {
            Some((shown, [_, ..])) => escaped(shown) + "…",
            _ => escaped(&name),
        }
    }

    /// Returns it as an argument for a shell; `None` if that would not show what it is. Shells differ in backslashes.
    pub fn argument(&self) -> Option<String> {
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
pub struct Revision(pub i64);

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

/// Returns the path of a node of v2, whose key has zeros for slashes.
pub(super) fn v2_path(key: &[u8]) -> Option<Vec<u8>> {
    key.strip_prefix(V2_NODES).map(with_slashes)
}

fn with_slashes(stored: &[u8]) -> Vec<u8> {
    stored.iter().map(|byte| if *byte == 0 { b'/' } else { *byte }).collect()
}

/// Returns a key as its user knows it.
pub(super) fn readable(key: &[u8]) -> Cow<'_, [u8]> {
    match (v2_path(key), key.strip_prefix(V2_PREFIX)) {
        (Some(path), _) => [b"(v2) ", &path[..]].concat().into(),
        (None, Some(rest)) => [b"(v2 internal) ", &with_slashes(rest)[..]].concat().into(),
        (None, None) => key.into(),
    }
}

/// Returns one line, with escapes for control characters, bidirectional marks and invalid UTF-8.
pub fn escaped(bytes: &[u8]) -> String {
    escaped_except(bytes, |letter| letter.is_ascii_graphic())
}

/// Like [`escaped`], with line breaks, tabs, and the spaces and joiners of all scripts.
pub(crate) fn escaped_lines(bytes: &[u8]) -> String {
    escaped_except(bytes, |letter| matches!(letter, '\n' | '\t') || !is_control(letter))
}

fn escaped_except(bytes: &[u8], is_kept: fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    let escape = |text: &mut String, piece: &[u8]| {
        let quoted = quote(piece);
        text.push_str(&quoted[1..quoted.len() - 1]);
    };
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_kept(letter) {
                text.push(letter);
            } else {
                escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}
