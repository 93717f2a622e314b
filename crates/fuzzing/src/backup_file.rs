//! What a restore reads: a file behind the right checksum and under the name that it claims, its content, and names.

use backup::format::{self, operation};
use backup::{ChainName, Keys, Location};
use bytes::Bytes;

/// Where a file has the length of its name.
const NAME_OFFSET: usize = 49;

/// Runs one input.
pub fn run(data: &[u8]) {
    let name = data.get(NAME_OFFSET..).and_then(<[u8]>::split_first);
    let name = name.and_then(|(length, rest)| rest.get(..usize::from(*length))).unwrap_or_default();
    let file = [data, &crc32c::crc32c(data).to_be_bytes()].concat();
    let opened = format::open(&String::from_utf8_lossy(name), &Keys::default(), file);
    let mut content = opened.unwrap_or_else(|_refused| Bytes::copy_from_slice(data));
    while operation::decode(&mut content).is_some() {}

    let text = String::from_utf8_lossy(data);
    drop(text.parse::<Location>());
    if let Ok(chain) = text.parse::<ChainName>() {
        assert_eq!(chain.to_string(), text.trim_end_matches('/'), "a chain has one name");
    }
}
