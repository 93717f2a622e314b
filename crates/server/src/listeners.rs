//! Listening sockets. They are bound before anything else starts, so that a port in use is reported immediately.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use port::config::TlsInfo;
use port::http::HttpOptions;
use port::listen::accept::{Listener, Protocols};
use port::listen::bind::{bind_tcp, bind_unix};
use port::logging::{self, io_text};
use port::tls::{self, Endpoint, ServerTls};

use crate::client_port::ClientPort;
use crate::config::{Config, Environment, Exit, Url};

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

impl Listeners {
    /// Binds all configured listeners. `peer_tls` is used for HTTPS on the peer port. Must be called within the runtime that
    /// will accept connections.
    pub(crate) fn bind(
        config: &Config,
        environment: &Environment,
        peer_tls: &TlsInfo,
    ) -> Result<Self, Exit> {
        let urls = &config.urls;
        let all: Vec<&Url> = [&urls.listen_client, &urls.listen_client_http, &urls.listen_metrics]
            .into_iter()
            .flatten()
            .collect();
        let tls = client_tls(config, &all)?;
        let has_http_listeners = !urls.listen_client_http.is_empty();
        let client_tls = |url: &Url| url.is_secure().then(|| tls.clone()).flatten();
        // Peer listeners are bound first, as in etcd: if two members are configured with the same ports, the error
        // names the peer port.
        let mut peers = Vec::new();
        let peer_tls = urls.listen_peer.iter().any(Url::is_secure).then(|| {
            let tls = ServerTls::new(peer_tls, &config.tls, Endpoint::Peer);
            tls.map(Arc::new).map_err(|error| Exit::listener_failed(error.to_string()))
        });
        let peer_tls = peer_tls.transpose()?;
        for url in &urls.listen_peer {
            let tls = peer_tls.clone().filter(|_tls| url.is_secure());
            if tls.is_none() && is_public(url) {
                tracing::warn!(
                    url = url.as_str(),
                    "the peer port has no TLS, and other networks may reach it: whoever does can change all data. Use \
                     https with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or let a firewall admit \
                     members only"
                );
            }
            let protocols = Protocols { tls, grpc: false, http: None, plain: None };
            peers.push(bind(url, protocols, config.http.reuse_port)?);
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
        let clients = ClientPort::bind(clients, config, environment)?;
        let mut metrics = Vec::new();
        for url in &urls.listen_metrics {
            let only = HttpOptions { metrics_only: true, ..http_options(config) };
            metrics.push(bind(
                url,
                protocols(client_tls(url), false, Some(only)),
                config.http.reuse_port,
            )?);
        }
        Ok(Self { clients, metrics, peers })
    }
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
    }
}

fn client_tls(config: &Config, urls: &[&Url]) -> Result<Option<Arc<ServerTls>>, Exit> {
    let info = &config.tls.client;
    if !urls.iter().any(|url| url.is_secure()) {
        if !info.is_empty() {
            tracing::warn!(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
        return Ok(None);
    }
    let years = config.tls.self_signed_validity_years;
    let tls = tls::with_generated(info, Endpoint::Client, &config.data_dir, urls, years)
        .and_then(|info| ServerTls::new(&info, &config.tls, Endpoint::Client))
        .map_err(|error| Exit::listener_failed(error.to_string()))?;
    Ok(Some(Arc::new(tls)))
}

pub(crate) fn bind(url: &Url, protocols: Protocols, reuses_port: bool) -> Result<Bound, Exit> {
    let bound = if url.is_unix() {
        bind_unix(&url.address()).map(|listener| Listener::Unix(listener, url.address().into()))
    } else {
        bind_tcp(url, reuses_port).map(Listener::Tcp)
    };
    let listener = bound.map_err(|error| {
        let network = if url.is_unix() { "unix" } else { "tcp" };
        let address = url.address();
        Exit::listener_failed(format!("listen {network} {address}: bind: {}", io_text(&error)))
    })?;
    Ok(Bound { listener: Arc::new(listener), protocols, url: url.as_str().to_owned() })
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
