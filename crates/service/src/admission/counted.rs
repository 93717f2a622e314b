//! Counts what a response holds in the budget of its connection.

use rpc::api::status::Status;
use rpc::budget::{FREE_BYTES, Reservation};

use super::Permit;

/// Something for a response, with memory for it and for its text.
#[derive(Debug)]
pub struct Counted<T> {
    /// What was read.
    pub value: T,
    /// `None` if it is too short to be counted.
    pub held: Option<Reservation>,
}

/// Reads something, and reserves the bytes that `read` returns with it. If they are not available,
/// drops it, waits for them, and reads again: a request that waits holds nothing.
pub(crate) async fn counted<T, E: From<Status>>(
    permit: &Permit<'_>,
    mut read: impl AsyncFnMut() -> Result<(T, usize), E>,
) -> Result<Counted<T>, E> {
    let mut reserved = None;
    loop {
        let (value, bytes) = read().await?;
        if bytes <= FREE_BYTES {
            return Ok(Counted { value, held: None });
        }
        let mut held = reserved.unwrap_or_else(|| permit.responses().empty());
        if held.resize(bytes) {
            return Ok(Counted { value, held: Some(held) });
        }
        drop((value, held));
        reserved = Some(permit.responses().reserve_response(bytes).await?);
    }
}
