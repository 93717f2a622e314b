//! The JSON gateway, over HTTP/1.1.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use lab::grpc::TIMEOUT;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::Value;
use tokio::net::TcpStream;

/// What the gateway said to one call.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) kind: String,
    /// The JSON values of the body, in order: streams have several.
    pub(crate) values: Vec<Value>,
}

/// One connection to one server.
pub(crate) struct Gateway {
    sender: SendRequest<Full<Bytes>>,
    pub(crate) port: u16,
    /// The header of that name, for all further requests.
    pub(crate) authorization: Option<String>,
}

impl Gateway {
    pub(crate) async fn open(port: u16) -> Result<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port)).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(socket)).await?;
        // Ends when the server or the sender goes.
        tokio::task::spawn_local(connection);
        Ok(Self { sender, port, authorization: None })
    }

    /// Posts a JSON document and returns the answer.
    pub(crate) async fn post(&mut self, route: &str, body: &str) -> Result<Answer> {
        self.send(Method::POST, route, "application/json", body).await
    }

    /// Sends a request and returns the answer; opens the connection again when the server has closed it.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        route: &str,
        kind: &str,
        body: &str,
    ) -> Result<Answer> {
        finish(self.begin(method, route, kind, body).await?).await
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub(crate) async fn begin(
        &mut self,
        method: Method,
        route: &str,
        kind: &str,
        body: &str,
    ) -> Result<Response<Incoming>> {
        if self.sender.is_closed() {
            let authorization = self.authorization.take();
            *self = Self { authorization, ..Self::open(self.port).await? };
        }
        let mut request = Request::builder()
            .method(method)
            .uri(route)
            .header("host", format!("127.0.0.1:{}", self.port))
            .header("content-type", kind);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes())))?;
        let exchange = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        Ok(tokio::time::timeout(TIMEOUT, exchange).await.context("no answer in time")??)
    }
}

/// Reads the rest of a response.
pub(crate) async fn finish(response: Response<Incoming>) -> Result<Answer> {
    let (parts, body) = response.into_parts();
    let body = tokio::time::timeout(TIMEOUT, body.collect()).await.context("no end in time")?;
    let body = body?.to_bytes();
    let kind = parts.headers.get("content-type").map(|kind| kind.as_bytes());
    let kind = String::from_utf8_lossy(kind.unwrap_or_default()).into_owned();
    let values: Result<Vec<Value>, _> =
        serde_json::Deserializer::from_slice(&body).into_iter().collect();
    let text = String::from_utf8_lossy(&body);
    let values = values.with_context(|| format!("not JSON: {text}"))?;
    Ok(Answer { status: parts.status.as_u16(), kind, values })
}

/// Writes an encoded message as the gateway's clients do.
pub(crate) fn to_json(descriptor: &MessageDescriptor, message: &[u8]) -> Result<String> {
    let message = DynamicMessage::decode(descriptor.clone(), message)?;
    let mut json = Vec::new();
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut serializer = serde_json::Serializer::new(&mut json);
    message.serialize_with_options(&mut serializer, &options)?;
    Ok(String::from_utf8(json)?)
}
