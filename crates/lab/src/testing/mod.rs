//! The lab as `#[test]` functions use it: servers run on loopback without root, and whatever fails or takes too long panics.

pub mod authority;
pub mod client;
pub mod cluster;
pub mod http1;
pub mod http2;
pub mod server;
mod turns;

pub use self::turns::{heavy, wait as wait_for_turn};
