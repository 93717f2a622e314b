//! The configuration of a client: endpoints, limits, TLS, credentials.

use std::path::PathBuf;
use std::time::Duration;

/// The default limit of a request, as in etcd's client.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// The default limit of a response.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// How to connect to a cluster.
#[derive(Debug, Clone)]
pub struct Config {
    /// `host:port`, `http(s)://host:port`, `unix(s)://path`; at least one.
    pub endpoints: Vec<String>,
    /// Timeout for fetching a token, and for the first renewal of a lease. Zero is no limit.
    pub dial_timeout: Duration,
    /// Time without data after which a connection with open calls is pinged; at least ten seconds, because servers
    /// close connections that ping more often.
    pub keepalive_time: Duration,
    /// Timeout of a ping.
    pub keepalive_timeout: Duration,
    /// Encoded bytes of one request.
    pub request_bytes_max: usize,
    /// Encoded bytes of one response.
    pub response_bytes_max: usize,
    /// TLS for endpoints that do not begin with `http://`.
    pub tls: Option<Tls>,
    /// The client's credentials.
    pub credentials: Option<Credentials>,
}

impl Config {
    /// Returns a configuration with etcd's defaults.
    pub fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            request_bytes_max: REQUEST_BYTES_MAX,
            response_bytes_max: RESPONSE_BYTES_MAX,
            tls: None,
            credentials: None,
        }
    }
}

/// Files and options of TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The client's certificate chain, PEM.
    pub cert: Option<PathBuf>,
    /// The key of `cert`, PEM.
    pub key: Option<PathBuf>,
    /// CAs for server certificates, PEM; those of the system if absent.
    pub cacert: Option<PathBuf>,
    /// The name that a server's certificate must have, instead of the endpoint's host.
    pub server_name: Option<String>,
    /// Accept any certificate.
    pub skip_verify: bool,
}

/// The credentials of a client.
#[derive(Clone)]
pub enum Credentials {
    /// A user. The client exchanges the password for a token, and renews the token when the server no longer accepts
    /// it.
    Password {
        /// The user's name.
        user: String,
        /// The user's password.
        password: String,
    },
    /// An existing token, which is never renewed.
    Token(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Password({user})"),
            Self::Token(_) => f.write_str("Token"),
        }
    }
}
