//! Tests that flood or fill a server, and bound its memory or the waits of its other clients.
//!
//! The bounds are those of an optimized server, so `cargo test` leaves these tests out.
//! `cargo xtask load` runs them.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "numbers that tests make are small"
)]

mod auth;
mod bench;
mod budgets;
mod bursts;
mod containers;
mod descriptors;
mod fairness;
mod floods;
mod lawful_clients;
mod lists;
mod long_revisions;
mod peer_port;
mod proxy;
mod slow;
mod sustained;
mod transactions;
mod v2;
mod v2_memory;
