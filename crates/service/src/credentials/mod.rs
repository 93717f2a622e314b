//! What a thread remembers of passwords and tokens, so that it need not check them at each call.

mod secrets;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::{Auth, Author, is_same_secret};
use parking_lot::Mutex;

use crate::options::AuthOptions;
use crate::signal::Signal;
use secrets::Secrets;

/// Tokens that each thread remembers.
const RECENT_TOKENS: usize = 32;
/// Time after which a remembered token is looked up again: it may have expired, and its last use is
/// noted.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What one thread keeps between calls.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) secrets: Secrets,
    pub(crate) known_passwords: KnownPasswords,
    pub(crate) recent_tokens: RecentTokens,
    /// Users or roles have changed.
    pub(crate) changed: Signal,
}

impl Credentials {
    pub(crate) fn new(options: &AuthOptions, thread: u8) -> Self {
        Self {
            secrets: Secrets::new(options.seed.clone(), thread),
            known_passwords: KnownPasswords::default(),
            recent_tokens: RecentTokens::default(),
            changed: Signal::default(),
        }
    }
}

/// Passwords that were right a short time ago, as digests that only this process can compute. A
/// password that has been changed since has another hash, and so another digest.
#[derive(Debug, Default)]
pub(crate) struct KnownPasswords(pub(crate) Arc<Mutex<VecDeque<[u8; 32]>>>);

/// Tokens that were used on this thread within the last second, so that not every call has to look
/// among all tokens, which all threads share.
#[derive(Debug, Default)]
pub(crate) struct RecentTokens(RefCell<[Option<RecentToken>; RECENT_TOKENS]>);

#[derive(Debug)]
struct RecentToken {
    token: Box<str>,
    author: Author,
    checked_at: Duration,
}

impl RecentTokens {
    /// Returns the author that a valid token stands for now.
    pub(crate) fn author_of(&self, auth: &Auth, token: &str, now: Duration) -> Option<Author> {
        // Tokens end with their numbers.
        let place = token.bytes().rev().take(2).map(usize::from).sum::<usize>() % RECENT_TOKENS;
        let recent = &mut self.0.borrow_mut()[place];
        if let Some(recent) = recent
            && recent.author.revision == auth.revision()
            && now < recent.checked_at + RECHECK_INTERVAL
            && is_same_secret(recent.token.as_bytes(), token.as_bytes())
        {
            return Some(recent.author.clone());
        }
        let Author { username, revision } = auth.author_of(token, now)?;
        // A copy, whose references no other thread counts.
        let author = Author { username: Bytes::copy_from_slice(&username), revision };
        *recent =
            Some(RecentToken { token: token.into(), author: author.clone(), checked_at: now });
        Some(author)
    }
}
