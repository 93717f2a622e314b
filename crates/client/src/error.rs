//! The error type of this crate, with etcd's texts.

use std::path::PathBuf;

use tonic::{Code, Status};

/// Errors of etcd's members that are shown by their text alone.
const KNOWN: &[&str] = &[
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: value is provided",
    "etcdserver: lease is provided",
    "etcdserver: too many operations in txn request",
    "etcdserver: duplicate key given in txn request",
    "etcdserver: invalid client api version",
    "etcdserver: invalid sort option",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: requested lease not found",
    "etcdserver: lease already exists",
    "etcdserver: too large lease TTL",
    "etcdserver: watch canceled",
    "etcdserver: member ID already exist",
    "etcdserver: Peer URLs already exists",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: given member URLs are invalid",
    "etcdserver: member not found",
    "etcdserver: can only promote a learner member",
    "etcdserver: can only promote a learner member which is in sync with leader",
    "etcdserver: too many learner members in cluster",
    "etcdserver: cluster ID mismatch",
    "etcdserver: request is too large",
    "etcdserver: too many requests",
    "etcdserver: root user does not exist",
    "etcdserver: root user does not have root role",
    "etcdserver: user name already exists",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: role name already exists",
    "etcdserver: role name not found",
    "etcdserver: role name is empty",
    "etcdserver: authentication failed, invalid user ID or password",
    "etcdserver: permission not given",
    "etcdserver: permission denied",
    "etcdserver: role is not granted to the user",
    "etcdserver: permission is not granted to the role",
    "etcdserver: authentication is not enabled",
    "etcdserver: invalid auth token",
    "etcdserver: invalid auth management",
    "etcdserver: revision of auth store is old",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: leader changed",
    "etcdserver: not capable",
    "etcdserver: server stopped",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: request timed out, waiting for the applied index took too long",
    "etcdserver: unhealthy cluster",
    "etcdserver: corrupt cluster",
    "etcdserver: rpc not supported for learner",
    "etcdserver: bad leader transferee",
    "etcdserver: wrong downgrade target version format",
    "etcdserver: invalid downgrade target version",
    "etcdserver: cluster version not found during downgrade",
    "etcdserver: cluster has a downgrade job in progress",
    "etcdserver: no inflight downgrade job",
    "etcdserver: request canceled",
    "etcdserver: context deadline exceeded",
];

pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub(crate) const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
pub(crate) const NO_LEADER: &str = "etcdserver: no leader";
pub(crate) const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
pub(crate) const PERMISSION_DENIED: &str = "etcdserver: permission denied";
const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
/// The beginning of an error that names the cause of a missed deadline.
pub(crate) const DEADLINE_BECAUSE: &str = "context deadline exceeded: ";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const OLD_AUTH_REVISION: &str = "etcdserver: revision of auth store is old";
const USER_EMPTY: &str = "etcdserver: user name is empty";
const ROOT_ROLE_MISSING: &str = "etcdserver: root user does not have root role";
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A member or the transport returned an error.
    #[error("{}", refusal_text(*code, text))]
    Refused {
        /// The status code.
        code: Code,
        /// The status message.
        text: String,
    },
    /// The caller's deadline passed.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// No endpoint is configured.
    #[error("etcdclient: no available endpoints")]
    NoEndpoint,
    /// An endpoint is invalid.
    #[error("invalid endpoint {endpoint:?}: {reason}")]
    Endpoint {
        /// The endpoint.
        endpoint: String,
        /// The reason.
        reason: String,
    },
    /// A peer URL is invalid. The text contains the URL and the reason.
    #[error("{0}")]
    PeerUrl(String),
    /// The limit of a response is below that of a request.
    #[error(
        "gRPC message recv limit ({response} bytes) must be greater than send limit ({request} bytes)"
    )]
    Limits {
        /// The limit of a request.
        request: usize,
        /// The limit of a response.
        response: usize,
    },
    /// Only one of certificate and key is given.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    CertificateWithoutKey {
        /// The key's path.
        key: String,
        /// The certificate's path.
        cert: String,
    },
    /// A TLS file cannot be used.
    #[error("open {}: {reason}", path.display())]
    TlsFile {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The TLS files do not match.
    #[error("tls: {0}")]
    Tls(#[from] rustls::Error),
    /// The stream ended without a response.
    #[error("EOF")]
    StreamEnded,
    /// The server canceled a watch for this reason.
    #[error("{0}")]
    WatchCanceled(String),
    /// The lease of the session ended while it waited for the lock.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// The lock is not held.
    #[error("mutex: lock has already been released")]
    LockReleased,
    /// This candidate is not the leader of the election.
    #[error("election: not leader")]
    NotElected,
    /// A watch for the deletion of an earlier key ended.
    #[error("lost watcher waiting for delete")]
    WatcherLost,
}

impl Error {
    /// Creates an error with a text of etcd's.
    pub(crate) fn refused(code: Code, text: &str) -> Self {
        Self::Refused { code, text: text.to_owned() }
    }

    pub(crate) fn endpoint(endpoint: &str, reason: &impl ToString) -> Self {
        Self::Endpoint { endpoint: endpoint.to_owned(), reason: reason.to_string() }
    }

    /// Returns the status code, if a member or the transport returned one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns the error with its status code, for log lines.
    pub fn in_full(&self) -> String {
        match self {
            Self::Refused { code, text } => status_text(*code, text),
            other => other.to_string(),
        }
    }

    /// Returns whether the requested revision was compacted.
    pub fn is_compacted(&self) -> bool {
        self.has_text(COMPACTED)
    }

    /// Returns whether a lease has expired, was revoked, or never existed.
    pub fn is_lease_not_found(&self) -> bool {
        self.has_text(LEASE_NOT_FOUND)
    }

    /// Returns whether the user lacks the permission.
    pub fn is_permission_denied(&self) -> bool {
        self.has_text(PERMISSION_DENIED)
    }

    /// Returns whether authentication cannot be enabled because `root` is no administrator.
    pub fn is_root_role_missing(&self) -> bool {
        self.has_text(ROOT_ROLE_MISSING)
    }

    /// Returns whether authentication is enabled and the call had no user.
    pub fn is_user_missing(&self) -> bool {
        self.has_text(USER_EMPTY)
    }

    /// Returns whether the member is a learner, and learners do not serve the call.
    pub fn is_refused_by_learner(&self) -> bool {
        self.has_text(NOT_FOR_LEARNER)
    }

    /// Returns whether the member has no data. Asking it again would only delay its explanation.
    pub(crate) fn is_lasting_refusal(&self) -> bool {
        matches!(self, Self::Refused { text, .. } if text.starts_with("quorate: the member "))
    }

    /// Returns whether every member would refuse this caller alike.
    pub(crate) fn is_about_caller(&self) -> bool {
        matches!(self.code(), Some(Code::PermissionDenied | Code::Unauthenticated))
            || wants_new_token(self, true)
    }

    /// Adds to the causes of a missed deadline that the result of a write is open.
    pub(crate) fn after_sending(mut self) -> Self {
        if let Self::Refused { text, .. } = &mut self
            && text.starts_with(DEADLINE_BECAUSE)
        {
            text.push_str("; the request was sent, and may still take effect");
        }
        self
    }

    pub(crate) fn is_no_leader(&self) -> bool {
        self.has_text(NO_LEADER)
    }

    pub(crate) fn is_auth_not_enabled(&self) -> bool {
        self.has_text(AUTH_NOT_ENABLED)
    }

    /// Returns whether retrying cannot help, even with another member.
    pub(crate) fn is_final(&self) -> bool {
        self.is_no_leader()
            || self.is_refused_by_learner()
            || !matches!(self.code(), Some(Code::Unavailable | Code::Internal))
                && !matches!(self, Self::StreamEnded)
    }

    fn has_text(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { text, .. } if text == wanted)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let text = status.message();
        // Converts errors of the gRPC library's codec and transport to etcd's texts.
        if status.code() == Code::OutOfRange
            && let Some(sizes) = text.strip_prefix("Error, decoded message length too large: ")
        {
            let mut numbers =
                sizes.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
            let (found, limit) = (numbers.next(), numbers.next());
            if let (Some(found), Some(limit)) = (found, limit) {
                let text = format!("grpc: received message larger than max ({found} vs. {limit})");
                return Self::Refused { code: Code::ResourceExhausted, text };
            }
        }
        let code = match status.code() {
            // When a connection closes, its calls fail as canceled, but they may be retried like calls to an
            // unavailable member.
            Code::Cancelled | Code::Unknown if is_transport(&status) => Code::Unavailable,
            code => code,
        };
        let text = match innermost(&status) {
            cause if is_transport(&status) && !text.contains(&cause) => format!("{text}: {cause}"),
            _ => text.to_owned(),
        };
        Self::Refused { code, text }
    }
}

/// Returns the text of the root cause. Its wrappers only say that the transport failed.
pub(crate) fn innermost(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| (**cause).source());
    causes.last().map_or_else(|| error.to_string(), ToString::to_string)
}

/// Returns whether the client should fetch a new token and retry.
pub(crate) fn wants_new_token(error: &Error, has_password: bool) -> bool {
    let Error::Refused { text, .. } = error else { return false };
    match text.as_str() {
        USER_EMPTY => has_password,
        INVALID_TOKEN | OLD_AUTH_REVISION => true,
        _ => false,
    }
}

/// How the gRPC library reports a stream that has ended without a status.
const NO_STATUS: &str = "protocol error: missing grpc-status trailer";

/// Returns whether the transport failed, as opposed to the member.
pub(crate) fn is_transport(status: &Status) -> bool {
    // HAProxy ends an idle stream, or one whose member has gone, without a status.
    std::error::Error::source(status).is_some() || status.message().starts_with(NO_STATUS)
}

/// Returns whether there was no connection for the request.
pub(crate) fn is_never_sent(status: &Status) -> bool {
    let cause = std::error::Error::source(status);
    std::iter::successors(cause, |error| error.source())
        .any(|error| error.is::<tonic::ConnectError>())
}

/// Returns whether a member has refused a request without any effect, because it sends its clients to other members.
pub(crate) fn is_shed(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message() == "there is no connection available"
}

fn refusal_text(code: Code, text: &str) -> String {
    let is_plain = KNOWN.contains(&text) || text.starts_with(DEADLINE_BECAUSE);
    if is_plain { text.to_owned() } else { status_text(code, text) }
}

/// Formats a status like Go's gRPC library.
fn status_text(code: Code, text: &str) -> String {
    let name = match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    };
    format!("rpc error: code = {name} desc = {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_refusals_show_their_text_alone() {
        let known = Error::from(Status::not_found(LEASE_NOT_FOUND));
        assert_eq!(known.to_string(), "etcdserver: requested lease not found");
        let other = Error::from(Status::cancelled("gone"));
        assert_eq!(other.to_string(), "rpc error: code = Canceled desc = gone");
    }

    #[test]
    fn a_large_response_is_reported_with_the_text_of_etcd() {
        let status = Status::out_of_range(
            "Error, decoded message length too large: found 42 bytes, the limit is: 7 bytes",
        );
        assert_eq!(
            Error::from(status).to_string(),
            "rpc error: code = ResourceExhausted desc = \
             grpc: received message larger than max (42 vs. 7)"
        );
    }

    #[test]
    fn a_lost_leader_ends_a_stream_but_a_lost_member_does_not() {
        assert!(Error::from(Status::unavailable(NO_LEADER)).is_final());
        assert!(Error::from(Status::unavailable(NOT_FOR_LEARNER)).is_final());
        assert!(!Error::from(Status::unavailable("gone")).is_final());
        assert!(Error::from(Status::permission_denied(PERMISSION_DENIED)).is_final());
    }
}
