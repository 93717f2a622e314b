//! Watchers of the keys of a run. They time each event from just before its write was sent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{RawStream, prefix_end};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::task::JoinSet;

use super::command::{Reads, Workload};
use super::driver::{OperationError, Run};
use super::kubernetes;

pub(super) const EVENT: &str = "event";
/// The silence after which an API server asks for its watch's progress, while reads wait.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The revision up to which the first API server has the events of the objects.
#[derive(Debug, Default)]
pub(super) struct Cache(tokio::sync::watch::Sender<i64>);

impl Cache {
    pub(super) async fn wait_for(&self, revision: i64) -> Result<(), OperationError> {
        self.0.subscribe().wait_for(|reached| *reached >= revision).await?;
        Ok(())
    }
}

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
    let is_cached = run.options.reads == Reads::Cached;
    let has_objects = prefix == run.keys.prefix;
    let create = WatchCreateRequest {
        range_end: prefix_end(prefix.as_bytes()),
        key: prefix.into(),
        prev_kv: is_api_server && !is_cached,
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
        let fills_cache = is_cached && has_objects && number == 0;
        tasks.spawn_on(read(Arc::clone(run), stream, fills_cache), &lane.runtime);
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

/// Like [`next`], and keeps `cache` current.
async fn next_for(cache: &Cache, stream: &mut RawStream) -> Result<WatchResponse, OperationError> {
    loop {
        if let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, next(stream)).await {
            let response = response?;
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let progress = response.header.unwrap_or_default().revision;
            cache.0.send_replace(last.map_or(progress, |kv| kv.mod_revision));
            return Ok(response);
        }
        if cache.0.receiver_count() > 0 {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            stream.send(&WatchRequest { request_union: Some(request) })?;
        }
    }
}

async fn read(run: Arc<Run>, mut stream: RawStream, fills_cache: bool) {
    loop {
        let response = if fills_cache {
            next_for(&run.resources.cache, &mut stream).await
        } else {
            next(&mut stream).await
        };
        let response = match response {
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
