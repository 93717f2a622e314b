//! `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, as Go reads them.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Once};

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use http::Uri;
use http::header::PROXY_AUTHORIZATION;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use proto::url::split_host_port;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;

use super::{Duplex, Traffic};
use crate::{Tls, tls};

/// A forgotten variable is hard to find, so the first use is logged.
static ANNOUNCED: Once = Once::new();

/// The proxy for one host and port.
#[derive(Debug, Clone)]
pub(super) struct Proxy {
    server: Intercept,
    target: Uri,
    traffic: Traffic,
}

impl Proxy {
    pub(super) fn from_environment(host: &str, port: u16, traffic: Traffic) -> Option<Self> {
        let variable = |name: &str| {
            let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
            set(name).or_else(|| set(&name.to_ascii_lowercase()))
        };
        let server = variable(variable_for(traffic))?;
        let exempt = variable("NO_PROXY").unwrap_or_default();
        let proxy = Self::choose(&server, &exempt, host, port, traffic)?;
        ANNOUNCED.call_once(|| {
            let (variable, proxy) = (variable_for(traffic), proxy.server.uri());
            tracing::info!(variable, %proxy, host, "connecting through a proxy; NO_PROXY exempts hosts");
        });
        Some(proxy)
    }

    fn choose(server: &str, exempt: &str, host: &str, port: u16, traffic: Traffic) -> Option<Self> {
        let is_local = match host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
            Err(_name) => host.is_empty() || host.eq_ignore_ascii_case("localhost"),
        };
        // The matcher knows neither ports nor `*.domain`, and takes `*` for names only.
        let exempt =
            exempt.split(',').map(str::trim).filter_map(|entry| match split_host_port(entry) {
                Some((host, only)) => (only.parse() == Ok(port)).then_some(host),
                None => Some(entry.trim_matches(['[', ']'])),
            });
        let exempt: Vec<_> =
            exempt.map(|entry| entry.strip_prefix("*.").unwrap_or(entry)).collect();
        if is_local || exempt.contains(&"*") {
            return None;
        }
        let target = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let target: Uri = format!("http://{target}:{port}").parse().ok()?;
        let server = Matcher::builder()
            .http(server)
            .no(exempt.join(","))
            .build_lossy()
            .intercept(&target)?;
        Some(Self { server, target, traffic })
    }

    /// Returns the proxy's own host and port.
    pub(super) fn host_and_port(&self) -> (&str, u16) {
        let uri = self.server.uri();
        let default = match self.scheme() {
            "http" => 80,
            "https" => 443,
            _ => 1080,
        };
        (uri.host().unwrap_or_default().trim_matches(['[', ']']), uri.port_u16().unwrap_or(default))
    }

    fn scheme(&self) -> &str {
        self.server.uri().scheme_str().unwrap_or_default()
    }

    /// Whether the proxy gets the requests themselves. Proxies often allow tunnels only to port 443.
    fn forwards(&self) -> bool {
        self.traffic == Traffic::PlainHttp && self.scheme().starts_with("http")
    }

    /// Turns a connection to the proxy into one to the target.
    pub(super) async fn open(&self, stream: TcpStream) -> io::Result<Box<dyn Duplex>> {
        let stream: Box<dyn Duplex> = if self.scheme() == "https" {
            let config = tls::client_config(&Tls::default()).map_err(io::Error::other)?;
            let mut config = ClientConfig::clone(&config);
            config.alpn_protocols.clear();
            let name = ServerName::try_from(self.host_and_port().0.to_owned());
            let connector = TlsConnector::from(Arc::new(config));
            Box::new(connector.connect(name.map_err(io::Error::other)?, stream).await?)
        } else {
            Box::new(stream)
        };
        if self.forwards() {
            return Ok(stream);
        }
        self.tunnel(stream).await
    }

    /// Not an `async fn`: the compiler could not tell that its future is `Send`.
    fn tunnel(&self, stream: Box<dyn Duplex>) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        let mut stream = Some(TokioIo::new(stream));
        let connected = tower::service_fn(move |_: Uri| {
            std::future::ready(stream.take().ok_or_else(|| io::Error::other("connected twice")))
        });
        let (server, target) = (self.server.uri().clone(), self.target.clone());
        if self.scheme().starts_with("socks") {
            let mut socks = SocksV5::new(server, connected);
            if let Some((user, password)) = self.server.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            socks.oneshot(target).map_ok(TokioIo::into_inner).map_err(io::Error::other).boxed()
        } else {
            let mut tunnel = Tunnel::new(server, connected);
            if let Some(credentials) = self.server.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            tunnel.oneshot(target).map_ok(TokioIo::into_inner).map_err(io::Error::other).boxed()
        }
    }

    pub(super) fn address<B>(&self, request: &mut http::Request<B>) {
        if !self.forwards() {
            return;
        }
        let mut whole = self.target.clone().into_parts();
        whole.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(whole).unwrap_or_default();
        if let Some(credentials) = self.server.basic_auth() {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
    }

    /// Names the proxy in an error. The kind is dropped, so that no caller takes the proxy's refusal for the target's.
    pub(super) fn blame(&self, error: &io::Error) -> io::Error {
        let (variable, (host, port)) = (variable_for(self.traffic), self.host_and_port());
        io::Error::other(format!(
            "proxy {host}:{port} of {variable} (NO_PROXY exempts hosts): {error}"
        ))
    }
}

fn variable_for(traffic: Traffic) -> &'static str {
    match traffic {
        Traffic::PlainHttp => "HTTP_PROXY",
        Traffic::Opaque => "HTTPS_PROXY",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_exempt_as_in_go() {
        let is_direct = |exempt, host| {
            Proxy::choose("proxy.test:3128", exempt, host, 2380, Traffic::Opaque).is_none()
        };
        for (exempt, host) in [
            ("", "localhost"),
            ("", "127.0.0.2"),
            ("", "::1"),
            ("*", "10.0.0.1"),
            ("a, .SVC", "m.svc"),
            ("*.svc", "m.svc"),
            ("m.svc:2380", "m.svc"),
            ("10.0.0.0/8", "10.0.0.1"),
            ("fd00::/8", "fd00::1"),
            ("[fd00::1]:2380", "fd00::1"),
        ] {
            assert!(is_direct(exempt, host), "{exempt} {host}");
        }
        for (exempt, host) in
            [("", "m"), ("m:2379", "m"), ("svc", "msvc"), ("10.0.0.2", "10.0.0.1")]
        {
            assert!(!is_direct(exempt, host), "{exempt} {host}");
        }
    }

    #[test]
    fn forwarded_requests_have_the_whole_url_and_the_credentials() {
        let proxy =
            Proxy::choose("http://u:p@proxy.test", "", "m", 2380, Traffic::PlainHttp).unwrap();
        let mut request = http::Request::get("/raft?a").body(()).unwrap();
        proxy.address(&mut request);
        assert_eq!(request.uri(), "http://m:2380/raft?a");
        assert_eq!(request.headers()[PROXY_AUTHORIZATION], "Basic dTpw");
        assert!(!proxy.blame(&io::Error::other("x")).to_string().contains("u:p"));
    }
}
