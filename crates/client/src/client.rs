//! The client: connections, token, deadline, and the path of every call.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request};

use crate::call::Retry;
use crate::codec::{decode, encode};
use crate::error::DEADLINE_BECAUSE;
use crate::link::Links;
use crate::{Binding, Config, Credentials, Error};

/// The API version that this client reports.
const API_VERSION: &str = "3.7";

/// A client of one cluster. Clones share connections and token.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    pub(crate) deadline: Option<Instant>,
    pub(crate) binding: Option<Binding>,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) links: Links,
    token: Mutex<Option<MetadataValue<Ascii>>>,
    /// Whether the error at a deadline has its causes. Callers of `connect` match on the one without.
    names_causes: bool,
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
        Self::new(config, false)?.logged_in().await
    }

    /// Starts to connect, and leaves fetching a token to [`log_in`](Self::log_in). Must be called within a runtime.
    ///
    /// Where a client from [`connect`](Self::connect) returns [`Error::DeadlineExceeded`], this one returns
    /// [`Error::Refused`] with the code of that name and the [`causes`](Self::causes).
    pub fn open(config: Config) -> Result<Self, Error> {
        Self::new(config, true)
    }

    fn new(config: Config, names_causes: bool) -> Result<Self, Error> {
        let (request, response) = (config.request_bytes_max, config.response_bytes_max);
        if request > response {
            return Err(Error::Limits { request, response });
        }
        let links = Links::open(&config)?;
        let shared = Shared { config, links, token: Mutex::new(None), names_causes };
        Ok(Self { shared: Arc::new(shared), deadline: None, binding: None })
    }

    async fn logged_in(self) -> Result<Self, Error> {
        self.log_in(self.dial_timeout()).await?;
        Ok(self)
    }

    /// Fetches a token within `timeout` if there are a user and a password. Zero is no limit.
    pub async fn log_in(&self, timeout: Duration) -> Result<(), Error> {
        let client = if timeout.is_zero() { self.clone() } else { self.with_timeout(timeout) };
        client.renew_token().await
    }

    /// Returns the same client with a deadline `timeout` from now.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { deadline: Some(Instant::now() + timeout), ..self.clone() }
    }

    /// Returns the same client without a deadline.
    pub fn without_timeout(&self) -> Self {
        Self { deadline: None, ..self.clone() }
    }

    /// Returns the same client, whose calls stay at the cluster and timeline of `binding`.
    pub fn with_binding(self, binding: Option<Binding>) -> Self {
        Self { binding, ..self }
    }

    /// Returns a client of `endpoint` alone, with the same configuration.
    pub async fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let mut config = self.shared.config.clone();
        config.endpoints = vec![endpoint.to_owned()];
        let client =
            Self::new(config, self.shared.names_causes)?.with_binding(self.binding.clone());
        Ok(Self { deadline: self.deadline, ..client.logged_in().await? })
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
                // Otherwise every call would have the size of two.
                let answer = Box::pin(self.authenticate(request)).await;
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
        let path = "/etcdserverpb.Auth/Authenticate";
        let send = |link| {
            let request = self.unsigned(encode(&request), Leader::Optional);
            async move { decode(self.unary(&link, path, request).await?) }
        };
        let response: AuthenticateResponse = self.attempt(Retry::Repeatable, path, send).await?;
        Ok(response.token)
    }

    /// Returns whether calls are authenticated with a password.
    pub(crate) fn has_password(&self) -> bool {
        matches!(self.shared.config.credentials, Some(Credentials::Password { .. }))
    }

    /// Returns why the endpoints have not served a call, as far as that is known. Names them if there are several.
    pub fn causes(&self) -> String {
        match &self.shared.links.causes()[..] {
            [cause] => cause.clone(),
            causes => {
                let causes = self.endpoints().iter().zip(causes);
                let causes = causes.map(|(endpoint, cause)| format!("{endpoint}: {cause}"));
                causes.collect::<Vec<_>>().join("; ")
            }
        }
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

    /// Returns the error at the deadline. If a server refuses this client's certificate, it always says so.
    pub(crate) fn deadline_exceeded(&self) -> Error {
        let refused = |text| Error::Refused { code: Code::DeadlineExceeded, text };
        if self.shared.names_causes {
            return refused(format!("{DEADLINE_BECAUSE}{}", self.causes()));
        }
        self.shared.links.refusal().map_or(Error::DeadlineExceeded, refused)
    }

    /// Runs `call` until the deadline.
    pub(crate) async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(deadline) = self.deadline else { return call.await };
        match tokio::time::timeout_at(deadline, call).await {
            // The gRPC library and the member have timers of their own for the same deadline, rounded down.
            Ok(Err(Error::Refused {
                code: Code::DeadlineExceeded | Code::Cancelled | Code::Unavailable,
                ..
            })) if Instant::now() + Duration::from_millis(1) >= deadline => {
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
        if let Some(binding) = &self.binding {
            binding.add_to(metadata);
        }
        if leader == Leader::Required {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        if let Some(deadline) = self.deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        request
    }
}
