//! Sizes and periods as people type them.

use std::time::Duration;

use bytesize::ByteSize;
use jiff::{Span, SpanRelativeTo};

use crate::go_duration::GoDuration;
use crate::go_values::parse_unsigned;

/// Parses bytes: `4096`, `512MB`, `1Gi` or `1.5 GiB`. Only a unit with an `i` is a power of 1,024.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    if let Ok(bytes) = parse_unsigned(&text) {
        return Some(bytes);
    }
    // A fraction without a unit is a mistake, and the library saturates.
    let has_unit = text.ends_with(char::is_alphabetic);
    text.parse().ok().map(|ByteSize(bytes)| bytes).filter(|bytes| has_unit && *bytes < u64::MAX)
}

/// Writes bytes as in `1.5 GiB`, the units in which limits are usually given.
pub fn binary_size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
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
