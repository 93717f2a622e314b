//! Bytes as a string of JSON or YAML.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::go::push;
use crate::inspect::name::is_control;

/// Begins a string that stands for other bytes than its own.
const BINARY: &str = "$base64:";

pub(super) fn encode(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(BINARY) => text.into(),
        _ => format!("{BINARY}{}", BASE64_STANDARD.encode(bytes)).into(),
    }
}

pub(super) fn decode(text: &str) -> Result<Cow<'_, [u8]>, String> {
    let Some(encoded) = text.strip_prefix(BINARY) else { return Ok(text.as_bytes().into()) };
    let decoded = BASE64_STANDARD.decode(encoded);
    decoded.map(Cow::from).map_err(|error| format!("what follows {BINARY} is no base64: {error}"))
}

/// Puts `text` in quotes, with escapes that both formats have.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ if is_control(letter) => {
                push(&mut quoted, format_args!("\\u{:04x}", u32::from(letter)))
            }
            _ => quoted.push(letter),
        }
    }
    quoted + "\""
}
