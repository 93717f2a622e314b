//! Serves an accepted socket: TLS if the listener has it, then HTTP/2 or HTTP/1.1, depending on the client's first
//! bytes.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use rpc::Remote;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::accept::{AcceptedSocket, Protocols};
use crate::http::handler::Handler;
use crate::system::connections::Slot;
use crate::system::drain::Draining;
use crate::system::gate::Access;
use crate::{grpc, http};

/// Time for the client's first bytes, after the TLS handshake if there is one. Generous, because clients open
/// connections ahead of need. From then on each protocol has its own timeouts.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a connection stays open after its certificate was refused.
const DISMISSAL_TIME: Duration = Duration::from_millis(250);

/// The first bytes of an HTTP/2 client (RFC 9113 §3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS handshake (RFC 8446 §5.1). Neither HTTP/2 nor HTTP/1.1 begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// The length of the header of an HTTP/2 frame, and the type of the frame that begins a request (RFC 9113 §4.1, §6.2).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
/// More than any client sends before its first request.
const BEFORE_REQUEST_BYTES_MAX: usize = 1024;

/// An accepted socket, before it is registered with a serving thread's runtime.
#[derive(Debug)]
pub enum Socket {
    /// TCP, with the client's address.
    Tcp(std::net::TcpStream, SocketAddr),
    /// A Unix domain socket.
    Unix(std::os::unix::net::UnixStream),
}

/// Serves a connection whose protocol is known. A separate future, so the state of the negotiation is freed.
type ServeFuture<'a> = Pin<Box<dyn Future<Output = io::Result<()>> + 'a>>;

/// Serves a connection until it ends, or until its slot is needed for another one.
pub async fn serve(accepted: AcceptedSocket, handler: Rc<impl Handler>, draining: Draining) {
    let AcceptedSocket { socket, protocols, mut slot } = accepted;
    // The slot is only borrowed, so it is freed after the socket is closed.
    let begun = Box::pin(begin(socket, protocols, handler, draining, &mut slot)).await;
    let served = match begun {
        Ok(served) => served.await,
        Err(error) => Err(error),
    };
    if let Err(error) = served {
        tracing::debug!(%error, "a connection ended early");
    }
}

async fn begin(
    socket: Socket,
    protocols: Protocols,
    handler: Rc<impl Handler>,
    draining: Draining,
    slot: &mut Slot,
) -> io::Result<ServeFuture<'_>> {
    match socket {
        Socket::Tcp(stream, address) => {
            tcp(stream, address, protocols, handler, draining, slot).await
        }
        Socket::Unix(stream) => {
            let stream = tokio::net::UnixStream::from_std(stream)?;
            secured(stream, Remote::default(), protocols, handler, draining, slot).await
        }
    }
}

async fn tcp(
    stream: std::net::TcpStream,
    address: SocketAddr,
    protocols: Protocols,
    handler: Rc<impl Handler>,
    draining: Draining,
    slot: &mut Slot,
) -> io::Result<ServeFuture<'_>> {
    let stream = tokio::net::TcpStream::from_std(stream)?;
    if handler.gate().access().is_down() {
        let speaks = async { stream.peek(&mut [0]).await.map(drop) };
        slot.unless_closed(pin!(handler.gate().admit(speaks, Access::is_down))).await??;
    }
    let protocols = match &protocols.plain {
        Some(plain) => {
            let speaks_tls = pin!(speaks_tls_within(FIRST_BYTES_TIMEOUT, &stream, &draining));
            let speaks_tls = slot.unless_closed(speaks_tls).await??;
            if speaks_tls { protocols } else { Protocols::clone(plain) }
        }
        None => protocols,
    };
    secured(stream, Remote::tcp(address), protocols, handler, draining, slot).await
}

/// Returns whether the client starts a TLS handshake. Peeks at the first byte without consuming it.
async fn speaks_tls_within(
    timeout: Duration,
    stream: &tokio::net::TcpStream,
    draining: &Draining,
) -> io::Result<bool> {
    let mut first = [0];
    let read = tokio::select! {
        read = tokio::time::timeout(timeout, stream.peek(&mut first)) => read,
        () = draining.clone().wait() => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    match read {
        Ok(Ok(0)) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(Ok(_)) => Ok(first == [TLS_HANDSHAKE]),
        Ok(Err(error)) => Err(error),
        Err(_elapsed) => Err(io::ErrorKind::TimedOut.into()),
    }
}

async fn secured<T>(
    stream: T,
    remote: Remote,
    protocols: Protocols,
    handler: Rc<impl Handler>,
    draining: Draining,
    slot: &mut Slot,
) -> io::Result<ServeFuture<'_>>
where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let Some(tls) = &protocols.tls else {
        return negotiated(stream, remote, &protocols, handler, draining, slot).await;
    };
    let Some(stream) = slot.unless_closed(pin!(tls.accept(stream, &remote))).await? else {
        return Ok(ended());
    };
    let refusal = tls.refusal(&stream);
    let remote = tls.identify(remote, &stream);
    let remote = if refusal.is_some() { remote.dismissible() } else { remote };
    // Each future that the stream passes through keeps space for it.
    let stream = Box::new(stream);
    let mut served =
        negotiated(stream, remote.clone(), &protocols, handler, draining, slot).await?;
    let Some(refusal) = refusal else { return Ok(served) };
    Ok(Box::pin(async move {
        tokio::select! {
            // First, so that a client that has waited with its first bytes gets no request through.
            biased;
            error = refusal => {
                tracing::warn!(%remote, %error, "closed a connection of a client whose certificate is no longer accepted");
            }
            served = &mut served => return served,
        }
        remote.dismiss();
        tokio::select! {
            biased;
            served = served => served,
            () = Box::pin(last_responses(&remote)) => Ok(()),
        }
    }))
}

/// Gives a dismissed connection the time to tell its watchers where to resume, and to answer the
/// writes that have begun. A balancer would repeat those.
async fn last_responses(remote: &Remote) {
    loop {
        tokio::time::sleep(DISMISSAL_TIME).await;
        if !remote.has_open_write() {
            return;
        }
    }
}

fn ended<'a>() -> ServeFuture<'a> {
    Box::pin(std::future::ready(Ok(())))
}

/// Detects HTTP/2 or HTTP/1.1 and returns the future that serves it, if the listener has that protocol.
async fn negotiated<'a, T>(
    mut stream: T,
    remote: Remote,
    protocols: &Protocols,
    handler: Rc<impl Handler>,
    draining: Draining,
    slot: &'a mut Slot,
) -> io::Result<ServeFuture<'a>>
where
    T: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let first = {
        let first = pin!(async {
            let mut first =
                BytesMut::from(first_bytes_within(FIRST_BYTES_TIMEOUT, &mut stream).await?);
            // gRPC's balancers use a member once they have its settings, and send nothing before. Probes and `ctl` do not wait.
            if first.starts_with(PREFACE) {
                let request = read_until_request(&mut stream, &mut first);
                // A stalled member only delays them, because the client may have a lease to renew.
                handler.gate().admit(request, |access| access == Access::Down).await?;
            }
            io::Result::Ok(first.freeze())
        });
        tokio::select! {
            first = slot.unless_closed(first) => first??,
            () = draining.clone().wait() => return Ok(ended()),
        }
    };
    let is_http2 = first.starts_with(PREFACE);
    let stream = Prefixed { first, stream };
    Ok(match &protocols.http {
        Some(options) if !is_http2 => {
            let options = Arc::clone(options);
            let activity = Arc::clone(slot.activity());
            Box::pin(async move {
                let served =
                    pin!(http::serve(stream, remote, handler, options, draining, activity));
                slot.unless_closed(served).await?
            })
        }
        _ if is_http2 && (protocols.grpc || protocols.tls.is_some()) => {
            // In plain text, HTTP/2 is for gRPC only. Under TLS it also serves plain requests.
            let http = protocols.http.clone().filter(|_| protocols.tls.is_some());
            let options = grpc::connection::Options { grpc: protocols.grpc, http, remote };
            Box::pin(grpc::connection::serve(stream, handler, options, draining, slot).map(Ok))
        }
        _ => ended(),
    })
}

async fn first_bytes_within<T: AsyncRead + Unpin>(
    timeout: Duration,
    stream: &mut T,
) -> io::Result<Bytes> {
    let first = tokio::time::timeout(timeout, first_bytes(stream));
    first.await.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
}

/// Reads until the HTTP/2 preface is complete or ruled out.
async fn first_bytes<T: AsyncRead + Unpin>(stream: &mut T) -> io::Result<Bytes> {
    let mut first = BytesMut::with_capacity(PREFACE.len());
    while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        let mut rest = (&mut *stream).take((PREFACE.len() - first.len()) as u64);
        if rest.read_buf(&mut first).await? == 0 {
            break;
        }
    }
    Ok(first.freeze())
}

/// Appends to `received`, which has the preface of HTTP/2, until a request begins.
async fn read_until_request<T: AsyncRead + Unpin>(
    stream: &mut T,
    received: &mut BytesMut,
) -> io::Result<()> {
    let mut frame = PREFACE.len();
    while frame < BEFORE_REQUEST_BYTES_MAX {
        match received.get(frame..frame + FRAME_HEADER_BYTES) {
            Some([_, _, _, HEADERS_FRAME, ..]) => return Ok(()),
            Some(&[high, middle, low, ..]) => {
                frame += FRAME_HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
            }
            _ => {
                if stream.read_buf(received).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// A stream whose first bytes have been read already.
#[derive(Debug)]
struct Prefixed<T> {
    first: Bytes,
    stream: T,
}

impl<T: AsyncRead + Unpin> AsyncRead for Prefixed<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.first.is_empty() {
            let taken = self.first.len().min(buf.remaining());
            buf.put_slice(&self.first[..taken]);
            // Unlike `advance`, this frees the memory at the end.
            self.first = self.first.slice(taken..);
            if buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            // Adds data that is available now, but does not wait for it.
            return match Pin::new(&mut self.stream).poll_read(cx, buf) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(())),
            };
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Prefixed<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(future)
    }

    #[test]
    fn http_1_and_http_2_are_distinguished_without_losing_a_byte() {
        block_on(async {
            for text in [
                &b"GET /health HTTP/1.1\r\n"[..],
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nframes",
                b"PRI",
                b"",
            ] {
                let mut stream = text;
                let first = first_bytes(&mut stream).await.expect("in memory");
                assert_eq!(first.starts_with(PREFACE), text.starts_with(PREFACE));
                let mut all = Vec::new();
                Prefixed { first, stream }.read_to_end(&mut all).await.expect("in memory");
                assert_eq!(all, text);
            }
        });
    }

    #[test]
    fn clients_that_send_too_little_time_out() {
        block_on(async {
            let timeout = Duration::from_millis(20);
            for said in [&b""[..], b"P", b"PRI * HTTP/2.0\r\n"] {
                let (mut client, mut stream) = tokio::io::duplex(64);
                tokio::io::AsyncWriteExt::write_all(&mut client, said).await.expect("room");
                let error = first_bytes_within(timeout, &mut stream).await.expect_err("too little");
                assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{said:?}");
                tokio::io::AsyncWriteExt::write_all(&mut client, b"GET").await.expect("room");
                assert!(first_bytes_within(timeout, &mut stream).await.is_ok(), "{said:?}");
            }
        });
    }
}
