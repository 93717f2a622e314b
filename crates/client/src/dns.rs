//! Resolves all names, with the rules of Go's resolver: `/etc/hosts` first, then the servers and search domains of
//! `/etc/resolv.conf`. Both files are read for each lookup, so changes apply at once.
//!
//! The C library is not asked: it blocks a thread, and glibc and musl search in different ways.
//! macOS is the exception, as in Go: only the system knows `.local` names and those of a split VPN.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

mod exchange;
mod hosts;
mod resolver;
mod shared;

pub use hosts::local_addresses;
pub use resolver::Resolver;
pub use shared::{addresses, addresses_blocking, names};

/// An SRV record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Srv {
    /// Lower priorities are tried first.
    pub priority: u16,
    /// The port.
    pub port: u16,
    /// The host name, without a final dot.
    pub target: String,
}

/// The host name of an address, without a final dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostName(pub String);

/// The addresses of a host: at least one.
pub type Addresses = Result<Vec<IpAddr>, LookupError>;

/// A failed lookup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name}{server}: {failure}")]
pub struct LookupError {
    /// The name that was looked up.
    name: String,
    /// ` on ` and the server that was asked.
    server: String,
    /// The reason.
    failure: Failure,
}

impl LookupError {
    fn new(name: &str, server: Option<SocketAddr>, failure: Failure) -> Self {
        let server = server.map_or_else(String::new, |server| format!(" on {server}"));
        Self { name: name.to_owned(), server, failure }
    }

    /// Whether the name definitely has no such records.
    pub fn is_absent(&self) -> bool {
        self.failure == Failure::NoSuchHost
    }
}

/// Why a query returned no records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The name has none.
    NoSuchHost,
    /// The server failed or returned an invalid response.
    Misbehaving,
    /// The server did not respond in time.
    Timeout,
    /// The query could not be sent.
    Unreachable(std::io::ErrorKind),
}

impl fmt::Display for Failure {
    /// The same texts as those of Go's resolver.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchHost => f.write_str("no such host"),
            Self::Misbehaving => f.write_str("server misbehaving"),
            Self::Timeout => f.write_str("i/o timeout"),
            Self::Unreachable(kind) => kind.fmt(f),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Unreachable(error.kind())
    }
}

#[cfg(test)]
mod tests;
