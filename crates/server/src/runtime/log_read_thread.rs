//! The thread that reads old entries back from the log for followers that lag behind.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;

use node::{Event, LogRead};
use process::scheduling;
use storage::{Disk, wal};

use super::inbox::Inbox;
use super::progress::Progress;

/// The configuration of the thread. It waits for the disk, which must delay neither the node nor the WAL thread.
#[derive(Debug)]
pub struct LogReadThread {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The directory of the log.
    pub wal_dir: PathBuf,
    /// Its queue; the node bounds it.
    pub reads: Receiver<LogRead>,
    /// The node's inbox.
    pub inbox: Inbox,
}

impl LogReadThread {
    /// Starts the thread.
    pub fn spawn(self) -> std::io::Result<(JoinHandle<()>, Progress)> {
        Progress::spawn(node::DiskThread::LogRead, "log-read", move || self.run())
    }

    fn run(self) {
        scheduling::prefer_throughput();
        while let Ok(LogRead { range, bytes_max }) = self.reads.recv() {
            let index = range.start;
            let result = wal::read_entries(&*self.disk, &self.wal_dir, range, bytes_max);
            // Does nothing after the node has ended.
            self.inbox.send(Event::LogRead { index, result });
        }
    }
}
