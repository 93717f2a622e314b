//! The envelope of a file: its own name, compression, encryption and a checksum (`docs/formats/backup.md`).
//!
//! A file is checked as a whole before any of its content is used. Errors are predicates, to follow the file's name.

pub(crate) mod keys;
pub(crate) mod names;
pub(crate) mod notes;
pub mod operation;

use aws_lc_rs::aead::{Aad, NONCE_LEN, Nonce};
use bytes::Bytes;

use keys::{Fingerprint, Key, Keys};

/// The size of content at which a file ends.
pub(crate) const PART_BYTES: usize = 16 << 20;
/// The size of the largest key and value that can be backed up.
pub const PAIR_BYTES_MAX: usize = 64 << 20;
/// The size of the largest file, and of its content.
pub(crate) const FILE_BYTES_MAX: usize = PART_BYTES + PAIR_BYTES_MAX + (1 << 20);

pub(crate) const NOT_ENCRYPTED: &str =
    "is not encrypted: if you trust it, leave out --backup-key-file";

const MAGIC: &[u8] = b"QUORBKUP";
const VERSION: u8 = 2;
const PLAIN: Fingerprint = [0; 8];
const SALT_BYTES: usize = 32;
const ZSTD_LEVEL: i32 = 1;
/// Room for the header, the tag and the checksum.
const ENVELOPE_BYTES_MAX: usize = 512;

pub(crate) fn compress(content: &[u8]) -> Vec<u8> {
    let compressed = zstd::bulk::Compressor::new(ZSTD_LEVEL).and_then(|mut compressor| {
        compressor.include_checksum(true)?;
        compressor.compress(content)
    });
    let mut compressed = compressed.expect("the buffer has room for the worst case");
    compressed.shrink_to(compressed.len() + ENVELOPE_BYTES_MAX);
    compressed
}

/// Makes the file `name` of the result of [`compress`].
pub(crate) fn seal(name: &str, keys: &Keys, mut body: Vec<u8>) -> Bytes {
    let key = keys.0.first();
    let salt: [u8; SALT_BYTES] = key.map_or_default(|_| random());
    let fingerprint = key.map_or(PLAIN, Key::fingerprint);
    let name_length = u8::try_from(name.len()).expect("names have fixed widths");
    let header = [MAGIC, &[VERSION], &fingerprint, &salt, &[name_length], name.as_bytes()].concat();
    body.reserve_exact(ENVELOPE_BYTES_MAX);
    if let Some(key) = key {
        let sealed =
            key.for_file(&salt, &header).seal_in_place_append_tag(nonce(), Aad::empty(), &mut body);
        sealed.expect("a file is far below the limit of AES-GCM");
    }
    body.splice(..0, header);
    body.extend(crc32c::crc32c(&body).to_be_bytes());
    body.into()
}

/// Checks that `file` was written as `name`, and returns its content.
pub fn open(name: &str, keys: &Keys, mut file: Vec<u8>) -> Result<Bytes, String> {
    if !file.starts_with(MAGIC) && !MAGIC.starts_with(&file) {
        return Err("is not a file of a backup, or its beginning is damaged".to_owned());
    }
    let checked = match file.split_last_chunk_mut() {
        Some((checked, sum)) if crc32c::crc32c(checked).to_be_bytes() == *sum => checked,
        _ => return Err("is damaged or cut short: its checksum is wrong".to_owned()),
    };
    if let Some(version) =
        checked.get(MAGIC.len()).filter(|version| !(1..=VERSION).contains(*version))
    {
        return Err(format!("has format {version}, which needs a newer release of Quorate"));
    }
    let header = Header::decode(checked).ok_or("is damaged: its header is incomplete")?;
    if header.name != name {
        return Err(format!(
            "was renamed, or belongs elsewhere: it was written as {:?}",
            header.name
        ));
    }
    let (header_bytes, mut body) = checked.split_at_mut(header.length);
    if let Some(key) = header.key(keys)? {
        let opened =
            key.for_file(&header.salt, header_bytes).open_in_place(nonce(), Aad::empty(), body);
        body = opened.map_err(|_unspecified| "was changed after it was encrypted")?;
    }
    let length = zstd::zstd_safe::get_frame_content_size(body).ok().flatten();
    let length = length.and_then(|length| usize::try_from(length).ok());
    let length = length
        .filter(|length| *length <= FILE_BYTES_MAX)
        .ok_or("is damaged: it claims more content than a file can have")?;
    zstd::bulk::decompress(body, length)
        .map(Bytes::from)
        .map_err(|error| format!("is damaged: {error}"))
}

struct Header {
    fingerprint: Fingerprint,
    salt: [u8; SALT_BYTES],
    name: String,
    length: usize,
}

impl Header {
    fn decode(file: &[u8]) -> Option<Self> {
        let (&fingerprint, rest) = file.get(MAGIC.len() + 1..)?.split_first_chunk()?;
        let (&salt, rest) = rest.split_first_chunk()?;
        let (&name_length, rest) = rest.split_first()?;
        let (name, body) = rest.split_at_checked(name_length.into())?;
        let name = String::from_utf8_lossy(name).into_owned();
        Some(Self { fingerprint, salt, name, length: file.len() - body.len() })
    }

    fn key<'a>(&self, keys: &'a Keys) -> Result<Option<&'a Key>, &'static str> {
        match (self.fingerprint, keys.0.as_slice()) {
            (PLAIN, []) => Ok(None),
            // Whoever can write to the store could have made it.
            (PLAIN, _) => Err(NOT_ENCRYPTED),
            (_, []) => Err("is encrypted: name its key with --backup-key-file"),
            (fingerprint, keys) => {
                let key = keys.iter().find(|key| key.fingerprint() == fingerprint);
                key.map(Some).ok_or("is encrypted with a key that is not in the key file")
            }
        }
    }
}

/// Each derived key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).expect("Linux has random bytes");
    bytes
}
