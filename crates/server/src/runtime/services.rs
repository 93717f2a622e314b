//! What a thread gives its services: tokio's timers, tasks and blocking threads, and the way to the node and back.

use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use node::{Failure, Now};
use rpc::budget::Reservation;
use rpc::future::LocalFuture;
use service::runtime::{MemberError, MemberRequest, MemberResponse, Pool, Runtime};
use service::stats::Stats;
use service::{MemberHandles, Options, Services};
use tokio::task::{JoinHandle, spawn_local};

use super::inbox::{Inbox, Rejected};
use super::long_threads::LongHandle;
use super::mailbox::Mailbox;

/// Sends a request to the member with this ID, which has to answer by then.
pub type AskMember =
    dyn Fn(u64, MemberRequest, Instant) -> LocalFuture<Result<MemberResponse, MemberError>>;

/// What threads need to have services; all of them share it.
#[derive(Clone)]
pub struct MemberAccess {
    /// The node's inbox.
    pub inbox: Inbox,
    /// What the node has for each serving thread, and for the peer thread, which is the last.
    pub mailboxes: Arc<[Mailbox]>,
    /// When the process started: the origin of [`Now`].
    pub started: Instant,
    /// The threads for long work.
    pub long_threads: LongHandle,
    /// Creates a thread's access to the other members.
    pub members: Arc<dyn Fn() -> Rc<AskMember> + Send + Sync>,
    /// What the services need of the member.
    pub handles: MemberHandles,
    /// Bounds for the services.
    pub options: Arc<Options>,
    /// What the services count.
    pub stats: Arc<Stats>,
}

impl fmt::Debug for MemberAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberAccess").field("handles", &self.handles).finish_non_exhaustive()
    }
}

/// [`Runtime`] on tokio, for one thread with a `LocalSet`.
pub struct TokioRuntime {
    mailboxes: Arc<[Mailbox]>,
    thread: usize,
    started: Instant,
    long_threads: LongHandle,
    ask_member: Rc<AskMember>,
}

impl fmt::Debug for TokioRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokioRuntime").field("thread", &self.thread).finish_non_exhaustive()
    }
}

impl Runtime for TokioRuntime {
    fn now(&self) -> Now {
        Now(self.started.elapsed())
    }

    fn unix_time(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn sleep_until(&self, deadline: Now) -> LocalFuture<()> {
        Box::pin(tokio::time::sleep_until((self.started + deadline.0).into()))
    }

    fn yield_now(&self) -> LocalFuture<()> {
        Box::pin(tokio::task::yield_now())
    }

    fn spawn(&self, task: LocalFuture<()>) {
        spawn_local(task);
    }

    fn run_blocking(&self, pool: Pool, thread: Reservation, job: Box<dyn FnOnce() + Send>) {
        let job = move || {
            job();
            drop(thread);
        };
        drop(match pool {
            Pool::Short => tokio::task::spawn_blocking(job),
            Pool::Long => self.long_threads.steps.spawn_blocking(job),
            Pool::Password => self.long_threads.passwords.spawn_blocking(job),
        });
    }

    fn ask_member(
        &self,
        member: u64,
        request: MemberRequest,
        deadline: Now,
    ) -> LocalFuture<Result<MemberResponse, MemberError>> {
        (self.ask_member)(member, request, self.started + deadline.0)
    }

    fn deliver_events(&self, is_wanted: bool) {
        self.mailboxes[self.thread].take_events(is_wanted);
    }
}

impl MemberAccess {
    /// Creates the services of thread number `thread`. They do nothing until they are connected.
    pub fn services(&self, thread: u8) -> Services {
        let runtime = TokioRuntime {
            mailboxes: Arc::clone(&self.mailboxes),
            thread: usize::from(thread),
            started: self.started,
            long_threads: self.long_threads.clone(),
            ask_member: (self.members)(),
        };
        Services::new(
            thread,
            self.handles.clone(),
            Arc::clone(&self.options),
            Arc::clone(&self.stats),
            Rc::new(runtime),
        )
    }

    /// Starts the tasks that connect the services of thread number `thread` with the node: one sends, one delivers.
    pub fn connect(&self, thread: u8, services: &Services) -> [JoinHandle<()>; 2] {
        let mailboxes = Arc::clone(&self.mailboxes);
        [
            spawn_local(send(services.clone(), self.inbox.clone())),
            spawn_local(deliver(services.clone(), mailboxes, usize::from(thread))),
        ]
    }
}

/// Sends what the services have for the node, one batch of each kind in a turn of the event loop.
async fn send(services: Services, inbox: Inbox) {
    loop {
        services.has_events().await;
        // Tasks that were ready before this one have run. Those woken since then run first, and join the batch.
        tokio::task::yield_now().await;
        // A full inbox rejects the whole batch: waiting here would stop every connection of the thread.
        services.send_events(|event| {
            inbox.try_send(event).map_err(|rejected| match rejected {
                Rejected::Full(event) => (event, Failure::TooManyRequests),
                Rejected::Ended(event) => (event, Failure::Stopped),
            })
        });
    }
}

/// Delivers what the node has for the thread, until it has ended.
async fn deliver(services: Services, mailboxes: Arc<[Mailbox]>, thread: usize) {
    loop {
        let delivery = poll_fn(|context| mailboxes[thread].poll_take(context)).await;
        let is_last = delivery.is_last;
        services.deliver(delivery);
        if is_last {
            return;
        }
    }
}
