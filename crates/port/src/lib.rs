//! What a process needs to serve etcd's clients: sockets, TLS, gRPC and HTTP.
//!
//! This crate knows neither what an RPC means nor who answers it, a member or a proxy.

pub mod config;
pub mod grpc;
pub mod http;
pub mod listen;
pub mod metrics;
pub mod system;
pub mod tls;
