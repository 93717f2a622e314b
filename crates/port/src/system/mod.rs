//! What the process needs of the operating system: signals, the end of serving, scheduling, limits, timers, usage.

pub mod connections;
pub mod descriptors;
pub mod drain;
pub mod gate;
pub mod local_tasks;
pub mod memory;
pub mod pauses;
pub mod process;
pub mod scheduling;
pub mod shutdown;
pub mod stall_timer;
