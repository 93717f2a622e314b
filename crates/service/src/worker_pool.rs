//! Blocking work of calls: reads that may wait for the disk, and what takes long.
//!
//! There are two pools of threads. Short reads run on the serving thread's own pool. Long work (large lists, snapshots, hashes)
//! runs on a few threads of the process that give way to all others. It comes in steps of some milliseconds, and
//! its kinds take turns, so that many hashes do not delay a list. What the cluster itself needs goes first.
//!
//! A step that finds no free thread waits with its caller, and is dropped with it.

use std::rc::Rc;
use std::sync::OnceLock;

use futures_channel::oneshot;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::{Budget, Reservation};

use crate::runtime::{Pool, Runtime};

/// The threads for long work, as shares for each kind of it.
#[derive(Debug, Clone)]
pub struct LongWork {
    cluster: Budget,
    lists: Budget,
    snapshots: Budget,
    hashes: Budget,
    inspection: Budget,
    requests: Budget,
    /// A thread of their own: hashing a password has no steps, and takes longer than those of all other work.
    passwords: Budget,
}

impl LongWork {
    /// Divides `threads`.
    pub fn new(threads: usize) -> Self {
        let threads = Budget::new(threads);
        Self {
            cluster: threads.urgent_share(),
            lists: threads.share(),
            snapshots: threads.share(),
            hashes: threads.share(),
            inspection: threads.share(),
            requests: threads.share(),
            passwords: Budget::new(1),
        }
    }
}

/// One serving thread's access to all pools.
#[derive(Debug)]
pub struct Workers {
    /// Reads of a few values; on the peer thread, snapshots for and from other members.
    pub short: WorkerPool,
    /// What other members wait for: comparisons with their data. Goes before all other long work.
    pub cluster: WorkerPool,
    /// Pages of large lists. Each connection has a share of its own.
    pub lists: WorkerPool,
    /// Snapshots for clients.
    pub snapshots: WorkerPool,
    /// Hashes for clients.
    pub hashes: WorkerPool,
    /// Reports of the Inspect service.
    pub(crate) inspection: WorkerPool,
    /// Large requests that have to be decoded.
    pub requests: WorkerPool,
    /// Passwords that have to be hashed.
    pub(crate) passwords: WorkerPool,
}

impl Workers {
    /// Creates access for the thread of `runtime`, whose own pool has `short_threads`.
    pub(crate) fn new(runtime: &Rc<dyn Runtime>, short_threads: usize, long: &LongWork) -> Self {
        let pool = |pool, threads: &Budget| {
            let (runtime, threads) = (Rc::clone(runtime), threads.clone());
            WorkerPool { runtime, pool, threads }
        };
        Self {
            short: pool(Pool::Short, &Budget::new(short_threads)),
            cluster: pool(Pool::Long, &long.cluster),
            lists: pool(Pool::Long, &long.lists),
            snapshots: pool(Pool::Long, &long.snapshots),
            hashes: pool(Pool::Long, &long.hashes),
            inspection: pool(Pool::Long, &long.inspection),
            requests: pool(Pool::Long, &long.requests),
            passwords: pool(Pool::Password, &long.passwords),
        }
    }
}

/// Runs one kind of blocking work.
#[derive(Debug, Clone)]
pub struct WorkerPool {
    runtime: Rc<dyn Runtime>,
    pool: Pool,
    threads: Budget,
}

impl WorkerPool {
    /// Returns the same threads for a connection, which keeps its share of them in `share`.
    pub(crate) fn shared_by(&self, share: &OnceLock<Budget>) -> Self {
        let threads = share.get_or_init(|| self.threads.share()).clone();
        Self { runtime: Rc::clone(&self.runtime), pool: self.pool, threads }
    }

    /// Runs one step when a thread is free. Once started, it is finished even if the caller goes away.
    pub async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let thread = self.reserve().await?;
        self.run_on(thread, step).await
    }

    /// Waits until a thread is free.
    pub(crate) async fn reserve(&self) -> Result<Reservation, Status> {
        self.threads.reserve(1).await.ok_or(errors::STOPPED)
    }

    /// Returns how many threads are free.
    pub(crate) fn free(&self) -> usize {
        self.threads.free()
    }

    /// Runs one step on a thread that was reserved.
    pub(crate) async fn run_on<T: Send + 'static>(
        &self,
        thread: Reservation,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (caller, result) = oneshot::channel();
        let job = move || {
            // The caller may have gone away.
            drop(caller.send(step()));
        };
        self.runtime.run_blocking(self.pool, thread, Box::new(job));
        // Jobs are dropped only while the process is ending.
        result.await.map_err(|_dropped| errors::STOPPED)
    }
}
