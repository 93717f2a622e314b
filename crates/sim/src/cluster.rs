//! Members: their disks, and the processes that run on them.
//!
//! A process is the node with the work of its other threads: the WAL thread takes all queued jobs,
//! writes them, syncs once and reports the last one; the backend thread does one job after the
//! other. Each step happens at its own time, so that anything, a crash included, can happen in
//! between.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::{BackendDone, BackendJob, Outcome, RequestKind};
use node::{
    ApplyObserver, Config, Effects, Event, LogRead, Node, Now, StartError, Started, Stop, WalJob,
};
use parking_lot::Mutex;
use proto::raftpb;
use storage::datadir::DataDir;
use storage::wal::Wal;
use storage::{Disk, Fault, snap};

use crate::check::{ObservedEntry, Violation};
use crate::disk::SimDisk;
use crate::rng::Rng;
use crate::scenario::Hang;
use crate::serving_thread::{ServingThread, Settings};

/// One member.
#[derive(Debug)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its disk, which outlives its processes.
    pub disk: SimDisk,
    /// The configuration of its processes.
    pub config: Config,
    /// How much faster than true time its clock is, per thousand.
    pub drift: i32,
    /// Number of its processes. Events for an earlier process are dropped.
    pub life: u32,
    /// What a process that restarts itself passes on.
    pub earlier_run: Option<node::startup::EarlierRun>,
    /// The running process, if any.
    pub process: Option<Process>,
    /// The process is paused until then.
    pub paused_until: Duration,
    /// The disk is slow until then.
    pub slow_until: Duration,
    /// What hangs, and until when.
    pub hung: Option<(Hang, Duration)>,
    /// Whether it was removed from the cluster and has stopped because of that.
    pub is_removed: bool,
    /// How far its calendar was wrong when its process started.
    pub set_back_ms: u64,
}

/// The calendar time at the beginning of a run.
const UNIX_MS: u64 = 1 << 39;

/// A process.
#[derive(Debug)]
pub struct Process {
    /// The node.
    pub node: Node,
    /// The thread that serves clients.
    pub serving: ServingThread,
    /// Keys with which calls have waited for locks and elections.
    pub queue_keys: BTreeSet<Bytes>,
    /// Events that wait for the node thread.
    pub inbox: VecDeque<Event>,
    /// Whether the node thread will read its inbox soon.
    pub is_turn_due: bool,
    /// Whether the node thread will soon be asked to send the commit index.
    pub is_commit_due: bool,
    /// Whether a tick is due.
    pub is_tick_due: bool,
    /// The time of the last tick since the start.
    pub ticked: Duration,
    /// When the process started.
    pub started: Duration,
    /// The WAL thread.
    pub wal: WalThread,
    /// The backend thread.
    pub backend: BackendThread,
    /// Records the applied entries.
    pub observer: RecordingObserver,
    /// The position and life of the member whose snapshot is being received.
    pub receiving_from: Option<(usize, u32)>,
    /// When this member last asked the others for their release.
    pub versions_asked: Duration,
    /// Holds the lock of the directory.
    data_dir: DataDir,
}

impl Process {
    /// Returns whether no job waits for the threads of the disk.
    pub fn is_idle(&self) -> bool {
        self.wal.jobs.is_empty() && self.backend.jobs.is_empty()
    }

    /// Reads old entries, like the log-read thread.
    pub fn read_log(&self, read: LogRead) -> Event {
        let LogRead { range, bytes_max } = read;
        let index = range.start;
        let dir = self.data_dir.wal();
        let result = storage::wal::read_entries(&*self.wal.disk, dir, range, bytes_max);
        Event::LogRead { index, result }
    }
}

/// Records the entries that a node applies.
#[derive(Debug, Default, Clone)]
pub struct RecordingObserver(Arc<Mutex<Vec<ObservedEntry>>>);

impl RecordingObserver {
    /// Takes the entries since the last call, except the last one if it is unfinished.
    pub fn take(&self, is_last_unfinished: bool) -> Vec<ObservedEntry> {
        let mut entries = self.0.lock();
        let finished = entries.len() - usize::from(is_last_unfinished);
        entries.drain(..finished).collect()
    }
}

impl ApplyObserver for RecordingObserver {
    fn apply_started(&mut self, index: u64, term: u64, content: &Bytes) {
        self.0.lock().push(ObservedEntry { index, term, content: content.clone(), outcome: None });
    }

    fn applied(&mut self, _kind: RequestKind, _data: &Bytes, outcome: &Outcome) {
        if let Some(entry) = self.0.lock().last_mut() {
            entry.outcome = Some(outcome.clone());
        }
    }

    fn internal_proposed(&mut self, _id: u64) {}

    fn internal_answered(&mut self, _id: u64) {}
}

/// The state of the WAL thread.
#[derive(Debug)]
pub struct WalThread {
    wal: Wal,
    disk: Arc<dyn Disk>,
    snap_dir: PathBuf,
    jobs: VecDeque<WalJob>,
    /// The last written job, and whether it needs a sync, while one is in progress.
    under_way: Option<(u64, bool)>,
    /// What was written since the last [`Self::take_written`].
    written: Vec<Written>,
    /// The duration that the next sync reports.
    pub sync_time: Duration,
    /// Whether the thread has ended because of a fault.
    has_ended: bool,
}

/// A job that the WAL thread has written.
#[derive(Debug)]
pub struct Written {
    /// Entries.
    pub entries: Vec<raftpb::Entry>,
    /// The index of a snapshot record.
    pub mark: Option<u64>,
}

/// The state of the backend thread.
#[derive(Debug)]
pub struct BackendThread {
    jobs: VecDeque<BackendJob>,
    is_busy: bool,
}

impl Member {
    /// Makes a member that was never started.
    pub fn new(id: u64, config: Config, drift: i32) -> Self {
        Self {
            id,
            disk: SimDisk::default(),
            config,
            drift,
            life: 0,
            earlier_run: None,
            process: None,
            paused_until: Duration::ZERO,
            slow_until: Duration::ZERO,
            hung: None,
            is_removed: false,
            set_back_ms: 0,
        }
    }

    /// Starts a process; the caller has to carry out the returned effects.
    pub fn start(
        &mut self,
        now: Duration,
        settings: &Settings,
        rng: Rng,
    ) -> Result<Effects, StartError> {
        self.life += 1;
        let disk = self.disk.mount();
        let config = self.config_at(now);
        let unix_ms = config.unix_ms;
        let observer = RecordingObserver::default();
        let Started { node, wal, data_dir, effects } =
            Node::start_observed(&disk, config, Now::default(), Box::new(observer.clone()))?;
        let snap_dir = data_dir.snap().to_owned();
        self.paused_until = Duration::ZERO;
        self.process = Some(Process {
            serving: ServingThread::new(&node, settings, rng, Duration::from_millis(unix_ms)),
            node,
            queue_keys: BTreeSet::new(),
            inbox: VecDeque::new(),
            is_turn_due: false,
            is_commit_due: false,
            is_tick_due: false,
            ticked: Duration::ZERO,
            started: now,
            wal: WalThread {
                wal,
                disk,
                snap_dir,
                jobs: VecDeque::new(),
                under_way: None,
                written: Vec::new(),
                sync_time: Duration::ZERO,
                has_ended: false,
            },
            backend: BackendThread { jobs: VecDeque::new(), is_busy: false },
            observer,
            receiving_from: None,
            versions_asked: now,
            data_dir,
        });
        Ok(effects)
    }

    /// Returns the configuration of a process that starts `now`.
    pub fn config_at(&self, now: Duration) -> Config {
        let unix_ms = UNIX_MS + u64::try_from(now.as_millis()).unwrap_or(0) - self.set_back_ms;
        Config { unix_ms, ..self.config.clone() }
    }

    /// Returns the time since the start of its process, by its own clock.
    pub fn clock(&self, now: Duration) -> Duration {
        let started = self.process.as_ref().map_or(now, |process| process.started);
        let passed = now.saturating_sub(started);
        let drift = passed / 1000 * self.drift.unsigned_abs();
        if self.drift < 0 { passed.saturating_sub(drift) } else { passed + drift }
    }

    /// Returns the database's path.
    pub fn database(&self) -> PathBuf {
        self.config.data_dir.join("member/snap/db")
    }

    /// Notes why its node has stopped, as the server does. Returns whether the process would begin again by itself.
    pub fn note_stop(&mut self, stop: &Stop) -> Result<bool, Violation> {
        let Some(Process { node, started, .. }) = &self.process else { return Ok(false) };
        self.earlier_run = node::startup::after_stop(
            &*self.disk.mount(),
            &self.config_at(*started),
            stop,
            &node.status(),
            &node.reader(),
        )
        .map_err(|fault| Violation(fault.to_string()))?;
        Ok(self.earlier_run.is_some())
    }

    /// Ends the process at once. Work that it does on being dropped, such as closing the engine,
    /// has no effect.
    pub fn kill(&mut self) {
        self.life += 1;
        self.disk.kill();
        self.process = None;
    }

    /// Stops the process in order. Returns what its WAL thread has written.
    pub fn exit(&mut self) -> Vec<Written> {
        self.life += 1;
        let mut written = Vec::new();
        if let Some(mut process) = self.process.take() {
            process.wal.drain();
            written = process.wal.take_written();
            process.backend.drain();
            let Process { node, wal, backend, data_dir, .. } = process;
            drop((node, wal, backend, data_dir));
        }
        self.disk.kill();
        written
    }
}

impl WalThread {
    /// Adds a job; returns whether the thread was idle.
    pub fn push(&mut self, job: WalJob) -> bool {
        self.jobs.push_back(job);
        self.jobs.len() == 1 && self.under_way.is_none() && !self.has_ended
    }

    /// Returns whether jobs wait and none is in progress.
    pub fn is_due(&self) -> bool {
        !self.jobs.is_empty() && self.under_way.is_none() && !self.has_ended
    }

    /// Writes some or all queued jobs. Returns the event to report a fault.
    pub fn write(&mut self, rng: &mut Rng) -> Option<Event> {
        let jobs = rng.index(self.jobs.len()) + 1;
        let mut last = 0;
        let mut must_sync = false;
        let mut result = Ok(());
        for job in self.jobs.drain(..jobs) {
            last = job.job;
            must_sync |= job.must_sync;
            // Entries before a snapshot record are durable in a backend, whichever log they were
            // in.
            let mark = job.snapshot.as_ref().map(|(_, mark)| mark.index);
            self.written.push(Written { entries: job.entries.clone(), mark });
            result = append(&*self.disk, &self.snap_dir, &mut self.wal, &job);
            if result.is_err() {
                break;
            }
        }
        self.under_way = Some((last, must_sync));
        let result = result.and_then(|()| self.wal.flush());
        result.is_err().then(|| self.report(result))
    }

    /// Syncs what was written, if necessary, and returns the event to report it.
    pub fn sync(&mut self) -> Option<Event> {
        let (_, must_sync) = self.under_way?;
        let result = if must_sync { self.wal.sync() } else { Ok(()) };
        Some(self.report(result))
    }

    /// Takes what was written since the last call.
    pub fn take_written(&mut self) -> Vec<Written> {
        std::mem::take(&mut self.written)
    }

    fn report(&mut self, result: Result<(), Fault>) -> Event {
        self.has_ended |= result.is_err();
        let (job, must_sync) = self.under_way.take().unwrap_or_default();
        Event::WalDone { job, result: result.map(|()| must_sync.then_some(self.sync_time)) }
    }

    /// Does all queued jobs, like a thread whose queue is closed.
    fn drain(&mut self) {
        self.sync();
        while self.is_due() {
            let mut all = Rng::new(0);
            if self.write(&mut all).is_none() {
                self.sync();
            }
        }
    }
}

/// Does one job like the WAL thread.
fn append(
    disk: &dyn Disk,
    snap_dir: &std::path::Path,
    wal: &mut Wal,
    job: &WalJob,
) -> Result<(), Fault> {
    if let Some((snapshot, _)) = &job.snapshot {
        snap::save(disk, snap_dir, snapshot)?;
    }
    job.append_to(wal)
}

impl BackendThread {
    /// Adds a job.
    pub fn push(&mut self, job: BackendJob) {
        self.jobs.push_back(job);
    }

    /// Marks the thread as busy if it is idle and a job waits; returns whether it did.
    pub fn begin(&mut self) -> bool {
        let begins = !self.is_busy && !self.jobs.is_empty();
        self.is_busy |= begins;
        begins
    }

    /// Does the first job.
    pub fn run(&mut self) -> Option<BackendDone> {
        Some(self.jobs.pop_front()?.run())
    }

    /// Marks the thread as idle.
    pub fn end(&mut self) {
        self.is_busy = false;
    }

    fn drain(&mut self) {
        while let Some(job) = self.jobs.pop_front() {
            drop(job.run());
        }
    }
}
