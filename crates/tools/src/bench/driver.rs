//! Keeps requests in flight, at the rate that was asked for, and times them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use client::Client;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use super::command::{Options, Workload};
use super::keys::Keys;
use super::kubernetes;
use super::lanes::{self, Lane};
use super::objects::Kind;
use super::operations::{Operation, Worker};
use super::tally::Tally;
use crate::exit::{ERROR, Failure};
use crate::progress::with_bar;

/// Keeps a client whose requests fail at once from spinning.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// More of the large transactions that prepare the keys would exceed what a member queues.
const FILLING_CLIENTS_MAX: usize = 16;

/// Why an operation failed.
pub(super) type OperationError = Box<dyn std::error::Error + Send + Sync>;

/// What all tasks of a run share.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) options: Options,
    /// For what is not measured.
    pub(super) client: Client,
    pub(super) timeout: Duration,
    pub(super) prefix: String,
    pub(super) keys: Keys,
    pub(super) resources: kubernetes::Resources,
    pub(super) leases: Mutex<Vec<i64>>,
    pub(super) tally: Tally,
    /// The origin of the times in values.
    pub(super) epoch: Instant,
    /// Whether a request has failed. A failed write may still take effect.
    pub(super) has_failures: AtomicBool,
    lanes: Vec<Lane>,
    is_stopped: AtomicBool,
    /// Each client holds it while it may have a request in flight.
    working: RwLock<()>,
}

/// Which operations a phase makes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Phase {
    /// So many of one operation, of which none may fail.
    Setup(Operation, usize),
    /// Those of the options.
    Measured,
}

impl Run {
    pub(super) async fn new(
        options: Options,
        client: Client,
        prefix: String,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let lanes = lanes::open(&client, &options.load, timeout).await?;
        let kind = options.writes_objects.then_some(Kind::Pod);
        Ok(Self {
            keys: Keys::new(format!("{prefix}keys/"), options.keys, options.value_bytes, kind)
                .with_tenants(options.load.tenants),
            resources: kubernetes::Resources::new(&options, &prefix),
            options,
            client,
            timeout,
            prefix,
            leases: Mutex::default(),
            tally: Tally::default(),
            epoch: Instant::now(),
            lanes,
            has_failures: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            working: RwLock::default(),
        })
    }

    pub(super) fn bytes_written(&self) -> u64 {
        (self.keys.bytes_written() + self.resources.bytes_written()) as u64
    }

    pub(super) fn lanes(&self) -> &[Lane] {
        &self.lanes
    }

    /// Ends all clients, and waits for their last requests: one that is abandoned could create a key after the clean-up.
    pub(super) async fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        drop(self.working.write().await);
    }

    /// Runs a phase to its end.
    pub(super) async fn drive(self: &Arc<Self>, phase: Phase) -> Result<(), Failure> {
        let load = &self.options.load;
        let (doing, total, duration, rate) = match phase {
            Phase::Setup(operation, total) => (operation.name(), Some(total), None, None),
            Phase::Measured => {
                let batches =
                    (self.options.workload == Workload::Fill).then(|| self.keys.batches());
                (
                    self.options.name,
                    load.total.into_iter().chain(batches).min(),
                    load.duration,
                    load.rate,
                )
            }
        };
        let (next, began) = (AtomicUsize::new(0), Instant::now());
        let plan = Arc::new(Plan { next, began, total, duration, rate });
        let mut clients = JoinSet::new();
        let is_filling =
            matches!(phase, Phase::Setup(Operation::Fill | Operation::FillNodeLeases, _));
        let count = if is_filling { load.clients.min(FILLING_CLIENTS_MAX) } else { load.clients };
        for (number, lane) in self.lanes.iter().cycle().take(count).enumerate() {
            let worker = Worker::new(number, lane.connection.clone());
            clients
                .spawn_on(Arc::clone(self).work(worker, Arc::clone(&plan), phase), &lane.runtime);
        }
        let mut clients = Detached(clients);
        let ended = async {
            while let Some(ended) = clients.0.join_next().await {
                ended??;
            }
            tokio::time::sleep_until(plan.end().into()).await;
            Ok::<_, OperationError>(())
        };
        let ended = with_bar(doing, || plan.percent(), ended).await;
        ended.map_err(|error| Failure::new(ERROR, format!("{doing}: {error}")))
    }

    async fn work(
        self: Arc<Self>,
        mut worker: Worker,
        plan: Arc<Plan>,
        phase: Phase,
    ) -> Result<(), OperationError> {
        while let Some((number, began)) = plan.next().await {
            let _working = self.working.read().await;
            if self.is_stopped.load(Relaxed) {
                break;
            }
            let operation = match phase {
                Phase::Setup(operation, _) => operation,
                Phase::Measured => Operation::of(&self.options, number, &worker),
            };
            let name = operation.name();
            match (self.in_time(worker.make(operation, &self, number)).await, phase) {
                (outcome, Phase::Setup(..)) => outcome?,
                (Ok(()), Phase::Measured) => self.tally.succeeded(name, began.elapsed()),
                (Err(error), Phase::Measured) => {
                    self.tally.failed(name, 1, &error.to_string());
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn in_time<T>(
        &self,
        operation: impl Future<Output = Result<T, OperationError>>,
    ) -> Result<T, OperationError> {
        let late = |_| format!("no response within {:?} (--command-timeout)", self.timeout);
        let outcome = tokio::time::timeout(self.timeout, operation).await.map_err(late);
        let outcome = outcome.unwrap_or_else(|late| Err(late.into()));
        outcome.inspect_err(|_| self.has_failures.store(true, Relaxed))
    }
}

/// Tasks that go on when this is dropped, until [`Run::stop`] ends them between two requests.
struct Detached(JoinSet<Result<(), OperationError>>);

impl Drop for Detached {
    fn drop(&mut self) {
        self.0.detach_all();
    }
}

/// Hands out the numbers of a phase's operations.
#[derive(Debug)]
struct Plan {
    next: AtomicUsize,
    began: Instant,
    total: Option<usize>,
    duration: Option<Duration>,
    rate: Option<u32>,
}

impl Plan {
    /// Waits until the next operation is due. Returns its number and the time from which its latency counts: if it is late
    /// because earlier ones were slow, that is when it was due.
    async fn next(&self) -> Option<(usize, Instant)> {
        let (number, now) = (self.next.fetch_add(1, Relaxed), Instant::now());
        let due =
            self.rate.map_or(now, |rate| self.began + Duration::from_secs(number as u64) / rate);
        let is_over = self.total.is_some_and(|total| number >= total)
            || self.duration.is_some_and(|duration| due.max(now) - self.began >= duration);
        if is_over {
            return None;
        }
        if due <= now {
            return Some((number, due));
        }
        tokio::time::sleep_until(due.into()).await;
        Some((number, Instant::now()))
    }

    /// Returns when the phase ends at the earliest: with a rate, its last operation has a whole interval, too.
    fn end(&self) -> Instant {
        let Some(rate) = self.rate else { return self.began };
        let of_total = self.total.map(|total| Duration::from_secs(total as u64) / rate);
        self.began + of_total.into_iter().chain(self.duration).min().unwrap_or_default()
    }

    fn percent(&self) -> usize {
        let by_number = self.total.map_or(0, |total| self.next.load(Relaxed) * 100 / total.max(1));
        let by_time =
            self.duration.map_or(0, |all| self.began.elapsed().as_nanos() * 100 / all.as_nanos());
        by_number.max(by_time.try_into().unwrap_or(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_latency_of_a_late_operation_counts_from_when_it_was_due() {
        let began = Instant::now().checked_sub(Duration::from_secs(5)).unwrap();
        let next = AtomicUsize::new(0);
        let plan = Plan { next, began, total: Some(2), duration: None, rate: Some(4) };
        assert_eq!(plan.next().await, Some((0, began)));
        assert_eq!(plan.next().await, Some((1, began + Duration::from_millis(250))));
        assert_eq!(plan.next().await, None);
    }
}
