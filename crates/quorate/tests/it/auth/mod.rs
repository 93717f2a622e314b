//! Clients of a member with authentication enabled: who may do what, over gRPC and the JSON gateway.
//!
//! With `QUORATE_BINARY` these tests run against an etcd, too: what they expect is what it does, unless they say otherwise.

mod advisories;
mod audit;
mod certificates;
mod ending;
mod hostile;
mod members;
mod proxy;
mod raw;
mod table;
mod web_tokens;
