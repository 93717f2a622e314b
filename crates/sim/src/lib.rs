//! Runs whole members in a simulated world, with time and disks controlled by a seed, and checks
//! what they do.
//!
//! One seed is one run ([`world::World`]), which depends only on the seed and the code, so every
//! failure can be repeated. The members run the same services and the same node as real servers,
//! with everything below them. The world replaces sockets, threads and operating system, and injects
//! faults at moments that are hard to reach otherwise.

pub mod auth;
pub mod check;
pub mod client;
pub mod cluster;
pub mod disk;
pub mod event_queue;
#[cfg(feature = "planted-faults")]
pub mod fault_injection;
pub mod history;
pub mod lasting;
pub mod model;
pub mod noise;
pub mod operator;
pub mod recovery;
pub mod repair;
pub mod rng;
mod rounds;
pub mod runner;
pub mod runtime;
pub mod scenario;
pub mod serving_thread;
pub mod sites;
mod supervisor;
pub mod tenants;
pub mod workload;
pub mod world;
