//! Users' bytes as strings of JSON or YAML that are safe on a terminal, for the audit log and for exports.

use std::borrow::Cow;
use std::fmt::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};

/// Begins a string that stands for other bytes than its own.
const BINARY: &str = "$base64:";

/// Returns text as it is, and other bytes in base64.
pub fn encode(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(BINARY) => text.into(),
        _ => format!("{BINARY}{}", BASE64_STANDARD.encode(bytes)).into(),
    }
}

/// Reverses [`encode`].
pub fn decode(text: &str) -> Result<Cow<'_, [u8]>, String> {
    let Some(encoded) = text.strip_prefix(BINARY) else { return Ok(text.as_bytes().into()) };
    let decoded = BASE64_STANDARD.decode(encoded);
    decoded.map(Cow::from).map_err(|error| format!("what follows {BINARY} is no base64: {error}"))
}

/// Puts `text` in quotes, with escapes that both formats have.
pub fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    push_quoted(&mut quoted, text);
    quoted
}

/// Appends [`quoted`] text.
pub fn push_quoted(out: &mut String, text: &str) {
    let is_special = |byte: u8| !matches!(byte, b' '..=b'~') || byte == b'"' || byte == b'\\';
    let (plain, rest) = text.split_at(text.bytes().position(is_special).unwrap_or(text.len()));
    out.push('"');
    out.push_str(plain);
    for letter in rest.chars() {
        match letter {
            '"' | '\\' => out.extend(['\\', letter]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ if is_control(letter) => {
                write!(out, "\\u{:04x}", u32::from(letter)).expect("a string takes all text")
            }
            _ => out.push(letter),
        }
    }
    out.push('"');
}

/// Returns whether a character moves the cursor, changes the direction of text, or is none.
pub fn is_control(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
