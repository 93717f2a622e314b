//! Go's text formats, as used by etcdctl: quoted strings, numbers, durations.

use std::fmt::Write as _;
use std::time::Duration;

use text::go_duration::GoDuration;
use text::go_values::{self, IntegerError};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// Formats `bytes` in double quotes with escapes, like Go's `%q`.
pub fn quote(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() + 2);
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_quoted(&mut text, c);
        }
        for byte in chunk.invalid() {
            push(&mut text, format_args!("\\x{byte:02x}"));
        }
    }
    text.push('"');
    text
}

fn push_quoted(text: &mut String, c: char) {
    let short = match c {
        '"' => "\\\"",
        '\\' => "\\\\",
        '\u{7}' => "\\a",
        '\u{8}' => "\\b",
        '\u{c}' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\u{b}' => "\\v",
        c if is_printable(c) => return text.push(c),
        c => {
            let code = u32::from(c);
            return match code {
                0..=0x7f => push(text, format_args!("\\x{code:02x}")),
                0x80..=0xffff => push(text, format_args!("\\u{code:04x}")),
                _ => push(text, format_args!("\\U{code:08x}")),
            };
        }
    };
    text.push_str(short);
}

/// Returns whether Go prints `c` without an escape.
fn is_printable(c: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};
    // A search in Unicode's tables would take three quarters of the time to print ordinary values.
    if c.is_ascii() {
        return !c.is_ascii_control();
    }
    !matches!(c.general_category_group(), Other | Separator)
}

/// Appends to a text.
pub fn push(text: &mut String, piece: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _infallible = text.write_fmt(piece);
}

/// Parses a double-quoted or back-quoted text. Returns its bytes and the rest.
///
/// Returns `None` if `text` does not begin with a valid one.
pub fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|byte| *byte == b'`')?;
        let inner = raw[..end].iter().copied().filter(|byte| *byte != b'\r');
        return Some((inner.collect(), &raw[end + 1..]));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        match *rest.split_off_first()? {
            b'"' => return Some((bytes, rest)),
            b'\n' => return None,
            b'\\' => rest = unescape(rest, &mut bytes)?,
            byte => bytes.push(byte),
        }
    }
}

/// Parses the escape at the beginning of `text`, after its backslash, and appends its value.
fn unescape<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (kind, rest) = (char::from(*text.first()?), &text[1..]);
    let plain = match kind {
        'a' => Some(7),
        'b' => Some(8),
        'f' => Some(12),
        'n' => Some(b'\n'),
        'r' => Some(b'\r'),
        't' => Some(b'\t'),
        'v' => Some(11),
        '\\' => Some(b'\\'),
        '"' => Some(b'"'),
        _ => None,
    };
    if let Some(byte) = plain {
        bytes.push(byte);
        return Some(rest);
    }
    let (digits, radix, from) = match kind {
        'x' => (2, 16, rest),
        'u' => (4, 16, rest),
        'U' => (8, 16, rest),
        '0'..='7' => (3, 8, text),
        _ => return None,
    };
    let number = str::from_utf8(from.get(..digits)?).ok()?;
    if !number.chars().all(|c| c.is_digit(radix)) {
        return None;
    }
    let code = u32::from_str_radix(number, radix).ok()?;
    if matches!(kind, 'u' | 'U') {
        bytes.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
    } else {
        bytes.push(u8::try_from(code).ok()?);
    }
    from.get(digits..)
}

/// Parses a decimal 64-bit integer. The error has Go's text.
pub fn parse_int(text: &str) -> Result<i64, String> {
    parse_digits(text, 10)
}

/// Parses a hexadecimal 64-bit integer. The error has Go's text.
pub fn parse_hex(text: &str) -> Result<i64, String> {
    parse_digits(text, 16)
}

/// Parses an unsigned hexadecimal 64-bit integer. The error has Go's text.
pub fn parse_unsigned_hex(text: &str) -> Result<u64, String> {
    // Rust would accept a plus sign.
    let digits = if text.starts_with('+') { "" } else { text };
    u64::from_str_radix(digits, 16).map_err(|error| number_error("ParseUint", text, &error))
}

fn parse_digits(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, &error))
}

fn number_error(function: &str, text: &str, error: &std::num::ParseIntError) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let is_range = matches!(error.kind(), PosOverflow | NegOverflow);
    strconv_error(function, text, if is_range { IntegerError::Range } else { IntegerError::Syntax })
}

fn strconv_error(function: &str, text: &str, error: IntegerError) -> String {
    format!("strconv.{function}: parsing {}: {error}", quote(text.as_bytes()))
}

/// Parses an integer like Go's flags: decimal, or with `0x`, `0o`, `0b` and underscores between digits.
pub(crate) fn parse_flag_int(text: &str) -> Result<i64, String> {
    go_values::parse_signed(text).map_err(|error| strconv_error("ParseInt", text, error))
}

/// The same without a sign.
pub(crate) fn parse_flag_uint(text: &str) -> Result<u64, String> {
    go_values::parse_unsigned(text).map_err(|error| strconv_error("ParseUint", text, error))
}

/// Parses a boolean like Go's flags.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    go_values::parse_bool(text)
        .ok_or_else(|| strconv_error("ParseBool", text, IntegerError::Syntax))
}

/// Parses a duration such as `1m30s` or `1.5s`. Negative ones become zero.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    GoDuration::parse(text).map(GoDuration::or_zero).map_err(|error| error.to_string())
}

/// Formats the error of an operation `what` on a file.
pub fn system_text(what: &str, path: &std::path::Path, error: &std::io::Error) -> String {
    format!("{what} {}: {}", path.display(), client::tls::system_text(error))
}

/// Formats a duration like Go: `1.5ms`, `2.000001s`, `1m30s`.
pub fn duration(duration: Duration) -> String {
    GoDuration::from(duration).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_escapes_what_cannot_be_printed() {
        assert_eq!(quote(b"a\"b\\\n\x00\x7f\xff'"), r#""a\"b\\\n\x00\x7f\xff'""#);
        assert_eq!(quote("äe\u{301}\u{200b}\u{a0}".as_bytes()), "\"äe\u{301}\\u200b\\u00a0\"");
    }

    #[test]
    fn unquoting_is_the_way_back() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(unquote(quote(&all).as_bytes()), Some((all, &b""[..])));
        assert_eq!(unquote(br#""a\101\u00e4" x"#), Some((b"aA\xc3\xa4".to_vec(), &b" x"[..])));
        assert_eq!(unquote(b"`a\\n`"), Some((b"a\\n".to_vec(), &b""[..])));
        assert_eq!(unquote(br#""a\q""#), None);
        assert_eq!(unquote(b"\"a"), None);
    }

    #[test]
    fn numbers_say_what_is_wrong_in_the_words_of_go() {
        assert_eq!(parse_int("-12"), Ok(-12));
        assert_eq!(parse_hex("694d81417acd4754"), Ok(0x694d_8141_7acd_4754));
        let error = parse_int("x").unwrap_err();
        assert_eq!(error, "strconv.ParseInt: parsing \"x\": invalid syntax");
        let error = parse_hex("ffffffffffffffff").unwrap_err();
        assert_eq!(error, "strconv.ParseInt: parsing \"ffffffffffffffff\": value out of range");
        assert_eq!(parse_unsigned_hex("ffffffffffffffff"), Ok(u64::MAX));
        for text in ["", "+1", "-1", "0x1", "1_0"] {
            let error = format!("strconv.ParseUint: parsing \"{text}\": invalid syntax");
            assert_eq!(parse_unsigned_hex(text), Err(error));
        }
        let error = parse_unsigned_hex("10000000000000000").unwrap_err();
        assert_eq!(error, "strconv.ParseUint: parsing \"10000000000000000\": value out of range");
        assert_eq!(parse_flag_int("0x1_0"), Ok(16));
        assert_eq!(parse_flag_int("10"), Ok(10));
        assert_eq!(parse_flag_int("0"), Ok(0));
    }

    #[test]
    fn durations_read_and_print_as_in_go() {
        assert_eq!(parse_duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("5").unwrap_err(), "time: missing unit in duration \"5\"");
        assert_eq!(
            parse_duration("5x").unwrap_err(),
            "time: unknown unit \"x\" in duration \"5x\""
        );
        for text in ["1.234567ms", "5.003098398s", "1m2.5s", "2h0m1s", "999ns", "1.5µs", "0s"] {
            assert_eq!(duration(parse_duration(text).unwrap()), text);
        }
    }
}
