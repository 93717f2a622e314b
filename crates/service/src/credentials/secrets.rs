//! Tokens and salts that cannot be guessed, from the random bytes that the server was started with.

use std::cell::Cell;

use sha2::{Digest as _, Sha256};

use crate::options::Seed;

/// The letters of tokens, as in etcd.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The number of letters in a token.
const TOKEN_LEN: usize = 16;

/// The source of one thread.
#[derive(Debug)]
pub(crate) struct Secrets {
    seed: Seed,
    thread: u8,
    made: Cell<u64>,
}

impl Secrets {
    pub(crate) fn new(seed: Seed, thread: u8) -> Self {
        Self { seed, thread, made: Cell::new(0) }
    }

    /// Returns the random part of a new token.
    pub(crate) fn token(&self) -> String {
        // 32 random bits for a letter: no letter is noticeably more likely than others.
        let bytes = [self.next(), self.next()].concat();
        let letter = |bits: &[u8]| {
            let number = bits.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            char::from(LETTERS[number % LETTERS.len()])
        };
        bytes.chunks(4).take(TOKEN_LEN).map(letter).collect()
    }

    /// Returns the salt of a new password hash.
    pub(crate) fn salt(&self) -> [u8; 16] {
        let [first @ .., _, _, _, _, _, _, _, _, _, _, _, _, _, _, _, _] = self.next();
        first
    }

    /// Returns a digest of a password and its hash that cannot be computed without the seed.
    pub(crate) fn digest(&self, hash: &[u8], password: &str) -> [u8; 32] {
        let digest = Sha256::new_with_prefix(self.seed.0).chain_update(hash);
        digest.chain_update([0]).chain_update(password).finalize().into()
    }

    fn next(&self) -> [u8; 32] {
        let number = self.made.get();
        self.made.set(number + 1);
        let hash = Sha256::new_with_prefix(self.seed.0);
        hash.chain_update([self.thread]).chain_update(number.to_be_bytes()).finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn tokens_are_letters_and_differ_between_threads_and_calls() {
        let sources = [0, 1].map(|thread| Secrets::new(Seed([7; 32]), thread));
        let made = || sources.iter().map(Secrets::token);
        let tokens: BTreeSet<String> = (0..100).flat_map(|_| made()).collect();
        assert_eq!(tokens.len(), 200);
        let is_token = |token: &String| {
            token.len() == 16 && token.bytes().all(|letter| letter.is_ascii_alphabetic())
        };
        assert!(tokens.iter().all(is_token), "{tokens:?}");
        assert_ne!(sources[0].salt(), sources[0].salt());
    }
}
