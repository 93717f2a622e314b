//! `--discovery-srv`: finds the members in the SRV records of a domain.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use client::dns::{Resolver, Srv};
use client::{Dialer, Tls};
use futures_util::future::join_all;

/// As in etcd. It is longer than that of other connections, because an endpoint that fails is not tried again.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// What to look up.
#[derive(Debug, Clone)]
pub struct Discovery {
    /// The domain.
    pub domain: String,
    /// The suffix of the service's name; may be empty.
    pub name: String,
    /// Whether all records count. Otherwise only those with TLS do.
    pub is_insecure: bool,
    /// If set, each member has to show a certificate of these CAs for the domain.
    pub ca_file: Option<PathBuf>,
}

/// A member that a record names.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) url: String,
    pub(crate) record: Srv,
    pub(crate) weight: u16,
}

impl Discovery {
    /// Returns the members that can be trusted, which may be none.
    pub(crate) async fn find(&self) -> Result<Vec<Found>, String> {
        let resolver = Resolver::of_system();
        let look_up = async |service: &str, scheme: &str| {
            let dash = if self.name.is_empty() { "" } else { "-" };
            let records =
                resolver.weighted_srv(&format!("{service}{dash}{}", self.name), &self.domain).await;
            let found = |(record, weight): (Srv, u16)| Found {
                url: format!("{scheme}://{}:{}", record.target, record.port),
                record,
                weight,
            };
            records.map(|records| records.into_iter().map(found).collect::<Vec<_>>())
        };
        let all =
            match tokio::join!(look_up("etcd-client-ssl", "https"), look_up("etcd-client", "http"))
            {
                (Err(secure), Err(plain)) => {
                    return Err(format!("dns lookup errors: {secure} and {plain}"));
                }
                (secure, plain) => secure.into_iter().chain(plain).flatten(),
            };
        let verified = all.map(async |found| {
            let verified = self.verify(&found.url).await.inspect_err(|error| {
                tracing::warn!(endpoint = found.url, %error, "ignoring a discovered endpoint");
            });
            verified.is_ok().then_some(found)
        });
        let found: Vec<Found> = join_all(verified).await.into_iter().flatten().collect();
        if found.is_empty() {
            tracing::warn!("no discovered endpoint is usable; using --endpoints");
        }
        Ok(found)
    }

    async fn verify(&self, url: &str) -> io::Result<()> {
        if self.is_insecure {
            return Ok(());
        }
        if !url.starts_with("https") {
            return Err(io::Error::other("it has no TLS; --insecure-discovery accepts it"));
        }
        if self.ca_file.is_none() {
            return Ok(());
        }
        let server_name = Some(self.domain.trim_end_matches('.').to_owned());
        let tls = Tls { cacert: self.ca_file.clone(), server_name, ..Tls::default() };
        let dialer = Dialer::new(url, Some(tls)).map_err(io::Error::other)?;
        tokio::time::timeout(VERIFY_TIMEOUT, dialer.connect()).await?.map(drop)
    }
}
