//! The gateway and the gRPC proxy in front of real members.

mod calls;
mod failures;
mod start;
mod watches;
