//! Reads fields of protobuf messages without copying them.

use prost::encoding::decode_varint;

/// Takes a base-128 number off the front of `input`.
#[inline]
pub(crate) fn take_varint(input: &mut &[u8]) -> Option<u64> {
    // Most are tags and short lengths, for which a call costs more than the work.
    if let [byte @ ..0x80, rest @ ..] = *input {
        *input = rest;
        return Some(u64::from(*byte));
    }
    decode_varint(input).ok()
}

/// Takes a length-delimited field off the front of `input`.
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(input)?).ok()?;
    let (bytes, rest) = input.split_at_checked(len)?;
    *input = rest;
    Some(bytes)
}

/// Skips the field whose tag was just taken; `None` when its wire type is unknown or it is cut
/// short.
pub(crate) fn skip_field(input: &mut &[u8], tag: u64) -> Option<()> {
    match tag & 7 {
        0 => take_varint(input).map(|_| ()),
        1 => take_fixed(input, 8),
        2 => take_bytes(input).map(|_| ()),
        5 => take_fixed(input, 4),
        _ => None,
    }
}

fn take_fixed(input: &mut &[u8], len: usize) -> Option<()> {
    *input = input.split_at_checked(len)?.1;
    Some(())
}
