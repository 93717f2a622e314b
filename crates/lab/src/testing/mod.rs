//! The lab as `#[test]` functions use it: servers run on loopback without root, and whatever fails or takes too long panics.

pub mod auth;
pub mod authority;
pub mod client;
pub mod cluster;
pub mod ctl;
pub mod healthy_clients;
pub mod http1;
pub mod http2;
pub mod peer;
pub mod proxy;
pub mod server;
mod turns;
pub mod v2;
pub mod watch;

pub use self::turns::wait as wait_for_turn;

/// Returns whether loops run at the size that CI uses.
pub fn is_full_size() -> bool {
    std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full")
}
