//! Parses endpoints: `host:port`, `http(s)://host:port`, `unix(s):path`.

use http::Uri;
use proto::url::Url;

use crate::Error;
use crate::net::{Route, Traffic};

/// Whether an endpoint uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Security {
    /// `http://`: never.
    Never,
    /// No scheme, or `unix:`: if the client is configured for it.
    Optional,
    /// `https://`, `unixs:`: always.
    Always,
}

/// The address of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    /// A host without brackets, which is resolved when connecting, and a port.
    Tcp(String, u16),
    /// A path in the file system.
    Unix(String),
}

impl Address {
    pub(crate) async fn route(&self, traffic: Traffic) -> std::io::Result<Route> {
        match self {
            Self::Tcp(host, port) => Route::find(host, *port, traffic).await,
            Self::Unix(path) => Ok(Route::unix(path.clone())),
        }
    }
}

/// A parsed endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// As configured.
    pub(crate) text: String,
    pub(crate) address: Address,
    pub(crate) security: Security,
    /// The name that the server's certificate must have, and the authority of requests.
    pub(crate) server_name: String,
    pub(crate) authority: String,
}

impl Endpoint {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        if let Some(path) = text.strip_prefix("unix:") {
            return Ok(Self::unix(text, path, Security::Optional));
        }
        if let Some(path) = text.strip_prefix("unixs:") {
            return Ok(Self::unix(text, path, Security::Always));
        }
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme, rest),
            None => ("", text),
        };
        let security = match scheme.to_ascii_lowercase().as_str() {
            "http" => Security::Never,
            "https" => Security::Always,
            _ => Security::Optional,
        };
        let authority = rest.split('/').next().unwrap_or_default();
        // As for Go, a port alone is on this machine.
        let local = if authority.starts_with(':') { "localhost" } else { "" };
        let parsed: http::uri::Authority = format!("{local}{authority}")
            .parse()
            .map_err(|error: http::uri::InvalidUri| Error::endpoint(text, &error))?;
        let port = match parsed.as_str().split_once(parsed.host()) {
            Some((_, "" | ":")) | None if security == Security::Always => 443,
            Some((_, "" | ":")) | None => 80,
            Some((_, port)) => port[1..].parse().map_err(|error| Error::endpoint(text, &error))?,
        };
        let host = parsed.host().trim_matches(['[', ']']);
        // Neither certificates nor requests have the zone of an address. Only IPv6 addresses keep their brackets.
        let name = host.split('%').next().unwrap_or_default();
        let bracketed = if name.contains(':') { format!("[{name}]") } else { name.to_owned() };
        Ok(Self {
            text: text.to_owned(),
            address: Address::Tcp(host.to_owned(), port),
            security,
            server_name: name.to_owned(),
            authority: match parsed.port() {
                Some(port) => format!("{bracketed}:{port}"),
                None => bracketed,
            },
        })
    }

    /// `unix://relative` and `unix:///absolute` both name what follows `//`.
    fn unix(text: &str, rest: &str, security: Security) -> Self {
        let path = rest.strip_prefix("//").unwrap_or(rest);
        let name = path.rsplit('/').next().unwrap_or(path);
        let server_name = name.split(':').next().unwrap_or(name).to_owned();
        Self {
            text: text.to_owned(),
            address: Address::Unix(path.to_owned()),
            security,
            server_name,
            // Requests need an authority, and a path is not a valid one.
            authority: "localhost".to_owned(),
        }
    }

    /// Returns the URI of requests.
    pub(crate) fn uri(&self, secure: bool) -> Result<Uri, Error> {
        let scheme = if secure { "https" } else { "http" };
        Uri::builder()
            .scheme(scheme)
            .authority(self.authority.as_str())
            .path_and_query("/")
            .build()
            .map_err(|error| Error::endpoint(&self.text, &error))
    }
}

/// Refuses `urls` if one of them cannot be the URL of a member, with the texts of etcd's client.
pub fn check_peer_urls(urls: &[String]) -> Result<(), Error> {
    if urls.is_empty() {
        return Err(Error::PeerUrl("no valid URLs given".to_owned()));
    }
    let checked = urls.iter().try_for_each(|url| Url::parse_strict(url).map(drop));
    checked.map_err(|error| Error::PeerUrl(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, address: Address, security: Security, server_name: &str) {
        let endpoint = Endpoint::parse(text).unwrap();
        assert_eq!(
            (endpoint.address, endpoint.security, endpoint.server_name.as_str()),
            (address, security, server_name),
            "{text}"
        );
    }

    #[test]
    fn forms_of_an_endpoint() {
        let tcp = |host: &str, port| Address::Tcp(host.to_owned(), port);
        let unix = |text: &str| Address::Unix(text.to_owned());
        check("127.0.0.1:2379", tcp("127.0.0.1", 2379), Security::Optional, "127.0.0.1");
        check("http://a:1/", tcp("a", 1), Security::Never, "a");
        check("https://a.example", tcp("a.example", 443), Security::Always, "a.example");
        check("https://[::1]:2379", tcp("::1", 2379), Security::Always, "::1");
        check(":2379", tcp("localhost", 2379), Security::Optional, "localhost");
        check(" HTTP://[10.0.0.1]:1", tcp("10.0.0.1", 1), Security::Never, "10.0.0.1");
        check("[fe80::1%eth0]:1", tcp("fe80::1%eth0", 1), Security::Optional, "fe80::1");
        check("unix:///run/etcd.sock", unix("/run/etcd.sock"), Security::Optional, "etcd.sock");
        check("unixs://local:0", unix("local:0"), Security::Always, "local");
        check("unix:local:0", unix("local:0"), Security::Optional, "local");
    }

    #[test]
    fn nonsense_is_refused() {
        assert!(Endpoint::parse("http://a b").is_err());
        assert!(Endpoint::parse("").is_err());
        assert!(Endpoint::parse("a:70000").is_err());
    }
}
