//! The server: etcd's flags, ports and protocols around one synchronous member (`docs/internals/architecture.md`).
//!
//! Sockets, TLS, gRPC, HTTP, signals and threads are here. What an RPC means is in [`service`].

pub mod cluster;
pub mod config;
pub mod grpc;
pub mod http;
mod inspection;
pub mod jwt;
pub mod listen;
pub mod metrics;
pub mod node_options;
mod node_start;
pub mod peer;
mod repair;
pub mod runtime;
pub mod server;
pub mod spans;

pub use config::ETCD_VERSION;
