//! Sizes and periods as people type them.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

use crate::go_duration::GoDuration;
use crate::go_values::parse_unsigned;

/// Parses bytes: `4096`, `512MB`, `1Gi` or `1.5 GiB`. Only a unit with an `i` is a power of 1,024.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    if let Ok(bytes) = parse_unsigned(&text) {
        return Some(bytes);
    }
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let unit: u128 = match unit.strip_suffix('b').unwrap_or(unit) {
        "" if !number.contains('.') => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits.checked_mul(unit)? / scale).try_into().ok()
}

/// Parses a period that is not negative: `90s`, `1h30m`, `7d` or `2 weeks`.
pub fn parse_period(text: &str) -> Option<Duration> {
    let text = text.trim();
    // The library would take `14:02:07` for 14 hours.
    if text.contains([':', '+', '-']) {
        return None;
    }
    if let Ok(duration) = GoDuration::parse(text) {
        return Some(duration.or_zero());
    }
    let span: Span = text.parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}
