//! Client connections: listening sockets, the acceptor, and the threads that serve what it accepts.

pub mod accept;
pub mod bind;
pub mod negotiate;
pub mod serving_thread;
