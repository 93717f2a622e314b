//! When a watch stream reports its progress: periodically, and before it leaves a stalled member.
//!
//! A client resumes a watcher after the last revision that it was told. For a quiet key, that
//! revision may be compacted, and the next member cancels the watcher: `etcdctl lock` then exits,
//! where on etcd it keeps waiting. A progress notification prevents that, but an application that
//! has not asked for one may not expect it.
//!
//! So a stream moves only if all its watchers have asked, as those of Kubernetes' caches do.

use std::rc::Rc;
use std::task::{self, Poll, ready};

use node::Now;
use proto::etcdserverpb::WatchCreateRequest;
use rpc::api::call::Caller;
use rpc::api::status::Status;
use rpc::future::LocalFuture;

use super::Turn;
use crate::admission::table::{Class, ClientKind};
use crate::admission::unavailable::{kind_of, until_refused};
use crate::context::Context;

pub(super) struct Progress<'a> {
    context: &'a Rc<Context>,
    /// The next periodic report, once a watcher has asked for it.
    next: Option<(Now, LocalFuture<()>)>,
    mobility: Mobility,
}

/// Whether the stream can go to another member.
enum Mobility {
    /// The stream has had no watcher yet.
    Undecided(ClientKind),
    /// The future waits until the stream has to end.
    Moves(LocalFuture<Status>),
    Stays,
}

impl<'a> Progress<'a> {
    pub(super) fn new(context: &'a Rc<Context>, caller: &Caller) -> Self {
        Self { context, next: None, mobility: Mobility::Undecided(kind_of(caller)) }
    }

    pub(super) fn add_watcher(&mut self, watcher: &WatchCreateRequest) {
        if !watcher.progress_notify {
            self.mobility = Mobility::Stays;
            return;
        }
        if self.next.is_none() {
            self.wait_after(self.context.now());
        }
        if let Mobility::Undecided(client) = self.mobility {
            let context = Rc::clone(self.context);
            let end = async move { until_refused(&context, Class::ResumableWatch, client).await };
            self.mobility = Mobility::Moves(Box::pin(end));
        }
    }

    /// Ready when a report is due. Must not be polled again after [`Turn::Move`].
    pub(super) fn poll_due(&mut self, task: &mut task::Context<'_>) -> Poll<Turn> {
        if let Mobility::Moves(end) = &mut self.mobility
            && let Poll::Ready(status) = end.as_mut().poll(task)
        {
            return Poll::Ready(Turn::Move(status));
        }
        let Some((now, sleep)) = &mut self.next else { return Poll::Pending };
        ready!(sleep.as_mut().poll(task));
        let now = *now;
        self.wait_after(now);
        Poll::Ready(Turn::Progress)
    }

    fn wait_after(&mut self, last: Now) {
        let next = Now(last.0 + self.context.options.watch_progress_interval);
        self.next = Some((next, self.context.runtime.sleep_until(next)));
    }
}
