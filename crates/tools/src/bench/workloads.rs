//! What each workload prepares and measures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::RawConnection;
use proto::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;

use super::command::Workload;
use super::driver::{OperationError, Phase, Run};
use super::keys::Keys;
use super::operations::Operation;
use super::process::cpu_time;
use super::report::Report;
use super::{kubernetes, watchers};
use crate::exit::{ERROR, Failure};

/// Servers commit writes to their database up to half a second after they have acknowledged them. That work belongs to the
/// phase that caused it.
const COMMIT_TIME: Duration = Duration::from_millis(700);

/// Prepares the keys and runs the workload.
pub(super) async fn measure(run: &Arc<Run>) -> Result<Report, Failure> {
    let (options, own) = (&run.options, [std::process::id()]);
    // A wrong process id is reported before any key is written.
    cpu_time(&options.server_pids)?;
    match options.workload {
        _ if options.reused.is_some() => {
            let last =
                run.keys.get(&run.lanes()[0].connection, options.keys - 1, RangeRequest::default());
            let remedy = "--reuse needs the prefix, --keys and --value-bytes of the earlier run";
            run.in_time(last)
                .await
                .map_err(|error| Failure::new(ERROR, format!("{error}: {remedy}")))?;
        }
        Workload::Fill | Workload::Put | Workload::Watch => {}
        Workload::Lease => run.drive(Phase::Setup(Operation::Grant, options.keys)).await?,
        Workload::Get | Workload::Txn | Workload::List | Workload::Kubernetes => {
            run.drive(Phase::Setup(Operation::Fill, run.keys.batches())).await?;
        }
    }
    if options.workload == Workload::Kubernetes {
        kubernetes::prepare(run).await?;
    }
    for lane in run.lanes() {
        let ready = run.in_time(warm_up(run, &lane.connection)).await;
        ready.map_err(|error| Failure::new(ERROR, format!("{}: {error}", lane.endpoint)))?;
    }
    let mut background = JoinSet::new();
    watchers::start(run, &mut background).await.map_err(|error| Failure::new(ERROR, error))?;
    let commit_time = if options.server_pids.is_empty() { Duration::ZERO } else { COMMIT_TIME };
    tokio::time::sleep(commit_time).await;
    if options.workload == Workload::Kubernetes {
        background.spawn(kubernetes::compact(Arc::clone(run)));
    }

    let (servers_before, own_before) = (cpu_time(&options.server_pids)?, cpu_time(&own).ok());
    let began = Instant::now();
    run.drive(Phase::Measured).await?;
    let writes = [Operation::Put, Operation::Update, Operation::UpdateNodeLease, Operation::Create];
    watchers::wait_for_events(run, writes.map(|write| run.tally.count(write.name())).iter().sum())
        .await;
    let took = began.elapsed();
    let own_cpu =
        cpu_time(&own).ok().zip(own_before).map(|(now, before)| now.saturating_sub(before));
    drop(background);
    tokio::time::sleep(commit_time).await;
    // A server that has exited meanwhile has no figure.
    let server_cpu =
        cpu_time(&options.server_pids).ok().filter(|_| !options.server_pids.is_empty());
    Ok(Report::new(run, took, own_cpu, server_cpu.map(|cpu| cpu.saturating_sub(servers_before))))
}

/// Makes a linearizable read, after which the connection is ready and its member has all keys.
async fn warm_up(run: &Run, connection: &RawConnection) -> Result<(), OperationError> {
    Keys::new(format!("{}none/", run.prefix), 0, 0, None).list(connection, 0, false).await
}
