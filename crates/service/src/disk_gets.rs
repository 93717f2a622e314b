//! Gets of values that are not in memory.
//!
//! Running one read on another thread, and being woken by its result, costs several times as much as the read itself if the
//! file's pages are in the system's page cache, as most are. So the gets that wait when a thread is free are run by it together:
//! only a few at a time, so that reads that do wait for a disk wait in parallel, and so that their results take no more memory than one
//! large record.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_channel::oneshot;
use machine::{RangeReply, ReadError, Reader};
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Reservation;
use rpc::waiting::WaitingCallers;

use crate::runtime::Runtime;
use crate::worker_pool::WorkerPool;

/// Gets that one thread runs one after the other: at least, if there are so many, and at most.
const BATCH: (usize, usize) = (4, 16);

/// Bytes of results after which a thread runs no further gets before it has returned them.
const RESULT_BYTES: usize = 1 << 20;

/// The result of a get, with the revision at which it was read.
type GetResult = Result<(i64, RangeReply), ReadError>;

/// A get whose caller waits.
type Waiting = (RangeRequest, oneshot::Sender<GetResult>);

/// What a thread has done with a batch: results, and gets that it has not run.
struct Done {
    results: Vec<(oneshot::Sender<GetResult>, GetResult)>,
    left: Vec<Waiting>,
}

/// Batches the gets of one serving thread.
#[derive(Debug, Clone)]
pub(crate) struct DiskGets(Rc<Queue>);

#[derive(Debug)]
struct Queue {
    reader: Reader,
    runtime: Rc<dyn Runtime>,
    workers: WorkerPool,
    waiting: RefCell<WaitingCallers<RangeRequest, GetResult>>,
    /// Whether a task starts batches.
    is_served: Cell<bool>,
}

/// Takes the next batch, for one of `threads` that are free.
fn take(waiting: &mut WaitingCallers<RangeRequest, GetResult>, threads: usize) -> Vec<Waiting> {
    let (least, most) = BATCH;
    let share = waiting.len().div_ceil(threads.max(1)).clamp(least, most);
    std::iter::from_fn(|| waiting.pop()).take(share).collect()
}

impl DiskGets {
    /// Creates a queue whose gets run on `workers`.
    pub(crate) fn new(reader: Reader, runtime: Rc<dyn Runtime>, workers: WorkerPool) -> Self {
        let (waiting, is_served) = (RefCell::default(), Cell::new(false));
        Self(Rc::new(Queue { reader, runtime, workers, waiting, is_served }))
    }

    /// Runs a get. It is dropped if its caller goes away before.
    pub(crate) async fn get(&self, request: &RangeRequest) -> Result<GetResult, Status> {
        let (caller, result) = oneshot::channel();
        self.0.waiting.borrow_mut().push(request.clone(), caller);
        self.start();
        result.await.map_err(|_ending| errors::STOPPED)
    }

    /// Makes sure that a task starts batches.
    fn start(&self) {
        if !self.0.is_served.replace(true) {
            self.0.runtime.spawn(Box::pin(self.clone().start_batches()));
        }
    }

    async fn start_batches(self) {
        let Queue { runtime, workers, waiting, is_served, .. } = &*self.0;
        // Other tasks that are ready now may have gets, too.
        runtime.yield_now().await;
        while !waiting.borrow().is_empty() {
            // There is none only while the process ends.
            let Ok(thread) = workers.reserve().await else { break };
            let batch = take(&mut waiting.borrow_mut(), 1 + workers.free());
            if !batch.is_empty() {
                runtime.spawn(Box::pin(self.clone().run(thread, batch)));
            }
        }
        is_served.set(false);
    }

    /// Runs a batch. The callers get their results on their own thread, which is woken once.
    async fn run(self, thread: Reservation, batch: Vec<Waiting>) {
        let reader = self.0.reader.clone();
        let done = self.0.workers.run_on(thread, move || read(&reader, batch)).await;
        let Ok(Done { results, left }) = done else { return };
        for (caller, result) in results {
            // The caller may have gone away.
            drop(caller.send(result));
        }
        if !left.is_empty() {
            self.0.waiting.borrow_mut().put_back(left);
            self.start();
        }
    }
}

/// Runs gets until their results are large.
fn read(reader: &Reader, batch: Vec<Waiting>) -> Done {
    let mut results = Vec::with_capacity(batch.len());
    let mut bytes = 0;
    let mut batch = batch.into_iter();
    while bytes < RESULT_BYTES
        && let Some((request, caller)) = batch.next()
    {
        let result = reader.range(&request);
        if let Ok((_, reply)) = &result {
            bytes += reply.kvs.iter().map(|record| record.len()).sum::<usize>();
        }
        results.push((caller, result));
    }
    Done { results, left: batch.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_threads_share_what_waits() {
        let mut waiting = WaitingCallers::default();
        let open: Vec<_> = (0..100)
            .map(|_| {
                let (caller, result) = oneshot::channel();
                waiting.push(RangeRequest::default(), caller);
                result
            })
            .collect();
        assert_eq!(take(&mut waiting, 1).len(), 16);
        assert_eq!(take(&mut waiting, 8).len(), 11);
        assert_eq!(take(&mut waiting, 80).len(), 4);
        assert_eq!(waiting.len(), open.len() - 31);
    }
}
