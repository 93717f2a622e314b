//! Listening sockets. They are bound before anything else starts, so that a port in use is reported immediately.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use port::config::TlsInfo;
use port::http::HttpOptions;
use port::listen::accept::{Listener, Protocols};
use port::listen::bind::{bind_tcp, bind_unix, try_tcp};
use port::tls::{self, Endpoint, ServerTls};
use process::logging::{self, io_text};

use crate::client_port::ClientPort;
use crate::config::{Config, Environment, Exit, Url};
use crate::dry_run::{Missing, Run, check_file, check_writable};

/// A bound listener. It closes with its last clone.
#[derive(Debug, Clone)]
pub(crate) struct Bound {
    /// The socket.
    pub listener: Arc<Listener>,
    /// The protocols it speaks.
    pub protocols: Protocols,
    /// Its configured URL.
    url: String,
}

/// All listeners of the member.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// For clients; served once the member is ready.
    pub clients: ClientPort,
    /// For metrics and health; served from the start.
    pub metrics: Vec<Bound>,
    /// For other members; served from the start.
    pub peers: Vec<Bound>,
}

/// The listeners before they are bound: their URLs, and what they speak.
#[derive(Debug)]
pub(crate) struct Endpoints {
    peers: Vec<(Url, Protocols)>,
    clients: Vec<(Url, Protocols)>,
    metrics: Vec<(Url, Protocols)>,
}

impl Endpoints {
    /// Reads the certificates. `peer_tls` is the result of [`certificates`] for the peer port.
    pub(crate) fn new(config: &Config, peer_tls: Option<&TlsInfo>, run: Run) -> Result<Self, Exit> {
        let urls = &config.urls;
        let all: Vec<&Url> = [&urls.listen_client, &urls.listen_client_http, &urls.listen_metrics]
            .into_iter()
            .flatten()
            .collect();
        let tls = client_tls(config, &all, run)?;
        let has_http_listeners = !urls.listen_client_http.is_empty();
        let client_tls = |url: &Url| url.is_secure().then(|| tls.clone()).flatten();
        let mut peers = Vec::new();
        let peer_tls = peer_tls.filter(|_| urls.listen_peer.iter().any(Url::is_secure));
        let peer_tls = peer_tls.map(|info| server_tls(config, info, Endpoint::Peer)).transpose()?;
        for url in &urls.listen_peer {
            let tls = peer_tls.clone().filter(|_tls| url.is_secure());
            if !url.is_secure() && is_public(url) {
                tracing::warn!(
                    url = url.as_str(),
                    "the peer port has no TLS, and other networks may reach it: whoever does can change all data. Use \
                     https with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or let a firewall admit \
                     members only"
                );
            }
            let protocols = Protocols { tls, grpc: false, http: None, plain: None };
            peers.push((url.clone(), protocols));
        }
        let mut clients = Vec::new();
        for (urls, grpc) in [(&urls.listen_client, true), (&urls.listen_client_http, false)] {
            let http = (!grpc || !has_http_listeners).then(|| http_options(config));
            for (url, secure) in by_address(urls) {
                let plain = protocols(None, grpc, http.clone());
                let protocols = match secure.and_then(client_tls) {
                    Some(tls) if url.is_secure() => protocols(Some(tls), grpc, http.clone()),
                    Some(tls) => {
                        let both = protocols(Some(tls), grpc, http.clone());
                        Protocols { plain: Some(Arc::new(plain)), ..both }
                    }
                    None => plain,
                };
                clients.push((url.clone(), protocols));
            }
        }
        let mut metrics = Vec::new();
        for url in &urls.listen_metrics {
            let only = HttpOptions::metrics_only();
            metrics.push((url.clone(), protocols(client_tls(url), false, Some(only))));
        }
        Ok(Self { peers, clients, metrics })
    }

    /// Must be called within the runtime that will accept connections.
    pub(crate) fn bind(
        self,
        config: &Config,
        environment: &Environment,
    ) -> Result<Listeners, Exit> {
        let bind_all = |endpoints: Vec<(Url, Protocols)>| -> Result<Vec<Bound>, Exit> {
            let endpoints = endpoints.into_iter();
            endpoints
                .map(|(url, protocols)| bind(&url, protocols, config.http.reuse_port))
                .collect()
        };
        // Peer listeners are bound first, as in etcd: if two members are configured with the same
        // ports, the error names the peer port.
        let peers = bind_all(self.peers)?;
        let clients = ClientPort::bind(self.clients, config, environment)?;
        Ok(Listeners { clients, metrics: bind_all(self.metrics)?, peers })
    }

    /// The dry run of [`Self::bind`]. Returns the addresses that another process has.
    pub(crate) fn try_bind(&self, config: &Config) -> Result<Vec<String>, Exit> {
        let mut in_use = Vec::new();
        let mut earlier: Vec<(&Url, Option<SocketAddr>)> = Vec::new();
        for (url, _) in self.peers.iter().chain(&self.clients).chain(&self.metrics) {
            let failed = |error| bind_failed(url, &error);
            let address = if url.is_unix() {
                let path = PathBuf::from(url.address());
                std::os::unix::net::SocketAddr::from_pathname(&path).map_err(failed)?;
                check_file(&path, Missing::Refused).map_err(Exit::listener_failed)?;
                None
            } else {
                let tried = try_tcp(url, config.http.reuse_port).map_err(failed)?;
                in_use.extend(tried.is_in_use.then(|| url.address()));
                Some(tried.address)
            };
            for (other, taken) in &earlier {
                let collides = match address.zip(*taken) {
                    Some((address, taken)) => !config.http.reuse_port && overlap(address, taken),
                    None => address == *taken && url.address() == other.address(),
                };
                if collides {
                    return Err(Exit::listener_failed(format!(
                        "the listeners {other} and {url} both have the same address; change one"
                    )));
                }
            }
            earlier.push((url, address));
        }
        Ok(in_use)
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    // With port 0, the system picks a free one.
    one.port() != 0 && one.port() == other.port() && (has_wildcard || one.ip() == other.ip())
}

/// Returns whether a URL listens on all addresses, or on one that is not private.
fn is_public(url: &Url) -> bool {
    match url.host().parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => {
            !(address.is_loopback() || address.is_private() || address.is_link_local())
        }
        Ok(IpAddr::V6(address)) => {
            !(address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local())
        }
        Err(_name) => false,
    }
}

/// Groups `urls` by address. Returns for each address its first or plain-text URL, and its TLS URL if there is one: a
/// TCP address may speak both.
fn by_address(urls: &[Url]) -> Vec<(&Url, Option<&Url>)> {
    let mut groups: Vec<(&Url, Option<&Url>)> = Vec::new();
    for url in urls {
        let secure = url.is_secure().then_some(url);
        let shares = |first: &Url| !first.is_unix() && first.address() == url.address();
        match groups.iter_mut().find(|(first, _)| shares(first) && !url.is_unix()) {
            Some(group) => {
                group.1 = group.1.or(secure);
                if secure.is_none() {
                    group.0 = url;
                }
            }
            None => groups.push((url, secure)),
        }
    }
    groups
}

fn protocols(tls: Option<Arc<ServerTls>>, grpc: bool, http: Option<HttpOptions>) -> Protocols {
    let http = http.map(|http| Arc::new(HttpOptions { tls: tls.is_some(), ..http }));
    Protocols { tls, grpc, http, plain: None }
}

fn http_options(config: &Config) -> HttpOptions {
    HttpOptions {
        metrics_only: false,
        gateway: config.http.grpc_gateway,
        tls: false,
        origins: config.http.cors.clone(),
        hosts: config.http.host_whitelist.clone(),
        advertised: config.urls.advertise_client.iter().map(|url| url.host().to_owned()).collect(),
    }
}

fn client_tls(config: &Config, urls: &[&Url], run: Run) -> Result<Option<Arc<ServerTls>>, Exit> {
    let info = &config.tls.client;
    if !urls.iter().any(|url| url.is_secure()) {
        if !info.is_empty() {
            tracing::warn!(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
        return Ok(None);
    }
    let info = certificates(config, Endpoint::Client, urls, run)?;
    info.map(|info| server_tls(config, &info, Endpoint::Client)).transpose()
}

fn server_tls(config: &Config, info: &TlsInfo, endpoint: Endpoint) -> Result<Arc<ServerTls>, Exit> {
    let tls = ServerTls::new(info, &config.tls, endpoint);
    tls.map(Arc::new).map_err(|error| Exit::listener_failed(error.to_string()))
}

/// Returns the certificates for `urls`, which may be generated. A dry run returns `None` instead of
/// generated certificates.
pub(crate) fn certificates(
    config: &Config,
    endpoint: Endpoint,
    urls: &[&Url],
    run: Run,
) -> Result<Option<TlsInfo>, Exit> {
    let (info, directory) = match endpoint {
        Endpoint::Client => (&config.tls.client, "fixtures/client"),
        Endpoint::Peer => (&config.tls.peer, "fixtures/peer"),
    };
    if run == Run::Dry && info.auto && info.is_empty() {
        let directory = config.data_dir.join(directory);
        if ["cert.pem", "key.pem"].iter().any(|it| fs::File::open(directory.join(it)).is_err()) {
            check_writable(&directory, Missing::Created).map_err(Exit::listener_failed)?;
        }
        return Ok(None);
    }
    let years = config.tls.self_signed_validity_years;
    let info = tls::with_generated(info, endpoint, &config.data_dir, urls, years);
    info.map(Some).map_err(|error| Exit::listener_failed(error.to_string()))
}

pub(crate) fn bind(url: &Url, protocols: Protocols, reuses_port: bool) -> Result<Bound, Exit> {
    let bound = if url.is_unix() {
        bind_unix(&url.address()).map(|listener| Listener::Unix(listener, url.address().into()))
    } else {
        bind_tcp(url, reuses_port).map(Listener::Tcp)
    };
    let listener = bound.map_err(|error| bind_failed(url, &error))?;
    Ok(Bound { listener: Arc::new(listener), protocols, url: url.as_str().to_owned() })
}

fn bind_failed(url: &Url, error: &std::io::Error) -> Exit {
    let network = if url.is_unix() { "unix" } else { "tcp" };
    let address = url.address();
    Exit::listener_failed(format!("listen {network} {address}: bind: {}", io_text(error)))
}

impl Bound {
    fn address(&self) -> &str {
        self.url.split_once("://").map_or(&self.url, |(_, address)| address)
    }

    /// Logs that the listener serves other members now.
    pub(crate) fn announce_peers(&self) {
        tracing::info!(address = self.address(), "serving peer traffic");
    }

    /// Logs that the listener serves clients now.
    pub(crate) fn announce(&self) {
        let (protocols, address) = (&self.protocols, self.address());
        let traffic = match (protocols.grpc, protocols.http.is_some()) {
            (true, true) => "grpc+http",
            (true, false) => "grpc",
            (false, _) => "http",
        };
        if protocols.tls.is_some() {
            tracing::info!(traffic, address, "serving client traffic securely");
        }
        if protocols.tls.is_none() || protocols.plain.is_some() {
            tracing::info!(
                target: logging::DETAIL,
                traffic,
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
    }
}

/// Removes the certificates that `--auto-tls` generates while this value lives. A process whose
/// files have vanished needs them for its listeners, but has to leave the directory as it was.
#[derive(Debug)]
pub(crate) struct GeneratedFiles {
    /// `None` if the path was there before.
    fixtures: Option<PathBuf>,
    data_dir: Option<PathBuf>,
}

impl GeneratedFiles {
    pub(crate) fn expect_in(data_dir: &Path) -> Self {
        let if_missing = |path: PathBuf| (!path.exists()).then_some(path);
        Self {
            fixtures: if_missing(data_dir.join("fixtures")),
            data_dir: if_missing(data_dir.to_owned()),
        }
    }
}

impl Drop for GeneratedFiles {
    fn drop(&mut self) {
        let Some(fixtures) = self.fixtures.take().filter(|it| it.exists()) else { return };
        let removed = fs::remove_dir_all(fixtures)
            .and_then(|()| self.data_dir.take().map_or(Ok(()), fs::remove_dir));
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove generated certificates from the data directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_other_networks_may_reach_are_public() {
        let is_public = |url| is_public(&Url::parse(url).expect("a URL"));
        for url in
            ["http://0.0.0.0:1", "http://[::]:1", "http://203.0.113.7:1", "http://[2001:db8::1]:1"]
        {
            assert!(is_public(url), "{url}");
        }
        for url in [
            "http://127.0.0.1:1",
            "http://[::1]:1",
            "http://10.0.0.1:1",
            "http://[fd00::1]:1",
            "unix://a",
        ] {
            assert!(!is_public(url), "{url}");
        }
    }
}
