//! Rules for a shared cluster: limits of prefixes, and suspended users.
//!
//! A rule is an ordinary key, so snapshots, backups and etcd members carry it. No rule changes how
//! an entry is applied: a member refuses a request before it proposes it. Layout:
//! `docs/formats/rules.md`.

mod pattern;
mod table;

use std::ops::Range;

use bytes::Bytes;
use proto::quoratepb::PrefixUsage;
use serde::{Deserialize, Serialize};

pub use pattern::Pattern;
pub use table::{LimitTable, Rule};

/// The keys of all rules.
pub const KEYS: Range<&[u8]> = b"\0quorate/"..b"\0quorate0";
/// Precedes the pattern in the key of a limit.
pub const LIMIT_PREFIX: &[u8] = b"\0quorate/prefix/";
/// Precedes the user's name in the key of a suspension.
pub const SUSPENSION_PREFIX: &[u8] = b"\0quorate/suspended/";

/// The most rules with limits.
pub const RULES_MAX: usize = 10_000;
/// The most prefixes that the pattern of a new rule may match. Each takes about 150 bytes of
/// memory. Members refuse no further ones, or one tenant's folders would stop those of all others.
pub const MATCHES_MAX: usize = 100_000;

/// From this part of a limit of bytes on, a prefix gets no new keys. The rest is left for updates,
/// because Kubernetes updates an object with a finalizer before it deletes the object.
const CREATION_PERCENT: u64 = 80;
/// From these parts of its limits on, a prefix is near its first refusal.
const NEAR_BYTES_PERCENT: u64 = 70;
const NEAR_KEYS_PERCENT: u64 = 90;

/// Returns whether `key` is that of a rule.
pub fn is_rule(key: &[u8]) -> bool {
    key.starts_with(KEYS.start)
}

/// Returns the key that suspends `user`.
pub fn suspension_key(user: &[u8]) -> Bytes {
    [SUSPENSION_PREFIX, user].concat().into()
}

/// What the key of a rule is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// The prefixes that match a pattern.
    Prefixes(Pattern),
    /// A user who is suspended.
    User(Bytes),
}

impl Subject {
    /// Reads the key of a rule.
    pub fn of_key(key: &[u8]) -> Result<Self, BadRule> {
        if let Some(pattern) = key.strip_prefix(LIMIT_PREFIX) {
            return Pattern::parse(pattern).map(Self::Prefixes);
        }
        match key.strip_prefix(SUSPENSION_PREFIX) {
            None | Some(b"") => Err(BadRule::UnknownKind),
            Some(b"root") => Err(BadRule::Root),
            Some(user) => Ok(Self::User(Bytes::copy_from_slice(user))),
        }
    }
}

/// Why a rule is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRule {
    /// Without the slash, `/a` would also cover the neighbor `/ab/`.
    #[error("a pattern must end with a slash, as in /tenants/a/ or /tenants/*/")]
    NoSlash,
    /// A star beside other characters.
    #[error("a * must stand for a whole segment between two slashes, as in /tenants/*/")]
    PartialStar,
    /// A pattern for the keys of rules or of the v2 API.
    #[error("keys that begin with a zero byte cannot be limited")]
    Reserved,
    /// A pattern beyond its limits.
    #[error("a pattern has at most 16 segments and 1,024 bytes")]
    TooLong,
    /// A value that is not the JSON of [`Limits`].
    #[error("the limits are not valid: {0}")]
    Value(String),
    /// Nobody else might be able to end that suspension.
    #[error("root cannot be suspended")]
    Root,
    /// Another key among [`KEYS`].
    #[error("keys that begin with \"\\0quorate/\" are for limits and suspensions")]
    UnknownKind,
}

/// What each prefix of a rule may hold. A rule without limits only counts.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The size of the records that no compaction has removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The number of keys that exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
}

/// A limit because of which puts are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reached {
    /// This limit of bytes refuses all puts.
    Bytes(u64),
    /// What is left of this limit of bytes is for updates.
    BytesForCreations(u64),
    /// This limit of keys refuses new keys.
    Keys(u64),
}

impl Reached {
    /// Returns whether keys that exist are refused too.
    pub fn refuses_updates(self) -> bool {
        matches!(self, Self::Bytes(_))
    }
}

impl Limits {
    /// Reads the value of a rule. Fields of later releases are ignored.
    pub fn decode(value: &[u8]) -> Result<Self, BadRule> {
        serde_json::from_slice(value).map_err(|error| BadRule::Value(error.to_string()))
    }

    /// Returns the limits that a report names.
    pub fn of(usage: &PrefixUsage) -> Self {
        Self { bytes: usage.bytes_limit, keys: usage.keys_limit }
    }

    /// Returns the strictest limit that a prefix with this usage has reached.
    pub fn reached(self, bytes: u64, keys: u64) -> Option<Reached> {
        let all = self.bytes.filter(|limit| bytes >= *limit).map(Reached::Bytes);
        let by_keys = self.keys.filter(|limit| keys >= *limit).map(Reached::Keys);
        let by_bytes = self.bytes.filter(|limit| is_at(bytes, CREATION_PERCENT, *limit));
        // Bytes come first, because deleting keys does not help against them.
        all.or_else(|| by_bytes.map(Reached::BytesForCreations)).or(by_keys)
    }

    /// Returns whether such a prefix is refused, or will be soon.
    pub fn is_near(self, bytes: u64, keys: u64) -> bool {
        self.bytes.is_some_and(|limit| is_at(bytes, NEAR_BYTES_PERCENT, limit))
            || self.keys.is_some_and(|limit| is_at(keys, NEAR_KEYS_PERCENT, limit))
    }
}

fn is_at(used: u64, percent: u64, limit: u64) -> bool {
    100 * u128::from(used) >= u128::from(percent) * u128::from(limit)
}

/// Sorts prefixes by how near they are to their first refusal, and then by their size.
pub fn sort_fullest_first(prefixes: &mut [PrefixUsage]) {
    let share = |used: u64, percent: u64, limit: Option<u64>| {
        let refused_at = u128::from(percent) * u128::from(limit?);
        Some((u128::from(used) << 32).checked_div(refused_at).unwrap_or(u128::MAX))
    };
    prefixes.sort_by_cached_key(|usage| {
        let by_bytes = share(usage.bytes, CREATION_PERCENT, usage.bytes_limit);
        std::cmp::Reverse((by_bytes.max(share(usage.keys, 100, usage.keys_limit)), usage.bytes))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_keep_a_fifth_of_the_bytes() {
        let limits = Limits { bytes: Some(1000), keys: Some(10) };
        assert_eq!(limits.reached(799, 9), None);
        assert_eq!(limits.reached(800, 9), Some(Reached::BytesForCreations(1000)));
        assert_eq!(limits.reached(799, 10), Some(Reached::Keys(10)));
        assert_eq!(limits.reached(1000, 10), Some(Reached::Bytes(1000)));
        assert_eq!(Limits::default().reached(u64::MAX, u64::MAX), None);
    }

    #[test]
    fn a_value_may_have_fields_of_a_later_release() {
        let limits = Limits::decode(br#"{"keys":5,"moved_to":"b"}"#);
        assert_eq!(limits, Ok(Limits { bytes: None, keys: Some(5) }));
        assert!(Limits::decode(br#"{"keys":-5}"#).is_err() && Limits::decode(b"").is_err());
    }

    #[test]
    fn root_has_no_suspension() {
        assert_eq!(Subject::of_key(&suspension_key(b"root")), Err(BadRule::Root));
        assert_eq!(Subject::of_key(&suspension_key(b"a")), Ok(Subject::User("a".into())));
        assert_eq!(Subject::of_key(b"\0quorate/other"), Err(BadRule::UnknownKind));
    }
}
