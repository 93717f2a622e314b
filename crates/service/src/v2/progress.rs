//! Entries that only show that the log grows.
//!
//! The `etcdctl` of etcd 2.0 asks for the leader's stats, and then compares the raft index before and after a second. etcd 2.0
//! had two entries a second for its TTLs. Here a cluster without writes has none, and would pass for unhealthy.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use proto::etcdserverpb::TxnRequest;

use crate::context::Context;
use crate::requests::request_of;
use crate::write::propose;

const DELAY: Duration = Duration::from_millis(500);

/// Whether a thread is about to add such an entry: however many requests there are, it adds one at a time.
#[derive(Debug, Default)]
pub(crate) struct Progress(Cell<bool>);

impl Progress {
    /// Adds an entry without effect to the log after [`DELAY`].
    pub(crate) fn show(self: &Rc<Self>, context: &Rc<Context>) {
        if self.0.replace(true) {
            return;
        }
        let (progress, own) = (Rc::clone(self), Rc::clone(context));
        context.runtime.spawn(Box::pin(async move {
            own.sleep(DELAY).await;
            if let Err(status) = propose(&own, None, request_of(TxnRequest::default())).await {
                tracing::debug!(%status, "the log does not grow");
            }
            progress.0.set(false);
        }));
    }
}
