//! Requests to other members on behalf of services, such as those that only the leader can answer
//! (`peer/protocol.md` §9).
//!
//! Belongs to one thread. Connections are reused, with one request at a time each. Their number is
//! limited; further requests wait, so they cannot use up the file descriptors.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use machine::{KeyValueHash, Reader};
use port::http::header_value;
use prost::Message as _;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use rpc::budget::Budget;
use serde::{Deserialize, Serialize};
use service::runtime::{HashReported, MemberError, MemberRequest, MemberResponse};
use tokio::sync::Semaphore;

use super::connect::{self, Connection, Connector};
use super::handshake::{CLUSTER_ID, Own, hex};
use super::http::DOWNGRADE_PATH;
use super::urls::Urls;
use crate::config::Url;
use crate::runtime::services::AskMember;

/// Where members renew leases at the leader.
pub const LEASES_PATH: &str = "/leases";
/// Where members ask for the times of a lease.
pub const LEASE_TIMES_PATH: &str = "/leases/internal";
/// Where members ask the leader to promote a learner. Its ID follows, in decimal.
pub const PROMOTE_PATH: &str = "/members/promote/";
/// Where members report the hash of their data.
pub const HASH_PATH: &str = "/members/hashkv";
/// Where members report the hash of their roles.
pub const ROLES_PATH: &str = "/members/roles";
/// Where a member is asked whether it could return after its replacement.
pub const EXPECT_PATH: &str = "/members/expect-replacement";

/// The hash of the keys against which a keep-alive was checked.
pub const CHECKED_KEYS: HeaderName = HeaderName::from_static("x-quorate-checked-keys");

/// Bytes of a response, as in etcd.
const RESPONSE_BYTES_MAX: usize = 100 << 20;

/// See the module's documentation.
#[derive(Debug)]
pub struct MemberClient {
    own: Own,
    reader: Reader,
    connector: Connector,
    /// The budget for responses.
    incomplete: Budget,
    connections_max: usize,
    free: Semaphore,
    /// By URL.
    idle: RefCell<BTreeMap<Url, Vec<Connection>>>,
}

/// An HTTP request.
#[derive(Debug, Clone)]
struct HttpRequest {
    method: Method,
    path: String,
    headers: HeaderMap,
    body: Bytes,
}

/// The request for a hash, and the header of the response. Numbers that are 0 are left out here, as in etcd.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AtRevision {
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) revision: i64,
}

/// The request at [`EXPECT_PATH`].
#[derive(Serialize, Deserialize)]
pub(super) struct Expectation {
    pub(super) member: u64,
    pub(super) database_bytes: u64,
}

/// The response to a request for a hash.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HashResponse {
    pub(super) header: AtRevision,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) hash: u32,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) hash_revision: i64,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl MemberClient {
    /// Creates a client without connections. Responses count against `incomplete`.
    pub fn new(
        own: Own,
        reader: Reader,
        connector: Connector,
        incomplete: Budget,
        connections_max: usize,
    ) -> Self {
        Self {
            own,
            reader,
            connector,
            incomplete,
            connections_max,
            free: Semaphore::new(connections_max),
            idle: RefCell::default(),
        }
    }

    /// Makes it available to the services of this thread.
    pub fn into_function(self) -> Rc<AskMember> {
        let client = Rc::new(self);
        Rc::new(move |member, request, deadline| {
            let client = Rc::clone(&client);
            Box::pin(async move { client.ask(member, request, deadline).await })
        })
    }

    /// Sends a request to a member, at each of its URLs until there is an answer.
    pub async fn ask(
        &self,
        member: u64,
        request: MemberRequest,
        deadline: Instant,
    ) -> Result<MemberResponse, MemberError> {
        let membership = self.reader.membership();
        let urls = membership.member(member).map(|member| Urls::parse(&member.peer_urls));
        let mut error =
            io::Error::new(io::ErrorKind::AddrNotAvailable, "it has no usable URL").into();
        for url in urls.unwrap_or_default() {
            let sent = self.send(&url, encode(self.own, request), deadline).await;
            let response = sent
                .map_err(MemberError::from)
                .and_then(|(head, body)| decode(request, head.status, &body));
            match (response, request) {
                (Ok(response), _) => return Ok(response),
                (Err(failed), MemberRequest::HashKv { revision }) => {
                    tracing::warn!(
                        local_member_id = hex(self.own.member),
                        requested_revision = revision,
                        remote_peer_endpoint = url.as_str(),
                        error = %failed,
                        "failed hash kv request"
                    );
                    error = failed;
                }
                (Err(refused @ MemberError::Refused(_)), _) => return Err(refused),
                (Err(failed), _) => error = failed,
            }
        }
        Err(error)
    }

    async fn send(
        &self,
        url: &Url,
        request: HttpRequest,
        deadline: Instant,
    ) -> io::Result<(Parts, Bytes)> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let _permit = tokio::time::timeout(timeout, self.free.acquire()).await?;
        let idle = || self.idle.borrow_mut().get_mut(url).and_then(Vec::pop);
        let mut connection = self.connector.reuse(idle, url).await?;
        let HttpRequest { method, path, headers, body } = request;
        let request = connect::request(method, url, &path, headers, body);
        let response = connect::send(&mut connection, request, timeout).await?;
        let (head, body) = response.into_parts();
        let mut share = self.incomplete.empty();
        let body = connect::collect_shared(body, RESPONSE_BYTES_MAX, timeout, &mut share);
        let body = tokio::time::timeout(timeout, body).await??;
        let mut idle = self.idle.borrow_mut();
        let idle = idle.entry(url.clone()).or_default();
        if idle.len() < self.connections_max {
            idle.push(connection);
        }
        Ok((head, body))
    }
}

fn encode(own: Own, request: MemberRequest) -> HttpRequest {
    let mut headers = HeaderMap::new();
    let protobuf = HeaderValue::from_static("application/protobuf");
    let (method, path, body) = match request {
        MemberRequest::KeepAlive { lease, checked } => {
            headers.extend(checked.map(|hash| (CHECKED_KEYS, header_value(&hex(hash)))));
            headers.insert(CONTENT_TYPE, protobuf);
            let request = LeaseKeepAliveRequest { id: lease };
            (Method::POST, LEASES_PATH.to_owned(), request.encode_to_vec())
        }
        MemberRequest::TimeToLive { lease, keys } => {
            headers.insert(CONTENT_TYPE, protobuf);
            let request = LeaseTimeToLiveRequest { id: lease, keys };
            let request = LeaseInternalRequest { lease_time_to_live_request: Some(request) };
            (Method::POST, LEASE_TIMES_PATH.to_owned(), request.encode_to_vec())
        }
        MemberRequest::Promote { member } => {
            (Method::POST, format!("{PROMOTE_PATH}{member}"), Vec::new())
        }
        MemberRequest::HashKv { revision } => {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            headers.insert(CLUSTER_ID, header_value(&hex(own.cluster)));
            let body = serde_json::to_vec(&AtRevision { revision }).unwrap_or_default();
            (Method::GET, HASH_PATH.to_owned(), body)
        }
        // All releases answer it after a linearizable read.
        MemberRequest::CatchUp => (Method::GET, DOWNGRADE_PATH.to_owned(), Vec::new()),
        MemberRequest::ExpectReplacement { member, database_bytes } => {
            let body = serde_json::to_vec(&Expectation { member, database_bytes });
            (Method::POST, EXPECT_PATH.to_owned(), body.unwrap_or_default())
        }
    };
    HttpRequest { method, path, headers, body: body.into() }
}

fn decode_hash(body: &[u8]) -> io::Result<MemberResponse> {
    let HashResponse { header, hash, compact_revision, hash_revision } =
        serde_json::from_slice(body)?;
    let hash = KeyValueHash { hash, compact_revision, revision: hash_revision };
    Ok(MemberResponse::HashKv(HashReported { current: header.revision, hash }))
}

/// Decodes the response to `request`. Members of all releases give the reasons of errors with the same texts.
pub fn decode(
    request: MemberRequest,
    status: StatusCode,
    body: &Bytes,
) -> Result<MemberResponse, MemberError> {
    let text = String::from_utf8_lossy(body);
    let refused = |status| Err(MemberError::Refused(status));
    let malformed = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    match (request, status) {
        (MemberRequest::KeepAlive { lease, .. }, StatusCode::OK) => {
            let kept = LeaseKeepAliveResponse::decode(&**body).map_err(malformed)?;
            check_lease(lease, kept.id)?;
            Ok(MemberResponse::KeepAlive { ttl: kept.ttl })
        }
        (MemberRequest::KeepAlive { .. }, StatusCode::NOT_FOUND) => {
            Ok(MemberResponse::KeepAlive { ttl: 0 })
        }
        (MemberRequest::KeepAlive { .. }, StatusCode::CONFLICT) => {
            refused(errors::LEASE_KEYS_CHANGED)
        }
        (MemberRequest::TimeToLive { lease, .. }, StatusCode::OK) => {
            let response = LeaseInternalResponse::decode(&**body).map_err(malformed)?;
            let times = response.lease_time_to_live_response;
            let times = times.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
            check_lease(lease, times.id)?;
            Ok(MemberResponse::TimeToLive(times))
        }
        (MemberRequest::TimeToLive { lease, .. }, StatusCode::NOT_FOUND) => {
            let unknown = LeaseTimeToLiveResponse { id: lease, ttl: -1, ..Default::default() };
            Ok(MemberResponse::TimeToLive(unknown))
        }
        (MemberRequest::Promote { .. }, StatusCode::OK) => Ok(MemberResponse::Promote),
        (MemberRequest::Promote { .. }, StatusCode::NOT_FOUND) => refused(errors::MEMBER_NOT_FOUND),
        // This text contains the next one.
        (MemberRequest::Promote { .. }, StatusCode::PRECONDITION_FAILED)
            if text.contains(&*errors::LEARNER_NOT_READY.message) =>
        {
            refused(errors::LEARNER_NOT_READY)
        }
        (MemberRequest::Promote { .. }, StatusCode::PRECONDITION_FAILED)
            if text.contains("can only promote a learner member") =>
        {
            refused(errors::MEMBER_NOT_LEARNER)
        }
        (MemberRequest::HashKv { .. }, StatusCode::OK) => Ok(decode_hash(body)?),
        (MemberRequest::HashKv { .. }, StatusCode::BAD_REQUEST)
            if text.contains("required revision has been compacted") =>
        {
            refused(errors::COMPACTED)
        }
        (MemberRequest::HashKv { .. }, StatusCode::BAD_REQUEST)
            if text.contains("required revision is a future revision") =>
        {
            refused(errors::FUTURE_REVISION)
        }
        (MemberRequest::HashKv { .. }, StatusCode::PRECONDITION_FAILED)
            if text.contains("cluster ID mismatch") =>
        {
            Err(MemberError::ClusterMismatch)
        }
        (MemberRequest::CatchUp, StatusCode::OK) => Ok(MemberResponse::CatchUp),
        (MemberRequest::ExpectReplacement { .. }, StatusCode::NO_CONTENT) => {
            Ok(MemberResponse::ExpectReplacement)
        }
        (MemberRequest::ExpectReplacement { .. }, StatusCode::NOT_FOUND) => {
            let why = "it is an etcd, which exits when it is removed; stop it first";
            refused(Status::new(Code::FailedPrecondition, why))
        }
        (MemberRequest::ExpectReplacement { .. }, StatusCode::CONFLICT) => {
            refused(Status::new(Code::FailedPrecondition, text.trim_end().to_owned()))
        }
        _ => Err(io::Error::other(format!("unknown error: {}", text.trim_end())).into()),
    }
}

/// An empty body, such as that of a proxy's default route, decodes as "lease 0 has expired".
fn check_lease(requested: i64, answered: i64) -> io::Result<()> {
    if answered != requested {
        let text = format!("the response is about lease {answered:x}, not {requested:x}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_all_releases_are_read() {
        let read = |status, text: &'static str| {
            let body = Bytes::from_static(text.as_bytes());
            decode(MemberRequest::HashKv { revision: 0 }, status, &body)
        };
        let reported = |current, hash, compact_revision, revision| {
            let hash = KeyValueHash { hash, compact_revision, revision };
            MemberResponse::HashKv(HashReported { current, hash })
        };
        let of_3_7 =
            r#"{"header":{"revision":5},"hash":123,"compact_revision":-1,"hash_revision":4}"#;
        let hash = read(StatusCode::OK, of_3_7).expect("a hash");
        assert_eq!(hash, reported(5, 123, -1, 4));
        let of_3_5 = r#"{"header":{"revision":5},"hash":7}"#;
        let hash = read(StatusCode::OK, of_3_5).expect("a hash");
        assert_eq!(hash, reported(5, 7, 0, 0));
        assert!(matches!(read(StatusCode::OK, "ok"), Err(MemberError::NoAnswer(_))));
        let bad = StatusCode::BAD_REQUEST;
        let compacted = read(bad, "mvcc: required revision has been compacted\n");
        assert!(matches!(compacted, Err(MemberError::Refused(why)) if why == errors::COMPACTED));
        let future = read(bad, "mvcc: required revision is a future revision\n");
        assert!(matches!(future, Err(MemberError::Refused(why)) if why == errors::FUTURE_REVISION));
        let mismatch = read(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n");
        assert!(matches!(mismatch, Err(MemberError::ClusterMismatch)));
        let other = read(bad, "error reading body\n").expect_err("no hash");
        assert_eq!(other.to_string(), "unknown error: error reading body");
    }

    #[test]
    fn the_request_for_a_hash_is_that_of_etcd() {
        let own = Own { member: 0xa1, cluster: 0xc0 };
        let request = encode(own, MemberRequest::HashKv { revision: 0 });
        assert_eq!((&request.body[..], &request.path[..]), (&b"{}"[..], "/members/hashkv"));
        assert_eq!(request.headers.get(&CLUSTER_ID).expect("always"), "c0");
        let request = encode(own, MemberRequest::HashKv { revision: 7 });
        assert_eq!(&request.body[..], br#"{"revision":7}"#);
    }

    #[test]
    fn an_empty_response_expires_no_lease() {
        let request = MemberRequest::KeepAlive { lease: 7, checked: None };
        let empty = decode(request, StatusCode::OK, &Bytes::new());
        assert!(matches!(empty, Err(MemberError::NoAnswer(_))));
        let expired = LeaseKeepAliveResponse { header: None, id: 7, ttl: 0 }.encode_to_vec();
        let expired = decode(request, StatusCode::OK, &expired.into());
        assert!(matches!(expired, Ok(MemberResponse::KeepAlive { ttl: 0 })));
    }
}
