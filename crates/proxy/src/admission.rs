//! Keeps the proxy's clients apart, with the member's fair queues. To the member they are all one address.

use std::future::pending;
use std::io;
use std::sync::Arc;

use process::memory;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::status::{Code, Status};
use rpc::fair_queue::{Bounds, ClientName, Cost, FairQueue, THREAD_UNITS, Units};
use rpc::pressure::{Level, Pressure};
use tokio::task::{spawn_local, yield_now};

use crate::upstream::{Lane, RETRY_PAUSE};

/// Units of each kind of call that are at the member at a time.
const IN_FLIGHT_UNITS: usize = 512;
/// A call takes one more unit for so many bytes.
const UNIT_BYTES: usize = 4 << 10;
/// The lanes that have a queue, with its name and the units of a call. They are separate, so that what is slow or lacks a
/// quorum does not hold up the rest. A member works on a list for much longer than on a get, and hashes one password of a
/// connection at a time.
const QUEUES: [(Lane, &str, usize); 6] = [
    (Lane::Gets, "gets", 1),
    (Lane::SerializableGets, "serializable_gets", 1),
    (Lane::Lists, "lists", 8),
    (Lane::SerializableLists, "serializable_lists", 8),
    (Lane::Writes, "writes", 1),
    (Lane::Logins, "logins", 128),
];

const MEMORY_LOW: Status = Status::fixed(
    Code::ResourceExhausted,
    "the proxy is short of memory; try again later, raise its limit, or add proxies",
);

/// The queues of the process.
#[derive(Debug)]
pub(crate) struct Admission {
    /// In the order of [`QUEUES`].
    in_flight: [FairQueue; QUEUES.len()],
    threads: Vec<Turns>,
    pressure: Arc<Pressure>,
}

/// The queues for the time of one serving thread.
#[derive(Debug, Clone)]
pub(crate) struct Turns {
    calls: FairQueue,
    keep_alives: FairQueue,
}

impl Admission {
    pub(crate) fn new(
        threads: usize,
        memory_bytes: usize,
        source: memory::Source,
    ) -> io::Result<Self> {
        let bounds = |units| {
            let Bounds { calls_max, bytes_max, .. } = Bounds::of(units);
            Bounds {
                units,
                calls_max: memory::fit(calls_max, memory_bytes),
                bytes_max: memory::fit(bytes_max, memory_bytes),
            }
        };
        let in_flight = QUEUES.map(|_| FairQueue::in_flight(bounds(IN_FLIGHT_UNITS)));
        let per_turn = || FairQueue::per_turn(bounds(THREAD_UNITS));
        let threads =
            (0..threads).map(|_| Turns { calls: per_turn(), keep_alives: per_turn() }).collect();
        Ok(Self { in_flight, threads, pressure: memory::watch(memory_bytes, source)? })
    }

    /// Returns the queues of the calling thread, which refills them from now on.
    pub(crate) fn start_thread(&self, number: u8) -> Turns {
        let turns = self.threads[usize::from(number)].clone();
        for queue in [turns.calls.clone(), turns.keep_alives.clone()] {
            spawn_local(async move { queue.refill(yield_now).await });
        }
        turns
    }

    /// Refuses what needs memory if the process has reached `level`.
    pub(crate) fn check_memory(&self, level: Level) -> Result<(), Status> {
        if self.pressure.level() >= level { Err(MEMORY_LOW) } else { Ok(()) }
    }

    /// Waits until the process is below `level`.
    pub(crate) async fn wait_for_memory(&self, level: Level) {
        while self.pressure.level() >= level {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until a call may go to the member. Calls that may wait there for other clients are not counted.
    pub(crate) async fn enter(
        &self,
        lane: Lane,
        caller: &Caller,
        bytes: usize,
    ) -> Result<Option<Units>, Status> {
        let mut queues = self.in_flight.iter().zip(&QUEUES);
        let Some((queue, (.., units))) = queues.find(|(_, (of, ..))| *of == lane) else {
            return Ok(None);
        };
        let cost = Cost { units: units + bytes / UNIT_BYTES, bytes };
        take(queue, caller, cost).await.map(Some)
    }

    /// Returns each queue with the name of its kind.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&str, &FairQueue)> {
        let of_threads = self
            .threads
            .iter()
            .flat_map(|turns| [("calls", &turns.calls), ("keep_alives", &turns.keep_alives)]);
        of_threads.chain(QUEUES.iter().map(|(_, name, _)| *name).zip(&self.in_flight))
    }
}

impl Turns {
    /// Waits until the thread has time for a message of so many bytes.
    pub(crate) async fn take(
        &self,
        method: Method,
        caller: &Caller,
        bytes: usize,
    ) -> Result<(), Status> {
        let queue = if method == Method::LeaseKeepAlive { &self.keep_alives } else { &self.calls };
        take(queue, caller, Cost::call(bytes)).await.map(drop)
    }
}

/// Waits as long as the caller does. The queue bounds the number and the bytes of waiting calls.
async fn take(queue: &FairQueue, caller: &Caller, cost: Cost) -> Result<Units, Status> {
    if let Some(units) = queue.try_take(cost.units) {
        return Ok(units);
    }
    Ok(Box::pin(queue.take(ClientName::of(caller), caller.client(), cost, pending())).await?)
}
