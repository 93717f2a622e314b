//! Tells a long job of a disk thread from one that hangs, by the calls to files that have returned.
//!
//! CPU time would not do: the kernel wakes a writer several times a second while it holds it for too many dirty pages.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use node::DiskThread;

/// The progress of one thread.
#[derive(Debug)]
pub struct Progress {
    pub(super) thread: DiskThread,
    has_returned: Arc<AtomicBool>,
}

impl Progress {
    /// Starts a thread that does `work`.
    pub(super) fn spawn(
        thread: DiskThread,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<(JoinHandle<()>, Self)> {
        let has_returned = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&has_returned);
        let handle = thread::Builder::new().name(name.to_owned()).spawn(move || {
            storage::os::report_returns(flag);
            work();
        })?;
        Ok((handle, Self { thread, has_returned }))
    }

    /// Returns whether a call of the thread has returned since the last check.
    pub(super) fn has_advanced(&self) -> bool {
        self.has_returned.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use storage::os::OsDisk;
    use storage::{Disk as _, OpenMode};

    use super::*;

    #[test]
    fn calls_to_files_are_progress_and_cpu_time_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.open(&dir.path().join("file"), OpenMode::Create).unwrap();
        let (thread, progress) =
            Progress::spawn(DiskThread::Wal, "polls", thread::yield_now).unwrap();
        file.write_all_at(0, b"of another thread").unwrap();
        thread.join().unwrap();
        assert!(!progress.has_advanced());
        let write = move || file.write_all_at(0, b"own").unwrap();
        let (thread, progress) = Progress::spawn(DiskThread::Wal, "writes", write).unwrap();
        thread.join().unwrap();
        assert!(progress.has_advanced());
        assert!(!progress.has_advanced());
    }
}
