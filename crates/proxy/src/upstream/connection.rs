//! One HTTP/2 connection to a member, and how many calls it takes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong};
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use port::grpc::write_buffer::buffer_writes;
use rpc::Caller;
use rpc::api::method::Method;
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{CHECK_TIMEOUT, silence_max};
use super::{Call, Cluster, Consistency, Member, check};

/// Open calls, with those that were canceled within [`CANCELED_FOR`]. It bounds what one
/// connection's windows let wait, and the resets that a member gets at once.
const LOAD_MAX: usize = 1000;
const CANCELED_FOR: Duration = Duration::from_secs(2);
/// Unread bytes of one call.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 256 << 20;
const _: () = assert!(
    LOAD_MAX < (CONNECTION_WINDOW_BYTES / STREAM_WINDOW_BYTES) as usize,
    "slow readers block no others"
);
/// How often a connection to a replaced member checks whether its calls have ended.
const DRAIN_POLL: Duration = Duration::from_millis(500);
/// Time between the checks of a connection. It is below the idle timeouts of balancers.
const HEARTBEAT_PAUSE: Duration = Duration::from_secs(5);
/// Time without a call after which an additional connection closes.
const UNUSED_MAX: Duration = Duration::from_mins(1);

const TOKEN: HeaderName = HeaderName::from_static("token");
const FORWARDED_FOR: HeaderName = HeaderName::from_static(rpc::api::call::FORWARDED_FOR);
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
const API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
/// Makes members ignore the certificate of the connection.
const FORWARDED: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// In whose name a call is made.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sender<'a> {
    /// A client, with its metadata.
    Client(&'a Caller),
    /// The user of a token that a client has sent.
    Token(&'a str),
    /// Any client without a token.
    Anonymous { requires_leader: bool },
    /// The user of the proxy's certificate. Never for a request that a client has written.
    Proxy,
}

impl Sender<'_> {
    pub(crate) const ANONYMOUS: Self = Self::Anonymous { requires_leader: false };
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) member: Arc<Member>,
    sender: SendRequest<Bytes>,
    origin: Uri,
    may_name_user: bool,
    /// How long the first ping took.
    round_trip: Duration,
    load: Rc<Cell<usize>>,
    /// Below [`LOAD_MAX`] if the member allows fewer streams.
    load_max: usize,
    canceled: RefCell<VecDeque<Instant>>,
    /// When the load was first seen to be zero.
    unused_since: Cell<Option<Instant>>,
    /// Set when it takes no more calls.
    closed: Rc<SetOnce<()>>,
    /// A copy of the member's, so that the calls of all threads do not contend for one lock.
    pub(super) replaced: Rc<SetOnce<()>>,
    /// Dropping it closes the socket.
    _task: JoinSet<()>,
}

/// A call's part of the load of its connection.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) connection: Rc<Connection>,
    weight: usize,
    /// Whether both sides have ended the call. Otherwise dropping it resets the stream.
    pub(super) has_ended: bool,
}

impl Connection {
    pub(super) async fn new(member: &Arc<Member>, cluster: &Cluster) -> io::Result<Rc<Self>> {
        cluster.connecting.run(Self::connect(member, cluster)).await
    }

    async fn connect(member: &Arc<Member>, cluster: &Cluster) -> io::Result<Rc<Self>> {
        let dialer = cluster.dialer(&member.endpoint).await?;
        let (io, flusher) = buffer_writes(dialer.connect().await?, None);
        let (sender, mut connection) = builder().handshake(io).await.map_err(io::Error::other)?;
        let mut pings = connection.ping_pong().expect("it is taken once");
        let mut turns = poll_fn(move |task| {
            let ended = Pin::new(&mut connection).poll(task).map_err(io::Error::other);
            match flusher.poll_flush(task) {
                Poll::Ready(Err(error)) if ended.is_pending() => Poll::Ready(Err(error)),
                _ => ended,
            }
        });
        let pinged = Instant::now();
        // After the answer, the member has accepted the certificate and sent its settings.
        tokio::select! {
            biased;
            Ok(_pong) = pings.ping(Ping::opaque()) => {}
            ended = &mut turns => {
                let cause = ended.map_or_else(|error| error.to_string(), |()| "closed".to_owned());
                return Err(io::Error::other(format!("no answer in HTTP/2 ({cause}); check the port, the scheme, --cacert and --cert")));
            }
        }
        let closed = Rc::new(SetOnce::new());
        let replaced = Rc::new(SetOnce::new());
        let load = Rc::new(Cell::new(0));
        let drained = drain(Arc::clone(member), Rc::clone(&replaced), Rc::clone(&load));
        let close = Rc::clone(&closed);
        Ok(Rc::new_cyclic(|connection| {
            let silent =
                until_silent(Weak::clone(connection), pings, silence_max(&cluster.settings));
            let mut task = JoinSet::new();
            task.spawn_local(async move {
                tokio::select! {
                    biased;
                    () = drained => {}
                    ended = turns => tracing::debug!(?ended, "a connection to the member closed"),
                    () = silent => {}
                }
                let _already = close.set(());
            });
            Self {
                member: Arc::clone(member),
                load_max: sender.current_max_send_streams().clamp(1, LOAD_MAX),
                sender,
                origin: dialer.origin().clone(),
                may_name_user: dialer.may_name_user(),
                round_trip: pinged.elapsed(),
                load,
                replaced,
                canceled: RefCell::default(),
                unused_since: Cell::new(None),
                closed,
                _task: task,
            }
        }))
    }

    /// Adds the time of the network to a member's time for an answer.
    pub(super) fn with_latency(&self, limit: Duration) -> Duration {
        limit + 2 * self.round_trip
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.closed.initialized() && !self.member.is_left()
    }

    pub(super) async fn closed(&self) {
        self.closed.wait().await;
    }

    pub(super) fn is_unused(&self) -> bool {
        let since =
            (self.load.get() == 0).then(|| self.unused_since.get().unwrap_or_else(Instant::now));
        self.unused_since.set(since);
        since.is_some_and(|since| since.elapsed() > UNUSED_MAX)
    }

    pub(super) fn has_room(&self) -> bool {
        let mut canceled = self.canceled.borrow_mut();
        while canceled.pop_front_if(|at| at.elapsed() > CANCELED_FOR).is_some() {}
        self.load.get() < self.load_max && self.load.get() + canceled.len() < LOAD_MAX
    }

    /// Returns whether a call of another lane may use this connection. Half of the room stays with
    /// the connection's own lane, so that watch streams cannot block renewals.
    pub(super) fn may_be_borrowed(&self) -> bool {
        self.is_usable() && self.has_room() && self.load.get() < self.load_max / 2
    }

    /// Begins a lasting call, unless that would block all others: a member may allow only one.
    pub(super) fn open_if_spare(
        self: &Rc<Self>,
        method: Method,
        sender: Sender<'_>,
    ) -> Option<Call> {
        if self.load_max > 1 { self.open(method, sender) } else { None }
    }

    /// Begins a call. Returns `None`, having sent nothing, if the connection takes no more.
    pub(super) fn open(self: &Rc<Self>, method: Method, sender: Sender<'_>) -> Option<Call> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(method.path()));
        let mut request = Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = Uri::from_parts(uri).expect("the origin has scheme and authority");
        *request.headers_mut() = self.metadata(sender);
        let Ok((head, requests)) = self.sender.clone().send_request(request, false) else {
            let _already = self.closed.set(());
            return None;
        };
        self.load.update(|load| load + 1);
        Some(Call::new(
            requests,
            head,
            Load { connection: Rc::clone(self), weight: 1, has_ended: false },
        ))
    }

    fn metadata(&self, sender: Sender<'_>) -> HeaderMap {
        // Few calls have all seven, for which the map would be twice as large.
        let mut headers = HeaderMap::with_capacity(6);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        // A stalled member refuses a call with a version at once, and lets one without it wait.
        headers.insert(API_VERSION, HeaderValue::from_static("3.7"));
        let requires_leader = match sender {
            Sender::Proxy => return headers,
            Sender::Anonymous { requires_leader } => requires_leader,
            Sender::Token(token) => {
                headers.extend(
                    HeaderValue::from_bytes(token.as_bytes()).ok().map(|value| (TOKEN, value)),
                );
                false
            }
            Sender::Client(caller) => {
                for (name, text) in [(TOKEN, caller.token()), (API_VERSION, caller.api_version())] {
                    // The texts come from headers, so they fit into headers.
                    if let Some(Ok(value)) = text.map(str::as_bytes).map(HeaderValue::from_bytes) {
                        headers.insert(name, value);
                    }
                }
                // For the audit log. What the client itself has claimed is not passed on.
                if let Some(Ok(ip)) = caller.client().ip_text().map(HeaderValue::from_maybe_shared)
                {
                    headers.insert(FORWARDED_FOR, ip);
                }
                caller.requires_leader()
            }
        };
        if requires_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        if self.may_name_user {
            headers.insert(FORWARDED, HeaderValue::from_static("application/grpc"));
        }
        headers
    }
}

/// Checks a connection from time to time. Returns when its member is replaced, and has passed no
/// check for `silence_max`. Also returns when only this connection is silent, as after a firewall
/// has lost its state.
///
/// A lock call or a quiet watcher sends nothing while it waits. Without the checks, a balancer
/// would close their connection as idle, and a hung member would keep them for ever. Pings cannot
/// do this job: a member closes a connection that pings more often than its
/// `--grpc-keepalive-min-time` allows.
async fn until_silent(connection: Weak<Connection>, mut pings: PingPong, silence_max: Duration) {
    let mut passed = Instant::now();
    loop {
        sleep(HEARTBEAT_PAUSE).await;
        let Some(connection) = connection.upgrade() else { return };
        // After a GOAWAY, the member finishes its calls or exits.
        let Some(call) = connection.open(Method::Range, Sender::ANONYMOUS) else { continue };
        let is_replaced = || connection.replaced.initialized();
        // A member that is cut off from its peers still answers, but has no new events.
        let consistency =
            if is_replaced() { Consistency::Linearizable } else { Consistency::Serializable };
        let member = &connection.member;
        match timeout(silence_max, check::send(call, consistency)).await {
            Ok(Ok(_)) => passed = Instant::now(),
            _ if is_replaced() && passed.elapsed() >= silence_max => return,
            // The check may only wait behind other calls, which a ping does not. If the whole
            // member is silent, the proxy leaves it while the ping waits.
            Err(_elapsed) if !member.is_left() => {
                let pong = timeout(CHECK_TIMEOUT, pings.ping(Ping::opaque())).await;
                if pong.is_err() && !member.is_left() {
                    tracing::warn!(endpoint = member.endpoint, "closing a silent connection");
                    return;
                }
            }
            _ => {}
        }
    }
}

/// Returns when `member` is replaced and has finished the calls of a connection.
async fn drain(member: Arc<Member>, replaced: Rc<SetOnce<()>>, load: Rc<Cell<usize>>) {
    member.replaced.wait().await;
    replaced.set(()).expect("only this task sets it");
    while load.get() > 0 {
        sleep(DRAIN_POLL).await;
    }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .enable_push(false)
        .max_concurrent_reset_streams(LOAD_MAX)
        // With this defense, clients that cancel calls would close the connection for all others.
        .max_local_error_reset_streams(None);
    builder
}

impl Load {
    /// Counts the call as `weight` calls.
    pub(super) fn set(&mut self, weight: usize) {
        self.connection.load.update(|load| load - self.weight + weight);
        self.weight = weight;
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.set(0);
        if !self.has_ended {
            self.connection.canceled.borrow_mut().push_back(Instant::now());
        }
    }
}
