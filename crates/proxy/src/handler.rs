//! The proxy behind the client port: decides for each call whether it is relayed or shared.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use port::http::HttpOptions;
use port::http::body::{RequestBody, ResponseBody};
use port::http::handler::Handler;
use port::http::limits::Limits;
use port::metrics::GrpcMetrics;
use port::system::connections::Connections;
use process::memory;
use proto::etcdserverpb::{CompactionRequest, Member};
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::budget::Budget;
use rpc::future::unless;
use rpc::pressure::Level;
use tokio::sync::Notify;

use crate::admission::{Admission, Turns};
use crate::keep_alive::{self, Renewals};
use crate::merge::Merger;
use crate::metrics::Metrics;
use crate::namespace::Namespace;
use crate::upstream::{Cluster, Upstream};
use crate::watch::{self, Feed, Route, Watches};
use crate::{Config, members, pages, relay};

/// How often a serving thread checks for the loss of the leader.
pub(crate) const LEADER_POLL: Duration = Duration::from_millis(250);
/// Apart from the memory for other responses, so that watchers that do not read block no list.
const HELD_BYTES_MAX: usize = 128 << 20;

/// What all threads share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) namespace: Option<Namespace>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) admission: Admission,
    /// Memory for large responses of relayed watches.
    pub(crate) held_events: Budget,
    pub(crate) metrics: Metrics,
}

/// What the calls of one serving thread work with.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) shared: Arc<Shared>,
    pub(crate) upstream: Upstream,
    pub(crate) turns: Turns,
    pub(crate) gets: relay::Gets,
    pub(crate) renewals: Renewals,
    pub(crate) watches: RefCell<Weak<Watches>>,
    pub(crate) registered: Merger<(), Result<Vec<Member>, Status>>,
    pub(crate) scrapes: Merger<(), pages::Scraped>,
    /// Notified again and again while there is no leader.
    pub(crate) leader_loss: Rc<Notify>,
}

impl Shared {
    pub(crate) fn new(config: Config, cluster: Cluster) -> Result<Self, String> {
        let metrics = Metrics::new().map_err(|error| error.to_string())?;
        Ok(Self {
            namespace: Namespace::new(&config.namespace),
            cluster: Arc::new(cluster),
            feed: Arc::new(Feed::new(&config.namespace, metrics.shared_streams.clone())),
            admission: Admission::new(
                config.serving_threads,
                config.memory_bytes,
                config.memory_source,
            )
            .map_err(|error| format!("cannot start a thread: {error}"))?,
            connections: Connections::of_clients(config.serving_threads, config.memory_bytes),
            held_events: Budget::new(memory::fit(HELD_BYTES_MAX, config.memory_bytes)),
            metrics,
            config,
        })
    }
}

impl Proxy {
    /// Creates the part of the calling thread, and starts its tasks.
    pub(crate) fn new(shared: Arc<Shared>, thread: u8) -> Self {
        let (upstream, leader_loss) =
            (Upstream::new(Arc::clone(&shared.cluster)), Rc::new(Notify::new()));
        tokio::task::spawn_local(upstream.clone().stay_connected());
        let (cluster, loss) = (Arc::clone(&shared.cluster), Rc::clone(&leader_loss));
        tokio::task::spawn_local(async move {
            loop {
                tokio::time::sleep(LEADER_POLL).await;
                if cluster.lacks_leader() {
                    loss.notify_waiters();
                }
            }
        });
        Self {
            turns: shared.admission.start_thread(thread),
            renewals: Renewals::new(&upstream),
            shared,
            upstream,
            gets: Merger::default(),
            watches: RefCell::default(),
            registered: Merger::default(),
            scrapes: Merger::default(),
            leader_loss,
        }
    }

    /// Returns whether a new stream needs no decision of the member, about permissions or about a missing leader.
    pub(crate) fn may_share(&self, caller: &Caller) -> bool {
        let cluster = &self.shared.cluster;
        caller.token().is_none()
            && !cluster.needs_user()
            && !(caller.requires_leader() && cluster.lacks_leader())
    }

    async fn watch(
        &self,
        caller: &Caller,
        requests: &mut impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        self.admit(Method::Watch, caller, 0).await?;
        let route = Box::pin(unless(watch::route(self, caller), out.gone())).await;
        match route.or(Err(errors::WATCH_CANCELED))? {
            Route::Shared(watches) => {
                Box::pin(watch::serve(self, &watches, caller, requests, out)).await
            }
            Route::Relayed(_counted) => {
                Box::pin(relay::watch::serve(self, caller, requests, out)).await
            }
        }
    }

    async fn admit(&self, method: Method, caller: &Caller, bytes: usize) -> Result<(), Status> {
        if self.shared.config.logs_calls {
            // Messages have passwords and secrets.
            tracing::info!(method = method.path(), remote = %caller.remote(), bytes, "received a call");
        }
        match method {
            // After any other code Go's client ends its watches, and its barrier then passes.
            Method::Watch => {
                let room = self.shared.admission.check_memory(Level::Low);
                room.map_err(|status| Status::new(Code::Unavailable, status.message))?;
            }
            Method::Observe | Method::Lock | Method::Campaign => {
                self.shared.admission.check_memory(Level::Low)?
            }
            // As at a member: a refusal would let leases expire.
            Method::LeaseKeepAlive => {}
            _ => self.shared.admission.check_memory(Level::Critical)?,
        }
        self.turns.take(method, caller, bytes).await
    }
}

impl Handler for Proxy {
    fn limits(&self) -> &Limits {
        &self.shared.config.listen.limits
    }

    fn grpc_metrics(&self) -> &GrpcMetrics {
        &self.shared.metrics.grpc
    }

    async fn unary(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Payload, Status> {
        self.admit(method, caller, message.len()).await?;
        let compaction =
            (method == Method::Compact).then(|| decode(message.clone())).transpose()?;
        let response = relay::unary(self, method, caller, message).await?;
        self.shared.cluster.used_tokens.note(caller);
        if let Some(CompactionRequest { revision, .. }) = compaction {
            self.shared.feed.note_compaction(revision);
        }
        match &self.shared.config.advertised {
            Some(url) if method == Method::MemberList => {
                Box::pin(members::list_proxies(self, url, response)).await
            }
            _ => Ok(response),
        }
    }

    async fn server_stream(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        self.admit(method, caller, message.len()).await?;
        relay::server_stream(self, method, caller, message, out).await
    }

    // Each way is boxed, so that a stream takes only the memory of its own.
    async fn bidi_stream(
        &self,
        method: Method,
        caller: &Caller,
        mut requests: impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        if method == Method::Watch {
            return self.watch(caller, &mut requests, out).await.map_err(errors::resumable);
        }
        self.admit(method, caller, 0).await?;
        if self.may_share(caller) {
            Box::pin(keep_alive::serve(self, caller, &mut requests, out)).await
        } else {
            Box::pin(relay::keep_alive::serve(self, caller, &mut requests, out)).await
        }
    }

    async fn respond(
        self: Rc<Self>,
        _options: &HttpOptions,
        head: Parts,
        _body: RequestBody,
    ) -> Response<ResponseBody> {
        Box::pin(pages::respond(&self, &head)).await
    }
}
