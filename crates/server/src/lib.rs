//! The server: etcd's flags, ports and protocols around one synchronous member (`docs/internals/architecture.md`).
//!
//! Flags, threads, the peer protocol and the routes of HTTP are here. The client port is in [`port`], and what an RPC means in
//! [`service`].

mod audit;
mod availability;
mod client_port;
pub mod config;
mod dry_run;
pub mod http;
mod inspection;
mod jwt;
mod listeners;
pub mod metrics;
mod milestones;
pub mod node_options;
pub mod peer;
pub mod runtime;
pub mod server;
mod shared;
pub mod start;

pub use config::ETCD_VERSION;
