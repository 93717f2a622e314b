//! gRPC over HTTP/2, on the frames and flow control of the `h2` crate.
//!
//! Messages are read and written without an intermediate service stack: a call is one future, and responses are encoded
//! once, into the bytes that are written to the socket (`docs/decisions/0003`). No other module uses types of the
//! HTTP/2 library.

pub mod body;
pub mod call;
pub mod connection;
pub mod encoding;
pub mod flood_guard;
pub mod http_fallback;
pub mod message;
pub mod output;
mod pings;
pub mod write_buffer;

/// The future of a request.
type Work = std::pin::Pin<Box<dyn Future<Output = ()>>>;
