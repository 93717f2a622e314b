//! The cluster that a new member forms, restores or joins.

pub mod discovery;
pub mod join;
pub mod restore;

use std::io;

use port::system::local_tasks;

/// Runs `work`, which connects to other processes, on the calling thread.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(local_tasks::block_on(&runtime, work))
}
