//! The state of serving that connections share: their number, the gate, the drain, and timers.

pub mod connections;
pub mod drain;
pub mod gate;
pub mod local_tasks;
pub mod pauses;
pub mod stall_timer;
