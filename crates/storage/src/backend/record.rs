//! How a value is stored: the CRC-32C of the key and of all that follows, little-endian, and then the value. If that is
//! compressed, all bits of the checksum are inverted.

use std::fmt::Write;
use std::path::Path;

use super::REMEDY;
use super::compression::{Compressed, Compressor, Dictionaries};
use crate::fault::Fault;

pub(super) const SUM_BYTES: usize = 4;
/// Bytes of a key to show in a message.
const SHOWN_BYTES_MAX: usize = 32;

/// A value as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Value<'a> {
    Plain(&'a [u8]),
    Compressed(Compressed<'a>),
}

impl<'a> Value<'a> {
    /// Returns the original bytes, in `buffer` if they are compressed; `None` if they are damaged.
    pub(super) fn original(
        self,
        dictionaries: &Dictionaries,
        buffer: &'a mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        match self {
            Self::Plain(value) => Some(value),
            Self::Compressed(value) => dictionaries.decompress(value, buffer).map(|()| &buffer[..]),
        }
    }

    /// Returns the number of the dictionary that it needs, if any.
    pub(super) fn dictionary(self) -> Option<u8> {
        match self {
            Self::Plain(_) => None,
            Self::Compressed(value) => value.dictionary(),
        }
    }

    /// Returns the length without compression.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Plain(value) => value.len(),
            Self::Compressed(value) => value.len,
        }
    }
}

fn sum(key: &[u8], value: &[u8]) -> u32 {
    crate::checksum::append(crc32c::crc32c(key), value)
}

/// Replaces `stored` by the stored form of `value`, without compression.
pub(super) fn encode(key: &[u8], value: &[u8], stored: &mut Vec<u8>) {
    stored.clear();
    stored.extend_from_slice(&sum(key, value).to_le_bytes());
    stored.extend_from_slice(value);
}

/// Like [`encode`], with compression if that is worth it. Returns the dictionary that was used.
pub(super) fn compress(
    key: &[u8],
    value: &[u8],
    with: &mut Compressor,
    stored: &mut Vec<u8>,
) -> Option<u8> {
    stored.resize(SUM_BYTES, 0);
    if !with.compress(value, stored) {
        encode(key, value, stored);
        return None;
    }
    let (head, compressed) = stored.split_at_mut(SUM_BYTES);
    head.copy_from_slice(&(!sum(key, compressed)).to_le_bytes());
    with.dictionary().map(|(number, _)| number)
}

/// Returns the value, or `None` if the checksum does not match.
pub(super) fn decode<'a>(key: &[u8], stored: &'a [u8]) -> Option<Value<'a>> {
    let (stored_sum, value) = stored.split_first_chunk::<SUM_BYTES>()?;
    match u32::from_le_bytes(*stored_sum) ^ sum(key, value) {
        0 => Some(Value::Plain(value)),
        u32::MAX => Compressed::parse(value).map(Value::Compressed),
        _ => None,
    }
}

/// Makes the fault of a record in the file at `path` whose checksum does not match.
pub(super) fn mismatch(path: &Path, table: &str, key: &[u8]) -> Fault {
    let mut what = format!("checksum mismatch in table {table}, key ");
    for byte in key.iter().take(SHOWN_BYTES_MAX) {
        // Writing to a string cannot fail.
        let _ = write!(what, "{byte:02x}");
    }
    Fault::damaged(path, 0, what, REMEDY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_the_documented_one() {
        let mut stored = Vec::new();
        encode(b"1234", b"56789", &mut stored);
        // The check value of CRC-32C: the checksum of "123456789".
        assert_eq!(stored, b"\x83\x92\x06\xe356789");
        assert_eq!(decode(b"1234", &stored), Some(Value::Plain(b"56789")));
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut stored = Vec::new();
        encode(b"k", b"value", &mut stored);
        for bit in 0..stored.len() * 8 {
            stored[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(b"k", &stored), None, "bit {bit}");
            stored[bit / 8] ^= 1 << (bit % 8);
        }
        assert_eq!(decode(b"j", &stored), None);
        assert_eq!(decode(b"k", b"123"), None);
    }
}
