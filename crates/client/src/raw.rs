//! Calls straight on one HTTP/2 connection, for load generators: without retries, deadlines or a choice of members.

use std::future::poll_fn;

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::SendStream;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Uri};
use prost::Message;
use tonic::Code;

use crate::frames::{Failure, PREFIX_LEN, Reader};
use crate::link::CONNECTION_WINDOW_BYTES;
use crate::{Client, Dialer, Error};

/// Large enough that the windows limit no list on a fast network.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// One connection, which clones share. It is not opened again when it breaks.
#[derive(Debug, Clone)]
pub struct RawConnection {
    sender: SendRequest<Bytes>,
    origin: Uri,
    token: Option<HeaderValue>,
}

/// A call with any number of messages in both directions.
#[derive(Debug)]
pub struct RawStream {
    requests: SendStream<Bytes>,
    responses: Reader,
}

impl Client {
    /// Opens another connection to `endpoint`, with this client's TLS files and current token. It runs on the caller's runtime.
    pub async fn raw_connection(&self, endpoint: &str) -> Result<RawConnection, Error> {
        let dialer = Dialer::new(endpoint, self.shared.config.tls.clone())?;
        let origin = dialer.origin().clone();
        let stream = self.bound(dialer.connect()).await?.map_err(unavailable)?;
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .enable_push(false);
        let (sender, connection) = builder.handshake(stream).await.map_err(unavailable)?;
        // It ends with the last sender, and calls report what is wrong with it.
        tokio::spawn(connection);
        let token = self.request((), crate::client::Leader::Optional).into_parts().0;
        Ok(RawConnection { sender, origin, token: token.into_headers().remove("token") })
    }
}

impl RawConnection {
    /// Begins a call of the method at `path`, such as `/etcdserverpb.Watch/Watch`.
    pub async fn stream(&self, path: &'static str) -> Result<RawStream, Error> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_parts(uri).map_err(unavailable)?;
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        let mut sender = self.sender.clone().ready().await.map_err(unavailable)?;
        let (head, requests) = sender.send_request(request, false).map_err(unavailable)?;
        Ok(RawStream { requests, responses: Reader::new(head) })
    }

    /// Makes a unary call.
    pub async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<R, Error> {
        let mut stream = self.stream(path).await?;
        stream.requests.send_data(framed(request), true).map_err(unavailable)?;
        let response = stream.receive().await?;
        // Dropping the stream before its trailers would reset it.
        while stream.next().await?.is_some() {}
        Ok(response)
    }
}

impl RawStream {
    /// Queues a message, without a bound.
    pub fn send(&mut self, request: &impl Message) -> Result<(), Error> {
        self.requests.send_data(framed(request), false).map_err(unavailable)
    }

    /// Waits for the next message; the end of the stream is an error. Cancel-safe.
    pub async fn receive<R: Message + Default>(&mut self) -> Result<R, Error> {
        let message = self.next().await?.ok_or(Error::StreamEnded)?;
        R::decode(message).map_err(|error| Error::refused(Code::Internal, &error.to_string()))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(len) = poll_fn(|task| self.responses.poll_len(task)).await.map_err(failed)? else {
            return Ok(None);
        };
        let framed = poll_fn(|task| self.responses.poll_take(task, len)).await.map_err(failed)?;
        Ok(Some(framed.slice(PREFIX_LEN..)))
    }
}

fn failed(failure: Failure) -> Error {
    match failure {
        Failure::Status(status) => status.into(),
        Failure::Lost(reason) => Error::refused(Code::Unavailable, &reason),
        Failure::NotGrpc => {
            Error::refused(Code::Unavailable, "the endpoint does not answer in gRPC")
        }
    }
}

fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_LEN + len);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
    message.encode_raw(&mut bytes);
    bytes.freeze()
}

fn unavailable(error: impl std::error::Error) -> Error {
    Error::refused(Code::Unavailable, &error.to_string())
}
