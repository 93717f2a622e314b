//! The threads for long work, such as large lists, snapshots and hashes.
//!
//! They ask for long time slices, so that a get that has to wait for a processor goes before a list. Long work holds no lock
//! for long that the other threads take: a thread that does not run while it holds one would delay them all.

use std::{io, thread};

use process::scheduling;
use tokio::runtime::{Builder, Handle, Runtime};

/// The threads. When they are dropped, they finish the steps that have started and take no more.
#[derive(Debug)]
pub struct LongThreads {
    count: usize,
    /// Taken only to end them: the threads for steps, and those for passwords.
    runtimes: Option<[Runtime; 2]>,
}

/// Access to the threads.
#[derive(Debug, Clone)]
pub struct LongHandle {
    /// Those for work that comes in steps.
    pub(super) steps: Handle,
    /// Those that hash passwords, which takes longer than a step.
    pub(super) passwords: Handle,
}

impl LongThreads {
    /// Creates the threads as they are needed. Steps leave half of the processors for requests.
    pub fn new() -> io::Result<Self> {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let count = processors.div_ceil(2);
        let steps = pool("long-work", count).build()?;
        // Clients give a login two seconds. It must not wait behind lists and snapshots.
        let passwords = pool("passwords", processors).build()?;
        Ok(Self { count, runtimes: Some([steps, passwords]) })
    }

    /// Returns how many there are for steps.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns access to them.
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
    builder.thread_name(name).max_blocking_threads(threads).on_thread_start(scheduling::background);
    builder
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
        drop(threads.handle().steps.spawn_blocking(step));
        assert_eq!(nice.recv().expect("it runs"), before);
    }

    #[test]
    fn dropped_threads_run_nothing() {
        let threads = LongThreads::new().expect("threads");
        let handle = threads.handle();
        drop(threads);
        let (sender, ran) = channel::<()>();
        drop(handle.steps.spawn_blocking(move || sender.send(()).expect("it is waited for")));
        assert!(ran.recv().is_err());
    }
}
