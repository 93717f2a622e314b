//! The thread that writes the backend: commits, compactions, defragmentation.
//!
//! It carries out one job after the other. Like the WAL thread it carries out what is left in its queue when the member stops,
//! and ends at once after a fault. The bound on the write-behind tail bounds the queue.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Instant;

use backup::ship::Feed;
use machine::{BackendJob, JobKind};
use node::Event;
use process::scheduling;

use super::inbox::Inbox;
use super::progress::Progress;
use crate::metrics::DiskStats;

/// The configuration of the thread.
#[derive(Debug)]
pub struct BackendThread {
    /// Its queue.
    pub jobs: Receiver<BackendJob>,
    /// The node's inbox.
    pub inbox: Inbox,
    /// Counters for the metrics.
    pub work: Arc<DiskStats>,
    /// Gets every commit.
    pub backup: Option<Feed>,
}

impl BackendThread {
    /// Starts the thread.
    pub fn spawn(self) -> std::io::Result<(JoinHandle<()>, Progress)> {
        Progress::spawn(node::DiskThread::Backend, "backend", move || self.run())
    }

    fn run(self) {
        scheduling::prefer_throughput();
        let mut compaction = None;
        while let Ok(job) = self.jobs.recv() {
            let started = Instant::now();
            let kind = job.kind();
            if kind == JobKind::CompactIndex {
                compaction.get_or_insert(started);
            }
            gofail::reach_if("compactAfterAcquiredBatchTxLock", || kind == JobKind::CompactRecords);
            let done = match &self.backup {
                Some(feed) => {
                    // Before the disk adds its delay: all of the commit's changes had happened by then.
                    job.run_and_pass(&mut |committed| feed.commit(committed, started.into()))
                }
                None => job.run(),
            };
            self.work.job_done(kind, started.elapsed());
            if let Some(begun) = compaction.take_if(|_| done.finishes_compaction()) {
                self.work.compacted(begun);
            }
            let failed = done.is_fault();
            // Does nothing after the node has ended. Jobs that it left in the queue are still carried out.
            self.inbox.send(Event::BackendDone(done));
            if failed {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::sync_channel;

    use storage::Disk;
    use storage::backend::Backend;
    use storage::mem::MemDisk;

    use super::*;

    /// Capacity of the queue: after a send the thread has taken the job before.
    const QUEUE_JOBS_MAX: usize = 0;

    #[test]
    fn queued_jobs_are_committed_after_the_node_has_ended() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let options = storage::backend::Options::default();
        let backend = Backend::open(disk, Path::new("/db"), machine::schema::TABLES, options);
        let backend = backend.expect("a new backend");
        let (sender, jobs) = sync_channel(QUEUE_JOBS_MAX);
        let thread =
            BackendThread { jobs, inbox: Inbox::default(), work: Arc::default(), backup: None };
        let thread = thread.spawn().expect("a thread starts");
        for _ in 0..3 {
            sender.send(BackendJob::DefragmentStep(backend.clone())).expect("the thread goes on");
        }
        drop(sender);
        thread.0.join().expect("no panic");
    }
}
