//! The threads that run the node and wait for disks, and the queues between them.

pub(crate) mod apply_observer;
pub mod backend_thread;
pub mod backup_thread;
pub mod inbox;
pub mod log_read_thread;
pub mod long_threads;
pub mod mailbox;
pub mod message_bytes;
pub(crate) mod mounts;
pub mod node_thread;
pub mod outbox;
pub(crate) mod parallel_recovery;
pub mod progress;
pub mod services;
pub mod wal_thread;
