//! Retries: which calls may be repeated, and when.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::client::{Client, Leader};
use crate::codec::{Encoded, decode, encode};
use crate::error::{is_never_sent, is_shed, is_transport, wants_new_token};
use crate::link::{HEAD_START, Link, Need};
use crate::{Credentials, Error};

/// Attempts for one call.
const ATTEMPTS_MAX: usize = 100;
/// The pause before another attempt.
const PAUSE: Duration = Duration::from_millis(25);

/// Whether a call may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// It is idempotent: repeated whenever a member is unavailable.
    Repeatable,
    /// Like `Repeatable`, and a member answers it without a quorum.
    Local,
    /// Repeated only if the request was certainly not sent.
    NeverSent,
}

impl Retry {
    /// Returns how a read is repeated.
    pub(crate) fn of_read(is_linearizable: bool) -> Self {
        if is_linearizable { Self::Repeatable } else { Self::Local }
    }
}

/// Defines methods of [`Client`] that send their argument: request, response, name, and whether the call may be repeated.
macro_rules! calls {
    ($service:literal;
     $($(#[$doc:meta])* $call:ident($request:ident) -> $response:ident, $name:literal, $retry:ident;)+) => {
        impl Client {
            $(
                $(#[$doc])*
                pub async fn $call(&self, request: $request) -> Result<$response, Error> {
                    let path = concat!("/etcdserverpb.", $service, "/", $name);
                    self.call(Retry::$retry, path, request).await
                }
            )+
        }
    };
}
pub(crate) use calls;

impl Client {
    /// Makes one call to a healthy member and repeats it if `retry` allows that, until the deadline.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        retry: Retry,
        path: &'static str,
        message: impl Message,
    ) -> Result<R, Error> {
        self.check_size(&message)?;
        let response = self.call_boxed(retry, path, encode(&message)).await?;
        Ok(decode(response)?)
    }

    /// Without the box, each crate that makes a call would compile the retries and tonic's call.
    #[inline(never)]
    fn call_boxed(
        &self,
        retry: Retry,
        path: &'static str,
        message: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(self.call_encoded(retry, path, message))
    }

    async fn call_encoded(
        &self,
        retry: Retry,
        path: &'static str,
        message: Bytes,
    ) -> Result<Bytes, Error> {
        let send = |link| {
            let request = self.request(message.clone(), Leader::Optional);
            async move { self.unary(&link, path, request).await }
        };
        if !matches!(self.shared.config.credentials, Some(Credentials::Token(_))) {
            for _ in 1..ATTEMPTS_MAX {
                match self.attempt(retry, path, send).await {
                    Err(error) if wants_new_token(&error, self.has_password()) => {}
                    answer => return answer,
                }
                self.renew_token().await?;
                self.bound(tokio::time::sleep(PAUSE)).await?;
            }
        }
        self.attempt(retry, path, send).await
    }

    /// Calls `send` with the connection to a healthy member, and again if `retry` allows that, until the deadline.
    pub(crate) async fn attempt<R, F: Future<Output = Result<R, Status>>>(
        &self,
        retry: Retry,
        path: &'static str,
        send: impl Fn(Link) -> F,
    ) -> Result<R, Error> {
        let mut need = if retry == Retry::Local { Need::Answer } else { Need::Quorum };
        let mut attempt = 0;
        loop {
            let link =
                self.pick(need).await.inspect_err(|error| self.warn(path, attempt, error))?;
            let (mut never_sent, mut is_refused) = (false, false);
            let sent = async {
                send(link.clone()).await.map_err(|status| {
                    never_sent =
                        is_never_sent(&status) || (is_shed(&status) && self.endpoints().len() > 1);
                    is_refused = !is_transport(&status);
                    self.failed(&link, &status)
                })
            };
            let answer = if retry == Retry::NeverSent {
                self.in_time(self.while_probing(&link, sent)).await.map_err(Error::after_sending)
            } else {
                // A large read may slow down every member that it moves to.
                let head_start = HEAD_START * (1 << attempt.min(8));
                self.in_time(self.unless_replaced(&link, need, head_start, sent)).await
            };
            let error = match answer {
                Ok(response) => {
                    if need == Need::Quorum {
                        self.shared.links.trust(&link);
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            self.warn(path, attempt, &error);
            if error.is_lasting_refusal() && self.endpoints().len() == 1 {
                return Err(error);
            }
            if is_refused {
                // A member that serves no keys still passes the other probe.
                need = Need::Quorum;
            }
            // The learners of etcd call themselves unavailable, too.
            let is_unavailable =
                error.code() == Some(Code::Unavailable) && !error.is_refused_by_learner();
            let again = never_sent || retry != Retry::NeverSent && is_unavailable;
            attempt += 1;
            if !again || attempt == ATTEMPTS_MAX {
                return Err(error);
            }
            self.bound(tokio::time::sleep(PAUSE)).await?;
        }
    }

    /// Sends one request over `link`.
    pub(crate) async fn unary(
        &self,
        link: &Link,
        path: &'static str,
        request: Request<Bytes>,
    ) -> Result<Bytes, Status> {
        let path = PathAndQuery::from_static(path);
        let answer = self.stub(link).await?.unary(request, path, Encoded).await;
        self.content(answer?)
    }

    /// Opens a stream over `link`.
    pub(crate) async fn stream<Q, R>(
        &self,
        link: &Link,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
        leader: Leader,
    ) -> Result<Streaming<R>, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let request = self.request(requests, leader);
        let path = PathAndQuery::from_static(path);
        let answer = self.stub(link).await?.streaming(request, path, ProstCodec::default()).await;
        self.content(answer?)
    }

    fn content<T>(&self, response: Response<T>) -> Result<T, Status> {
        if let Some(binding) = &self.binding {
            binding.learn(response.metadata())?;
        }
        Ok(response.into_inner())
    }

    async fn stub(&self, link: &Link) -> Result<Grpc<Channel>, Status> {
        let config = &self.shared.config;
        let mut stub = Grpc::new(link.channel.clone())
            .max_encoding_message_size(config.request_bytes_max)
            .max_decoding_message_size(config.response_bytes_max);
        let ready = stub.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        Ok(stub)
    }

    /// Returns the error of a failed call. Drops the connection if it could not carry the call.
    pub(crate) fn failed(&self, link: &Link, status: &Status) -> Error {
        if is_never_sent(status) {
            self.shared.links.broken(link);
        }
        let error = Error::from(status.clone());
        if error.code() == Some(Code::Unavailable) {
            self.shared.links.distrust(link);
            if !is_transport(status) {
                // For the error at the deadline, which may end the retries.
                self.shared.links.note(link, Some(error.to_string()));
            }
        }
        match (error, self.shared.links.refusal_of(link)) {
            (Error::Refused { code, .. }, Some(text)) if is_transport(status) => {
                Error::Refused { code, text }
            }
            (Error::Refused { code, .. }, _) if is_shed(status) => {
                let text = "the member's disk is stalled, it does not reach the leader, or it repairs itself; use another member";
                self.shared.links.note(link, Some(text.to_owned()));
                Error::Refused { code, text: text.to_owned() }
            }
            (error, _) => error,
        }
    }

    fn check_size(&self, message: &impl Message) -> Result<(), Error> {
        let (size, limit) = (message.encoded_len(), self.shared.config.request_bytes_max);
        if size <= limit {
            return Ok(());
        }
        let text = format!("trying to send message larger than max ({size} vs. {limit})");
        Err(Error::Refused { code: Code::ResourceExhausted, text })
    }

    /// Logs a failed attempt.
    fn warn(&self, path: &str, attempt: usize, error: &Error) {
        let endpoints = self.endpoints().join(",");
        let error = match error {
            Error::DeadlineExceeded => format!("{error}: {}", self.causes()),
            _ => error.in_full(),
        };
        tracing::warn!(
            target: "etcd-client",
            endpoints, method = path, attempt, error,
            "retrying of unary invoker failed"
        );
    }
}
