//! Tells a long job of a disk thread from one that hangs.
//!
//! A thread that waits in a system call uses no CPU time. So its CPU clock shows its progress, without a counter in each
//! loop and each write.

use std::os::unix::thread::JoinHandleExt as _;
use std::thread::JoinHandle;

use node::DiskThread;

/// The CPU clock of one thread.
#[derive(Debug)]
pub struct Progress {
    pub(super) thread: DiskThread,
    clock: libc::clockid_t,
    /// The nanoseconds of the last reading.
    last: libc::c_long,
}

#[expect(unsafe_code, reason = "rustix has no clocks of other threads")]
impl Progress {
    /// Returns `None` if the thread has no clock. Then only finished jobs count as progress.
    pub fn of(thread: DiskThread, handle: &JoinHandle<()>) -> Option<Self> {
        let mut clock = 0;
        // SAFETY: the thread is neither joined nor detached while its handle is borrowed, and `clock` is writable.
        let error =
            unsafe { libc::pthread_getcpuclockid(handle.as_pthread_t() as _, &raw mut clock) };
        (error == 0).then_some(Self { thread, clock, last: 0 })
    }

    /// Returns whether the thread has run since the last call.
    pub(super) fn has_advanced(&mut self) -> bool {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is writable. The clock of a thread that has ended is an error.
        let error = unsafe { libc::clock_gettime(self.clock, &raw mut time) };
        error == 0 && std::mem::replace(&mut self.last, time.tv_nsec) != time.tv_nsec
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_thread_that_runs_makes_progress() {
        let (release, blocked) = channel::<()>();
        let handle = thread::spawn(move || {
            blocked.recv().unwrap();
            while blocked.try_recv().is_err() {}
        });
        let mut progress = Progress::of(DiskThread::Wal, &handle).unwrap();
        let mut advances = || {
            thread::sleep(Duration::from_millis(20));
            progress.has_advanced()
        };
        assert!((0..500).any(|_| !advances()));
        release.send(()).unwrap();
        assert!((0..500).any(|_| advances()));
        release.send(()).unwrap();
    }
}
