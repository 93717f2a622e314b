//! What the tests of whole clusters share: members and proxies as processes, a network that can fail, loads, and checks.
//!
//! Everything here runs in one thread, on a `LocalSet`: state that tasks share is in cells, and no borrow lives across an
//! await.

pub(crate) mod api;
pub(crate) mod buckets;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod hashes;
pub(crate) mod load;
pub(crate) mod logs;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod registers;
pub(crate) mod watch;
