//! The harness of all Rust tests that start processes: members and proxies, networks and disks that can fail, loads, and checkers.
//!
//! The commands of the binary `lab` run it in one thread, on a `LocalSet`: state that tasks share is in cells, and no borrow
//! lives across an await. `#[test]` functions start from [`testing`].

#![expect(missing_debug_implementations, reason = "only our own tests use this crate")]

pub mod api;
pub mod buckets;
pub mod certificates;
pub mod cluster;
pub mod device;
pub mod disk;
pub mod frames;
pub mod grpc;
pub mod hashes;
pub mod history;
pub mod load;
pub mod logs;
pub mod network;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod random;
pub mod testing;
pub mod watch;
pub mod workspace;
