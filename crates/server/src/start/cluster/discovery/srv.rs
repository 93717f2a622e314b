//! Finds members by DNS SRV records. Each record is a member with one URL. The
//! one with this member's address gets its name; the others are numbered until they publish their names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use client::dns::{self, LookupError, Resolver};
use process::logging::List;

use crate::config::{Config, DiscoverySrv, NAMES_PAUSE, NAMES_TIMEOUT, Url, members_in, texts};

/// The services and the URL schemes they stand for.
const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];

/// Why the records do not define the members. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum SrvError {
    /// Neither service has records.
    #[error("{0}")]
    None(String),
    /// No record is this member.
    #[error("cannot find local etcd member {0:?} in SRV records")]
    LocalMissing(String),
    /// A record has an invalid host.
    #[error(transparent)]
    Url(#[from] crate::config::UrlError),
}

/// Why one service has no members.
#[derive(Debug, thiserror::Error)]
enum ServiceError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(
        "bootstrap at {found} from DNS for {service} has scheme mismatch with expected peer {expected}"
    )]
    Scheme { found: String, service: String, expected: String },
}

/// Looks up the members. Returns them in the form of `initial-cluster`.
///
/// Repeats that until [`NAMES_TIMEOUT`] while there are no records, or a lookup fails: members that each leave out another
/// record would found different clusters.
pub(super) async fn members(config: &Config, records: &DiscoverySrv) -> Result<String, SrvError> {
    let deadline = Instant::now() + NAMES_TIMEOUT;
    loop {
        let mut failed_lookup = None;
        let found = members_now(config, records, &mut failed_lookup).await;
        let Some(error) = failed_lookup.filter(|_| Instant::now() < deadline) else { return found };
        tracing::warn!(%error, "the SRV records are not complete yet; asking again");
        tokio::time::sleep(NAMES_PAUSE).await;
    }
}

async fn members_now(
    config: &Config,
    records: &DiscoverySrv,
    failed_lookup: &mut Option<LookupError>,
) -> Result<String, SrvError> {
    let resolver = if records.servers.is_empty() {
        Resolver::of_system()
    } else {
        Resolver::new(records.servers.clone())
    };
    let mut found = Vec::new();
    let (mut failures, mut absent, mut unanswered) = (Vec::new(), Vec::new(), None);
    for (scheme, service) in SERVICES {
        let service = match records.service_name.as_str() {
            "" => service.to_owned(),
            suffix => format!("{service}-{suffix}"),
        };
        let asked = Service { resolver: &resolver, scheme, name: &service };
        let (members, error) = match asked.members(config, &records.domain, failed_lookup).await {
            Ok(members) => (members, None),
            Err(error) => {
                let text = format!("error querying DNS SRV records for _{service} {error}");
                match error {
                    ServiceError::Lookup(error) if error.is_absent() => absent.push(error),
                    ServiceError::Lookup(error) => unanswered = Some(error),
                    ServiceError::Scheme { .. } => {}
                }
                (Vec::new(), Some(text))
            }
        };
        tracing::info!(
            service_scheme = scheme,
            service_name = service,
            server_name = config.name,
            discovery_srv = records.domain,
            advertise_peer_urls = ?List(&texts(&config.urls.advertise_peer)),
            found_cluster = ?List(&members),
            error,
            "get cluster for SRV"
        );
        found.extend(members);
        failures.extend(error);
    }
    if found.is_empty() {
        // Only here do these count: one of the two services is usually absent, or fails where foreign names do.
        *failed_lookup = failed_lookup.take().or(unanswered).or_else(|| absent.get(1).cloned());
        return Err(SrvError::None(failures.join("\n")));
    }
    for member in &found {
        tracing::info!(node = member, "got bootstrap from DNS for etcd-server");
    }
    let found = found.join(",");
    if !members_in(&found)?.contains_key(&config.name) {
        tracing::warn!(
            advertise_peer_urls = ?List(&texts(&config.urls.advertise_peer)),
            found,
            "no SRV record leads to this member: host and port of one must resolve to those of --initial-advertise-peer-urls"
        );
        return Err(SrvError::LocalMissing(config.name.clone()));
    }
    Ok(found)
}

struct Service<'a> {
    resolver: &'a Resolver,
    scheme: &'static str,
    name: &'a str,
}

impl Service<'_> {
    async fn members(
        &self,
        config: &Config,
        domain: &str,
        failed_lookup: &mut Option<LookupError>,
    ) -> Result<Vec<String>, ServiceError> {
        let mut own: BTreeMap<SocketAddr, &Url> = BTreeMap::new();
        for url in config.urls.advertise_peer.iter().filter(|url| !url.is_unix()) {
            own.insert(address(url.host(), url.port()).await?, url);
        }
        let (mut members, mut number, mut failed) = (Vec::new(), 0, None);
        for record in self.resolver.srv(self.name, domain).await? {
            let address = match address(&record.target, record.port).await {
                Ok(address) => address,
                Err(error) => {
                    *failed_lookup = Some(error.clone());
                    failed = Some(error.into());
                    continue;
                }
            };
            let url = format!("{}://{}:{}", self.scheme, record.target, record.port);
            let expected = own.get(&address);
            let is_secure = self.scheme == "https";
            if let Some(expected) = expected.filter(|own| own.is_secure() != is_secure) {
                let (service, expected) = (self.name.to_owned(), expected.to_string());
                failed = Some(ServiceError::Scheme { found: url, service, expected });
                continue;
            }
            if expected.is_some() {
                members.push(format!("{}={url}", config.name));
            } else {
                members.push(format!("{number}={url}"));
                number += 1;
            }
        }
        match failed {
            Some(error) if members.is_empty() => Err(error),
            _ => Ok(members),
        }
    }
}

/// Resolves an address. Prefers IPv4, as etcd does.
async fn address(host: &str, port: u16) -> Result<SocketAddr, LookupError> {
    let found = dns::addresses(host).await?;
    let first = found.into_iter().min_by_key(|address| (address.is_ipv6(), *address));
    Ok((first.expect("a host that was found has an address"), port).into())
}
