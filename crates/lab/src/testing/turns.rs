//! Limits how many tests have servers at once, however many threads the tests have.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex};
use std::thread;

/// Most of the time, a test waits for a timer of its server.
const TESTS_PER_CPU: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();

thread_local!(static TURN: OnceCell<Turn> = const { OnceCell::new() });

/// Counts as a running test until the test's thread exits.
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

/// Waits for the turn of the calling test, unless it has one.
pub fn wait() {
    // A test's thread has the test's path as its name. Threads that the test starts must not wait
    // for a second turn.
    if thread::current().name().is_some_and(|name| name.contains("::")) {
        TURN.with(|turn| {
            turn.get_or_init(Turn::take);
        });
    }
}
