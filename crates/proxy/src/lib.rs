//! The TCP [`gateway`] and the gRPC proxy ([`run`]), in front of Quorate or etcd (`docs/decisions/0015-proxy.md`).
//!
//! The gRPC proxy has the member's client port and serving threads. Its main thread chooses the one member that all calls go to,
//! and reads the feed for shared watches. It stores nothing and decides nothing about permissions.

mod config;
mod connect_timeout;
mod discovery;
pub mod gateway;
mod lifecycle;
mod start;
mod tcp_copy;

mod admission;
mod handler;
mod keep_alive;
mod members;
mod merge;
mod metrics;
mod namespace;
mod pages;
mod relay;
mod upstream;
mod watch;

pub use config::{Config, Listen, Members, Registration};
pub use discovery::Discovery;
pub use start::run;
