//! Checks that a server without TLS begins its answer in HTTP/2.
//!
//! The HTTP libraries take a connection for open as soon as the kernel has accepted it, and report a port that expects TLS
//! only as a "transport error" of the first call.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;

use crate::connector::CLOSED;

/// The type of a TLS record that holds an alert.
const TLS_ALERT: u8 = 21;

/// Returns what is wrong with a server that has sent this byte first, or none before it closed the connection.
pub(super) fn check(first: Option<u8>) -> Result<(), String> {
    let remedy = "use https:// in the endpoint, and --cacert";
    match first {
        // The high byte of the length of a frame with settings.
        Some(0) => Ok(()),
        Some(TLS_ALERT) => Err(format!("tls: the server expects TLS: {remedy}")),
        Some(_) => Err("the answer is not gRPC: this is not a port for clients".to_owned()),
        // Go sends no alert.
        None => Err(format!("{CLOSED}; if it expects TLS, {remedy}")),
    }
}

/// A reader that reports the first byte that it reads.
pub(super) struct FirstByte<R> {
    pub(super) reader: R,
    /// `None` after the first read.
    pub(super) report: Option<mpsc::Sender<Option<u8>>>,
}

impl<R> FirstByte<R> {
    fn report(&mut self, first: Option<u8>) {
        if let Some(report) = self.report.take() {
            // Only the first connection of a channel is waited for.
            let _unwanted = report.try_send(first);
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for FirstByte<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = std::task::ready!(Pin::new(&mut self.reader).poll_read(cx, buf));
        self.report(buf.filled().first().copied());
        Poll::Ready(result)
    }
}

/// A connection whose first write fails is never read.
impl<R> Drop for FirstByte<R> {
    fn drop(&mut self) {
        self.report(None);
    }
}
