//! The built process over real sockets: what it acknowledges survives it, it starts and stops as it should, and no
//! client can harm it or the others.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "numbers that tests make are small"
)]

mod auth;
mod backup;
mod calls;
mod canceled_requests;
mod client_crate;
mod client_tls;
mod cluster;
mod command_line;
mod compaction;
mod containers;
mod corruption;
mod crash_writer;
mod ctl;
mod damage;
mod discovery;
mod disk_full;
mod distributions;
mod downgrade;
mod durability;
mod hosts;
mod interfaces;
mod late_writes;
mod leaderless;
mod lifecycle;
mod listeners;
mod malicious_peer;
mod metrics;
mod peer_port;
mod peer_tls;
mod proxy;
mod recipes;
mod recovery;
mod reference;
mod releases;
mod repeats;
mod restore;
mod slow_log;
mod transactions;
mod unusual_headers;
mod v2;
mod watch;
