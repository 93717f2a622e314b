//! The requests of Kubernetes' API servers. The proportions are an assumption, not a trace of a real cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::command::Options;
use super::driver::Run;
use super::housekeeping;
use super::keys::random;
use super::operations::Operation;
use crate::session::complain;

/// The size of a `Lease` object, which each node updates as its heartbeat.
pub(super) const LEASE_BYTES: usize = 450;
/// The page size of Kubernetes' lists.
pub(super) const PAGE_KEYS: usize = 500;
const OBJECTS_PER_NODE: usize = 10;
/// One of so many operations lists all objects.
const OPERATIONS_PER_LIST: usize = 5000;
/// Kubernetes keeps five minutes of history; a run is much shorter than that.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(4);

/// Returns the number of `Lease` objects.
pub(super) fn nodes(options: &Options) -> usize {
    (options.keys / OBJECTS_PER_NODE).max(options.load.clients)
}

pub(super) fn operation(number: usize) -> Operation {
    match random(number.reverse_bits()) % 10 {
        _ if number.is_multiple_of(OPERATIONS_PER_LIST) => Operation::List,
        0..4 => Operation::Update,
        4..7 => Operation::UpdateNodeLease,
        _ => Operation::Get,
    }
}

/// Compacts at intervals, each time to the revision that was current one interval before.
pub(super) async fn compact(run: Arc<Run>) {
    loop {
        let probe = RangeRequest { key: run.prefix.clone().into(), ..RangeRequest::default() };
        let current = run.client.with_timeout(run.timeout).range(probe).await;
        tokio::time::sleep(COMPACTION_INTERVAL).await;
        if !run.options.compacts && !housekeeping::is_alone(&run).await {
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
