//! Limits how many tests have servers at once, however many threads the tests have.
//!
//! Most tests wait for their servers, so several fit on a CPU. With too many, unoptimized members miss their heartbeats.

use std::sync::{Condvar, Mutex};
use std::thread;

const TESTS_PER_CPU: usize = 3;

static RUNNING: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();

struct Turn;

impl Turn {
    fn take() -> Self {
        let max = TESTS_PER_CPU * thread::available_parallelism().map_or(1, usize::from);
        let running = RUNNING.lock().expect("no panic");
        *FINISHED.wait_while(running, |running| *running >= max).expect("no panic") += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().expect("no panic") -= 1;
        FINISHED.notify_one();
    }
}

/// Waits for the turn of the calling test, which lasts until its thread exits.
pub(super) fn wait() {
    thread_local!(static TURN: Turn = Turn::take());
    // A test's thread has the test's path as its name. Threads that the test starts must not wait for a second turn.
    if thread::current().name().is_some_and(|name| name.contains("::")) {
        TURN.with(|_| {});
    }
}
