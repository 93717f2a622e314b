//! The peer port (`peer/protocol.md` §1): HTTP/1.1 with bounded bodies, and responses that are endless
//! streams.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::x509::Refusal;
use futures_util::FutureExt as _;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use jiff::Timestamp;
use node::SnapshotFormat;
use port::http::body::ResponseBody;
use port::http::{JSON, access, answer, header_value, method_not_allowed, text};
use port::tls::ServerTls;
use process::descriptors;
use process::logging::rate_limit::RateLimit;
use prost::Message as _;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
};
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use proto::raftpb;
use rpc::Remote;
use rpc::api::errors;
use rpc::budget::{Budget, Reservation};
use serde::Serialize;
use service::Services;
use service::runtime::{HashReported, MemberRequest, MemberResponse};
use storage::backend::COPY_VERSION;
use tokio::sync::Notify;

use super::connection_limit::{ConnectionLimit, Slot};
use super::handshake::{
    self, CLUSTER_ID, FROM, Refused, SERVER_VERSION, SenderStatus, UNKNOWN_SENDER,
    check_compatible, check_stream, hex,
};
use super::member_client::{self, AtRevision, Expectation, HashResponse, PROMOTE_PATH};
use super::repair::{self, Helper};
use super::shared_socket::{Io, SharedSocket};
use super::snapshot_receive::{self, COPY_HEADER, COPY_PATH, Receiver};
use super::survey::{Callers, PROFILE};
use super::transport::Transport;
use super::{bounded_decode, connect, probe, stream_writer};
use crate::config::ETCD_VERSION;
use crate::http::{json, version_text};
use crate::metrics::NetworkStats;

/// Time a member has to send the head of a request, and each further piece of it, as in etcd.
const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time a member has to send a whole message.
const BODY_TIMEOUT: Duration = Duration::from_mins(1);

/// Bytes of the head of a request, and of anything else that is read at once.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Bytes of one message; longer ones are sent on a stream.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Bytes of all messages that have not arrived completely or wait for the node.
const INCOMPLETE_BYTES_MAX: usize = 256 << 20;

/// Path of streams. The kind and the ID of the member that reads follow.
const STREAM_PATH: &str = "/raft/stream/";

/// Path at which members report whether the cluster is being downgraded.
pub const DOWNGRADE_PATH: &str = "/downgrade/enabled";

/// Characters of a path or a reason in one log line.
const LOGGED_CHARS_MAX: usize = 200;

/// What the connections of the peer port share.
#[derive(Debug)]
pub struct PeerHttp {
    transport: Rc<Transport>,
    services: Services,
    snapshots: Rc<Receiver>,
    incomplete: Budget,
    connections: Rc<ConnectionLimit>,
    rate_limit: RateLimit,
    /// Members whose streams were refused.
    pub(super) callers: Rc<Callers>,
}

/// A connection of the peer port.
#[derive(Debug)]
struct PeerConnection {
    remote: Remote,
    socket: SharedSocket,
    /// Closes the connection.
    cut: Rc<Notify>,
    slot: Slot,
    /// Requests so far.
    requests: Cell<u64>,
    /// Whether the other end has shown a certificate, which was verified.
    has_certificate: bool,
}

impl PeerConnection {
    fn new(io: impl Io + 'static, remote: Remote, cut: Rc<Notify>, slot: Slot) -> Self {
        let socket = SharedSocket::new(io);
        Self { remote, socket, cut, slot, requests: Cell::default(), has_certificate: false }
    }
}

/// A response that is a page, or an endless stream.
type Answer = Response<Either<ResponseBody, stream_writer::Body>>;

type Page = Response<ResponseBody>;

impl PeerHttp {
    /// Creates the server of a transport.
    pub fn new(
        transport: Rc<Transport>,
        services: Services,
        snapshots: snapshot_receive::Settings,
        network: Arc<NetworkStats>,
    ) -> Self {
        let incomplete = Budget::new(INCOMPLETE_BYTES_MAX);
        let node = (services.clone(), transport.node_inbox().clone());
        let receiver = Receiver::new(snapshots, node, incomplete.clone(), network);
        let snapshots = Rc::new(receiver);
        let connections =
            ConnectionLimit::new(descriptors::peer_connections_max(descriptors::limit()));
        let rate_limit = RateLimit::default();
        Self {
            transport,
            services,
            snapshots,
            incomplete,
            connections,
            rate_limit,
            callers: Rc::default(),
        }
    }

    /// Serves one connection until it ends.
    pub async fn serve(
        self: Rc<Self>,
        io: impl Io + 'static,
        address: Option<SocketAddr>,
        tls: Option<Arc<ServerTls>>,
    ) {
        let remote = address.map_or_else(Remote::default, Remote::tcp);
        let cut = Rc::new(Notify::new());
        let Some(slot) = self.connections.enter(Rc::clone(&cut)) else {
            if self.rate_limit.allows(Instant::now()) {
                tracing::warn!(%remote, "refused a connection to the peer port: too many are in use");
            }
            return;
        };
        let Some(tls) = tls else {
            return self.serve_http(PeerConnection::new(io, remote, cut, slot), pending()).await;
        };
        let accepted = async {
            let stream = tls.accept(io, &remote).await?;
            let matches_address = match address {
                Some(address) => tls.is_at_its_address(&stream, address.ip()).await,
                None => true,
            };
            matches_address.then_some(stream)
        };
        let accepted = tokio::select! {
            accepted = accepted => accepted,
            () = cut.notified() => None,
        };
        if let Some(stream) = accepted {
            let refusal = match tls.refusal(&stream) {
                Some(refusal) => refusal.left_future(),
                None => pending().right_future(),
            };
            let has_certificate = stream.get_ref().1.peer_certificates().is_some();
            let connection = PeerConnection::new(stream, remote, cut, slot);
            self.serve_http(PeerConnection { has_certificate, ..connection }, refusal).await;
        }
    }

    /// Serves a connection until it ends, `cut` closes it, or its certificate is refused.
    async fn serve_http(
        self: Rc<Self>,
        connection: PeerConnection,
        refusal: impl Future<Output = Refusal>,
    ) {
        let connection = Rc::new(connection);
        let PeerConnection { remote, socket, cut, .. } = &*connection;
        let io = TokioIo::new(socket.clone());
        let service = {
            let (server, connection) = (Rc::clone(&self), Rc::clone(&connection));
            service_fn(move |request: Request<Incoming>| {
                let (server, connection) = (Rc::clone(&server), Rc::clone(&connection));
                async move { Ok::<_, Infallible>(server.answer(request, &connection).await) }
            })
        };
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(PIECE_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .title_case_headers(true)
            .serve_connection(io, service);
        tokio::select! {
            served = serving => {
                if let Err(error) = served {
                    connection.log_end(&error, &self.rate_limit);
                }
            }
            () = cut.notified() => if self.rate_limit.allows(Instant::now()) {
                tracing::warn!(%remote, "cut a connection of the peer port that was idle or not read from for long");
            },
            error = refusal => {
                tracing::warn!(%remote, %error, "closed a connection of the peer port whose certificate is no longer accepted");
            }
        }
    }

    async fn answer(&self, request: Request<Incoming>, connection: &PeerConnection) -> Answer {
        connection.slot.refresh();
        connection.requests.set(connection.requests.get() + 1);
        let (head, body) = request.into_parts();
        let answer = self.routed(&head, body, connection).await;
        // A missing lease, a learner that is behind, or a repair that has to wait is not an error of the peer.
        let path = head.uri.path();
        let is_ordinary = path.starts_with(member_client::LEASES_PATH)
            || path.starts_with(PROMOTE_PATH)
            || answer.status() == repair::REFUSED;
        if answer.status().is_client_error()
            && !is_ordinary
            && self.rate_limit.allows(Instant::now())
        {
            let reason = match answer.body() {
                Either::Left(ResponseBody::Whole(Some(text))) => String::from_utf8_lossy(text),
                _ => "".into(),
            };
            tracing::warn!(
                remote = %connection.remote,
                method = %head.method,
                path = shortened(path),
                status = answer.status().as_u16(),
                reason = shortened(reason.trim_end()),
                "refused a request at the peer port"
            );
        }
        answer
    }

    async fn routed(&self, head: &Parts, body: Incoming, connection: &PeerConnection) -> Answer {
        let path = head.uri.path();
        let stream = path.strip_prefix(STREAM_PATH);
        let answered = match (method_of(path), stream) {
            _ if access::is_from_browser(&head.headers) => {
                Err(Refused::new(StatusCode::FORBIDDEN, "the peer port serves no browser"))
            }
            (Some(method), _) if head.method != method => {
                Ok(method_not_allowed(method).map(Either::Left))
            }
            (_, Some(stream)) => self
                .stream(stream, &head.headers, connection)
                .inspect_err(|_refused| self.callers.add(&head.headers))
                .map(|body| Response::new(Either::Right(body))),
            (_, None) => self
                .page(path, &head.headers, body, connection)
                .await
                .map(|page| page.map(Either::Left)),
        };
        let mut answer = answered.unwrap_or_else(|refused| refusal(refused).map(Either::Left));
        if stream.is_some() {
            answer.headers_mut().insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
        }
        if path == probe::PATH {
            answer.headers_mut().insert(COPY_HEADER, HeaderValue::from_static(COPY_VERSION));
        }
        if ["/raft", "/members", "/downgrade"].iter().any(|begin| path.starts_with(begin)) {
            let cluster = header_value(&hex(self.transport.own().cluster));
            answer.headers_mut().insert(CLUSTER_ID, cluster);
        }
        answer
    }

    async fn page(
        &self,
        path: &str,
        headers: &HeaderMap,
        body: Incoming,
        connection: &PeerConnection,
    ) -> Result<Page, Refused> {
        if let Some(id) = path.strip_prefix(PROMOTE_PATH) {
            return self.promote(id).await;
        }
        match path {
            "/raft" => self.message(headers, body).await,
            "/raft/snapshot" => {
                self.snapshot(SnapshotFormat::Etcd, headers, body, connection).await
            }
            COPY_PATH => self.snapshot(SnapshotFormat::Copy, headers, body, connection).await,
            // By probes, other members measure round trips and clock drift.
            probe::PATH => Ok(json(format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", Timestamp::now()))),
            "/members" => Ok(self.members()),
            repair::COPY_PATH | repair::REPLACE_PATH => {
                self.repair(path, headers, body, connection).await
            }
            member_client::EXPECT_PATH => self.expect_replacement(body).await,
            member_client::HASH_PATH => self.hash_kv(headers, body).await,
            member_client::ROLES_PATH => self.roles().await,
            member_client::LEASES_PATH => self.keep_alive(headers, body).await,
            member_client::LEASE_TIMES_PATH => self.times(body).await,
            DOWNGRADE_PATH => self.downgrade_enabled().await,
            "/version" => Ok(json(version_text(&self.transport.membership()))),
            _ => Err(Refused::new(StatusCode::NOT_FOUND, "404 page not found")),
        }
    }

    /// Starts a stream to the member that asks for it.
    fn stream(
        &self,
        path: &str,
        headers: &HeaderMap,
        connection: &PeerConnection,
    ) -> Result<stream_writer::Body, Refused> {
        let transport = &self.transport;
        check_compatible(headers, transport.own())?;
        let sender_status = |id| transport.sender_status(id);
        let checked = check_stream(path, headers, transport.own(), sender_status);
        if checked.as_ref().is_err_and(|refused| refused.text == UNKNOWN_SENDER) {
            self.introduce(headers);
        }
        let (kind, from) = checked?;
        let socket = (connection.socket.clone(), Rc::clone(&connection.cut));
        let body = transport.attach(from, kind, socket);
        if body.is_some() {
            connection.slot.keep();
        }
        body.ok_or_else(|| Refused::new(StatusCode::NOT_FOUND, UNKNOWN_SENDER))
    }

    fn introduce(&self, headers: &HeaderMap) {
        if let Some(introduced) = handshake::introduced(headers) {
            self.transport.introduce(introduced);
        }
    }

    /// Receives a message that was sent by POST.
    async fn message(&self, headers: &HeaderMap, body: Incoming) -> Result<Page, Refused> {
        check_compatible(headers, self.transport.own())?;
        self.introduce(headers);
        let sender = handshake::text(headers, &FROM).and_then(handshake::id);
        let stats = sender.and_then(|id| self.transport.node_inbox().network().known(id));
        let failed = |why| {
            if let Some(stats) = &stats {
                stats.receive_failed();
            }
            Refused::bad(why)
        };
        let (bytes, _reservation) = self
            .collect(body, MESSAGE_BYTES_MAX)
            .await
            .map_err(|_error| failed("error reading raft message"))?;
        let size = bytes.len();
        let message = bounded_decode::message(bytes)
            .map_err(|_malformed| failed("error unmarshalling raft message"))?;
        if let Some(stats) = &stats {
            stats.received(size);
            stats.received_messages(std::slice::from_ref(&message));
        }
        self.check_ends(&message, "error processing raft message")?;
        self.transport.node_inbox().step(vec![message]).await;
        Ok(no_content())
    }

    /// Refuses messages from removed members, which stops them for good, and messages for other members, which must not.
    fn check_ends(&self, message: &raftpb::Message, misaddressed: &str) -> Result<(), Refused> {
        if self.transport.sender_status(message.from) == SenderStatus::Removed {
            return Err(Refused::new(
                StatusCode::FORBIDDEN,
                "cannot process message from removed member",
            ));
        }
        if message.to != self.transport.own().member {
            if self.rate_limit.allows(Instant::now()) {
                tracing::warn!(
                    mismatch_member_id = hex(message.to),
                    "rejected Raft message to mismatch member"
                );
            }
            return Err(Refused::failed(misaddressed));
        }
        Ok(())
    }

    /// Refuses a snapshot from an unknown sender while this member has another leader.
    ///
    /// A member that was offline while all others were replaced knows none of them, and needs the snapshot of its new
    /// leader.
    fn check_snapshot_sender(&self, from: u64) -> Result<(), Refused> {
        let leader = self.services.status().leader();
        if leader == 0 || leader == from || self.transport.sender_status(from) == SenderStatus::Peer
        {
            return Ok(());
        }
        Err(Refused::failed("a snapshot is taken of members only"))
    }

    /// Receives a snapshot from the leader.
    async fn snapshot(
        &self,
        format: SnapshotFormat,
        headers: &HeaderMap,
        body: Incoming,
        connection: &PeerConnection,
    ) -> Result<Page, Refused> {
        check_compatible(headers, self.transport.own())?;
        self.introduce(headers);
        let check = |message: &raftpb::Message| {
            let why = format!("failed to process raft message ({})", handshake::WRONG_RECEIVER);
            self.check_ends(message, &why)?;
            self.check_snapshot_sender(message.from)?;
            connection.slot.keep();
            Ok(())
        };
        self.snapshots.receive(format, body, check).await.map(|()| no_content())
    }

    /// Helps a member that repairs itself.
    async fn repair(
        &self,
        path: &str,
        headers: &HeaderMap,
        body: Incoming,
        connection: &PeerConnection,
    ) -> Result<Page, Refused> {
        let has_certificate = connection.has_certificate;
        let helper = Helper {
            transport: &self.transport,
            services: &self.services,
            headers,
            has_certificate,
        };
        let helped = if path == repair::COPY_PATH {
            let request = self.request(body, |body| serde_json::from_slice(&body).ok()).await?;
            Box::pin(helper.copy(&request)).await.inspect(|_copy| connection.slot.keep())
        } else {
            let request = self.request(body, |body| serde_json::from_slice(&body).ok()).await?;
            Box::pin(helper.place(request)).await
        };
        Ok(helped.unwrap_or_else(|refusal| repair::refusal(&refusal)))
    }

    /// Reads a body of at most `bytes_max`. Fails if it does not arrive in time or exceeds the budget.
    async fn collect(&self, body: Incoming, bytes_max: usize) -> io::Result<(Bytes, Reservation)> {
        let mut reservation = self.incomplete.empty();
        let collected = connect::collect_shared(body, bytes_max, PIECE_TIMEOUT, &mut reservation);
        let bytes = tokio::time::timeout(BODY_TIMEOUT, collected).await??;
        Ok((bytes, reservation))
    }

    /// Reads a request that is not a raft message, and decodes it.
    async fn request<T>(
        &self,
        body: Incoming,
        decode: impl FnOnce(Bytes) -> Option<T>,
    ) -> Result<T, Refused> {
        let (body, _reservation) = self
            .collect(body, REQUEST_BYTES_MAX)
            .await
            .map_err(|_error| Refused::bad("error reading body"))?;
        decode(body).ok_or_else(|| Refused::bad("error unmarshalling request"))
    }

    /// Lists the members as they are known here.
    fn members(&self) -> Page {
        let view = self.services.view();
        let members: Vec<_> = view.members.members().map(Listed::new).collect();
        let mut page = json(serde_json::to_string(&members).unwrap_or_default() + "\n");
        page.headers_mut().insert(PROFILE, header_value(&repair::json(&view.profile)));
        page
    }

    /// Says whether this member could return after its replacement.
    async fn expect_replacement(&self, body: Incoming) -> Result<Page, Refused> {
        let Expectation { member, database_bytes } =
            self.request(body, |body| serde_json::from_slice(&body).ok()).await?;
        match self
            .services
            .member_request(MemberRequest::ExpectReplacement { member, database_bytes })
            .await
        {
            Ok(_agreed) => Ok(no_content()),
            Err(status) => Err(Refused::new(repair::REFUSED, status.message)),
        }
    }

    /// Promotes a learner, if this member is the leader.
    async fn promote(&self, id: &str) -> Result<Page, Refused> {
        let id = id.parse::<u64>().map_err(|_invalid| {
            let why = format!("member {id} not found in cluster");
            Refused::new(StatusCode::NOT_FOUND, why)
        })?;
        let promoted = self.services.member_request(MemberRequest::Promote { member: id }).await;
        let Err(status) = promoted else { return Ok(self.members()) };
        Err(if status == errors::MEMBER_NOT_FOUND {
            Refused::new(StatusCode::NOT_FOUND, "membership: ID not found")
        } else if status == errors::MEMBER_NOT_LEARNER {
            let why = "membership: can only promote a learner member";
            Refused::new(StatusCode::PRECONDITION_FAILED, why)
        } else if status == errors::LEARNER_NOT_READY {
            Refused::new(StatusCode::PRECONDITION_FAILED, status.message)
        } else {
            Refused::failed(status.message)
        })
    }

    /// Renews a lease for a member that is not the leader.
    async fn keep_alive(&self, headers: &HeaderMap, body: Incoming) -> Result<Page, Refused> {
        let decode = |body: Bytes| LeaseKeepAliveRequest::decode(body).ok();
        let LeaseKeepAliveRequest { id } = self.request(body, decode).await?;
        let checked =
            handshake::text(headers, &member_client::CHECKED_KEYS).and_then(handshake::id);
        match self.services.member_request(MemberRequest::KeepAlive { lease: id, checked }).await {
            Ok(MemberResponse::KeepAlive { ttl }) if ttl != 0 => {
                Ok(protobuf(&LeaseKeepAliveResponse { header: None, id, ttl }))
            }
            Ok(_unknown) => Err(Refused::new(StatusCode::NOT_FOUND, LEASE_NOT_FOUND)),
            Err(status) if status == errors::LEASE_KEYS_CHANGED => {
                Err(Refused::new(StatusCode::CONFLICT, status.message))
            }
            Err(status) => Err(Refused::bad(status.message)),
        }
    }

    /// Returns the TTL of a lease to a member that is not the leader.
    async fn times(&self, body: Incoming) -> Result<Page, Refused> {
        let decode =
            |body: Bytes| LeaseInternalRequest::decode(body).ok()?.lease_time_to_live_request;
        let request = self.request(body, decode).await?;
        let request = MemberRequest::TimeToLive { lease: request.id, keys: request.keys };
        match self.services.member_request(request).await {
            Ok(MemberResponse::TimeToLive(times)) if times.ttl != -1 || times.granted_ttl != 0 => {
                Ok(protobuf(&LeaseInternalResponse {
                    lease_time_to_live_response: Some(LeaseTimeToLiveResponse {
                        header: Some(ResponseHeader::default()),
                        ..times
                    }),
                }))
            }
            Ok(_unknown) => Err(Refused::new(StatusCode::NOT_FOUND, LEASE_NOT_FOUND)),
            Err(status) => Err(Refused::failed(status.message)),
        }
    }

    /// Returns the hash of the store at a revision, which other members compare with theirs.
    async fn hash_kv(&self, headers: &HeaderMap, body: Incoming) -> Result<Page, Refused> {
        let cluster = hex(self.transport.own().cluster);
        if handshake::text(headers, &CLUSTER_ID).is_some_and(|theirs| theirs != cluster) {
            return Err(Refused::new(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch"));
        }
        let decode = |body: Bytes| serde_json::from_slice::<AtRevision>(&body).ok();
        let AtRevision { revision } = self.request(body, decode).await?;
        match self.services.member_request(MemberRequest::HashKv { revision }).await {
            Ok(MemberResponse::HashKv(HashReported { current, hash })) => {
                let response = HashResponse {
                    header: AtRevision { revision: current },
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.revision,
                };
                Ok(json(serde_json::to_string(&response).unwrap_or_default()))
            }
            Ok(other) => unreachable!("a hash is answered by one, not {other:?}"),
            Err(status) => {
                let why = status.message.strip_prefix("etcdserver: ").unwrap_or(&status.message);
                Err(Refused::bad(why.to_owned()))
            }
        }
    }

    /// Returns the hash of the roles. Only release 0.11.0 asks, and refuses some grants after a 404.
    async fn roles(&self) -> Result<Page, Refused> {
        self.services.read_index().await.map_err(|status| Refused::failed(status.message))?;
        Ok(json(repair::json(&self.services.reader().auth().roles_hash())))
    }

    /// Returns whether a downgrade of the cluster is enabled. Members ask before they join.
    async fn downgrade_enabled(&self) -> Result<Page, Refused> {
        self.services.read_index().await.map_err(|status| {
            Refused::failed(format!("failed linearized read: {}", status.message))
        })?;
        let is_enabled = self.transport.membership().downgrade.is_enabled;
        Ok(answer(StatusCode::OK, "text/plain", is_enabled.to_string()))
    }
}

impl PeerConnection {
    /// Logs why a connection ended early, unless that is normal.
    fn log_end(&self, error: &hyper::Error, rate_limit: &RateLimit) {
        let remote = &self.remote;
        // Idle connections that members keep for later end in the same way.
        let was_silent = error.is_timeout() && self.requests.get() == 0;
        if error.is_parse() || was_silent {
            if rate_limit.allows(Instant::now()) {
                tracing::warn!(%remote, %error, "refused a connection to the peer port");
            }
        } else {
            tracing::debug!(%remote, %error, "a connection of a member ended early");
        }
    }
}

/// Shortens a text for a log line.
fn shortened(text: &str) -> &str {
    text.char_indices().nth(LOGGED_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}

/// Bytes of a request that is not a raft message, as in etcd.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The text by which a member recognizes that a lease does not exist.
const LEASE_NOT_FOUND: &str = "lease not found";

/// A member in the response to `/members`.
#[derive(Serialize)]
struct Listed<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

impl<'a> Listed<'a> {
    fn new(member: &'a machine::membership::Member) -> Self {
        Self {
            id: member.id,
            peer_urls: &member.peer_urls,
            is_learner: member.is_learner,
            name: &member.name,
            client_urls: &member.client_urls,
        }
    }
}

/// Returns the method of a path that has only one.
fn method_of(path: &str) -> Option<&'static str> {
    match path {
        "/raft"
        | "/raft/snapshot"
        | COPY_PATH
        | repair::COPY_PATH
        | repair::REPLACE_PATH
        | member_client::EXPECT_PATH
        | member_client::LEASES_PATH
        | member_client::LEASE_TIMES_PATH => Some("POST"),
        "/members"
        | "/version"
        | member_client::HASH_PATH
        | member_client::ROLES_PATH
        | DOWNGRADE_PATH => Some("GET"),
        _ if path.starts_with(PROMOTE_PATH) => Some("POST"),
        _ if path.starts_with(STREAM_PATH) => Some("GET"),
        _ => None,
    }
}

/// The response to a refused request.
fn refusal(Refused { status, text: reason }: Refused) -> Page {
    match status {
        StatusCode::FORBIDDEN => answer(status, JSON, format!("{{\"message\":\"{reason}\"}}")),
        _ => text(status, format!("{reason}\n")),
    }
}

fn no_content() -> Page {
    let mut page = Response::new(ResponseBody::from(Bytes::new()));
    *page.status_mut() = StatusCode::NO_CONTENT;
    page
}

fn protobuf(message: &impl prost::Message) -> Page {
    answer(StatusCode::OK, "application/protobuf", message.encode_to_vec())
}
