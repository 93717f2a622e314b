//! The requests of Kubernetes' API servers, in the proportions that `interop/programs/record.py` records.
//!
//! The live data stays constant: a client deletes the object that it has created before it creates the next, and old
//! events are removed with their lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use client::{RawConnection, prefix_end};
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    RangeRequest,
};
use tokio::sync::Mutex;

use super::command::{Options, Workload};
use super::driver::{OperationError, Phase, Run};
use super::housekeeping;
use super::keys::{self, Keys, random};
use super::objects::Kind;
use super::operations::{Operation, grant};
use super::watchers::Cache;
use crate::exit::Failure;
use crate::session::complain;

/// The size of a `Lease` object, which each node updates as its heartbeat.
pub(super) const LEASE_BYTES: usize = 540;
pub(super) const EVENT_BYTES: usize = 720;
/// The page size of Kubernetes' lists.
pub(super) const PAGE_KEYS: usize = 500;
const OBJECTS_PER_NODE: usize = 10;
/// The most that Kubernetes supports.
const NODES_MAX: usize = 5000;
/// An API server watches so many resources, of which few change. Events are not among them.
const WATCHED_RESOURCES: usize = 56;
/// An API server grants a new lease after so many events, or after this time.
const EVENTS_PER_LEASE: usize = 1000;
const LEASE_REUSE_TIME: Duration = Duration::from_mins(1);
const EVENT_TTL_SECONDS: i64 = 3600;
/// Older leases are revoked. That stands for their expiry, which a run does not last to see.
const EVENT_LEASES_MAX: usize = 3;

/// The keys that this workload has besides [`Run::keys`].
#[derive(Debug)]
pub(super) struct Resources {
    /// `Lease` objects, which are ordinary keys.
    pub(super) node_leases: Keys,
    /// Objects that are created and deleted.
    pub(super) transient: Keys,
    pub(super) cache: Cache,
    events: Keys,
    /// The oldest first.
    event_leases: Mutex<VecDeque<EventLease>>,
}

#[derive(Debug)]
struct EventLease {
    /// Each request in flight holds a clone, which defers the revocation.
    id: Arc<i64>,
    granted: Instant,
    events: usize,
}

impl Resources {
    /// For other workloads, they are empty.
    pub(super) fn new(options: &Options, prefix: &str) -> Self {
        let keys = |folder: &str, count, bytes, kind| {
            let (count, bytes) =
                if options.workload == Workload::Kubernetes { (count, bytes) } else { (0, 0) };
            Keys::new(
                format!("{prefix}{folder}/"),
                count,
                bytes,
                options.writes_objects.then_some(kind),
            )
        };
        let nodes = (options.keys / OBJECTS_PER_NODE).min(NODES_MAX).max(options.load.clients);
        Self {
            node_leases: keys("nodes", nodes, LEASE_BYTES, Kind::Lease),
            // For these two, the count only sets the number of different values.
            transient: keys("transient", nodes, options.value_bytes, Kind::Pod),
            events: keys("events", options.keys, EVENT_BYTES, Kind::Event),
            event_leases: Mutex::default(),
            cache: Cache::default(),
        }
    }

    pub(super) fn bytes_written(&self) -> usize {
        [&self.node_leases, &self.transient, &self.events].map(Keys::bytes_written).iter().sum()
    }
}

/// Writes the `Lease` objects, and deletes the short-lived keys of an earlier run.
pub(super) async fn prepare(run: &Arc<Run>) -> Result<(), Failure> {
    let Resources { node_leases, transient, events, .. } = &run.resources;
    for prefix in [&transient.prefix, &events.prefix] {
        let (key, range_end) = (prefix.clone().into(), prefix_end(prefix.as_bytes()));
        let left = DeleteRangeRequest { key, range_end, prev_kv: false };
        run.client.with_timeout(run.timeout).delete_range(left).await?;
    }
    run.keys.revisions();
    run.drive(Phase::Setup(Operation::FillNodeLeases, node_leases.batches())).await
}

/// Returns the prefixes that each API server watches.
pub(super) fn watched(run: &Run) -> Vec<String> {
    let changing = [&run.keys, &run.resources.node_leases, &run.resources.transient];
    let idle =
        (changing.len()..WATCHED_RESOURCES).map(|number| format!("{}idle-{number}/", run.prefix));
    changing.iter().map(|keys| keys.prefix.clone()).chain(idle).collect()
}

/// Returns the operation with this number, for a client that may have a transient object.
pub(super) fn operation(options: &Options, number: usize, has_created: bool) -> Operation {
    match random(number.reverse_bits()) % 1000 {
        // An API server lists at its start, and then serves lists from its cache.
        _ if number == 0 && options.reused.is_none() => Operation::List,
        0..367 => Operation::Update,
        367..560 => Operation::UpdateNodeLease,
        560..746 => Operation::Get,
        746..928 => Operation::CreateEvent,
        928..966 if has_created => Operation::Delete,
        928..966 => Operation::Create,
        966..982 => Operation::Conflict,
        _ => Operation::Probe,
    }
}

/// Creates an `Event` object. Grants a lease before, and revokes one afterwards, if that is due.
pub(super) async fn create_event(
    run: &Run,
    to: &RawConnection,
    number: usize,
) -> Result<(), OperationError> {
    let mut leases = run.resources.event_leases.lock().await;
    let id = match leases.back_mut() {
        Some(lease)
            if lease.events < EVENTS_PER_LEASE && lease.granted.elapsed() < LEASE_REUSE_TIME =>
        {
            lease.events += 1;
            Arc::clone(&lease.id)
        }
        _ => {
            let id = Arc::new(grant(run, to, EVENT_TTL_SECONDS).await?);
            leases.push_back(EventLease {
                id: Arc::clone(&id),
                granted: Instant::now(),
                events: 1,
            });
            id
        }
    };
    let is_due = leases.len() > EVENT_LEASES_MAX && Arc::strong_count(&leases[0].id) == 1;
    let expired = if is_due { leases.pop_front() } else { None };
    drop(leases);

    let put = run.resources.events.put_request(random(number), number, None);
    keys::create(to, PutRequest { lease: *id, ..put }).await?;
    if let Some(expired) = expired {
        let revoke = LeaseRevokeRequest { id: *expired.id };
        to.call::<LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", &revoke).await?;
        run.leases.lock().retain(|id| *id != revoke.id);
    }
    Ok(())
}

/// Compacts at intervals, each time to the revision that was current one interval before.
pub(super) async fn compact(run: Arc<Run>) {
    loop {
        let probe = RangeRequest { key: run.prefix.clone().into(), ..RangeRequest::default() };
        let current = run.client.with_timeout(run.timeout).range(probe).await;
        tokio::time::sleep(run.options.compaction.interval).await;
        // The first list needs its revision until its last page.
        if run.options.reused.is_none()
            && run.tally.count(Operation::List.name()) == 0
            && !run.has_failures.load(Relaxed)
        {
            continue;
        }
        if !run.options.compaction.is_forced && !housekeeping::is_alone(&run).await {
            let notice =
                "The cluster has other keys, so its history is not compacted. --compact does it.\n";
            return drop(complain(notice));
        }
        let Ok(Some(header)) = current.map(|response| response.header) else { continue };
        let request = CompactionRequest { revision: header.revision, physical: false };
        let began = Instant::now();
        match run.client.with_timeout(run.timeout).compact(request).await {
            Ok(_) => run.tally.succeeded("compaction", began.elapsed()),
            // Nothing was written meanwhile, or the cluster compacts by itself.
            Err(error) if error.code() == Some(client::Code::OutOfRange) => {}
            Err(error) => run.tally.failed("compaction", 1, &error.to_string()),
        }
    }
}
