//! What keeps a run from harming the cluster: it touches no other keys, and leaves none of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use client::{Client, Code, Error, prefix_end};
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use tokio::task::JoinSet;

use super::driver::Run;
use crate::exit::{ERROR, Failure};
use crate::progress::with_bar;

/// Other clients' writes wait for a deletion, so each is short.
const KEYS_PER_DELETION: usize = 5000;
const REVOCATIONS_IN_FLIGHT: usize = 64;

/// Fails unless the prefix is empty and may be read and written.
pub(super) async fn check_access(client: &Client, prefix: &str) -> Result<(), Failure> {
    let (key, range_end) = (Bytes::from(prefix.to_owned()), prefix_end(prefix.as_bytes()));
    let explain = |error: Error| match error.code() {
        Some(Code::PermissionDenied) => Failure::new(
            ERROR,
            format!("{error}: the user has to read and write {prefix:?}; --prefix moves it"),
        ),
        _ => error.into(),
    };
    if !is_range_empty(client, key.clone(), range_end.clone()).await.map_err(explain)? {
        return Err(Failure::new(ERROR, format!("{prefix:?} has keys already")));
    }
    let nothing = DeleteRangeRequest { key, range_end, prev_kv: false };
    client.delete_range(nothing).await.map(drop).map_err(explain)
}

/// Returns whether the cluster is known to have no keys but those of the run.
pub(super) async fn is_alone(run: &Run) -> bool {
    let (client, prefix) = (run.client.with_timeout(run.timeout), run.prefix.as_bytes());
    is_range_empty(&client, "\0".into(), prefix.to_vec().into()).await.unwrap_or(false)
        && is_range_empty(&client, prefix_end(prefix), "\0".into()).await.unwrap_or(false)
}

async fn is_range_empty(client: &Client, key: Bytes, range_end: Bytes) -> Result<bool, Error> {
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    Ok(client.range(count).await?.count == 0)
}

/// Stops the clients, and removes the keys and leases of the run unless they are to be kept.
pub(super) async fn clean_up(run: &Arc<Run>) -> Result<(), Error> {
    run.stop().await;
    if run.options.keeps_keys {
        return Ok(());
    }
    let deletions = run.keys.count.min(run.keys.puts()).div_ceil(KEYS_PER_DELETION).max(1);
    let (steps, done) = (deletions + run.leases.lock().len(), Arc::new(AtomicUsize::new(0)));
    let work = async {
        let ends = (1..deletions).map(|step| run.keys.key(step * (run.keys.count / deletions)));
        for range_end in ends.chain([prefix_end(run.prefix.as_bytes())]) {
            let range =
                DeleteRangeRequest { key: run.prefix.clone().into(), range_end, prev_kv: false };
            run.client.with_timeout(run.timeout).delete_range(range).await?;
            done.fetch_add(1, Relaxed);
        }
        let revocations =
            (0..REVOCATIONS_IN_FLIGHT).map(|_| revoke(Arc::clone(run), Arc::clone(&done)));
        revocations.collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    };
    with_bar("cleaning up", || done.load(Relaxed) * 100 / steps, Box::pin(work)).await
}

/// Revokes leases of the run until none is left, and counts them in `done`.
pub(super) async fn revoke(run: Arc<Run>, done: Arc<AtomicUsize>) -> Result<(), Error> {
    loop {
        let Some(id) = run.leases.lock().pop() else { return Ok(()) };
        match run.client.with_timeout(run.timeout).lease_revoke(id).await {
            Err(error) if error.code() != Some(Code::NotFound) => return Err(error),
            _ => done.fetch_add(1, Relaxed),
        };
    }
}
