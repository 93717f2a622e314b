//! Failpoints: places at which a test can crash or delay a member, with etcd's names and the protocol of its tool gofail.
//!
//! They exist only with the feature `enabled`. See `docs/internals/testing.md`.

#[cfg(feature = "enabled")]
mod http;
#[cfg(feature = "enabled")]
mod points;
#[cfg(feature = "enabled")]
mod terms;

use std::time::Duration;

#[cfg(feature = "enabled")]
use points::run;
#[cfg(feature = "enabled")]
pub use points::{is_listening, start, take_newly_set};

/// Sets the failpoints of `GOFAIL_FAILPOINTS`, and listens on `GOFAIL_HTTP`. Does nothing in this build.
#[cfg(not(feature = "enabled"))]
pub fn start() -> Result<(), String> {
    Ok(())
}

/// Returns whether a test controls this process through `GOFAIL_HTTP`. Never in this build.
#[cfg(not(feature = "enabled"))]
#[inline]
pub fn is_listening() -> bool {
    false
}

/// Returns true once after a failpoint was set. Never in this build.
#[cfg(not(feature = "enabled"))]
#[inline]
pub fn take_newly_set(_name: &str) -> bool {
    false
}

#[cfg(not(feature = "enabled"))]
fn run(_name: &str, _sleep: impl FnOnce(Duration)) -> Option<String> {
    None
}

/// Runs the action of a failpoint, and returns whether that is `return`.
#[inline]
pub fn returns(name: &str) -> bool {
    run(name, std::thread::sleep).is_some()
}

/// Runs the action of a failpoint. `return("text")` fails with that text.
#[inline]
pub fn check(name: &str) -> std::io::Result<()> {
    run(name, std::thread::sleep).map_or(Ok(()), |text| Err(std::io::Error::other(text)))
}

/// Like [`reach`], but returns the time of a `sleep`, for a task that must not block its thread.
#[inline]
pub fn delay(name: &str) -> Option<Duration> {
    let mut delay = None;
    run(name, |time| delay = Some(time));
    delay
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

#[cfg(all(test, feature = "enabled"))]
mod tests {
    use super::*;

    #[test]
    fn a_caller_gets_the_error_or_the_delay() {
        let list = r#"defragdbFail=1*return("no space");raftBeforeSave=sleep("1h")"#;
        points::set(&mut points::lock(), list).unwrap();
        assert_eq!(check("defragdbFail").unwrap_err().to_string(), "no space");
        check("defragdbFail").unwrap();
        assert!(take_newly_set("raftBeforeSave"));
        assert!(!take_newly_set("raftBeforeSave"));
        assert_eq!(delay("raftBeforeSave"), Some(Duration::from_hours(1)));
    }
}
