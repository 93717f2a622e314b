//! The client: connections, token, deadline, and the path of every call.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request};

use crate::link::{Link, Links};
use crate::{Config, Credentials, Error};

/// The API version that this client reports.
const API_VERSION: &str = "3.7";

/// A client of one cluster. Clones share connections and token.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    pub(crate) deadline: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) links: Links,
    token: Mutex<Option<MetadataValue<Ascii>>>,
}

/// Whether the member of a stream has to have a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    Required,
    Optional,
}

impl Client {
    /// Starts to connect, and fetches a token if `config` has a user and a password.
    ///
    /// Otherwise does not wait for a connection; the first call does. Must be called within a runtime.
    pub async fn connect(config: Config) -> Result<Self, Error> {
        let (request, response) = (config.request_bytes_max, config.response_bytes_max);
        if request > response {
            return Err(Error::Limits { request, response });
        }
        let links = Links::open(&config)?;
        let shared = Shared { config, links, token: Mutex::new(None) };
        let client = Self { shared: Arc::new(shared), deadline: None };
        let timeout = client.shared.config.dial_timeout;
        if timeout.is_zero() {
            client.renew_token().await?;
        } else {
            client.with_timeout(timeout).renew_token().await?;
        }
        Ok(client)
    }

    /// Returns the same client with a deadline `timeout` from now.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { shared: Arc::clone(&self.shared), deadline: Some(Instant::now() + timeout) }
    }

    /// Returns the same client without a deadline.
    pub fn without_timeout(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), deadline: None }
    }

    /// Returns a client of `endpoint` alone, with the same configuration.
    pub async fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let mut config = self.shared.config.clone();
        config.endpoints = vec![endpoint.to_owned()];
        let client = Self::connect(config).await?;
        Ok(Self { deadline: self.deadline, ..client })
    }

    /// Returns the endpoints as configured.
    pub fn endpoints(&self) -> &[String] {
        &self.shared.config.endpoints
    }

    /// The timeout for fetching a token, and for the first renewal of a lease.
    pub fn dial_timeout(&self) -> Duration {
        self.shared.config.dial_timeout
    }

    /// Exchanges user and password for a token. Does nothing without them.
    pub(crate) async fn renew_token(&self) -> Result<(), Error> {
        let token = match &self.shared.config.credentials {
            None => return Ok(()),
            Some(Credentials::Token(token)) => token.clone(),
            Some(Credentials::Password { user, password }) => {
                if user.is_empty() || password.is_empty() {
                    return Ok(());
                }
                let request =
                    AuthenticateRequest { name: user.clone(), password: password.clone() };
                let answer = self.authenticate(request).await;
                match answer {
                    Ok(token) => token,
                    Err(error) if error.is_auth_not_enabled() => String::new(),
                    Err(error) => return Err(error),
                }
            }
        };
        let value = if token.is_empty() {
            None
        } else {
            let wrong = || Error::refused(Code::Internal, "the token is not printable ASCII");
            Some(MetadataValue::try_from(token).map_err(|_invalid| wrong())?)
        };
        *self.shared.token.lock().unwrap_or_else(PoisonError::into_inner) = value;
        Ok(())
    }

    async fn authenticate(&self, request: AuthenticateRequest) -> Result<String, Error> {
        const PATH: &str = "/etcdserverpb.Auth/Authenticate";
        let link = self.pick().await?;
        let call = async {
            let answer = self.unary(&link, PATH, self.unsigned(request, Leader::Optional)).await;
            answer.map_err(|status| self.failed(&link, &status))
        };
        let response = self.in_time(call).await;
        let response: AuthenticateResponse =
            response.inspect_err(|error| self.warn(PATH, 0, "", error))?;
        Ok(response.token)
    }

    /// Returns whether calls are authenticated with a password.
    pub(crate) fn has_password(&self) -> bool {
        matches!(self.shared.config.credentials, Some(Credentials::Password { .. }))
    }

    /// Returns an open connection, or fails at the deadline.
    pub(crate) async fn pick(&self) -> Result<Link, Error> {
        let lost = || Error::refused(Code::Unavailable, "the client is closing");
        self.in_time(async { self.shared.links.pick().await.ok_or_else(lost) }).await
    }

    /// Waits until an endpoint has accepted a connection, or none has; returns why not. Calls try again until their
    /// deadline: this is for callers that want to know sooner.
    pub async fn first_failure(&self) -> Option<String> {
        self.shared.links.first_failure().await
    }

    /// Awaits `work` of the caller's, but not beyond the deadline.
    pub async fn bound<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.in_time(async { Ok(work.await) }).await
    }

    /// Returns the error at the deadline. If a server refuses this client's certificate, it says so.
    fn deadline_exceeded(&self) -> Error {
        let refused = |text| Error::Refused { code: Code::DeadlineExceeded, text };
        self.shared.links.refusal().map_or(Error::DeadlineExceeded, refused)
    }

    /// Runs `call` until the deadline.
    pub(crate) async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(deadline) = self.deadline else { return call.await };
        match tokio::time::timeout_at(deadline, call).await {
            Ok(Err(Error::Refused { code: Code::DeadlineExceeded | Code::Cancelled, .. }))
                if Instant::now() >= deadline =>
            {
                Err(self.deadline_exceeded())
            }
            Ok(answer) => answer,
            Err(_elapsed) => Err(self.deadline_exceeded()),
        }
    }

    /// Adds the metadata of every request to `message`: version, token, deadline.
    pub(crate) fn request<T>(&self, message: T, leader: Leader) -> Request<T> {
        let mut request = self.unsigned(message, leader);
        let token = self.shared.token.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = &*token {
            request.metadata_mut().insert("token", token.clone());
        }
        drop(token);
        request
    }

    fn unsigned<T>(&self, message: T, leader: Leader) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if leader == Leader::Required {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        if let Some(deadline) = self.deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        request
    }
}
