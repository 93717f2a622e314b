//! What a transport and whatever answers its calls share: methods, statuses, payloads, and the bounds on waiting calls.
//!
//! This crate knows no runtime and no member. The services of a member, the client port and the proxy stand on it.

pub mod api;
pub mod budget;
pub mod fair_queue;
pub mod pressure;

pub mod future;
pub mod histogram;
pub mod waiting;

pub use api::call::{Caller, Client, Remote};
