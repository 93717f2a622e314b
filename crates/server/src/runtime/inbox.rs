//! The node's inbox. It also holds the node itself while no thread runs it.
//!
//! A thread that sends an event runs the node for it, which saves a wake-up. The node thread runs it in all other
//! cases: when other threads have sent more events, under load, for events that may take long, and at each tick
//! (`docs/decisions/0006-who-runs-the-node.md`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use node::Event;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::node_thread::Runner;

/// Events that may wait for the node. When it is full, serving threads refuse requests and the disk threads wait.
pub const EVENTS_MAX: usize = 4096;

/// Events that are handled before their effects are carried out. Bounds latency, and gives batches under load.
const BURST_EVENTS_MAX: usize = 256;

/// How often the node thread yields under load before it sleeps, so that more events are handled together.
const YIELDS_MAX: usize = 4;

/// Sends events to the node, from any thread.
#[derive(Debug, Clone, Default)]
pub struct Inbox {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the node thread.
    work: Condvar,
    /// Wakes threads that wait for room.
    room: Condvar,
}

#[derive(Debug, Default)]
struct State {
    events: VecDeque<Event>,
    /// The node, unless a thread is running it.
    runner: Option<Box<Runner>>,
    /// Whether the node thread waits for another thread to return the node.
    is_awaited: bool,
    has_ended: bool,
}

/// An event that was not accepted.
#[derive(Debug)]
pub enum Rejected {
    /// The inbox is full.
    Full(Event),
    /// The node has ended.
    Ended(Event),
}

impl Inbox {
    /// Sends an event, if there is room.
    pub fn try_send(&self, event: Event) -> Result<(), Rejected> {
        let state = self.shared.state.lock();
        if state.has_ended {
            return Err(Rejected::Ended(event));
        }
        if state.events.len() >= EVENTS_MAX {
            return Err(Rejected::Full(event));
        }
        self.put(state, event);
        Ok(())
    }

    /// Sends an event and waits until there is room. Does nothing after the node has ended.
    pub fn send(&self, event: Event) {
        let mut state = self.shared.state.lock();
        while state.events.len() >= EVENTS_MAX && !state.has_ended {
            self.shared.room.wait(&mut state);
        }
        if !state.has_ended {
            self.put(state, event);
        }
    }

    fn put(&self, mut state: MutexGuard<'_, State>, event: Event) {
        let State { events, runner, .. } = &mut *state;
        let is_free =
            |runner: &mut Box<Runner>| events.is_empty() && runner.may_run_anywhere(&event);
        if let Some(mut runner) = runner.take_if(is_free) {
            MutexGuard::unlocked(&mut state, || runner.turn([event]));
            self.put_back(&mut state, runner);
        } else {
            events.push_back(event);
            // Otherwise a thread is running the node, and looks for events when it returns it.
            if runner.is_some() {
                self.shared.work.notify_one();
            }
        }
    }

    fn put_back(&self, state: &mut State, runner: Box<Runner>) {
        state.has_ended = runner.has_ended();
        let has_work = runner.has_more() || state.has_ended || !state.events.is_empty();
        state.runner = Some(runner);
        if state.is_awaited || has_work {
            self.shared.work.notify_one();
        }
    }

    /// Runs the node whenever no other thread does, until it has ended.
    pub(super) fn run(&self, runner: Runner) {
        let mut runner = Box::new(runner);
        let mut burst = Vec::new();
        let mut yields = 0;
        loop {
            runner.turn(burst.drain(..));
            let mut next_tick = runner.next_tick();
            let mut state = self.shared.state.lock();
            self.put_back(&mut state, runner);
            runner = loop {
                let State { events, runner, is_awaited, has_ended } = &mut *state;
                // Another thread may have ticked.
                next_tick = runner.as_ref().map_or(next_tick, |runner| runner.next_tick());
                let is_tick_due = Instant::now() >= next_tick;
                let has_more = runner.as_ref().is_some_and(|runner| runner.has_more());
                let has_work = is_tick_due || *has_ended || has_more || !events.is_empty();
                if let Some(runner) = runner.take_if(|_| has_work) {
                    break runner;
                }
                *is_awaited = has_work;
                let is_busy = runner.as_ref().is_some_and(|runner| runner.is_busy());
                if has_work {
                    self.shared.work.wait(&mut state);
                } else if is_busy && yields < YIELDS_MAX {
                    yields += 1;
                    MutexGuard::unlocked(&mut state, thread::yield_now);
                } else {
                    self.shared.work.wait_until(&mut state, next_tick);
                }
            };
            state.is_awaited = false;
            if state.has_ended {
                state.events = VecDeque::new();
                self.shared.room.notify_all();
                return;
            }
            yields = 0;
            let count = state.events.len().min(BURST_EVENTS_MAX);
            burst.extend(state.events.drain(..count));
            self.shared.room.notify_all();
        }
    }

    /// Returns the queued events. For tests and simulations, in which no thread runs the node.
    pub fn take(&self) -> Vec<Event> {
        self.shared.state.lock().events.drain(..).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};
    use std::time::Duration;

    use node::{Node, Now, SharedStatus, Started, WalJob};
    use storage::Disk;
    use storage::mem::MemDisk;

    use super::*;
    use crate::config::{self, Environment};
    use crate::node_options;
    use crate::runtime::node_thread::NodeThread;

    const TICK: Duration = Duration::from_millis(10);

    /// A member without others, whose log is written by the test.
    fn member() -> (NodeThread, Receiver<WalJob>, Arc<SharedStatus>) {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let loaded = config::load(&["etcd".to_owned()], &Environment::new());
        let config = loaded.expect("the defaults are valid").config;
        let config = node_options::node(&config, false, 0).expect("a lone member");
        let started = Node::start(&disk, config, Now::default()).expect("an empty disk");
        let Started { node, effects, .. } = started;
        let gate = node.status();
        let (wal, jobs) = channel();
        let thread = NodeThread {
            progress: Vec::new(),
            node,
            effects,
            wal,
            backend: channel().0,
            log_reads: channel().0,
            outbox: Arc::default(),
            queued_bytes: Arc::default(),
            mailboxes: Arc::default(),
            started: Instant::now(),
            stats: Arc::default(),
            ended: Some(tokio::sync::oneshot::channel().0),
        };
        (thread, jobs, gate)
    }

    fn done(job: &WalJob) -> Event {
        Event::WalDone { job: job.job, result: Ok(None) }
    }

    #[test]
    fn a_thread_that_brings_an_event_runs_the_node() {
        let (thread, jobs, gate) = member();
        let mut runner = Runner::new(thread, TICK);
        runner.turn([]);
        let inbox = Inbox::default();
        inbox.shared.state.lock().runner = Some(Box::new(runner));
        while let Ok(job) = jobs.try_recv() {
            inbox.send(done(&job));
        }
        assert_ne!(gate.leader(), 0, "elected, although no other thread runs");
        let runner = inbox.shared.state.lock().runner.take();
        inbox.send(Event::SendCommit);
        assert!(runner.is_some());
        assert_eq!(inbox.take().len(), 1, "it waits while another thread has the node");
    }

    #[test]
    fn the_nodes_thread_ticks_and_ends_with_the_node() {
        let (thread, jobs, gate) = member();
        let inbox = Inbox::default();
        let thread = thread.spawn(inbox.clone(), TICK).expect("a thread starts");
        for job in &jobs {
            inbox.send(done(&job));
            if gate.is_announced() {
                inbox.send(Event::Stop);
            }
        }
        thread.join().expect("no panic");
        assert!(matches!(inbox.try_send(Event::SendCommit), Err(Rejected::Ended(_))));
        inbox.send(Event::SendCommit);
        assert!(inbox.take().is_empty());
    }
}
