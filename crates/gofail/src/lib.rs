//! Failpoints: places at which a test can crash or delay a member, with etcd's names and the protocol of its tool gofail.
//!
//! They exist only with the feature `enabled`. See `docs/internals/testing.md`.

#[cfg(feature = "enabled")]
mod http;
#[cfg(feature = "enabled")]
mod points;
#[cfg(feature = "enabled")]
mod terms;

#[cfg(feature = "enabled")]
pub use points::{returns, start};

/// Sets the failpoints of `GOFAIL_FAILPOINTS`, and listens on `GOFAIL_HTTP`. Does nothing in this build.
#[cfg(not(feature = "enabled"))]
pub fn start() -> Result<(), String> {
    Ok(())
}

/// Runs the action of a failpoint, and returns whether that is `return`. Does nothing in this build.
#[cfg(not(feature = "enabled"))]
#[inline]
pub fn returns(_name: &str) -> bool {
    false
}

/// Runs the action of a failpoint, if it has one.
#[inline]
pub fn reach(name: &str) {
    returns(name);
}

/// Like [`reach`], if `condition` holds. A build without failpoints does not evaluate that.
#[inline]
pub fn reach_if(name: &str, condition: impl FnOnce() -> bool) {
    if cfg!(feature = "enabled") && condition() {
        reach(name);
    }
}
