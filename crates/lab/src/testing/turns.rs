//! Limits how many tests have servers at once, however many threads the tests have.
//!
//! Most tests wait for their servers, so several fit on a CPU. A heavy test keeps two CPUs busy. With too many of either
//! kind, unoptimized members miss their timeouts.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::Duration;

use super::server::TIMEOUT;

static LIGHT: Pool = Pool::new(3);
static HEAVY: Pool = Pool::new(1);

thread_local!(static TURN: OnceCell<Turn> = const { OnceCell::new() });

struct Pool {
    tests_per_two_cpus: usize,
    running: Mutex<usize>,
    finished: Condvar,
}

/// A place in a pool, until the test's thread exits.
struct Turn(&'static Pool);

impl Pool {
    const fn new(tests_per_two_cpus: usize) -> Self {
        Self { tests_per_two_cpus, running: Mutex::new(0), finished: Condvar::new() }
    }

    fn wait(&'static self) {
        // A test's thread has the test's path as its name. Threads that the test starts must not wait for a second turn.
        if thread::current().name().is_some_and(|name| name.contains("::")) {
            TURN.with(|turn| {
                turn.get_or_init(|| self.take());
            });
        }
    }

    fn take(&'static self) -> Turn {
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        let max = (self.tests_per_two_cpus * cpus / 2).max(1);
        let running = self.running.lock().expect("no panic");
        *self.finished.wait_while(running, |running| *running >= max).expect("no panic") += 1;
        Turn(self)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.0.running.lock().expect("no panic") -= 1;
        self.0.finished.notify_one();
    }
}

/// Waits until there are CPUs for a test that floods or fills its server. Call it before the first server starts.
pub fn heavy() {
    HEAVY.wait();
}

/// Returns after how long the calling test takes a step for hung. One step of a heavy test needs many seconds of CPU time, so the
/// usual timeout would be a bound on the machine's speed.
pub(super) fn timeout() -> Duration {
    let is_heavy =
        TURN.with(|turn| turn.get().is_some_and(|turn| std::ptr::eq(turn.0, &raw const HEAVY)));
    if is_heavy { 6 * TIMEOUT } else { TIMEOUT }
}

/// Waits for the turn of the calling test, unless it has one.
pub fn wait() {
    LIGHT.wait();
}
