//! The threads for long work, such as large lists, snapshots and hashes.
//!
//! They ask for long time slices, so that a get that has to wait for a processor goes before a list. Long work holds no lock
//! for long that the other threads take: a thread that does not run while it holds one would delay them all.
//!
//! Long slices are not enough where processors are scarce: long work would fill every gap, and each thread that is woken would
//! find another one running. So these threads leave gaps. A step that had to wait for a processor is followed by a pause as
//! long as the wait, but no longer than the step has run: other load on the machine does not slow long work down twice.
//! Where there are enough processors there is no pause.

use std::cell::Cell;
use std::time::Duration;
use std::{io, thread};

use port::system::scheduling::{self, ProcessorTime};
use tokio::runtime::{Builder, Handle, Runtime};

/// The longest pause after a step: work continues whatever else there is.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Shorter pauses are not worth a timer.
const PAUSE_MIN: Duration = Duration::from_micros(100);

/// The threads. When they are dropped, they finish the steps that have started and take no more.
#[derive(Debug)]
pub struct LongThreads {
    count: usize,
    /// Taken only to end them: the threads for steps, and the one for passwords.
    runtimes: Option<[Runtime; 2]>,
}

/// Access to the threads.
#[derive(Debug, Clone)]
pub struct LongHandle {
    /// Those for work that comes in steps.
    pub(super) steps: Handle,
    /// The one that hashes passwords, which takes longer than a step.
    pub(super) passwords: Handle,
}

impl LongThreads {
    /// Creates one thread for two processors, as they are needed: some are left for requests.
    pub fn new() -> io::Result<Self> {
        let count =
            thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));
        let steps = pool("long-work", count).on_thread_start(scheduling::background).build()?;
        // Clients give a login two seconds. It must not wait behind lists and snapshots.
        let passwords = pool("passwords", 1).build()?;
        Ok(Self { count, runtimes: Some([steps, passwords]) })
    }

    /// Returns how many there are for steps.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns access to them, for `run`.
    pub fn handle(&self) -> LongHandle {
        let [steps, passwords] = self.runtimes.as_ref().expect("they are taken on drop");
        LongHandle { steps: steps.handle().clone(), passwords: passwords.handle().clone() }
    }
}

impl Drop for LongThreads {
    fn drop(&mut self) {
        // Dropping a runtime waits for steps, which is forbidden on asynchronous threads.
        self.runtimes.take().into_iter().flatten().for_each(Runtime::shutdown_background);
    }
}

fn pool(name: &str, threads: usize) -> Builder {
    let mut builder = Builder::new_current_thread();
    builder.thread_name(name).max_blocking_threads(threads);
    builder
}

/// Runs `step` on one of the threads, and `then` when that is free again.
pub(super) fn run(
    threads: &Handle,
    step: impl FnOnce() + Send + 'static,
    then: impl FnOnce() + Send + 'static,
) {
    drop(threads.spawn_blocking(move || {
        step();
        pause();
        then();
    }));
}

/// Leaves the processors to other threads for as long as this one has waited for one since its last pause, but no longer than it
/// has run.
fn pause() {
    thread_local! {
        static LAST: Cell<ProcessorTime> = const {
            Cell::new(ProcessorTime { ran: Duration::ZERO, waited: Duration::ZERO })
        };
    }
    let now = ProcessorTime::now();
    let last = LAST.replace(now);
    let (ran, waited) = (now.ran.saturating_sub(last.ran), now.waited.saturating_sub(last.waited));
    let pause = waited.min(ran).min(PAUSE_MAX);
    if pause >= PAUSE_MIN {
        thread::sleep(pause);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn long_work_has_the_same_priority_as_other_processes() {
        let before = rustix::process::getpriority_process(None);
        let threads = LongThreads::new().expect("threads");
        let (sender, nice) = channel();
        let step = move || {
            sender.send(rustix::process::getpriority_process(None)).expect("it is waited for");
        };
        run(&threads.handle().steps, step, || ());
        assert_eq!(nice.recv().expect("it runs"), before);
    }

    #[test]
    fn dropped_threads_run_nothing() {
        let threads = LongThreads::new().expect("threads");
        let handle = threads.handle();
        drop(threads);
        let (sender, ran) = channel::<()>();
        run(&handle.steps, move || sender.send(()).expect("it is waited for"), || ());
        assert!(ran.recv().is_err());
    }
}
