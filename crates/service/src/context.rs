//! What all calls of one serving thread work with.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use machine::membership::Membership;
use machine::{Fault, ReadError, Reader};
use node::{Now, RequestIds, SharedStatus};
use proto::etcdserverpb::ResponseHeader;
use rpc::api::call::Client;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use rpc::budget::Budget;
use rpc::future::unless;
use rpc::pressure::{Level, Pressure};

use crate::auth;
use crate::hashes::Hashes;
use crate::inspect::{self, Inspection};
use crate::into_status::IntoStatus as _;
use crate::kv::disk_gets::DiskGets;
use crate::node_client::NodeClient;
use crate::peer_activity::PeerActivity;
use crate::queues::{Queues, ThreadQueues};
use crate::recipes::Removals;
use crate::runtime::Runtime;
use crate::signal::Signal;
use crate::stats::{Stats, ThreadStats};
use crate::watch::Watches;
use crate::worker_pool::{LongWork, Workers};

/// Bounds on what clients may ask for; nearly all are flags.
#[derive(Debug, Clone)]
pub struct Options {
    /// Largest encoded log request (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// Operations in a transaction (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// Bounds of each thread's watch hub; `queue_bytes_max` is `--watch-buffer-bytes`.
    pub watch: machine::watch::Options,
    /// Time between periodic progress notifications (`--watch-progress-notify-interval`).
    pub watch_progress_interval: Duration,
    /// Time without a leader before an election (`--election-timeout`).
    pub election_timeout: Duration,
    /// Time after which a request without an outcome fails.
    pub request_timeout: Duration,
    /// Bytes of responses that are held until clients take them, of all connections together (`--answer-memory-bytes`). This
    /// is the member's own share.
    pub responses: Budget,
    /// Where calls wait for their turn.
    pub queues: Arc<Queues>,
    /// Threads of each serving thread's own pool for blocking work.
    pub blocking_threads_max: usize,
    /// An apply or a read that takes longer is logged (`--warning-apply-duration`).
    pub slow_apply: Duration,
    /// A unary call that takes longer is logged (`--warning-unary-request-duration`).
    pub slow_call: Duration,
    /// Whether membership changes that would endanger the quorum are refused (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The number of learners that the cluster may have (`--max-learners`).
    pub learners_max: usize,
    /// Bytes of live data that the store may hold, as `Status` reports it (`--quota-backend-bytes`; 0 became 2 GiB).
    pub quota_bytes: i64,
    /// Whether the v2 API is served (`--enable-v2`). Its keys are protected from other clients then.
    pub v2: bool,
    /// Set if the member keeps the history below the quota by itself, for clients of v2.
    pub v2_history: Option<Arc<HistoryBound>>,
    /// Whether the health service reports a defragmentation (`StopGRPCServiceOnDefrag`).
    pub reports_defragmenting: bool,
    /// How users are authenticated.
    pub auth: auth::Options,
}

/// What all threads share to keep the history below the quota.
#[derive(Debug)]
pub struct HistoryBound {
    pub(crate) quota: u64,
    /// The size of the store when no more history could be removed, or the smallest size since.
    pub(crate) floor: AtomicU64,
    /// The cost of the v2 writes that this member has let pass, and not applied yet.
    pub(crate) in_flight: AtomicU64,
}

impl HistoryBound {
    /// Creates the bound for a quota of so many bytes.
    pub fn new(quota: u64) -> Arc<Self> {
        Arc::new(Self { quota, floor: AtomicU64::new(0), in_flight: AtomicU64::new(0) })
    }
}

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
}

/// What all calls of one serving thread work with.
#[derive(Debug)]
pub struct Context {
    pub(crate) node: NodeClient,
    pub(crate) options: Arc<Options>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) runtime: Rc<dyn Runtime>,
    pub(crate) workers: Workers,
    pub(crate) queues: ThreadQueues,
    pub(crate) peers: Arc<PeerActivity>,
    pub(crate) hashes: Arc<Hashes>,
    pressure: Arc<Pressure>,
    pub(crate) inspect: inspect::Local,
    pub(crate) watches: RefCell<Watches>,
    pub(crate) disk_gets: DiskGets,
    /// There has been no leader for long.
    pub(crate) leader_loss: Signal,
    pub(crate) removals: Removals,
    pub(crate) auth: auth::Local,
    /// The highest name that this thread has proposed for a node in order.
    pub(crate) last_v2_name: Cell<i64>,
}

impl Context {
    pub(crate) fn new(
        thread: u8,
        member: MemberHandles,
        options: Arc<Options>,
        stats: Arc<Stats>,
        runtime: Rc<dyn Runtime>,
    ) -> Self {
        let MemberHandles { reader, status, ids, peers, long_work, hashes, pressure, inspection } =
            member;
        let workers = Workers::new(&runtime, options.blocking_threads_max, &long_work);
        Self {
            watches: RefCell::new(Watches::new(reader.clone(), &options)),
            disk_gets: DiskGets::new(reader.clone(), Rc::clone(&runtime), workers.short.clone()),
            node: NodeClient::new(thread, reader, status, ids),
            auth: auth::Local::new(&options.auth, thread),
            queues: options.queues.threads[usize::from(thread)].clone(),
            options,
            stats,
            runtime,
            workers,
            peers,
            hashes,
            pressure,
            inspect: inspect::Local::new(inspection),
            leader_loss: Signal::default(),
            removals: Removals::default(),
            last_v2_name: Cell::default(),
        }
    }

    pub(crate) fn reader(&self) -> &Reader {
        self.node.reader()
    }

    /// Returns the audit log, if the member has one.
    pub(crate) fn audit(&self) -> Option<&crate::audit::Log> {
        self.inspect.audit.as_deref()
    }

    pub(crate) fn status(&self) -> &SharedStatus {
        self.node.status()
    }

    /// Refuses a request that needs memory if the process has reached `level`.
    pub(crate) fn check_memory(&self, level: Level) -> Result<(), Status> {
        if self.pressure.level() >= level { Err(errors::MEMORY_LOW) } else { Ok(()) }
    }

    /// Returns the membership as it is applied here.
    pub(crate) fn cluster(&self) -> Arc<Membership> {
        self.reader().membership()
    }

    /// Returns this thread's part of the stats.
    pub(crate) fn thread_stats(&self) -> &ThreadStats {
        self.stats.thread(self.node.thread())
    }

    /// Creates the header of a response at `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let status = self.status();
        ResponseHeader {
            cluster_id: status.cluster(),
            member_id: status.member(),
            revision,
            raft_term: status.term(),
        }
    }

    pub(crate) fn now(&self) -> Now {
        self.runtime.now()
    }

    /// Returns how long ago `start` was.
    pub(crate) fn since(&self, start: Now) -> Duration {
        self.now().0.saturating_sub(start.0)
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.runtime.sleep_until(Now(self.now().0 + duration)).await;
    }

    /// Waits for `work`, or returns `None` if it takes longer than `timeout`.
    pub(crate) async fn within<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        unless(work, self.sleep(timeout)).await.ok()
    }

    /// Waits until a local read is linearizable.
    pub(crate) async fn read_index(&self) -> Result<(), Status> {
        if gofail::returns("plantedStaleRead") {
            return Ok(());
        }
        self.node.read_index().await.map_err(|failure| {
            self.thread_stats().read_index_failed(failure);
            failure.into_status()
        })
    }

    /// Runs a short read that may touch the disk on the thread's own pool.
    pub(crate) async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Status> {
        let result = self.workers.short.run(read).await?;
        self.check_read(result)
    }

    /// Like [`Self::read_blocking`], taking turns with the reads of other connections.
    pub(crate) async fn read_blocking_for<T: Send + 'static>(
        &self,
        client: &Client,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Status> {
        let result = self.workers.short.shared_by(client.short_reads()).run(read).await?;
        self.check_read(result)
    }

    /// Turns the error of a read into a status. A fault is the member's, not the client's, and is logged and counted.
    pub(crate) fn check_read<T>(&self, result: Result<T, ReadError>) -> Result<T, Status> {
        result.map_err(|error| match error {
            ReadError::Refused(refusal) => refusal.into_status(),
            ReadError::Fault(fault) => self.read_fault(&fault),
            ReadError::NoRoom => errors::NO_ANSWER_ROOM,
        })
    }

    pub(crate) fn read_fault(&self, fault: &Fault) -> Status {
        tracing::error!(error = %fault, "a read of the backend failed");
        self.stats.read_failed();
        Status::new(Code::Internal, format!("etcdserver: {fault}"))
    }
}
