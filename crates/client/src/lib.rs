//! A typed client of the etcd API, version 3.
//!
//! [`Client`] has one connection to each endpoint and sends its calls to a member that has passed a probe. A call waits for a
//! connection until its deadline. Reads are retried when a member is unavailable; writes only if they were certainly
//! not sent. [`WatchStream`] and [`KeepAlive`] survive lost connections; [`Session`], [`Mutex`] and [`Election`] are
//! the client-side recipes on leases.

#![warn(missing_docs)]

mod auth;
mod binding;
mod call;
mod claim;
mod client;
mod cluster;
mod codec;
mod config;
mod connector;
mod dialer;
#[doc(hidden)]
pub mod dns;
mod election;
mod endpoint;
mod error;
#[doc(hidden)]
pub mod frames;
mod http1;
mod inspect;
mod keep_alive;
mod kv;
mod lease;
mod link;
mod maintenance;
mod mutex;
#[doc(hidden)]
pub mod net;
mod raw;
mod session;
mod snapshot;
mod standby;
#[doc(hidden)]
pub mod tls;
mod wait;
mod watch;
#[doc(hidden)]
pub mod x509;

pub use binding::Binding;
pub use bytes::Bytes;
pub use client::Client;
pub use config::{Config, Credentials, Tls};
#[doc(hidden)]
pub use dialer::Dialer;
pub use election::{Election, Observer};
pub use endpoint::check_peer_urls;
pub use error::Error;
#[doc(hidden)]
pub use http1::{HttpClient, HttpConnection, HttpResponse};
pub use keep_alive::KeepAlive;
pub use kv::prefix_end;
pub use mutex::Mutex;
pub use proto;
#[doc(hidden)]
pub use raw::{RawConnection, RawStream};
pub use session::Session;
pub use snapshot::{Checksum, Snapshot, Verdict};
pub use standby::StandbyCall;
pub use tonic::Code;
pub use watch::{WatchStream, Watcher};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
