//! Finds the watchers that have their start revision from before a restore.
//!
//! Members that restore separately have only the file in common, so two restores of one snapshot
//! begin at the same revision. Suppose that a client has seen revision 1,000,000,500 after the
//! first restore, and resumes when the second has reached 1,000,000,020. Like any watcher of a
//! future revision, the client would wait, and miss 480 changes. A restore by etcd's tool has the
//! same effect the first time.
//!
//! So while clients return to a restored member, a future revision counts as one of a lost history.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use machine::watch::FutureStart;
use proto::etcdserverpb::WatchCreateRequest;
use rpc::future::LocalFuture;

use super::CREATION_PAUSE;
use crate::context::Context;

/// The time in which the clients of the former cluster reconnect. gRPC backs off for two minutes.
const RETURN_TIME: Duration = Duration::from_hours(1);

/// Returns what a start revision in the future means at this member.
pub(super) fn future_start(context: &Context) -> FutureStart {
    match context.status().restored_at() {
        Some(start) if context.since(start) < RETURN_TIME => FutureStart::Lost,
        _ => FutureStart::Expected,
    }
}

/// Returns whether the hub would cancel the watcher, although this member may only lag behind.
pub(super) fn is_uncertain(context: &Context, watcher: &WatchCreateRequest) -> bool {
    let (start, current) = (watcher.start_revision, context.reader().revision());
    future_start(context).has_lost(start, current)
        && !FutureStart::Expected.has_lost(start, current)
}

/// Yields `creation` after a read index. The member then has each revision that the client can have
/// seen at another member.
pub(super) fn catch_up(context: Rc<Context>, creation: Bytes) -> LocalFuture<Bytes> {
    Box::pin(async move {
        while context.read_index().await.is_err() {
            context.sleep(CREATION_PAUSE).await;
        }
        creation
    })
}
