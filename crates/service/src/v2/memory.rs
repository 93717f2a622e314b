//! Counts what requests of the v2 API hold in the budgets of their connections.

use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::{FREE_BYTES, Reservation};

use crate::admission::Permit;

/// Reserves memory for a request until it is applied. Does not wait, because the request is in memory already.
pub(super) fn hold_request(
    permit: &Permit<'_>,
    bytes: usize,
) -> Result<Option<Reservation>, Status> {
    if bytes <= FREE_BYTES {
        return Ok(None);
    }
    let held = permit.caller().client().requests().try_reserve(bytes);
    held.map(Some).ok_or(errors::TOO_MANY_INCOMPLETE)
}

/// Returns an upper bound of [`size_with_json`] that needs no scan: hundreds of waiting readers would each scan the value.
/// `None` if the text is short, or if the bound could exceed a connection's share of the smallest budget.
pub(super) fn size_at_worst(text: &[u8]) -> Option<usize> {
    (64 << 10..=1 << 20).contains(&text.len()).then_some(7 * text.len())
}

/// Returns the most that `text` takes as it is and in JSON, with Go's escapes.
pub(super) fn size_with_json(text: &[u8]) -> usize {
    let escaped = |byte: &u8| match byte {
        ..0x20 | b'<' | b'>' | b'&' => 6,
        0x80.. => 3,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    text.len() + text.iter().map(escaped).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use machine::schema::go_json;

    use super::*;

    #[test]
    fn no_text_is_longer_than_its_room() {
        let singles = (0..=u8::MAX).map(|byte| vec![byte]);
        for text in singles.chain(["\u{2028}".into(), "\u{1f600}".into()]) {
            let json = go_json(&String::from_utf8_lossy(&text));
            assert!(text.len() + json.len() - 2 <= size_with_json(&text), "{json}");
        }
    }
}
