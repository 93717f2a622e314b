//! Opens the transport to an endpoint, for programs that speak HTTP/2 themselves.

use std::io;

use http::Uri;

use crate::connector::Connector;
use crate::endpoint::Endpoint;
use crate::net::Duplex;
use crate::x509::Certificate;
use crate::{Config, Error, Tls, tls};

/// A parsed endpoint, with the content of the TLS files.
#[derive(Debug)]
pub struct Dialer {
    connector: Connector,
    origin: Uri,
}

impl Dialer {
    /// Parses `endpoint` and reads the files of `tls`.
    pub fn new(endpoint: &str, tls: Option<Tls>) -> Result<Self, Error> {
        let config = Config { tls, ..Config::new(Vec::new()) };
        let endpoint = Endpoint::parse(endpoint)?;
        let tls = config.tls.as_ref().map(tls::client_config).transpose()?;
        let connector = Connector::new(&config, &endpoint, tls.as_ref())?;
        Ok(Self { origin: endpoint.uri(connector.tls.is_some())?, connector })
    }

    /// Returns the scheme and authority of requests.
    pub fn origin(&self) -> &Uri {
        &self.origin
    }

    /// Returns whether a member could take the client's certificate for a user: unless it certainly has no common name.
    pub fn may_name_user(&self) -> bool {
        let Some((config, _)) = &self.connector.tls else { return false };
        let pair = config.client_auth_cert_resolver.resolve(&[], &[]);
        let Some(leaf) = pair.as_ref().and_then(|pair| pair.cert.first()) else { return false };
        !Certificate::parse(leaf).is_ok_and(|leaf| leaf.common_name().is_empty())
    }

    /// Connects, and does the TLS handshake. Has no timeout.
    pub async fn connect(&self) -> io::Result<Box<dyn Duplex>> {
        Ok(self.connector.clone().connect().await?.into_inner())
    }
}
