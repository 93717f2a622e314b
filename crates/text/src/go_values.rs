//! Integers, bools and sizes as etcd's tools read and print them, for the server and the command line alike.

/// Why a text is no integer, in the words of Go's `strconv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IntegerError {
    /// It has other characters.
    #[error("invalid syntax")]
    Syntax,
    /// It does not fit the type.
    #[error("value out of range")]
    Range,
}

/// Parses digits without a sign, in the base given by their prefix (`0x`, `0o`, `0`, `0b`). Underscores may separate digits.
pub fn parse_unsigned(text: &str) -> Result<u64, IntegerError> {
    let lower = text.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    // One underscore may stand between digits, and between the prefix and the first of them.
    let digits = digits.strip_prefix('_').filter(|_| base != 10).unwrap_or(digits);
    let misplaced = digits.starts_with('_') || digits.ends_with('_') || digits.contains("__");
    let plain = digits.replace('_', "");
    if plain.is_empty() || misplaced || !plain.chars().all(|c| c.is_digit(base)) {
        return Err(IntegerError::Syntax);
    }
    u64::from_str_radix(&plain, base).map_err(|_overflow| IntegerError::Range)
}

/// Like [`parse_unsigned`], with an optional sign.
pub fn parse_signed(text: &str) -> Result<i64, IntegerError> {
    let signed = match text.strip_prefix('-') {
        Some(digits) => 0_i64.checked_sub_unsigned(parse_unsigned(digits)?),
        None => parse_unsigned(text.strip_prefix('+').unwrap_or(text))?.try_into().ok(),
    };
    signed.ok_or(IntegerError::Range)
}

/// Parses a bool.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Formats `size` in powers of a thousand, with at most two significant digits below ten: `20 kB`, `2.1 GB`.
#[expect(
    clippy::cast_precision_loss,
    reason = "two digits are shown; the reference rounds in floating point too"
)]
pub fn si_bytes(size: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if size < 10 {
        return format!("{size} B");
    }
    let exponent = (size as f64).ln() / 1000_f64.ln();
    let index = (0..UNITS.len()).rev().find(|i| *i as f64 <= exponent).unwrap_or_default();
    let unit = UNITS[index];
    let scaled = size as f64 / 1000_f64.powi(i32::try_from(index).unwrap_or_default());
    let value = (scaled * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::IntegerError::{Range, Syntax};
    use super::*;

    #[test]
    fn numbers_follow_go() {
        for (text, value) in [
            ("0", Ok(0)),
            ("10", Ok(10)),
            ("0x10", Ok(16)),
            ("0X1F", Ok(31)),
            ("0b101", Ok(5)),
            ("0o17", Ok(15)),
            ("017", Ok(15)),
            ("1_000", Ok(1000)),
            ("0x_ff", Ok(255)),
            ("_1", Err(Syntax)),
            ("1__0", Err(Syntax)),
            ("09", Err(Syntax)),
            ("", Err(Syntax)),
            ("-1", Err(Syntax)),
            ("+1", Err(Syntax)),
            ("1.5", Err(Syntax)),
            ("18446744073709551615", Ok(u64::MAX)),
            ("18446744073709551616", Err(Range)),
        ] {
            assert_eq!(parse_unsigned(text), value, "{text}");
        }
        assert_eq!(parse_signed("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(parse_signed("9223372036854775808"), Err(Range));
        assert_eq!(parse_signed("+0x10"), Ok(16));
        assert_eq!(parse_signed("--1"), Err(Syntax));
    }
}
