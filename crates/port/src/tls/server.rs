//! TLS of listeners.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::client::tls::{RuleVerifier, Rules, explain, read_pair};
use ::client::x509::{Certificate, Purpose, Refusal};
use process::logging::io_text;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

use super::files::{Configured, Credentials};
use super::pace::paced;
use super::{Endpoint, Error, addresses, own, shown, suites, versions};
use crate::config::{Tls, TlsInfo};

/// Time for a handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The TLS of one kind of listener.
#[derive(Debug)]
pub struct ServerTls {
    configured: Arc<Configured<ServerConfig>>,
    endpoint: Endpoint,
    /// Whether common names of clients count as names of users.
    names_users: bool,
    /// Whether a client's certificate has to belong to its address.
    checks_addresses: bool,
}

impl ServerTls {
    /// Reads and checks all files of `info`.
    pub fn new(info: &TlsInfo, tls: &Tls, endpoint: Endpoint) -> Result<Self, Error> {
        let pair = info.server_pair()?;
        if !info.allowed_cns.is_empty() && !info.allowed_hostnames.is_empty() {
            return Err(Error::AllowedNames {
                cns: info.allowed_cns.clone(),
                hostnames: info.allowed_hostnames.clone(),
            });
        }
        let provider = Arc::new(suites::provider(&tls.cipher_suites).map_err(Error::Suites)?);
        if let Some((cert, key)) = info.client_pair()?.filter(|client_pair| *client_pair != pair) {
            read_pair(cert, key, &provider)?;
        }
        let configure = {
            let (info, provider) = (info.clone(), Arc::clone(&provider));
            let (versions, protocols) = (versions(tls), protocols(endpoint));
            move |credentials: &Credentials| {
                let verifies = info.requires_client_certificate();
                let rules = if verifies { credentials.rules(&info) } else { Rules::default() };
                if rules.roots.as_ref().is_some_and(|roots| roots.is_empty()) {
                    return Err(Error::NoAuthority);
                }
                let verifier = Arc::new(RuleVerifier::new(rules));
                let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
                    .with_protocol_versions(&versions)?;
                let builder = if verifies {
                    builder.with_client_cert_verifier(Arc::<RuleVerifier>::clone(&verifier))
                } else {
                    builder.with_no_client_auth()
                };
                let pair = credentials.pair.as_ref().expect("listeners have one");
                let mut config = builder.with_cert_resolver(Arc::<SingleCertAndKey>::clone(pair));
                config.alpn_protocols.clone_from(&protocols);
                if verifies {
                    // A resumed session does not send the client certificate again, so a revoked or expired one would
                    // still be accepted.
                    config.session_storage = Arc::new(NoServerSessionStorage {});
                    config.send_tls13_tickets = 0;
                }
                Ok((config, verifier))
            }
        };
        let configured = Configured::new(Some(pair), info, &provider, configure)?;
        check_own_certificates(info, endpoint, &configured.last_checked()?.credentials)?;
        info!(
            cert_file = shown(info.cert_file.as_deref()),
            key_file = shown(info.key_file.as_deref()),
            trusted_ca_file = shown(info.trusted_ca_file.as_deref()),
            crl_file = shown(info.crl_file.as_deref()),
            client_cert_auth = info.client_cert_auth,
            "starting with {} TLS",
            match endpoint {
                Endpoint::Client => "client",
                Endpoint::Peer => "peer",
            }
        );
        let names_users = info.client_cert_auth && endpoint == Endpoint::Client;
        let checks_addresses = !info.skip_client_san_verification;
        Ok(Self { configured, endpoint, names_users, checks_addresses })
    }

    /// Adds the name in the client's certificate. Only `--client-cert-auth` makes that name a user.
    pub fn identify<S>(&self, mut remote: rpc::Remote, stream: &TlsStream<S>) -> rpc::Remote {
        let connection = stream.get_ref().1;
        let leaf = connection.peer_certificates().and_then(<[_]>::first);
        remote.serial =
            leaf.and_then(|der| Some(Certificate::parse(der).ok()?.serial_text().into()));
        match client_common_name(connection) {
            Some(name) => remote.with_common_name(Some(name.into()), self.names_users),
            // This text stands in for the name in the audit log, and is never a user.
            None => remote.with_common_name(client_description(connection).map(Arc::from), false),
        }
    }

    /// Does the handshake with the client at `remote`. Returns `None` after logging an error or timeout.
    pub async fn accept<S>(&self, stream: S, remote: &dyn fmt::Display) -> Option<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let handshake = async {
            let hello =
                LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
            let named = hello.client_hello().server_name().map(str::to_owned);
            server_name = named.unwrap_or_default();
            let generation = Box::pin(self.configured.current()).await?;
            hello.into_stream(Arc::clone(&generation.config)).await
        };
        let failure = match tokio::time::timeout(HANDSHAKE_MAX, paced(handshake)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => error,
            Err(_elapsed) => std::io::ErrorKind::TimedOut.into(),
        };
        if failure.kind() == std::io::ErrorKind::UnexpectedEof {
            // Clients that disconnect are not worth a warning.
            debug!(remote_addr = %remote, server_name, error = "EOF", "{}", self.rejection());
        } else {
            let text = io_text(&explain(failure));
            warn!(remote_addr = %remote, server_name, error = text, "{}", self.rejection());
        }
        None
    }

    /// Returns whether the client's certificate belongs to the address that it connects from. Logs if it does not.
    pub async fn is_at_its_address<S>(&self, stream: &TlsStream<S>, address: IpAddr) -> bool {
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let Some(leaf) = leaf.filter(|_leaf| self.checks_addresses) else { return true };
        let checked = addresses::check(leaf, address).await;
        if let Err(error) = &checked {
            warn!(remote_addr = %address, error, "{}", self.rejection());
        }
        checked.is_ok()
    }

    fn rejection(&self) -> &'static str {
        match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        }
    }

    /// Returns a future that waits until the client's certificate has been revoked, has expired or is no longer trusted.
    /// There is none if the client has no certificate.
    pub fn refusal<S>(
        &self,
        stream: &TlsStream<S>,
    ) -> Option<impl Future<Output = Refusal> + use<S>> {
        self.configured.open.refusal(stream.get_ref().1.peer_certificates()?, None)
    }
}

fn check_own_certificates(
    info: &TlsInfo,
    endpoint: Endpoint,
    credentials: &Credentials,
) -> Result<(), Error> {
    let rules = || {
        let rules = info.trusted_ca_file.is_some().then(|| credentials.rules(info))?;
        Some(match endpoint {
            Endpoint::Peer => rules,
            // Allowed names and revocations are meant for clients only.
            Endpoint::Client => Rules { roots: rules.roots, ..Rules::default() },
        })
    };
    own::check(info.server_pair()?.0, Purpose::Server, rules());
    if let (Endpoint::Peer, Some((cert, _key))) = (endpoint, info.client_pair()?) {
        own::check(cert, Purpose::Client, rules());
    }
    Ok(())
}

/// Returns the protocols that are offered. Members of etcd speak HTTP/1.1 if none is.
fn protocols(endpoint: Endpoint) -> Vec<Vec<u8>> {
    match endpoint {
        Endpoint::Client => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        Endpoint::Peer => Vec::new(),
    }
}

fn client_description(connection: &ServerConnection) -> Option<String> {
    let leaf = connection.peer_certificates()?.first()?;
    Some(Certificate::parse(leaf).ok()?.description())
}

/// Returns the common name of the client's verified certificate, if it has one.
pub(super) fn client_common_name(connection: &ServerConnection) -> Option<String> {
    let leaf = connection.peer_certificates()?.first()?;
    Some(Certificate::parse(leaf).ok()?.common_name().to_owned()).filter(|name| !name.is_empty())
}
