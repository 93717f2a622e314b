//! The validated settings of the gRPC proxy.

use std::path::PathBuf;
use std::time::Duration;

use port::config::Tls;
use port::http::limits::Limits;
use proto::url::Url;

use crate::Discovery;

/// All settings.
#[derive(Debug)]
pub struct Config {
    /// The side of the clients.
    pub listen: Listen,
    /// The side of the cluster.
    pub members: Members,
    /// What `MemberList` names; `None` for the members themselves.
    pub advertised: Option<String>,
    /// Where proxies announce their advertised URLs.
    pub registration: Option<Registration>,
    /// The prefix of all keys; may be empty.
    pub namespace: String,
    /// Open watch streams from which on new ones use the feed.
    pub shared_watch_streams_min: usize,
    /// At least one.
    pub serving_threads: usize,
    /// The memory that the process may use, at its start.
    pub memory_bytes: usize,
    /// Where that limit comes from.
    pub memory_source: process::memory::Source,
    /// Whether debug lines are logged.
    pub is_debug: bool,
    /// Whether each call is logged.
    pub logs_calls: bool,
    /// Flags that were given and have no effect.
    pub ignored: Vec<&'static str>,
}

/// The listeners.
#[derive(Debug)]
pub struct Listen {
    /// For gRPC and HTTP. It has TLS if `tls` has a certificate, whatever its scheme.
    pub clients: Url,
    /// For HTTP only.
    pub metrics: Option<Url>,
    /// Without a part for peers.
    pub tls: Tls,
    /// Where a generated certificate is stored.
    pub data_dir: PathBuf,
    /// What a connection may do.
    pub limits: Limits,
}

/// How members are found and reached.
#[derive(Debug, Clone)]
pub struct Members {
    /// Used if discovery finds none.
    pub endpoints: Vec<String>,
    /// SRV records to look up at the start.
    pub discovery: Option<Discovery>,
    /// Its files can change while the proxy runs.
    pub tls: Option<client::Tls>,
    /// Time between updates of the endpoints from the member list; zero for never.
    pub sync_interval: Duration,
    /// Time without an answer after which a member counts as lost even if there is no other one.
    pub silence_max: Duration,
    /// Whether only members that have proved to be current are used.
    pub keeps_order: bool,
    /// The largest response that is relayed.
    pub response_bytes_max: usize,
}

/// Where proxies announce themselves.
#[derive(Debug)]
pub struct Registration {
    /// Keys are `PREFIX/URL`, within the namespace.
    pub prefix: String,
    /// Seconds that a key outlives its proxy; positive.
    pub ttl: i64,
}
