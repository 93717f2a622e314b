//! The key file, and the keys that are derived from it.

use std::fmt;
use std::io::Read as _;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::Error;

const FILE_BYTES_MAX: u64 = 1 << 20;
const REMEDY: &str = "`openssl rand -base64 32` makes one";

/// Identifies a key without revealing it.
pub(super) type Fingerprint = [u8; 8];

/// The keys of a key file. The first encrypts, and all decrypt. Without any, files are not encrypted.
#[derive(Debug, Default, Clone)]
pub struct Keys(pub(super) Vec<Key>);

#[derive(Clone)]
pub(super) struct Key([u8; 32]);

impl Keys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the key file at `path`, if there is one.
    pub fn read(path: Option<&Path>) -> Result<Self, Error> {
        let Some(path) = path else { return Ok(Self::default()) };
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| error.to_string())
            .and_then(|_length| Self::parse(&bytes))
            .map_err(|what| {
                Error::Settings(format!("the key file {} cannot be used: {what}", path.display()))
            })
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = text::file::decode(bytes).ok_or("it is no text; save it as UTF-8")?;
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            let decoded = STANDARD_NO_PAD.decode(line.trim_end_matches('='));
            let key = decoded.ok().and_then(|key| key.try_into().ok());
            keys.push(Key(key.ok_or_else(|| {
                format!("line {number} is not a key of 32 bytes in base64; {REMEDY}")
            })?));
        }
        if keys.is_empty() { Err(format!("it has no key; {REMEDY}")) } else { Ok(Self(keys)) }
    }
}

impl Key {
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"fingerprint");
        *tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }

    /// Derives the key of one file.
    pub(super) fn for_file(&self, salt: &[u8], header: &[u8]) -> LessSafeKey {
        let (secret, info) = (Salt::new(HKDF_SHA256, salt).extract(&self.0), [header]);
        let derived = secret.expand(&info, &AES_256_GCM).expect("HKDF gives 32 bytes");
        LessSafeKey::new(UnboundKey::from(derived))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}
