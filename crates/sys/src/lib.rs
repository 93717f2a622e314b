//! The calls that only Linux has, each with a fallback for macOS.
//!
//! A fallback may cost speed or a measurement, but never durability: syncs go through the standard library, which flushes the
//! drive's cache on macOS too. Fallbacks are compiled everywhere, so that tests can run them on Linux.

/// On Linux, returns the value of a block from the function. The rest of the function is the fallback.
macro_rules! on_linux {
    ($block:block) => {
        #[cfg(target_os = "linux")]
        if crate::is_linux() {
            return $block;
        }
    };
}

pub mod clock;
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "hints have no fallback"))]
pub mod file;
pub mod filter;
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "hints have no fallback"))]
pub mod process;
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "the fallback only reads"))]
pub mod socket;

use std::io;
use std::path::Path;
use std::sync::LazyLock;

/// With this variable, a debug build uses the fallbacks on Linux.
pub const PORTABLE: &str = "QUORATE_PORTABLE";

/// Returns whether the calls of Linux are used.
pub fn is_linux() -> bool {
    static IS_PORTABLE: LazyLock<bool> = LazyLock::new(|| std::env::var_os(PORTABLE).is_some());
    cfg!(target_os = "linux") && !(cfg!(debug_assertions) && *IS_PORTABLE)
}

/// Reads a file of `/proc` or `/sys`, which other systems lack.
pub fn read_kernel_file(path: impl AsRef<Path>) -> io::Result<String> {
    if is_linux() { std::fs::read_to_string(path) } else { Err(io::ErrorKind::NotFound.into()) }
}
