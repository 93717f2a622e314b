//! Watchers of the keys of a run. They time each event from just before its write was sent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{RawStream, prefix_end};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::task::JoinSet;

use super::command::Workload;
use super::driver::{OperationError, Run};
use super::kubernetes;

pub(super) const EVENT: &str = "event";

/// Creates the watchers, on one stream per connection and prefix. They end when `tasks` is dropped.
pub(super) async fn start(run: &Arc<Run>, tasks: &mut JoinSet<()>) -> Result<(), OperationError> {
    let prefixes = if run.options.workload == Workload::Kubernetes {
        kubernetes::watched(run)
    } else {
        vec![run.prefix.clone()]
    };
    for prefix in prefixes {
        watch(run, prefix, tasks).await?;
    }
    Ok(())
}

async fn watch(
    run: &Arc<Run>,
    prefix: String,
    tasks: &mut JoinSet<()>,
) -> Result<(), OperationError> {
    let is_api_server = run.options.workload == Workload::Kubernetes;
    let create = WatchCreateRequest {
        range_end: prefix_end(prefix.as_bytes()),
        key: prefix.into(),
        prev_kv: is_api_server,
        progress_notify: is_api_server,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (watchers, lanes) = (run.options.watchers, run.lanes());
    for (number, lane) in lanes.iter().take(watchers).enumerate() {
        let mut stream = lane.connection.stream("/etcdserverpb.Watch/Watch").await?;
        for _ in (number..watchers).step_by(lanes.len()) {
            stream.send(&create)?;
            run.in_time(next(&mut stream)).await?;
        }
        tasks.spawn_on(read(Arc::clone(run), stream), &lane.runtime);
    }
    Ok(())
}

async fn next(stream: &mut RawStream) -> Result<WatchResponse, OperationError> {
    let response: WatchResponse = stream.receive().await?;
    match response.compact_revision {
        _ if !response.canceled => Ok(response),
        0 => Err(format!("a watcher was canceled: {}", response.cancel_reason).into()),
        _ => Err("a watcher lagged behind a compaction".into()),
    }
}

async fn read(run: Arc<Run>, mut stream: RawStream) {
    loop {
        let response = match next(&mut stream).await {
            Ok(response) => response,
            Err(error) => return run.tally.failed(EVENT, 1, &error.to_string()),
        };
        let now = run.epoch.elapsed();
        for event in &response.events {
            if let Some(sent) = event.kv.as_ref().and_then(|kv| kv.value.first_chunk()) {
                let sent = Duration::from_nanos(u64::from_le_bytes(*sent));
                run.tally.succeeded(EVENT, now.saturating_sub(sent));
            }
        }
    }
}

/// Waits until each watcher has an event for each of `writes`. Events that stop coming count as errors.
pub(super) async fn wait_for_events(run: &Run, writes: u64) {
    let expected = writes * run.options.watchers as u64;
    let (mut received, mut progressed) = (run.tally.count(EVENT), Instant::now());
    while received < expected {
        if progressed.elapsed() > run.timeout {
            return run.tally.failed(EVENT, expected - received, "events did not arrive");
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        if received != run.tally.count(EVENT) {
            (received, progressed) = (run.tally.count(EVENT), Instant::now());
        }
    }
}
