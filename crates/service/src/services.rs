//! All RPCs of one serving thread.
//!
//! Transports call [`Services`] with encoded messages and take payloads back, one at a time ([`Services::unary`]) or over the two
//! ends of a stream ([`rpc::api::streams`]). The thread that has the services connects them with the node: it sends what
//! they have for it ([`Services::send_events`]), and delivers what comes back ([`Services::deliver`]).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::membership::Membership;
use machine::{EventBatch, Reader, TxnBounds, TxnDecodeError};
use node::repair::{CopyOffer, CopyRequest, Place, PlaceRequest, Refusal};
use node::{Completion, Event, Failure, Now, RequestIds, SharedStatus, View};
use proto::etcdserverpb::{RangeRequest, TxnRequest};
use rpc::api::call::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{decode, errors, malformed};
use rpc::pressure::Pressure;

use crate::activity::ThreadActivity;
use crate::admission::require_leader::{require_leader, watch_leader};
use crate::admission::{Permit, Route, admit, role};
use crate::context::Context;
use crate::credentials::Credentials;
use crate::disk_gets::DiskGets;
use crate::hashes::Hashes;
use crate::inspect::{self, Inspection};
use crate::kv::{self, range_stream};
use crate::node_client::NodeClient;
use crate::options::Options;
use crate::peer_activity::PeerActivity;
use crate::recipes::{Recipes, election, lock};
use crate::recording::count::{Call, Measuring};
use crate::recording::noted;
use crate::runtime::{MemberRequest, MemberResponse, Runtime};
use crate::signal::Signal;
use crate::slow_log::{self, Content};
use crate::stats::Stats;
use crate::trail::{Trail, subject};
use crate::v2_users::store::Store;
use crate::watch::{self, Watches};
use crate::worker_pool::{LongWork, Workers};
use crate::{
    audit, auth, cluster, corruption, health, lease, maintenance, repair, snapshot, split_watch,
    standby, v2,
};

/// A transaction with more compares and operations is decoded by a thread for long work: others take a millisecond at most.
const SHORT_TXN_PARTS_MAX: usize = 10_000;

/// Access to the member, shared by all threads.
#[derive(Debug, Clone)]
pub struct MemberHandles {
    /// Reads the store.
    pub reader: Reader,
    /// What the node publishes.
    pub status: Arc<SharedStatus>,
    /// Creates request IDs.
    pub ids: Arc<RequestIds>,
    /// Which other members are connected.
    pub peers: Arc<PeerActivity>,
    /// The threads for long work.
    pub long_work: LongWork,
    /// Hashes that are being computed.
    pub hashes: Arc<Hashes>,
    /// How close the process is to its memory limit.
    pub pressure: Arc<Pressure>,
    /// What the Inspect service reports.
    pub inspection: Arc<Inspection>,
    /// The audit log, if the member has one.
    pub audit: Option<Arc<audit::Log>>,
}

/// All RPCs of one serving thread. Clones are the same services.
#[derive(Debug, Clone)]
pub struct Services {
    context: Rc<Context>,
    features: Rc<Features>,
}

/// The state that single features own.
#[derive(Debug)]
struct Features {
    watches: Rc<Watches>,
    recipes: Recipes,
    hashes: Arc<Hashes>,
    inspection: Arc<Inspection>,
    v2: Rc<v2::Local>,
    replaced: repair::Replaced,
}

/// Whom a thread serves, which decides about its background tasks.
#[derive(Debug, Clone, Copy)]
pub enum ThreadRole {
    /// Clients.
    Clients,
    /// Other members, whose data a leader compares with its own.
    Peers(corruption::Settings),
}

/// What the node has for one thread.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Answers to this thread's calls, in the order in which the node gave them.
    pub completions: Vec<Completion>,
    /// Events in revision order.
    pub events: Vec<Arc<EventBatch>>,
    /// Whether batches after the last of `events` are missing: watchers read them from history.
    pub has_gap: bool,
    /// Whether the node has ended; nothing more will come.
    pub is_last: bool,
}

impl Services {
    /// Creates the services of thread number `thread`.
    pub fn new(
        thread: u8,
        member: MemberHandles,
        options: Arc<Options>,
        stats: Arc<Stats>,
        runtime: Rc<dyn Runtime>,
    ) -> Self {
        let workers = Workers::new(&runtime, options.blocking_threads_max, &member.long_work);
        let short = workers.short.clone();
        let context = Rc::new(Context {
            disk_gets: DiskGets::new(member.reader.clone(), Rc::clone(&runtime), short),
            node: NodeClient::new(thread, member.reader, member.status, member.ids),
            credentials: Credentials::new(&options.auth, thread),
            queues: options.queues.threads[usize::from(thread)].clone(),
            options,
            stats,
            runtime,
            workers,
            peers: member.peers,
            pressure: member.pressure,
            leader_loss: Signal::default(),
            activity: ThreadActivity::new(Arc::clone(&member.inspection.activity)),
            audit: member.audit,
        });
        let watches = Watches::new(&context);
        let features = Features {
            recipes: Recipes::new(&context, &watches),
            v2: v2::Local::new(&watches),
            watches,
            hashes: member.hashes,
            inspection: member.inspection,
            replaced: repair::Replaced::default(),
        };
        Self { context, features: Rc::new(features) }
    }

    /// Serves a unary method.
    pub async fn unary(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Payload, Status> {
        let context = &self.context;
        let mut call = Call::new(context, caller, method, &message);
        let trail = Trail::of_call(context, caller, method, &message);
        let served = async {
            let permit = &admit(context, Route::Rpc(method), caller, message.len(), &trail).await?;
            call.measured.started = Some(permit.started);
            match method {
                Method::Range => kv::range(context, permit, range_request(context, message)?).await,
                Method::Put => kv::put(context, permit, decode(message)?).await,
                Method::Txn if is_long_txn(context, &message) => {
                    Box::pin(long_txn(context, permit, message)).await
                }
                Method::Txn => {
                    kv::txn(context, permit, decode_txn(message, txn_bounds(context))?).await
                }
                Method::DeleteRange => {
                    Box::pin(kv::delete_range(context, permit, decode(message)?)).await
                }
                _ => {
                    let administration = subject::administration(method, &message);
                    let response =
                        Box::pin(rarer_unary(context, &self.features, permit, method, message))
                            .await;
                    slow_log::log_call(context, permit, Content::unknown);
                    if let (Some(text), Ok(_)) = (administration, &response) {
                        noted::destructive(context, permit, &text);
                    }
                    response
                }
            }
        }
        .await;
        trail.end(served.as_ref().err());
        let response = served?;
        (call.measured.response_bytes, call.measured.is_error) = (response.message_len(), false);
        Ok(response)
    }

    /// Serves a method that answers one request with many messages.
    pub async fn server_stream(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        let context = &self.context;
        let mut call = Call::new(context, caller, method, &message);
        let trail = Trail::of_call(context, caller, method, &message);
        let served = async {
            let permit = &admit(context, Route::Rpc(method), caller, message.len(), &trail).await?;
            call.measured.started = Some(permit.started);
            let out = &mut Measuring(out, &mut call.measured.response_bytes);
            match method {
                Method::InspectUsage => {
                    Box::pin(inspect::usage::stream(
                        context,
                        &self.features.inspection,
                        permit,
                        decode(message)?,
                        out,
                    ))
                    .await
                }
                Method::RangeStream => {
                    Box::pin(range_stream::stream(context, permit, decode(message)?, out)).await
                }
                Method::Snapshot => Box::pin(snapshot::stream(context, permit, out)).await,
                Method::Observe => {
                    let observed = Box::pin(election::observe(
                        context,
                        &self.features.recipes,
                        permit,
                        decode(message)?,
                        out,
                    ));
                    require_leader(context, caller, observed).await
                }
                Method::HealthWatch => {
                    let request = decode(message)?;
                    require_leader(context, caller, Box::pin(health::watch(context, &request, out)))
                        .await
                }
                _ => unreachable!("{} is no server-streaming method", method.path()),
            }
        }
        .await;
        trail.end(served.as_ref().err());
        call.measured.is_error = served.is_err();
        served
    }

    /// Serves a method with messages both ways.
    pub async fn bidi_stream(
        &self,
        method: Method,
        caller: &Caller,
        requests: impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        let context = &self.context;
        let trail = Trail::of_call(context, caller, method, &Bytes::new());
        let permit = &admit(context, Route::Rpc(method), caller, 0, &trail)
            .await
            .map_err(errors::resumable)
            .inspect_err(|status| trail.end(Some(status)))?;
        let served = match method {
            Method::Watch => watch::serve(&self.features.watches, permit, requests, out).await,
            Method::LeaseKeepAlive if caller.requires_leader() => {
                let renewed = Box::pin(lease::keep_alive_stream(context, permit, requests, out));
                require_leader(context, caller, renewed).await
            }
            Method::LeaseKeepAlive => {
                lease::keep_alive_stream(context, permit, requests, out).await
            }
            _ => unreachable!("{} is no bidirectional method", method.path()),
        };
        let served = served.map_err(errors::resumable);
        trail.end(served.as_ref().err());
        served
    }

    /// Returns the time since the process started.
    pub fn now(&self) -> Now {
        self.context.now()
    }

    /// Returns the time since 1970.
    pub fn unix_time(&self) -> Duration {
        self.context.runtime.unix_time()
    }

    /// Begins the audit of an HTTP request that is no call of v3. The caller ends it.
    pub fn audit_http(&self, caller: &Caller, verb: &str, path: &str) -> Trail {
        Trail::of_http(&self.context, caller, verb, path)
    }

    /// Admits a request of the v2 API.
    pub async fn v2(&self, caller: &Caller, trail: &Trail) -> Result<v2::Api, Status> {
        let permit = admit(&self.context, Route::V2, caller, 0, trail).await?;
        Ok(v2::Api::new(&self.context, &self.features.v2, permit.to_owned()))
    }

    /// Adds an entry to the log in half a second, so that clients of the v2 API see it grow.
    pub fn show_progress(&self) {
        self.features.v2.progress.show(&self.context);
    }

    /// Serves what another member asks for.
    pub async fn member_request(&self, request: MemberRequest) -> Result<MemberResponse, Status> {
        let context = &self.context;
        match request {
            MemberRequest::KeepAlive { lease, checked } => {
                lease::renew_here(context, lease, checked).await
            }
            MemberRequest::TimeToLive { lease, keys } => {
                lease::times(context, lease, keys).await.map(MemberResponse::TimeToLive)
            }
            MemberRequest::Promote { member } => cluster::promote_learner(context, member).await,
            MemberRequest::HashKv { revision } => self
                .features
                .hashes
                .for_members(context, revision)
                .await
                .map(MemberResponse::HashKv),
            MemberRequest::CatchUp => context.read_index().await.map(|()| MemberResponse::CatchUp),
            MemberRequest::ExpectReplacement { member, database_bytes } => {
                maintenance::expect_replacement(context, member, database_bytes).await?;
                Ok(MemberResponse::ExpectReplacement)
            }
        }
    }

    /// Checks whether this member gives a copy of its database to one that has lost its own. The caller adds the length.
    pub async fn offer_copy(&self, request: &CopyRequest) -> Result<CopyOffer, Refusal> {
        repair::offer_copy(&self.context, request).await
    }

    /// Returns the membership after a linearizable read.
    pub async fn confirmed_cluster(&self) -> Result<Arc<Membership>, Refusal> {
        repair::confirmed_cluster(&self.context).await
    }

    /// Returns this member's view of its cluster.
    pub fn view(&self) -> View {
        split_watch::view(&self.context, &self.features.replaced)
    }

    /// Returns the URLs to ask for a promotion that has left this member out; `None` if there can be none.
    pub fn suspects(&self) -> Option<Vec<String>> {
        split_watch::suspects(&self.context)
    }

    /// Stops the member if the cluster of one of `others` has left it behind. A replica serves only after the first call.
    pub async fn compare_with(&self, others: &[View]) {
        split_watch::compare(&self.context, &self.features.replaced, others).await;
    }

    /// Returns whether either API asks for users. True if that cannot be read.
    pub async fn has_authentication(&self) -> bool {
        self.reader().auth().is_enabled()
            || !Store::current(&self.context).await.is_ok_and(|v2| !v2.is_enabled)
    }

    /// Takes the next step that gives a member without a log a place. The caller has checked that it is at its URLs.
    pub async fn place(&self, request: &PlaceRequest) -> Result<Place, Refusal> {
        repair::place(&self.context, &self.features.replaced, request).await
    }

    /// Serves a range for the member itself.
    pub async fn range(&self, request: RangeRequest) -> Result<Payload, Status> {
        kv::own_range(&self.context, request).await
    }

    /// Waits until a local read is linearizable.
    pub async fn read_index(&self) -> Result<(), Status> {
        self.context.read_index().await
    }

    /// Waits until the backend holds every write that was acknowledged before the call, and returns its applied index.
    pub async fn confirm_durable(&self) -> Result<u64, Status> {
        self.context.read_index().await?;
        // This asks for no commit. The backup calls it in each of its intervals, and would thus
        // override `--backend-batch-interval`.
        snapshot::poll_until_durable(&self.context, |it, index| it.durable_index() >= index)
            .await?;
        Ok(self.reader().durable_index())
    }

    /// Ends the downgrade job, whether it is complete or not.
    pub async fn end_downgrade(&self) -> Result<(), Status> {
        maintenance::end_downgrade(&self.context).await
    }

    /// Returns the threads for blocking work.
    pub fn workers(&self) -> &Workers {
        &self.context.workers
    }

    /// Returns the bounds in force.
    pub fn options(&self) -> &Options {
        &self.context.options
    }

    /// Returns what the services of all threads count.
    pub fn stats(&self) -> &Stats {
        &self.context.stats
    }

    /// Returns the reader of the store.
    pub fn reader(&self) -> &Reader {
        self.context.reader()
    }

    /// Returns what the node publishes.
    pub fn status(&self) -> &SharedStatus {
        self.context.status()
    }

    /// Returns the membership as it is applied here.
    pub fn cluster(&self) -> Arc<Membership> {
        self.context.cluster()
    }

    /// Returns access to the node.
    pub fn node(&self) -> &NodeClient {
        &self.context.node
    }

    /// Waits until the services have events for the node.
    pub async fn has_events(&self) {
        self.context.node.has_events().await;
    }

    /// Gives `send` all events for the node, in batches. Requests that it does not take fail.
    pub fn send_events(&self, send: impl FnMut(Event) -> Result<(), (Event, Failure)>) {
        self.context.node.send_events(send);
    }

    /// Hands out what the node has for this thread.
    pub fn deliver(&self, delivery: Delivery) {
        let Delivery { completions, events, has_gap, is_last } = delivery;
        // Events first: a client that learns that its write is applied may ask a watch for it at once.
        if !events.is_empty() || has_gap {
            watch::publish(&self.features.watches, &events, has_gap);
        }
        for completion in completions {
            self.context.node.complete(completion);
        }
        if is_last {
            self.context.node.end();
        }
    }

    /// Starts the part of [`Self::start_tasks`] without which only the first calls are served.
    pub fn start_queues(&self) {
        let Context { queues, runtime, .. } = &*self.context;
        for queue in [queues.calls.clone(), queues.pages.clone(), queues.keep_alives.clone()] {
            let own = Rc::clone(runtime);
            runtime.spawn(Box::pin(async move { queue.refill(|| own.yield_now()).await }));
        }
    }

    /// Starts the tasks that run beside calls for as long as the thread does.
    pub fn start_tasks(&self, role: ThreadRole) {
        macro_rules! start {
            ($task:path $(, $feature:ident)* $(; $argument:expr)?) => {{
                let own = self.clone();
                let task = async move {
                    $task(&own.context $(, &own.features.$feature)* $(, $argument)?).await
                };
                self.context.runtime.spawn(Box::pin(task));
            }};
        }
        match role {
            ThreadRole::Peers(settings) => start!(corruption::run, hashes; settings),
            ThreadRole::Clients => {
                self.start_queues();
                start!(watch_leader);
                start!(inspect::run, inspection);
                start!(inspect::watchers::serve, inspection, watches);
                start!(auth::enforce::end_waits, watches);
                // One thread does the rest for all of them.
                if self.context.node.thread() != 0 {
                    return;
                }
                start!(auth::initial_root::run);
                start!(auth::enforce::expire_tokens);
                start!(repair::promote_itself);
                if self.status().standby().is_some() {
                    start!(standby::confirm);
                }
                if self.context.options.v2 {
                    start!(v2::expiry::run, watches);
                    start!(v2::history::run);
                }
            }
        }
    }
}

/// The methods whose futures are boxed, so that those of gets and puts stay small.
async fn rarer_unary(
    context: &Rc<Context>,
    features: &Features,
    permit: &Permit<'_>,
    method: Method,
    message: Bytes,
) -> Result<Payload, Status> {
    match method {
        Method::Compact => kv::compact(context, permit, decode(message)?).await,
        Method::LeaseGrant => lease::grant(context, permit, decode(message)?).await,
        Method::LeaseRevoke => lease::revoke(context, permit, decode(message)?).await,
        Method::LeaseRevokeEmpty => lease::revoke_empty(context, permit, decode(message)?).await,
        Method::LeaseTimeToLive => lease::time_to_live(context, permit, decode(message)?).await,
        Method::LeaseLeases => lease::leases(context, permit).await,
        Method::MemberList => cluster::list(context, decode(message)?).await,
        Method::MemberAdd => cluster::add(context, decode(message)?).await,
        Method::MemberRemove => cluster::remove(context, decode(message)?).await,
        Method::MemberUpdate => cluster::update(context, decode(message)?).await,
        Method::MemberPromote => cluster::promote(context, decode(message)?).await,
        Method::MemberAddPromoting => repair::add_promoting(context, decode(message)?).await,
        Method::MemberReplace => repair::replace(context, decode(message)?).await,
        Method::StandbyStatus
        | Method::StandbyDetach
        | Method::StandbyPromote
        | Method::StandbyCancel => standby::serve(context, permit, method, decode(message)?).await,
        Method::Alarm => maintenance::alarm(context, permit, decode(message)?).await,
        Method::StatusOf => Ok(maintenance::status(context)),
        Method::Defragment => maintenance::defragment(context).await,
        Method::Hash => maintenance::hash(context, &features.hashes).await,
        Method::HashKv => maintenance::hash_kv(context, &features.hashes, decode(message)?).await,
        Method::MoveLeader => maintenance::move_leader(context, decode(message)?).await,
        Method::Downgrade => maintenance::downgrade(context, decode(message)?).await,
        Method::Lock => {
            Box::pin(lock::lock(context, &features.recipes, permit, decode(message)?)).await
        }
        Method::Unlock => lock::unlock(context, permit, decode(message)?).await,
        Method::Campaign => {
            Box::pin(election::campaign(context, &features.recipes, permit, decode(message)?)).await
        }
        Method::Proclaim => election::proclaim(context, permit, decode(message)?).await,
        Method::Leader => election::leader(context, permit, decode(message)?).await,
        Method::Resign => election::resign(context, permit, decode(message)?).await,
        Method::AuthStatus => auth::status(context, permit).await,
        Method::Authenticate => auth::authenticate(context, permit, decode(message)?).await,
        Method::UserGet | Method::UserList | Method::RoleGet | Method::RoleList => {
            auth::read(context, permit, method, message).await
        }
        Method::AuthEnable
        | Method::AuthDisable
        | Method::UserAdd
        | Method::UserDelete
        | Method::UserChangePassword
        | Method::UserGrantRole
        | Method::UserRevokeRole
        | Method::RoleAdd
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission => auth::change(context, permit, method, message).await,
        Method::HealthCheck => health::check(context, &decode(message)?),
        Method::HealthList => Ok(health::list(context)),
        Method::InspectLoad
        | Method::InspectRequests
        | Method::InspectWatchers
        | Method::InspectTimes
        | Method::InspectInfo
        | Method::InspectPrefixes => {
            inspect::unary(context, &features.inspection, permit, method, message).await
        }
        // Streams, and the frequent calls. A test calls every method.
        _ => unreachable!("{} is served elsewhere", method.path()),
    }
}

/// Decodes a range, and refuses one that this member does not serve.
fn range_request(context: &Context, message: Bytes) -> Result<RangeRequest, Status> {
    let request: RangeRequest = decode(message)?;
    role::check_range(context, &request)?;
    Ok(request)
}

/// Returns what a client's transaction may hold.
fn txn_bounds(context: &Context) -> TxnBounds {
    TxnBounds { ops_max: context.options.txn_ops_max, parts_max: usize::MAX }
}

/// Returns whether a transaction has so many parts that it takes long to decode them.
fn is_long_txn(context: &Context, message: &Bytes) -> bool {
    let bounds = TxnBounds { parts_max: SHORT_TXN_PARTS_MAX, ..txn_bounds(context) };
    // A part takes two bytes at least.
    message.len() / 2 > SHORT_TXN_PARTS_MAX
        && matches!(machine::decode_client_txn(message.clone(), bounds), Ok(None))
}

/// Serves such a transaction; a thread for long work decodes it.
async fn long_txn(
    context: &Rc<Context>,
    permit: &Permit<'_>,
    message: Bytes,
) -> Result<Payload, Status> {
    let reservation = permit.caller().client().requests().try_reserve(message.len());
    let reservation = reservation.ok_or(errors::TOO_MANY_INCOMPLETE)?;
    let bounds = txn_bounds(context);
    let decode = move || decode_txn(message, bounds);
    let request = context.workers.requests.run(decode).await??;
    drop(reservation);
    kv::txn(context, permit, request).await
}

/// Decodes a transaction as far as its check needs it. One that is nested too deep has more operations than any bound allows.
fn decode_txn(message: Bytes, bounds: TxnBounds) -> Result<TxnRequest, Status> {
    match machine::decode_client_txn(message, bounds) {
        Ok(request) => request.ok_or(errors::TOO_MANY_OPS),
        Err(TxnDecodeError::TooDeep) => Err(errors::TOO_MANY_OPS),
        Err(TxnDecodeError::Malformed(error)) => Err(malformed(&error)),
    }
}
