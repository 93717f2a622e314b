//! The two ends of a streaming call, as services see them. The gRPC server and the JSON gateway implement them.

use bytes::Bytes;

use crate::api::payload::Payload;
use crate::api::status::Status;

/// The client is gone: nothing can be sent any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disconnected;

/// Messages from the client.
pub trait RequestStream {
    /// Waits for the next encoded message; `None` after the client has finished sending. Cancel-safe.
    fn message(&mut self) -> impl Future<Output = Result<Option<Bytes>, Status>>;
}

/// Messages to the client.
pub trait ResponseStream {
    /// Sends one message; waits while the client does not read.
    fn send(&mut self, payload: Payload) -> impl Future<Output = Result<(), Disconnected>>;

    /// Sends several messages, with as few writes as possible; leaves `payloads` empty.
    fn send_all(
        &mut self,
        payloads: &mut Vec<Payload>,
    ) -> impl Future<Output = Result<(), Disconnected>> {
        async move {
            for payload in payloads.drain(..) {
                self.send(payload).await?;
            }
            Ok(())
        }
    }

    /// Waits until the client is gone. Cancel-safe.
    fn gone(&mut self) -> impl Future<Output = ()>;
}
