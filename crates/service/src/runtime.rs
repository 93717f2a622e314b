//! What a serving thread gives its services: time, tasks, blocking threads and other members.
//!
//! The server implements [`Runtime`] on tokio, a simulator on a seeded executor.

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use machine::KeyValueHash;
use node::Now;
use proto::etcdserverpb::LeaseTimeToLiveResponse;
use rpc::api::status::Status;
use rpc::budget::Reservation;
use rpc::future::LocalFuture;

/// What services need of the thread that they run on.
pub trait Runtime: Debug {
    /// Returns the time since the process started.
    fn now(&self) -> Now;

    /// Returns the time since 1970, for member IDs and log lines.
    fn unix_time(&self) -> Duration;

    /// Waits until `deadline`.
    fn sleep_until(&self, deadline: Now) -> LocalFuture<()>;

    /// Lets the other tasks that are ready now run first.
    fn yield_now(&self) -> LocalFuture<()>;

    /// Starts a task on this thread.
    fn spawn(&self, task: LocalFuture<()>);

    /// Runs `job` on a thread of `pool`, which `thread` stands for: it is given back when the thread is free again. Drops the
    /// job if the process is ending.
    fn run_blocking(&self, pool: Pool, thread: Reservation, job: Box<dyn FnOnce() + Send>);

    /// Sends a request to another member of the cluster.
    fn ask_member(
        &self,
        member: u64,
        request: MemberRequest,
        deadline: Now,
    ) -> LocalFuture<Result<MemberResponse, MemberError>>;

    /// Begins or ends the delivery of the store's events to this thread. All events after the store's current revision are
    /// delivered once this has returned.
    fn deliver_events(&self, is_wanted: bool);
}

/// Where blocking work runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// The thread's own pool, for reads of a few values.
    Short,
    /// A few threads of the process that run behind all others, for work that takes long.
    Long,
    /// One thread of the process that hashes passwords. Also behind all others.
    Password,
}

/// What members ask of each other on behalf of clients, or to compare their data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRequest {
    /// Renews a lease. Only the leader can.
    KeepAlive {
        /// The lease.
        lease: i64,
        /// A hash of the keys for which the caller's permission was checked. A leader that knows other keys refuses.
        checked: Option<u64>,
    },
    /// Asks for the times of a lease. Only the leader knows them.
    TimeToLive {
        /// The lease.
        lease: i64,
        /// Whether its keys are asked for, too.
        keys: bool,
    },
    /// Gives a learner a vote. Only the leader knows whether it is ready.
    Promote {
        /// The learner.
        member: u64,
    },
    /// Hashes the store at a revision.
    HashKv {
        /// The revision, 0 for the current one.
        revision: i64,
    },
    /// Waits until the member has applied all that is committed.
    CatchUp,
    /// Asks a member whether it could return after its replacement, and tells it to do so.
    ExpectReplacement {
        /// The member. Another one may have its address.
        member: u64,
        /// About the length of the copy that it will get.
        database_bytes: u64,
    },
}

/// The answer to the [`MemberRequest`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberResponse {
    /// The lease is renewed.
    KeepAlive {
        /// Its new time to live in seconds; 0 if there is no such lease.
        ttl: i64,
    },
    /// The lease's times, without a header; those of an unknown lease have a `ttl` of -1.
    TimeToLive(LeaseTimeToLiveResponse),
    /// The learner has a vote.
    Promote,
    /// The hash of a store.
    HashKv(HashReported),
    /// The member has caught up.
    CatchUp,
    /// The member has no objection.
    ExpectReplacement,
}

/// A member's hash of its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashReported {
    /// The member's current revision.
    pub current: i64,
    /// The hash, and what it covers.
    pub hash: KeyValueHash,
}

/// Why another member has not done what was asked of it.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// It refuses the request. Asking again does not help.
    #[error("{}", .0.message)]
    Refused(Status),
    /// It belongs to another cluster.
    #[error("cluster ID mismatch")]
    ClusterMismatch,
    /// It was not reached, or its answer means nothing to us. A further attempt may succeed.
    #[error(transparent)]
    NoAnswer(#[from] io::Error),
}
