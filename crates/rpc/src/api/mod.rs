//! The API as transports see it: methods, callers, messages and status codes.

use bytes::Bytes;
use prost::{DecodeError, Message};

use status::{Code, Status};

pub mod call;
pub mod errors;
pub mod method;
pub mod payload;
pub mod status;
pub mod streams;

/// All keys of the v2 API begin with this.
pub const V2_PREFIX: &[u8] = b"\0v2";
/// The key that the gRPC proxy counts to check a member.
pub const PROXY_CHECK_KEY: &[u8] = b"a";
/// The key that says whether authentication of the v2 API is enabled.
pub const V2_AUTH_KEY: Bytes = Bytes::from_static(b"\0v2a");

/// Decodes a request; the text of an error is grpc-go's up to the decoder's own words.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| malformed(&error))
}

/// Returns the status of a request that does not decode.
pub fn malformed(error: &DecodeError) -> Status {
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: proto: {error}"))
}
