//! Settings of a client port that members and proxies both have.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// A set of texts, or all texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowList {
    /// All texts are allowed.
    Any,
    /// Only these are allowed.
    Only(BTreeSet<String>),
}

impl AllowList {
    /// Returns whether `text` is allowed.
    pub fn allows(&self, text: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Only(texts) => texts.contains(text),
        }
    }

    /// Returns the texts, or `*` if all are allowed.
    pub fn texts(&self) -> Vec<&str> {
        match self {
            Self::Any => vec!["*"],
            Self::Only(texts) => texts.iter().map(String::as_str).collect(),
        }
    }
}

/// TLS of clients and peers.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The client listeners'.
    pub client: TlsInfo,
    /// The peer listeners' and connections'.
    pub peer: TlsInfo,
    /// Go names of TLS 1.2 suites; empty means the default.
    pub cipher_suites: Vec<String>,
    /// Lowest version.
    pub version_min: TlsVersion,
    /// Highest version.
    pub version_max: TlsVersion,
    /// Validity of a generated certificate, in years.
    pub self_signed_validity_years: u32,
}

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    V12,
    /// TLS 1.3.
    V13,
}

/// Certificates of one kind of listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsInfo {
    /// Server certificate.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// Certificate for outgoing connections, if it is different.
    pub client_cert_file: Option<PathBuf>,
    /// Its key.
    pub client_key_file: Option<PathBuf>,
    /// CAs for the certificates of the other side.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revocation lists, PEM or DER.
    pub crl_file: Option<PathBuf>,
    /// Require and verify client certificates.
    pub client_cert_auth: bool,
    /// Generate a certificate if none is given.
    pub auto: bool,
    /// Do not check that a peer's certificate matches its address.
    pub skip_client_san_verification: bool,
    /// Accepted common names; empty accepts all.
    pub allowed_cns: Vec<String>,
    /// Accepted host names; empty accepts all.
    pub allowed_hostnames: Vec<String>,
}

impl TlsInfo {
    /// Returns whether neither a certificate nor a key is given.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Returns whether clients need a certificate.
    pub fn requires_client_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }
}
