//! The fair queues of a member.

use rpc::fair_queue::{Bounds, FairQueue};

/// All queues of a member.
#[derive(Debug)]
pub struct Queues {
    /// Clients' proposals, until the node answers.
    pub(crate) log: FairQueue,
    pub(crate) threads: Box<[ThreadQueues]>,
}

/// The sizes of [`Queues`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Of the log's queue.
    pub log: Bounds,
    /// Of a thread's queues for its time.
    pub thread: Bounds,
    /// Of a thread's queues for its connections to the leader.
    pub forwarded: Bounds,
}

/// Keep-alives have queues of their own, so that they do not wait behind other calls of the same connection.
#[derive(Debug, Clone)]
pub(crate) struct ThreadQueues {
    pub(crate) calls: FairQueue,
    /// Of large lists. Among calls, they would make a put wait for a page of each of its client's connections.
    pub(crate) pages: FairQueue,
    pub(crate) keep_alives: FairQueue,
    pub(crate) forwarded_calls: FairQueue,
    pub(crate) forwarded_keep_alives: FairQueue,
}

impl Queues {
    /// Creates the queues of a member that has services on so many threads.
    pub fn new(threads: usize, sizes: Sizes) -> Self {
        let thread = |_| ThreadQueues {
            calls: FairQueue::per_turn(sizes.thread),
            pages: FairQueue::per_turn(sizes.thread),
            keep_alives: FairQueue::per_turn(sizes.thread),
            forwarded_calls: FairQueue::in_flight(sizes.forwarded),
            forwarded_keep_alives: FairQueue::in_flight(sizes.forwarded),
        };
        Self { log: FairQueue::in_flight(sizes.log), threads: (0..threads).map(thread).collect() }
    }

    /// Returns each queue with the name of its kind.
    pub fn named(&self) -> impl Iterator<Item = (&str, &FairQueue)> {
        let of_threads = self.threads.iter().flat_map(|thread| {
            [
                ("calls", &thread.calls),
                ("pages", &thread.pages),
                ("keep_alives", &thread.keep_alives),
                ("forwarded_calls", &thread.forwarded_calls),
                ("forwarded_keep_alives", &thread.forwarded_keep_alives),
            ]
        });
        of_threads.chain([("log", &self.log)])
    }
}
