//! What a process needs of its system: logs, traces, signals, limits and figures of its usage.
//!
//! This crate knows no port and no member. The server, the proxy and the tools stand on it.

pub mod descriptors;
pub mod logging;
pub mod memory;
pub mod readiness;
pub mod scheduling;
pub mod shutdown;
pub mod spans;
pub mod usage;
