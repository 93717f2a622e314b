//! Hashes of the whole store, for clients and for members that compare their data.
//!
//! Each reads everything, so they are computed one at a time and in short steps. Callers that were waiting when a computation
//! began share its result if they ask for the same hash.

use machine::{KeyValueHash, ReadError};
use node::Now;
use parking_lot::Mutex;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Budget;
use rpc::histogram::Histogram;

use crate::context::Context;
use crate::runtime::HashReported;
use crate::worker_pool::WorkerPool;

/// Steps that a thread computes before other work has its turn. Each takes about a millisecond.
const TURN_STEPS: usize = 4;

/// All hashes of a member.
#[derive(Debug, Default)]
pub struct Hashes {
    /// Those that clients ask for.
    pub(crate) for_clients: HashQueue,
    /// Those by which members are compared. They do not wait for those of clients.
    for_members: HashQueue,
}

impl Hashes {
    /// Hashes the store at a revision, 0 for the current one, to compare members.
    pub(crate) async fn for_members(
        &self,
        context: &Context,
        revision: i64,
    ) -> Result<HashReported, Status> {
        let workers = &context.workers.cluster;
        let (hash, current) = self.for_members.hash_kv(context, workers, revision).await?;
        Ok(HashReported { current, hash })
    }
}

/// Callers that wait for hashes.
#[derive(Debug)]
pub(crate) struct HashQueue {
    /// Reserved while a hash is computed.
    turn: Budget,
    last: Mutex<Last>,
}

#[derive(Debug, Default)]
struct Last {
    key_value: Option<Hash<(KeyValueHash, i64)>>,
    backend: Option<Hash<(u32, i64)>>,
}

/// A hash that was computed.
#[derive(Debug, Clone, Copy)]
struct Hash<T> {
    started: Now,
    /// The revision that was asked for.
    revision: i64,
    value: T,
}

impl<T: Copy> Hash<T> {
    /// Returns the hash for a request of the time `asked`: it has to cover what was applied by then.
    fn shared(last: Option<Self>, asked: Now, revision: i64) -> Option<T> {
        last.filter(|last| last.started >= asked && last.revision == revision)
            .map(|last| last.value)
    }
}

impl Default for HashQueue {
    fn default() -> Self {
        Self { turn: Budget::new(1), last: Mutex::default() }
    }
}

impl HashQueue {
    /// Hashes the records up to `revision`, 0 for the current one; also returns the current one.
    pub(crate) async fn hash_kv(
        &self,
        context: &Context,
        workers: &WorkerPool,
        revision: i64,
    ) -> Result<(KeyValueHash, i64), Status> {
        let asked = context.now();
        let _turn = self.turn.reserve(1).await.ok_or(errors::STOPPED)?;
        let last = self.last.lock().key_value;
        if let Some(hash) = Hash::shared(last, asked, revision) {
            return Ok(hash);
        }
        let started = context.now();
        let mut hashing = context.reader().begin_hash_kv(revision);
        let value =
            compute(context, workers, &context.stats.hash_kv, move || hashing.step()).await?;
        self.last.lock().key_value = Some(Hash { started, revision, value });
        Ok(value)
    }

    /// Hashes everything that is durable; also returns the current revision.
    pub(crate) async fn hash(
        &self,
        context: &Context,
        workers: &WorkerPool,
    ) -> Result<(u32, i64), Status> {
        let asked = context.now();
        let _turn = self.turn.reserve(1).await.ok_or(errors::STOPPED)?;
        let last = self.last.lock().backend;
        if let Some(hash) = Hash::shared(last, asked, 0) {
            return Ok(hash);
        }
        let started = context.now();
        let mut hashing = context.check_read(context.reader().begin_hash())?;
        let value = compute(context, workers, &context.stats.hash, move || hashing.step()).await?;
        self.last.lock().backend = Some(Hash { started, revision: 0, value });
        Ok(value)
    }
}

/// Takes steps until there is a result.
async fn compute<T: Send + 'static>(
    context: &Context,
    workers: &WorkerPool,
    durations: &Histogram,
    mut step: impl FnMut() -> Result<Option<T>, ReadError> + Send + 'static,
) -> Result<T, Status> {
    let started = context.now();
    loop {
        let turn = move || {
            let result = (0..TURN_STEPS).find_map(|_| step().transpose());
            (step, result)
        };
        let (next, result) = workers.run(turn).await?;
        step = next;
        if let Some(result) = result {
            durations.observe(context.since(started));
            return context.check_read(result);
        }
    }
}
