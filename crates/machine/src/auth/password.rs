//! Hashes of passwords: what is stored for a user, and how a password is compared with it.

use base64::alphabet::STANDARD;
use base64::engine::{Engine as _, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;

use super::tokens::is_same_secret;
use crate::outcome::AuthRefusal;

/// Accepts what Go's decoder accepts: unused bits after the last byte need not be 0.
const BASE_64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// The cost of hashes for entries that contain a password, etcd's default.
const COST: u32 = 10;
/// Longer passwords are refused, as in Go.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The lengths of the salt and of the hash as text.
const SALT_LEN: usize = 22;
const HASH_LEN: usize = 31;

/// A password that is too long to be hashed; the text is Go's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("bcrypt: password length exceeds 72 bytes")]
pub struct TooLong;

/// Refuses a new password that nobody can have meant. The API takes any password, as etcd's does.
pub fn check_new_password(password: &str) -> Result<(), &'static str> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        return Err("give a password of one line, with 1 to 72 bytes");
    }
    if is_placeholder(password.trim()) {
        return Err(
            "this is what a template or script writes for a missing password; give a real one",
        );
    }
    Ok(())
}

/// For example, `jq -r` writes `null` for a missing field. Each client with the same script could
/// log in, so nobody would notice.
fn is_placeholder(text: &str) -> bool {
    const WORDS: [&str; 11] = [
        "",
        "\"\"",
        "''",
        "~",
        "null",
        "nil",
        "none",
        "undefined",
        "<nil>",
        "<no value>",
        "<none>",
    ];
    const BRACKETS: [(&str, char); 3] = [("${", '}'), ("$(", ')'), ("{{", '}')];
    let is_variable =
        |name: &str| name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
    WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
        || BRACKETS.iter().any(|(start, end)| text.starts_with(start) && text.contains(*end))
        || text.strip_prefix('$').is_some_and(is_variable)
}

/// Hashes a new password. Takes long: about 60 ms with a cost of 10, and twice as long with each
/// further step.
pub fn hash_password(password: &str, salt: [u8; 16], cost: u32) -> Result<String, TooLong> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(TooLong);
    }
    let hash = bcrypt::bcrypt(cost, salt, &key(password));
    let (salt, hash) = (bcrypt::BASE_64.encode(salt), bcrypt::BASE_64.encode(&hash[..23]));
    Ok(format!("$2a${cost:02}${salt}{hash}"))
}

/// Encodes a hash for the `hashedPassword` of a request.
pub fn encode_hash(hash: &str) -> String {
    BASE_64.encode(hash)
}

/// Returns whether `password` has the stored `hash`. Takes as long as hashing it.
pub fn verify_password(password: &str, hash: &[u8]) -> bool {
    let Some((cost, salt, expected)) = std::str::from_utf8(hash).ok().and_then(parse) else {
        return false;
    };
    // As in Go, what is beyond the limit does not count.
    let actual = bcrypt::BASE_64.encode(&bcrypt::bcrypt(cost, salt, &key(password))[..23]);
    is_same_secret(actual.as_bytes(), expected.as_bytes())
}

/// Returns the cost, the salt and the text of a stored hash. Any minor version is accepted, such as
/// `$2a$` and `$2b$`.
fn parse(hash: &str) -> Option<(u32, [u8; 16], &str)> {
    let (version, rest) = hash.strip_prefix("$2")?.split_once('$')?;
    let (cost, rest) = rest.split_once('$')?;
    let (salt, text) = rest.split_at_checked(SALT_LEN)?;
    let cost = cost.parse().ok().filter(|cost| (4..=31).contains(cost))?;
    let is_valid = version.len() <= 1 && text.len() == HASH_LEN;
    let salt = bcrypt::BASE_64.decode(salt).ok()?.try_into().ok()?;
    is_valid.then_some((cost, salt, text))
}

/// Returns the hash to store for a request of the entry at `index`.
///
/// Since release 3.5, etcd hashes a password before it proposes it. Entries of older releases
/// contain the password itself, and each etcd hashes it with its own salt. Here the salt is derived
/// from the index, so that at least our members are equal; a salt has to be unique, not secret.
pub(super) fn stored(password: &str, hashed: &str, index: u64) -> Result<Bytes, AuthRefusal> {
    if !password.is_empty() && hashed.is_empty() {
        let mut salt = *b"quorate:........";
        salt[8..].copy_from_slice(&index.to_be_bytes());
        let hash = hash_password(password, salt, COST);
        return hash.map(Bytes::from).map_err(|TooLong| AuthRefusal::PasswordNotDecodable);
    }
    let text: Vec<u8> = hashed.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    BASE_64.decode(text).map(Bytes::from).map_err(|_error| AuthRefusal::PasswordNotDecodable)
}

/// The algorithm's key ends with a zero byte, if it has room for one.
fn key(password: &str) -> Vec<u8> {
    let mut key = [password.as_bytes(), &[0]].concat();
    key.truncate(PASSWORD_BYTES_MAX);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_taken_as_go_decodes_it() {
        for (text, hash) in [
            ("", Ok("")),
            ("JDJhJA==", Ok("$2a$")),
            ("JDJ\r\nhJA=\n=", Ok("$2a$")),
            ("JDJhJB==", Ok("$2a$")),
            ("JDJhJA", Err(AuthRefusal::PasswordNotDecodable)),
            ("JDJhJA==JDJh", Err(AuthRefusal::PasswordNotDecodable)),
            ("$2a$", Err(AuthRefusal::PasswordNotDecodable)),
        ] {
            assert_eq!(
                stored("ignored if hashed", text, 1).is_ok(),
                hash.is_ok() || text.is_empty()
            );
            assert_eq!(stored("", text, 1), hash.map(Bytes::from), "{text}");
        }
    }

    /// The hash was checked with Go's `CompareHashAndPassword`.
    #[test]
    fn a_plain_password_of_an_old_entry_is_hashed() {
        let hash = stored("secret", "", 7).unwrap();
        assert_eq!(hash, "$2a$10$aVTtakDyXRm........./uizTux.3M.TRKXrAVm.pca0mF9M7jNy6");
        assert_eq!(stored(&"x".repeat(73), "", 7), Err(AuthRefusal::PasswordNotDecodable));
    }

    #[test]
    fn only_the_password_has_its_hash() {
        let hash = |password: &str| hash_password(password, [7; 16], 4).unwrap();
        let secret = hash("secret");
        assert!(secret.starts_with("$2a$04$") && secret.len() == 60, "{secret}");
        assert!(verify_password("secret", secret.as_bytes()));
        assert!(verify_password("secret", secret.replacen("2a", "2b", 1).as_bytes()));
        assert!(verify_password("", hash("").as_bytes()));
        for wrong in ["", "Secret", "secret ", "secre"] {
            assert!(!verify_password(wrong, secret.as_bytes()), "{wrong}");
        }
        for damaged in ["", "$2a$", &secret[1..], &secret[..59], "$2a$99$", "$3a$04$"] {
            assert!(!verify_password("secret", damaged.as_bytes()), "{damaged}");
        }
    }

    #[test]
    fn the_words_for_a_missing_password_are_no_password() {
        for text in
            ["", " ", "a\nb", "null", "NULL", "None", "<no value>", "$PW", "${pw}", "{{ pw }}"]
        {
            assert!(check_new_password(text).is_err(), "{text}");
        }
        for text in ["nullable", "$3cr3t", "${x9!", "two words", "ö"] {
            assert_eq!(check_new_password(text), Ok(()), "{text}");
        }
    }

    #[test]
    fn a_password_has_72_bytes_at_most() {
        assert_eq!(hash_password(&"x".repeat(73), [7; 16], 4), Err(TooLong));
        let longest = hash_password(&"x".repeat(72), [7; 16], 4).unwrap();
        assert!(!verify_password(&"x".repeat(71), longest.as_bytes()));
        // Go accepts this, too.
        assert!(verify_password(&"x".repeat(73), longest.as_bytes()));
    }
}
