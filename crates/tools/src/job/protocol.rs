//! What a job's owner and its guard send each other, as lines of JSON.
//!
//! The owner's first byte comes with the job's input. The end of the owner's stream tells the guard
//! to stop the job, by force if need be.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};

/// From the owner to the guard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Order {
    /// The first order.
    Start(Option<Deadline>),
    Postpone(Deadline),
    Interrupt(Interrupted),
    /// Answers [`Report::CommandEnded`], after any interruption that has caused the end.
    Acknowledge,
}

/// When a job gets SIGTERM and SIGKILL, by [`sys::clock::monotonic`]. With relative times, an order
/// that is sent or read late would prolong the job.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Deadline {
    pub terminate: Duration,
    pub kill: Duration,
}

/// Who has got a signal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Interrupted {
    OnlyOwner,
    GroupBySigint,
    GroupBySigterm,
}

/// From the guard to the owner. The guard exits after each but the first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// Other processes of the job may still run.
    CommandEnded,
    /// The command's status, as `wait` returns it.
    Exited(i32),
    /// The job was stopped for its deadline.
    Overdue,
    Failed(String),
}

#[derive(Debug, Clone)]
pub(super) struct Sender(Rc<UnixStream>);

#[derive(Debug)]
pub(super) struct Receiver(Lines<BufReader<tokio::net::UnixStream>>);

pub(super) fn open(socket: UnixStream) -> io::Result<(Sender, Receiver)> {
    socket.set_nonblocking(true)?;
    let reader = tokio::net::UnixStream::from_std(socket.try_clone()?)?;
    Ok((Sender(Rc::new(socket)), Receiver(BufReader::new(reader).lines())))
}

impl Sender {
    /// Never waits. If the other process is gone or has long stopped reading, the stream ends.
    pub(super) fn send(&self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("a message has no map") + "\n";
        if self.0.as_ref().write_all(line.as_bytes()).is_err() {
            self.close();
        }
    }

    pub(super) fn close(&self) {
        let _is_gone = self.0.shutdown(Shutdown::Write);
    }
}

impl Receiver {
    /// Returns `None` at the end of the stream. A canceled call loses nothing.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}
