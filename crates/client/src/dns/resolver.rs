//! Which names are asked of which servers, as `resolv.conf` says.
//!
//! hickory's resolver is not used: it stops at a server that refuses or refers, gives all servers one timeout, and answers
//! for 127.0.0.0/8 by itself.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use resolv_conf::ScopedIp;

use super::exchange::exchange;
use super::{Addresses, Failure, HostName, LookupError, Srv, hosts};
use crate::net::{interface, stagger};

/// The number of servers that are used, as in other resolvers.
const SERVERS_MAX: usize = 3;
const PORT: u16 = 53;
/// Time after which the next server is asked as well.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// Time for the addresses of one family after those of the other have arrived. Some servers never answer AAAA.
const OTHER_FAMILY_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers and search domains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolver {
    pub(super) servers: Vec<SocketAddr>,
    /// Domains that are appended to a name.
    pub(super) search: Vec<String>,
    /// A name with so many dots is tried as it is before the search domains; others after them.
    dots_min: usize,
    pub(super) timeout: Duration,
    pub(super) attempts: usize,
    is_tcp_only: bool,
}

/// The server whose response counts, and why it has no records.
type Failed = (Option<SocketAddr>, Failure);

impl Resolver {
    /// Uses the system's configuration.
    pub fn of_system() -> Self {
        // Without the file, as with an empty one, the local machine is asked.
        let file = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let mut resolver = Self::parse(&String::from_utf8_lossy(&file));
        if resolver.search.is_empty() {
            let system = rustix::system::uname();
            let host = system.nodename().to_string_lossy();
            resolver.search.extend(host.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        resolver
    }

    /// Uses these servers.
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, ..Self::parse("") }
    }

    /// Parses the contents of `resolv.conf`. Unknown options are ignored.
    pub fn parse(text: &str) -> Self {
        let (file, _ignored) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let servers = file.nameservers.iter().take(SERVERS_MAX);
        let mut servers: Vec<_> = servers.map(server_address).collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Self {
            servers,
            search: file.get_last_search_or_domain().cloned().collect(),
            dots_min: file.ndots.min(15) as usize,
            timeout: Duration::from_secs(file.timeout.clamp(1, 30).into()),
            attempts: file.attempts.clamp(1, 5) as usize,
            is_tcp_only: file.use_vc,
        }
    }

    /// Looks up the SRV records of `_service._tcp.domain`, by priority.
    pub async fn srv(&self, service: &str, domain: &str) -> Result<Vec<Srv>, LookupError> {
        let weighted = self.weighted_srv(service, domain).await?;
        Ok(weighted.into_iter().map(|(record, _weight)| record).collect())
    }

    /// Like [`Self::srv`], with the weight of each record.
    pub async fn weighted_srv(
        &self,
        service: &str,
        domain: &str,
    ) -> Result<Vec<(Srv, u16)>, LookupError> {
        let name = format!("_{service}._tcp.{domain}");
        let read = |data: &RData| {
            let RData::SRV(srv) = data else { return None };
            Some((srv_of(data)?, srv.weight))
        };
        self.search(&name, |name| self.records(name, RecordType::SRV, read)).await
    }

    /// Returns the host names of an address: those in the system's file, or those that DNS knows.
    pub async fn names(&self, address: IpAddr) -> Result<Vec<HostName>, LookupError> {
        let names = hosts::names_in(&hosts::read(), address);
        if !names.is_empty() {
            return Ok(names);
        }
        let found = self.records(address.into(), RecordType::PTR, host_name_of).await;
        found.map_err(|(server, failure)| LookupError::new(&address.to_string(), server, failure))
    }

    /// Asks for the addresses of both families.
    pub(super) async fn addresses(&self, host: &str) -> Addresses {
        self.search(host, |name| async move {
            let v4 = pin!(self.records(name.clone(), RecordType::A, RData::ip_addr));
            let v6 = pin!(self.records(name, RecordType::AAAA, RData::ip_addr));
            let (Either::Left((first, other)) | Either::Right((first, other))) =
                select(v4, v6).await;
            match first {
                Ok(mut found) => {
                    let more = tokio::time::timeout(OTHER_FAMILY_TIMEOUT, other).await;
                    found.extend(more.into_iter().flatten().flatten());
                    Ok(found)
                }
                Err(failed) => other.await.map_err(|again| more_telling(failed, again)),
            }
        })
        .await
    }

    /// Tries `name` and its forms with search domains until one has records. A failure does not end the search: servers of
    /// a cluster without outside DNS fail for all foreign names.
    async fn search<T, F>(&self, name: &str, ask: impl Fn(Name) -> F) -> Result<T, LookupError>
    where
        F: Future<Output = Result<T, Failed>>,
    {
        let bare = name.trim_end_matches('.');
        let domains = self.search.iter().filter(|_| name == bare);
        let mut names: Vec<_> =
            domains.map(|domain| format!("{bare}.{}.", domain.trim_end_matches('.'))).collect();
        let at = if bare.matches('.').count() >= self.dots_min { 0 } else { names.len() };
        names.insert(at, format!("{bare}."));
        let mut failed = (None, Failure::NoSuchHost);
        for name in names.into_iter().filter_map(|name| Name::from_ascii(name).ok()) {
            match ask(name).await {
                Ok(found) => return Ok(found),
                Err(again) => failed = more_telling(failed, again),
            }
        }
        Err(LookupError::new(bare, failed.0, failed.1))
    }

    /// Asks the servers for the records of one name. Any server may supply them, but a name is absent only if the servers
    /// before have failed: the first often knows private names that the others do not.
    async fn records<T: Ord + Send>(
        &self,
        name: Name,
        kind: RecordType,
        read: fn(&RData) -> Option<T>,
    ) -> Result<Vec<T>, Failed> {
        let query = Query::query(name, kind);
        let mut failed = (None, Failure::Unreachable(std::io::ErrorKind::AddrNotAvailable));
        for _ in 0..self.attempts {
            let asked = self.servers.iter().map(|server| self.ask(*server, query.clone(), read));
            let mut responses = stagger(asked.collect(), NEXT_SERVER_DELAY);
            let mut failures = vec![None; self.servers.len()];
            while let Some((index, response)) = responses.next().await {
                match response {
                    Response::Records(records) => return Ok(records),
                    Response::Absent => failures[index] = Some((true, Failure::NoSuchHost)),
                    Response::Failed(failure) => failures[index] = Some((false, failure)),
                }
                let mut in_order = failures.iter().map_while(|failure| *failure);
                if let Some(at) = in_order.position(|(is_final, _)| is_final) {
                    return Err((Some(self.servers[at]), Failure::NoSuchHost));
                }
            }
            for (server, (_, failure)) in self.servers.iter().zip(failures.into_iter().flatten()) {
                if failure == Failure::NoSuchHost {
                    return Err((Some(*server), failure));
                }
                failed = (Some(*server), failure);
            }
        }
        Err(failed)
    }

    async fn ask<T: Ord>(
        &self,
        server: SocketAddr,
        query: Query,
        read: fn(&RData) -> Option<T>,
    ) -> Response<T> {
        let exchanged = exchange(server, query, self.is_tcp_only);
        let response = match tokio::time::timeout(self.timeout, exchanged).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => {
                return Response::Failed(Failure::Misbehaving);
            }
            Ok(Err(error)) => return Response::Failed(error.into()),
            Err(_elapsed) => return Response::Failed(Failure::Timeout),
        };
        // Owners are not checked, because the name may be an alias.
        let records = response.answers.iter().filter_map(|record| read(&record.data));
        let records: BTreeSet<T> = records.collect();
        let header = response.metadata;
        match header.response_code {
            ResponseCode::NoError if !records.is_empty() => {
                Response::Records(records.into_iter().collect())
            }
            // This may be a referral, so the next server is asked.
            ResponseCode::NoError if !header.authoritative && !header.recursion_available => {
                Response::Failed(Failure::NoSuchHost)
            }
            ResponseCode::NoError | ResponseCode::NXDomain => Response::Absent,
            _ => Response::Failed(Failure::Misbehaving),
        }
    }
}

fn server_address(server: &ScopedIp) -> SocketAddr {
    match server {
        ScopedIp::V6(ip, Some(zone)) => {
            SocketAddrV6::new(*ip, PORT, 0, interface(zone).unwrap_or(0)).into()
        }
        ip => SocketAddr::new(ip.into(), PORT),
    }
}

enum Response<T> {
    Records(Vec<T>),
    /// The server knows that there are none.
    Absent,
    Failed(Failure),
}

/// Returns the first failure that leaves open whether the name exists.
fn more_telling(first: Failed, second: Failed) -> Failed {
    if first.1 == Failure::NoSuchHost { second } else { first }
}

pub(super) fn srv_of(data: &RData) -> Option<Srv> {
    let RData::SRV(srv) = data else { return None };
    Some(Srv { priority: srv.priority, port: srv.port, target: host(&srv.target)? })
}

pub(super) fn host_name_of(data: &RData) -> Option<HostName> {
    let RData::PTR(name) = data else { return None };
    host(name).map(HostName)
}

/// Formats a name if a URL may have it as its host.
fn host(name: &Name) -> Option<String> {
    let is_good = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let labels: Vec<&[u8]> = name.iter().collect();
    let is_host = !labels.is_empty() && labels.iter().copied().flatten().all(is_good);
    String::from_utf8(labels.join(&b'.')).ok().filter(|_| is_host)
}
