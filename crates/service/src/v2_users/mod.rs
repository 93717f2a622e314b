//! Users of the v2 API. They are independent of the users of v3, but
//! admission needs them for both APIs: a client of v3 must not get around them.

pub(crate) mod accounts;
pub(crate) mod describe;
pub(crate) mod login;
pub(crate) mod store;

use rpc::api::errors;
use rpc::api::status::Status;

/// Why a request about users or members fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The HTTP status of the response.
    pub http_status: u16,
    /// The text for the client.
    pub message: String,
}

impl Refusal {
    pub(crate) fn new(http_status: u16, message: impl Into<String>) -> Self {
        Self { http_status, message: message.into() }
    }

    /// With the prefix that texts about users and roles have.
    pub(crate) fn auth(http_status: u16, text: impl AsRef<str>) -> Self {
        Self::new(http_status, format!("auth: {}", text.as_ref()))
    }

    pub(crate) fn no_user(name: &str) -> Self {
        Self::auth(404, format!("User {name} does not exist."))
    }

    pub(crate) fn no_role(name: &str) -> Self {
        Self::auth(404, format!("Role {name} does not exist."))
    }
}

/// Clients repeat a request that gets 500, so their own mistakes get another status.
impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        if status == errors::PERMISSION_DENIED {
            Self::new(401, "Insufficient credentials")
        } else if status == errors::REQUEST_TOO_LARGE {
            Self::new(400, "the request is too large for --max-request-bytes")
        } else {
            Self::new(500, status.message)
        }
    }
}
