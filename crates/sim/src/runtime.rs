//! [`Runtime`] on simulated time: the tasks of one serving thread, run one after the other.
//!
//! The order of tasks that are ready comes from the seed. What tasks need of the world, such as blocking threads and other
//! members, waits here until the world takes it, and happens at drawn times.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{fmt, io};

use futures_channel::oneshot;
use node::Now;
use parking_lot::Mutex;
use rpc::budget::Reservation;
use rpc::future::LocalFuture;
use service::runtime::{MemberError, MemberRequest, MemberResponse, Pool, Runtime};

use crate::rng::Rng;

/// Identifies a task of one thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(u64);

/// What a member answers to another one.
pub type MemberResult = Result<MemberResponse, MemberError>;

/// The tasks of one serving thread; clones are the same thread.
#[derive(Debug, Clone)]
pub struct SimRuntime(Rc<Thread>);

#[derive(Debug)]
struct Thread {
    now: Cell<Duration>,
    /// The time since 1970 at the start of the process.
    unix_start: Duration,
    rng: RefCell<Rng>,
    tasks: RefCell<BTreeMap<TaskId, Task>>,
    tasks_started: Cell<u64>,
    /// The call on whose behalf the current task runs.
    call: Cell<Option<u64>>,
    ready: Arc<Mutex<Vec<TaskId>>>,
    /// Tasks that let all others run first.
    yielded: RefCell<Vec<Waker>>,
    timers: RefCell<BTreeMap<(Duration, u64), Waker>>,
    timers_set: Cell<u64>,
    jobs: RefCell<Vec<Job>>,
    member_requests: RefCell<Vec<AskedMember>>,
    takes_events: Cell<bool>,
    has_ended: Cell<bool>,
}

struct Task {
    call: Option<u64>,
    future: LocalFuture<()>,
    waker: Waker,
}

/// Work for a blocking thread.
pub struct Job {
    work: Box<dyn FnOnce() + Send>,
    thread: Reservation,
}

/// A request to another member.
#[derive(Debug)]
pub struct AskedMember {
    /// The other member.
    pub member: u64,
    /// The request.
    pub request: MemberRequest,
    /// When its caller stops waiting, by the clock of the process.
    pub deadline: Now,
    /// Takes the answer. If it is dropped, the connection is lost.
    pub reply: oneshot::Sender<MemberResult>,
}

impl SimRuntime {
    /// Creates a thread without tasks, in a process that starts `unix_start` after 1970-01-01.
    pub fn new(rng: Rng, unix_start: Duration) -> Self {
        Self(Rc::new(Thread {
            now: Cell::default(),
            unix_start,
            rng: RefCell::new(rng),
            tasks: RefCell::default(),
            tasks_started: Cell::default(),
            call: Cell::default(),
            ready: Arc::default(),
            yielded: RefCell::default(),
            timers: RefCell::default(),
            timers_set: Cell::default(),
            jobs: RefCell::default(),
            member_requests: RefCell::default(),
            takes_events: Cell::default(),
            has_ended: Cell::default(),
        }))
    }

    /// Starts a task on behalf of `call`. Tasks that it starts belong to the same call.
    pub fn start(&self, call: Option<u64>, future: LocalFuture<()>) -> TaskId {
        let thread = &self.0;
        thread.tasks_started.set(thread.tasks_started.get() + 1);
        let id = TaskId(thread.tasks_started.get());
        if !thread.has_ended.get() {
            let waker = Waker::from(Arc::new(TaskWaker { id, ready: Arc::clone(&thread.ready) }));
            waker.wake_by_ref();
            thread.tasks.borrow_mut().insert(id, Task { call, future, waker });
        }
        id
    }

    /// Drops a task, as happens when its caller goes away.
    pub fn cancel(&self, task: TaskId) {
        let canceled = self.0.tasks.borrow_mut().remove(&task);
        drop(canceled);
    }

    /// Sets the clock, and wakes the tasks whose timers have expired.
    pub fn advance(&self, now: Duration) {
        self.0.now.set(now);
        let mut timers = self.0.timers.borrow_mut();
        while let Some(timer) = timers.first_entry()
            && timer.key().0 <= now
        {
            timer.remove().wake();
        }
    }

    /// Runs one of the tasks that are ready, and returns the call that it belongs to; `None` if no task is ready.
    pub fn turn(&self) -> Option<Option<u64>> {
        let thread = &self.0;
        loop {
            let id = self.next_ready()?;
            // It may have ended since it was woken.
            let Some(mut task) = thread.tasks.borrow_mut().remove(&id) else { continue };
            thread.call.set(task.call);
            let call = task.call;
            if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending() {
                thread.tasks.borrow_mut().insert(id, task);
            }
            thread.call.set(None);
            return Some(call);
        }
    }

    fn next_ready(&self) -> Option<TaskId> {
        if self.0.ready.lock().is_empty() {
            self.0.yielded.take().into_iter().for_each(Waker::wake);
        }
        let mut ready = self.0.ready.lock();
        if ready.is_empty() {
            return None;
        }
        let place = self.0.rng.borrow_mut().index(ready.len());
        Some(ready.remove(place))
    }

    /// Returns whether a task is ready.
    pub fn is_ready(&self) -> bool {
        !self.0.ready.lock().is_empty() || !self.0.yielded.borrow().is_empty()
    }

    /// Returns when the next timer expires, by the clock of the process.
    pub fn next_timer(&self) -> Option<Duration> {
        self.0.timers.borrow().keys().next().map(|(deadline, _)| *deadline)
    }

    /// Takes the work for blocking threads.
    pub fn take_jobs(&self) -> Vec<Job> {
        self.0.jobs.take()
    }

    /// Takes the requests to other members.
    pub fn take_member_requests(&self) -> Vec<AskedMember> {
        self.0.member_requests.take()
    }

    /// Returns whether the thread wants the events of the store.
    pub fn takes_events(&self) -> bool {
        self.0.takes_events.get()
    }

    /// Drops all tasks, which hold the thread, and those that they start while they are dropped.
    pub fn end(&self) {
        self.0.has_ended.set(true);
        let tasks = self.0.tasks.take();
        drop(tasks);
    }
}

impl Runtime for SimRuntime {
    fn now(&self) -> Now {
        Now(self.0.now.get())
    }

    fn unix_time(&self) -> Duration {
        self.0.unix_start + self.0.now.get()
    }

    fn sleep_until(&self, deadline: Now) -> LocalFuture<()> {
        self.0.timers_set.set(self.0.timers_set.get() + 1);
        Box::pin(Sleep { thread: Rc::clone(&self.0), key: (deadline.0, self.0.timers_set.get()) })
    }

    fn yield_now(&self) -> LocalFuture<()> {
        let thread = Rc::clone(&self.0);
        let mut has_yielded = false;
        Box::pin(poll_fn(move |task| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            thread.yielded.borrow_mut().push(task.waker().clone());
            Poll::Pending
        }))
    }

    fn spawn(&self, task: LocalFuture<()>) {
        self.start(self.0.call.get(), task);
    }

    fn run_blocking(&self, _pool: Pool, thread: Reservation, job: Box<dyn FnOnce() + Send>) {
        self.0.jobs.borrow_mut().push(Job { work: job, thread });
    }

    fn ask_member(
        &self,
        member: u64,
        request: MemberRequest,
        deadline: Now,
    ) -> LocalFuture<MemberResult> {
        let (reply, mut answer) = oneshot::channel();
        self.0.member_requests.borrow_mut().push(AskedMember { member, request, deadline, reply });
        let mut late = self.sleep_until(deadline);
        Box::pin(poll_fn(move |task| {
            if let Poll::Ready(answer) = Pin::new(&mut answer).poll(task) {
                return Poll::Ready(answer.unwrap_or_else(|_lost| no_answer("connection lost")));
            }
            late.as_mut().poll(task).map(|()| no_answer("no answer in time"))
        }))
    }

    fn deliver_events(&self, is_wanted: bool) {
        self.0.takes_events.set(is_wanted);
    }
}

/// Returns the result of a request that was lost on its way.
fn no_answer(why: &str) -> MemberResult {
    Err(MemberError::NoAnswer(io::Error::other(why)))
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("call", &self.call).finish_non_exhaustive()
    }
}

impl Job {
    /// Does the work; its thread is free again afterwards.
    pub fn run(self) {
        (self.work)();
        drop(self.thread);
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").finish_non_exhaustive()
    }
}

/// Marks a task as ready.
struct TaskWaker {
    id: TaskId,
    ready: Arc<Mutex<Vec<TaskId>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut ready = self.ready.lock();
        if !ready.contains(&self.id) {
            ready.push(self.id);
        }
    }
}

/// Waits for a time; its timer is removed with it.
struct Sleep {
    thread: Rc<Thread>,
    key: (Duration, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.thread.now.get() >= self.key.0 {
            return Poll::Ready(());
        }
        self.thread.timers.borrow_mut().insert(self.key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.thread.timers.borrow_mut().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs six tasks, and returns what they do in the order in which they do it.
    fn log_of(seed: u64) -> Vec<(u64, Duration)> {
        let runtime = SimRuntime::new(Rng::new(seed), Duration::ZERO);
        let log = Rc::<RefCell<Vec<_>>>::default();
        for name in 0..6 {
            let (own, log) = (runtime.clone(), Rc::clone(&log));
            runtime.spawn(Box::pin(async move {
                own.sleep_until(Now(Duration::from_millis(10 * (name % 3)))).await;
                own.yield_now().await;
                log.borrow_mut().push((name, own.now().0));
            }));
        }
        loop {
            while runtime.turn().is_some() {}
            let Some(next) = runtime.next_timer() else { break };
            runtime.advance(next);
        }
        log.take()
    }

    #[test]
    fn the_order_of_tasks_depends_on_the_seed_only() {
        assert_eq!(log_of(7), log_of(7));
        assert!((0..20).any(|seed| log_of(seed) != log_of(7)));
        assert!(log_of(7).is_sorted_by_key(|(_, at)| *at));
    }

    #[test]
    fn a_thread_that_has_ended_keeps_nothing() {
        let runtime = SimRuntime::new(Rng::new(1), Duration::ZERO);
        let own = runtime.clone();
        runtime.spawn(Box::pin(async move {
            own.sleep_until(Now(Duration::from_secs(1))).await;
        }));
        runtime.turn();
        runtime.end();
        assert_eq!((Rc::strong_count(&runtime.0), runtime.next_timer()), (1, None));
    }
}
