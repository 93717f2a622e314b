//! Every RPC of the member, from the decoded message to the encoded response.
//!
//! This crate knows no sockets, threads or clocks. It waits for the node, for timers, for blocking threads and for other
//! members, all through [`runtime::Runtime`], which the server implements on tokio. Each serving thread has one
//! [`Services`]; an RPC is a function over its [`context`].

pub mod context;
mod into_status;
pub mod node_client;
pub mod peer_activity;
pub mod queues;
pub mod runtime;
pub mod services;
mod signal;
pub mod stats;
pub mod worker_pool;

mod admission;
pub mod audit;
mod auth;
mod cluster;
pub mod corruption;
pub mod hashes;
mod health;
mod inspect;
mod kv;
mod leader_request;
mod lease;
mod maintenance;
mod recipes;
mod records;
mod repair;
mod snapshot;
mod split_watch;
mod standby;
pub mod v2;
mod watch;
mod write;

#[cfg(feature = "planted-faults")]
pub mod fault_injection;
pub mod redact;
pub mod slow_log;

pub use machine::ETCD_VERSION;

pub use auth::{InitialRoot, Options as AuthOptions, Seed, SignedTokens};
pub use context::{HistoryBound, MemberHandles, Options};
pub use inspect::Inspection;
pub use into_status::IntoStatus;
pub use maintenance::storage_version;
pub use services::{Services, ThreadRole};
