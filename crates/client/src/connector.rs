//! Opens the transport of a connection: TCP or a Unix socket, with or without TLS.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;

use crate::endpoint::{Address, Endpoint, Security};
use crate::net::{Duplex, Route, Traffic};
use crate::tls::{client_config, explain};
use crate::{Config, Error, Tls};

/// Why a connection has ended before its first byte.
pub(crate) const CLOSED: &str = "the server closed the connection without an answer; if it is stalled or repairs itself, `quorate ctl doctor` says so";

/// The parameters of a connection to one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub(crate) address: Address,
    pub(crate) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// What the server has said first on the last TLS connection.
    pub(crate) greeting: watch::Sender<Greeting>,
}

/// What a server says first after the handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Greeting {
    #[default]
    Awaited,
    /// Data, so it has accepted the client's certificate.
    Received,
    /// It has ended the connection for this reason.
    Refused(String),
}

impl Connector {
    /// Creates the connector of `endpoint`. `tls` has the files of `config`.
    pub(crate) fn new(
        config: &Config,
        endpoint: &Endpoint,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<Self, Error> {
        let tls = match (endpoint.security, tls) {
            (Security::Never, _) | (Security::Optional, None) => None,
            (Security::Optional | Security::Always, Some(tls)) => Some(Arc::clone(tls)),
            (Security::Always, None) => Some(client_config(&Tls::default())?),
        };
        let name = config.tls.as_ref().and_then(|tls| tls.server_name.clone());
        let name = ServerName::try_from(name.unwrap_or_else(|| endpoint.server_name.clone()));
        let tls = tls.map(|tls| name.map(|name| (tls, name))).transpose();
        let tls = tls.map_err(|error| Error::endpoint(&endpoint.text, &error))?;
        Ok(Self { address: endpoint.address.clone(), tls, greeting: watch::Sender::default() })
    }

    pub(crate) async fn connect(self) -> io::Result<TokioIo<Box<dyn Duplex>>> {
        let route = self.address.route(Traffic::Opaque).await?;
        self.connect_by(&route).await
    }

    pub(crate) async fn connect_by(self, route: &Route) -> io::Result<TokioIo<Box<dyn Duplex>>> {
        let stream = route.connect(None).await?;
        let Some((config, name)) = self.tls else { return Ok(TokioIo::new(stream)) };
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(explain)?;
        self.greeting.send_replace(Greeting::Awaited);
        Ok(TokioIo::new(Box::new(Secured { stream, greeting: Some(self.greeting) })))
    }
}

/// A TLS stream that notes why the server refuses it. With TLS 1.3, the server checks the client's certificate after the
/// client's handshake has ended, and the HTTP libraries report its alert only as a closed connection.
struct Secured<T> {
    stream: T,
    /// `None` once it is known whether the server refuses.
    greeting: Option<watch::Sender<Greeting>>,
}

impl<T: Duplex> Secured<T> {
    /// Replaces the error of a write with the alert that the server may have sent. The connection is broken, so the read ends soon.
    fn written<R>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        if matches!(result, Poll::Ready(Err(_)))
            && self.greeting.is_some()
            && let Err(alert) =
                std::task::ready!(Pin::new(self).poll_read(cx, &mut ReadBuf::new(&mut [0])))
        {
            return Poll::Ready(Err(alert));
        }
        result
    }
}

impl<T: Duplex> AsyncRead for Secured<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result =
            std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, buf)).map_err(explain);
        if let Some(greeting) = self.greeting.take() {
            greeting.send_replace(match &result {
                Ok(()) => Greeting::Received,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Greeting::Refused(CLOSED.to_owned())
                }
                Err(error) => Greeting::Refused(error.to_string()),
            });
        }
        Poll::Ready(result)
    }
}

impl<T: Duplex> AsyncWrite for Secured<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.written(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.written(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.written(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
