//! The range of keys that a command names.

use bytes::Bytes;
use client::prefix_end;

/// Returns the key and the end of the range. An empty key stands for all keys if there is a range.
pub fn range(key: Bytes, end: Option<Bytes>, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    const LEAST: Bytes = Bytes::from_static(b"\0");
    if !prefix && !from_key {
        return (key, end.unwrap_or_default());
    }
    if key.is_empty() {
        return (LEAST, LEAST);
    }
    let end = if prefix { prefix_end(&key) } else { LEAST };
    (key, end)
}
