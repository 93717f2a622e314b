//! What all calls of one serving thread work with. What only one feature needs is not here:
//! [`crate::Services`] gives it to that feature.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use machine::membership::Membership;
use machine::{Fault, ReadError, Reader};
use node::{Now, SharedStatus};
use proto::etcdserverpb::ResponseHeader;
use rpc::api::call::Client;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use rpc::future::unless;
use rpc::pressure::{Level, Pressure};

use crate::activity::ThreadActivity;
use crate::audit;
use crate::credentials::Credentials;
use crate::disk_gets::DiskGets;
use crate::into_status::IntoStatus as _;
use crate::node_client::NodeClient;
use crate::options::Options;
use crate::peer_activity::PeerActivity;
use crate::queues::ThreadQueues;
use crate::runtime::Runtime;
use crate::signal::Signal;
use crate::stats::{Stats, ThreadStats};
use crate::worker_pool::Workers;

/// What all calls of one serving thread work with.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) node: NodeClient,
    pub(crate) options: Arc<Options>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) runtime: Rc<dyn Runtime>,
    pub(crate) workers: Workers,
    pub(crate) queues: ThreadQueues,
    pub(crate) peers: Arc<PeerActivity>,
    pub(crate) pressure: Arc<Pressure>,
    pub(crate) disk_gets: DiskGets,
    /// There has been no leader for long.
    pub(crate) leader_loss: Signal,
    pub(crate) credentials: Credentials,
    pub(crate) activity: ThreadActivity,
    pub(crate) audit: Option<Arc<audit::Log>>,
}

impl Context {
    pub(crate) fn reader(&self) -> &Reader {
        self.node.reader()
    }

    /// Returns the audit log, if the member has one.
    pub(crate) fn audit(&self) -> Option<&audit::Log> {
        self.audit.as_deref()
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

    /// Returns the milliseconds since 1970.
    pub(crate) fn unix_ms(&self) -> i64 {
        i64::try_from(self.runtime.unix_time().as_millis()).unwrap_or(i64::MAX)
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
