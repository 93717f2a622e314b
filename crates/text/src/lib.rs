//! Text as people and Go write it: files, sizes, periods, mistyped names, and users' bytes in
//! quotes.
//!
//! This crate knows nothing of a member, so the server and the tools read and print alike.

pub mod escape;
pub mod file;
pub mod go_duration;
pub mod go_values;
pub mod suggest;
pub mod units;
