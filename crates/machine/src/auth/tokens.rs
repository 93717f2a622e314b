//! Simple tokens: a random text, a dot, and a number that makes them unique.
//!
//! They are registered when their entry is applied, so every member knows them. They are not stored:
//! a member that restarts knows none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

/// Tokens that are kept; beyond them those that were not used for longest become invalid.
const TOKENS_MAX: usize = 100_000;
/// Length of the random part. A shorter one, which could be guessed, is not registered: members that
/// are configured for signed tokens send an empty one.
pub(super) const SECRET_LEN: usize = 16;
/// The expiry of a token that was not used, and not looked at by [`Tokens::expire`].
const NEW: u64 = 0;

/// The valid tokens.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    by_number: BTreeMap<u64, Token>,
}

#[derive(Debug)]
struct Token {
    secret: String,
    user: Bytes,
    /// In milliseconds of the callers' clock, or [`NEW`].
    last_used: AtomicU64,
}

impl Tokens {
    pub(super) fn add(&mut self, number: u64, secret: String, user: Bytes) {
        if secret.len() < SECRET_LEN {
            return;
        }
        let token = Token { secret, user, last_used: AtomicU64::new(NEW) };
        self.by_number.insert(number, token);
        if self.by_number.len() > TOKENS_MAX {
            self.evict();
        }
    }

    /// Removes a tenth of the tokens. Go's client logs in for every stream and uses most tokens
    /// once, whereas others log in once and never again. So age is no sign that a token is unused.
    fn evict(&mut self) {
        let last_use = |token: &Token| match token.last_used.load(Ordering::Relaxed) {
            NEW => u64::MAX,
            last_used => last_used,
        };
        let mut order: Vec<(u64, u64)> =
            self.by_number.iter().map(|(number, token)| (last_use(token), *number)).collect();
        let (unused, ..) = order.select_nth_unstable(TOKENS_MAX / 10);
        for (_, number) in unused {
            self.by_number.remove(number);
        }
    }

    /// Returns the user of a token, and notes that it was used.
    pub(super) fn user_of(&self, token: &str, now: Duration) -> Option<&Bytes> {
        let (secret, number) = parse(token)?;
        let token = self.by_number.get(&number)?;
        if !is_same_secret(token.secret.as_bytes(), secret.as_bytes()) {
            return None;
        }
        // Rarely written, since all threads share the token.
        let now = to_millis(now);
        if now.saturating_sub(token.last_used.load(Ordering::Relaxed)) >= 1000 {
            token.last_used.store(now, Ordering::Relaxed);
        }
        Some(&token.user)
    }

    /// Returns whether a token is older than `ttl`.
    pub(super) fn has_expired(&self, now: Duration, ttl: Duration) -> bool {
        self.by_number.values().any(|token| token.has_expired(to_millis(now), ttl))
    }

    /// Removes tokens that were not used for `ttl`.
    pub(super) fn expire(&mut self, now: Duration, ttl: Duration) {
        let now = to_millis(now);
        self.by_number.retain(|_, token| !token.has_expired(now, ttl));
    }

    pub(super) fn remove_user(&mut self, user: &Bytes) {
        self.by_number.retain(|_, token| token.user != user);
    }
}

impl Token {
    fn has_expired(&self, now: u64, ttl: Duration) -> bool {
        let last_used = match self.last_used.load(Ordering::Relaxed) {
            NEW => {
                self.last_used.store(now, Ordering::Relaxed);
                now
            }
            last_used => last_used,
        };
        Duration::from_millis(now.saturating_sub(last_used)) > ttl
    }
}

/// Splits a token into its random text and its number.
pub(super) fn parse(token: &str) -> Option<(&str, u64)> {
    let (secret, number) = token.split_once('.')?;
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| number.parse().ok()).flatten().map(|number| (secret, number))
}

/// Compares secrets in a time that does not depend on where they differ.
pub fn is_same_secret(one: &[u8], other: &[u8]) -> bool {
    let difference = one.iter().zip(other).fold(0, |sum, (a, b)| sum | (a ^ b));
    one.len() == other.len() && std::hint::black_box(difference) == 0
}

fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_mins(5);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn tokens() -> Tokens {
        let mut tokens = Tokens::default();
        tokens.add(7, "abcdefghijklmnop".to_owned(), "ann".into());
        tokens
    }

    #[test]
    fn only_the_whole_token_is_valid() {
        let tokens = tokens();
        assert_eq!(tokens.user_of("abcdefghijklmnop.7", at(1)), Some(&"ann".into()));
        for wrong in [
            "",
            ".7",
            "abcdefghijklmnop",
            "abcdefghijklmnop.",
            "abcdefghijklmnop.8",
            "abcdefghijklmnop.+7",
            "abcdefghijklmnop.7.7",
            "abcdefghijklmnoq.7",
            "abcdefghijklmno.7",
            "abcdefghijklmnop.18446744073709551616",
        ] {
            assert_eq!(tokens.user_of(wrong, at(1)), None, "{wrong}");
        }
    }

    #[test]
    fn a_token_lives_from_its_last_use() {
        let mut tokens = tokens();
        tokens.expire(at(1000), TTL);
        tokens.expire(at(1300), TTL);
        assert!(tokens.user_of("abcdefghijklmnop.7", at(1300)).is_some());
        assert!(!tokens.has_expired(at(1600), TTL));
        assert!(tokens.has_expired(at(1601), TTL));
        tokens.expire(at(1601), TTL);
        assert!(tokens.user_of("abcdefghijklmnop.7", at(1601)).is_none());
    }

    #[test]
    fn a_token_without_a_secret_is_not_registered() {
        let mut tokens = Tokens::default();
        tokens.add(7, String::new(), "root".into());
        assert_eq!(tokens.user_of(".7", at(1)), None);
    }

    #[test]
    fn a_flood_of_logins_does_not_end_a_token_that_is_in_use() {
        let mut tokens = Tokens::default();
        for number in 0..3 * TOKENS_MAX as u64 {
            tokens.add(number, "abcdefghijklmnop".to_owned(), "ann".into());
            let now = Duration::from_millis(number);
            assert!(tokens.user_of(&format!("abcdefghijklmnop.{number}"), now).is_some());
            assert!(tokens.user_of("abcdefghijklmnop.0", now).is_some());
            assert!(tokens.by_number.len() <= TOKENS_MAX);
        }
        assert_eq!(tokens.user_of("abcdefghijklmnop.2000", at(1)), None);
    }
}
