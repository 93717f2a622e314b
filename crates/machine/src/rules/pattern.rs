//! Patterns such as `/tenants/*/`, each of which stands for prefixes.

use bytes::Bytes;

use super::{BadRule, LIMIT_PREFIX};

/// The segment that matches any other.
pub(super) const STAR: &[u8] = b"*/";

const BYTES_MAX: usize = 1024;
const SEGMENTS_MAX: usize = 16;
/// The longest name that a star matches. It bounds the labels of metrics, and errors.
const NAME_BYTES_MAX: usize = 255;

/// A prefix that ends with a slash, and in which whole segments may be `*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern(Bytes);

impl Pattern {
    /// Checks a pattern.
    pub fn parse(text: &[u8]) -> Result<Self, BadRule> {
        if text.starts_with(b"\0") {
            return Err(BadRule::Reserved);
        }
        if !text.ends_with(b"/") {
            return Err(BadRule::NoSlash);
        }
        if text.len() > BYTES_MAX || segments(text).count() > SEGMENTS_MAX {
            return Err(BadRule::TooLong);
        }
        if segments(text).any(|segment| segment != STAR && segment.contains(&b'*')) {
            return Err(BadRule::PartialStar);
        }
        Ok(Self(Bytes::copy_from_slice(text)))
    }

    /// Returns the text.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the key of the rule.
    pub fn key(&self) -> Bytes {
        [LIMIT_PREFIX, &self.0].concat().into()
    }

    /// Returns the part before the first star, with which all matches begin.
    pub fn fixed_part(&self) -> &[u8] {
        &self.0[..self.0.iter().position(|byte| *byte == b'*').unwrap_or(self.0.len())]
    }

    /// Returns the prefix of `key` that matches.
    pub fn prefix_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let mut len = 0;
        for wanted in segments(&self.0) {
            let segment = next_segment(key, len)?;
            if segment != wanted && !(wanted == STAR && is_name(segment)) {
                return None;
            }
            len += segment.len();
        }
        Some(&key[..len])
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &[u8]> {
        segments(&self.0)
    }
}

fn segments(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'/')
}

/// Returns the segment of `key` that begins at `start`, with its slash. No pattern covers the keys
/// of rules and of the v2 API, so these have no segments.
pub(super) fn next_segment(key: &[u8], start: usize) -> Option<&[u8]> {
    let rest = key.get(start..).filter(|_| !key.starts_with(b"\0"))?;
    Some(&rest[..=rest.iter().position(|byte| *byte == b'/')?])
}

/// Returns whether a star matches `segment`.
pub(super) fn is_name(segment: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&(segment.len() - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_pattern_is_refused_with_its_cause() {
        let long = "a/".repeat(SEGMENTS_MAX + 1);
        for (text, cause) in [
            ("", BadRule::NoSlash),
            ("/a", BadRule::NoSlash),
            ("/a/*", BadRule::NoSlash),
            ("/a*/", BadRule::PartialStar),
            ("/**/", BadRule::PartialStar),
            ("\0v2/", BadRule::Reserved),
            (&long, BadRule::TooLong),
        ] {
            assert_eq!(Pattern::parse(text.as_bytes()), Err(cause), "{text}");
        }
    }

    #[test]
    fn a_star_matches_one_name() {
        let prefix = |pattern: &str, key: &'static str| {
            let prefix = Pattern::parse(pattern.as_bytes()).unwrap().prefix_of(key.as_bytes());
            prefix.map(|prefix| str::from_utf8(prefix).unwrap())
        };
        assert_eq!(prefix("/t/*/", "/t/a/b/c"), Some("/t/a/"));
        assert_eq!(prefix("/t/*/", "/t/a/"), Some("/t/a/"));
        assert_eq!(prefix("/t/*/", "/t/a"), None);
        assert_eq!(prefix("/t/*/", "/t//a"), None);
        assert_eq!(prefix("*/", "a/b"), Some("a/"));
        assert_eq!(prefix("*/", "\0quorate/prefix/"), None);
        assert_eq!(prefix("*/", "compact_rev_key"), None);
    }
}
