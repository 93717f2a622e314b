//! The thread that writes the log.
//!
//! It writes all jobs that are queued with one write and one sync, and reports the last of them. It may wait for room in the
//! node's inbox, which the node always empties; the node never waits for this thread: its own bound on uncommitted proposals
//! bounds the queue.
//!
//! When the member stops, the node ends first. The thread then carries out the jobs that are left. After a fault it ends at once.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use machine::Reader;
use node::{Event, WalJob};
use process::scheduling;
use proto::raftpb;
use storage::wal::Wal;
use storage::{Disk, Fault, File, snap};
use text::go_duration::GoDuration;

use super::inbox::Inbox;
use super::progress::Progress;
use crate::metrics::DiskStats;

/// A sync of the log that takes longer is logged, as in etcd.
const FSYNC_TIME_EXPECTED: Duration = Duration::from_secs(1);

/// The time between two checks that the member's files are still in their places.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);

/// What [`free_in_steps`] frees in one step, and its pause between them.
const FREED_BYTES: u64 = 4 << 20;
const FREED_PAUSE: Duration = Duration::from_millis(20);

/// The configuration of the thread.
#[derive(Debug)]
pub struct WalThread {
    /// The log.
    pub wal: Wal,
    /// The disk for snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Their directory.
    pub snap_dir: PathBuf,
    /// The store, whose file is checked beside the log.
    pub reader: Reader,
    /// How many snapshot files are kept, `None` for all (`--max-snapshots`).
    pub snapshots_max: Option<usize>,
    /// Its queue.
    pub jobs: Receiver<WalJob>,
    /// The node's inbox.
    pub inbox: Inbox,
    /// Counters for the metrics.
    pub work: Arc<DiskStats>,
    /// False under `--unsafe-no-fsync`.
    pub sync: bool,
}

impl WalThread {
    /// Starts the thread.
    pub fn spawn(self) -> std::io::Result<(JoinHandle<()>, Progress)> {
        Progress::spawn(node::DiskThread::Wal, "wal", move || self.run())
    }

    fn run(mut self) {
        scheduling::prefer_latency();
        let mut next_check = Instant::now() + PRESENCE_INTERVAL;
        loop {
            if Instant::now() >= next_check {
                next_check = Instant::now() + PRESENCE_INTERVAL;
                if let Err(fault) = self.check_present() {
                    return self.inbox.send(Event::WalDone { job: 0, result: Err(fault) });
                }
            }
            let first = match self.jobs.recv_timeout(PRESENCE_INTERVAL) {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            gofail::reach("raftBeforeSave");
            let mut last = first.job;
            let mut result = Ok(());
            let mut must_sync = false;
            let (mut has_mark, mut installs) = (false, false);
            let mut next = Some(first);
            while let Some(job) = next {
                last = job.job;
                must_sync |= job.must_sync;
                has_mark |= job.snapshot.is_some();
                installs |= installs_snapshot(&job);
                result = self.append(&job);
                if result.is_err() {
                    break;
                }
                next = self.jobs.try_recv().ok();
            }
            let result = result.and_then(|()| self.finish(must_sync, has_mark));
            gofail::reach_if("raftAfterWALRelease", || installs);
            gofail::reach("raftAfterSave");
            let failed = result.is_err();
            // Does nothing after the node has ended. Jobs that it left in the queue are still carried out.
            self.inbox.send(Event::WalDone { job: last, result });
            let removed = self.wal.take_removed();
            if !removed.is_empty() {
                free_in_steps(removed);
            }
            // After a failed sync it is unknown what the kernel has written, so nothing may be appended.
            if failed {
                return;
            }
        }
    }

    /// Fails if the log or the database was removed or exchanged. Writes to open files would go on, and be lost.
    fn check_present(&self) -> Result<(), Fault> {
        let database = self.reader.check_present();
        // If the whole directory has moved, the log's fault counts: the other one would start a repair.
        self.wal.check_present().and(database)
    }

    fn append(&mut self, job: &WalJob) -> Result<(), Fault> {
        if let Some((snapshot, _)) = &job.snapshot {
            gofail::reach_if("raftBeforeSaveSnap", || installs_snapshot(job));
            self.save(snapshot)?;
            gofail::reach_if("raftAfterSaveSnap", || installs_snapshot(job));
        }
        job.append_to(&mut self.wal)
    }

    fn save(&self, snapshot: &raftpb::Snapshot) -> Result<(), Fault> {
        let started = Instant::now();
        let encoded = snap::encode(snapshot);
        self.work.snap_encode.observe(started.elapsed());
        let path = snap::path(&self.snap_dir, snapshot.metadata.term, snapshot.metadata.index);
        let writing = Instant::now();
        snap::write(&*self.disk, &path, &encoded)?;
        self.work.snap_fsync.observe(writing.elapsed());
        self.work.snap_save.observe(started.elapsed());
        Ok(())
    }

    /// Returns how long it took to write and sync, if the jobs needed a sync.
    fn finish(&mut self, must_sync: bool, has_mark: bool) -> Result<Option<Duration>, Fault> {
        let started = Instant::now();
        self.wal.flush()?;
        self.work.wal_write.observe(started.elapsed());
        if must_sync && self.sync {
            let started = Instant::now();
            gofail::reach("walBeforeSync");
            self.wal.sync()?;
            gofail::reach("walAfterSync");
            let took = started.elapsed();
            self.work.wal_fsync.observe(took);
            if took > FSYNC_TIME_EXPECTED {
                tracing::warn!(
                    took = %GoDuration::from(took),
                    expected_duration = %GoDuration::from(FSYNC_TIME_EXPECTED),
                    "slow fdatasync"
                );
            }
        }
        if must_sync {
            // A restart reads the log that has this name, so nothing in another one may be acknowledged.
            self.wal.check_present()?;
        }
        let sync_time = must_sync.then(|| started.elapsed());
        self.work.wal_bytes.store(self.wal.stats().written_bytes, Ordering::Relaxed);
        // Older files are needed until the new snapshot record is durable.
        if let Some(kept) = self.snapshots_max.filter(|_| has_mark) {
            snap::purge(&*self.disk, &self.snap_dir, kept)?;
        }
        Ok(sync_time)
    }
}

/// Returns whether `job` records a leader's snapshot. The member's own ones release a part of the log.
fn installs_snapshot(job: &WalJob) -> bool {
    job.snapshot.is_some() && job.release_to.is_none()
}

/// Frees the space of removed segments in small steps, on a separate thread. On a file system that is mounted with
/// `discard`, freeing a whole segment would delay every sync by 30 to 100 ms.
fn free_in_steps(files: Vec<Box<dyn File>>) -> Option<JoinHandle<()>> {
    let free = move || {
        scheduling::prefer_throughput();
        for file in files {
            // An operator may have linked it under another name, and a backup tool may be reading it.
            if file.has_name().unwrap_or(true) || file.may_be_open_elsewhere() {
                continue;
            }
            let mut bytes = file.len().unwrap_or_default();
            while bytes > 0 {
                bytes = bytes.saturating_sub(FREED_BYTES);
                if file.set_len(bytes).is_err() {
                    break;
                }
                thread::sleep(FREED_PAUSE);
            }
        }
    };
    // If no thread can be started, the files are closed immediately.
    thread::Builder::new().name("wal-free".into()).spawn(free).ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::sync_channel;

    use machine::{Machine, schema};
    use proto::etcdserverpb::Metadata;
    use storage::backend::{self, Backend};
    use storage::mem::MemDisk;
    use storage::wal::{LogPosition, Options};

    use super::*;

    /// Capacity of the queue: after a send the thread has taken the job before.
    const QUEUE_JOBS_MAX: usize = 0;

    #[test]
    fn a_removed_segment_stays_whole_for_a_program_that_reads_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("segment");
        let segment = storage::OsDisk.open(&path, storage::OpenMode::CreateNew).expect("new");
        segment.set_len(2 * FREED_BYTES).expect("room");
        assert!(!segment.may_be_open_elsewhere(), "other segments are freed in steps");
        let reader = std::fs::File::open(&path).expect("there");
        std::fs::remove_file(&path).expect("there");
        free_in_steps(vec![segment]).expect("a thread").join().expect("no panic");
        assert_eq!(reader.metadata().expect("open").len(), 2 * FREED_BYTES);
    }

    #[test]
    fn queued_jobs_are_written_after_the_node_has_ended() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let dir = Path::new("/wal");
        let wal = Wal::create(Arc::clone(&disk), dir, Metadata::default(), Options::default())
            .expect("a new log");
        let (path, options) = (Path::new("/wal/db"), backend::Options::default());
        let backend = Backend::open(Arc::clone(&disk), path, schema::TABLES, options).expect("new");
        let (sender, jobs) = sync_channel(QUEUE_JOBS_MAX);
        let thread = WalThread {
            wal,
            disk: Arc::clone(&disk),
            snap_dir: PathBuf::from("/snap"),
            reader: Machine::recover(backend, machine::Options::default()).expect("new").reader(),
            snapshots_max: None,
            jobs,
            inbox: Inbox::default(),
            work: Arc::default(),
            sync: true,
        };
        let thread = thread.spawn().expect("a thread starts");
        for job in 1..=50 {
            let entry = raftpb::Entry { term: 1, index: job, ..raftpb::Entry::default() };
            let job = WalJob { job, entries: vec![entry], must_sync: true, ..WalJob::default() };
            sender.send(job).expect("the thread goes on");
        }
        drop(sender);
        thread.0.join().expect("no panic");
        let (_, recovered) = Wal::recover(disk, dir, LogPosition::default(), Options::default())
            .expect("a whole log");
        assert_eq!(recovered.entries.len(), 50);
    }
}
