//! Every RPC of the member, from the decoded message to the encoded response.
//!
//! This crate knows no sockets, threads or clocks. It waits for the node, for timers, for blocking threads and for other
//! members, all through [`runtime::Runtime`], which the server implements on tokio. Each serving thread has one
//! [`Services`]; an RPC is a function over its context, and over the state of its feature.
//!
//! The modules stand on floors, which `docs/internals/architecture.md` lists.

mod activity;
mod admission;
pub mod audit;
mod auth;
mod cluster;
mod context;
pub mod corruption;
mod credentials;
mod disk_gets;
#[cfg(feature = "planted-faults")]
pub mod fault_injection;
pub mod hashes;
mod health;
mod inspect;
mod into_status;
mod kv;
mod leader_request;
mod lease;
mod maintenance;
pub mod node_client;
mod options;
mod password;
pub mod peer_activity;
pub mod queues;
mod recipes;
mod recording;
mod records;
pub mod redact;
mod repair;
mod requests;
mod response;
pub mod runtime;
pub mod services;
mod signal;
pub mod slow_log;
mod snapshot;
mod split_watch;
mod standby;
pub mod stats;
mod trail;
pub mod v2;
mod v2_users;
mod watch;
pub mod worker_pool;
mod write;

pub use machine::ETCD_VERSION;

pub use inspect::Inspection;
pub use into_status::IntoStatus;
pub use options::{AuthOptions, HistoryBound, InitialRoot, Options, Seed, SignedTokens};
pub use services::{MemberHandles, Services, ThreadRole};
pub use snapshot::storage_version;
pub use trail::Trail;
