//! Runs work that spawns tasks on its own thread.

use tokio::runtime::Runtime;
use tokio::task::LocalSet;

/// Runs `work` to its end, and drops the tasks that remain.
///
/// `LocalSet::block_on` alone would drop them outside the runtime, where a destructor that starts a timer panics.
pub fn block_on<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    let _context = runtime.enter();
    let tasks = LocalSet::new();
    tasks.block_on(runtime, work)
}
