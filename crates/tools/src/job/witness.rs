//! Finds out whether a signal has reached the whole process group, as Ctrl-C does.
//!
//! The job then has that signal already, and many programs skip their clean-up at a second one. A
//! signal does not say to whom it was sent, so an idle `cat` waits in the group: if `cat` has died,
//! the job has got the signal too. A copy of this program would not do, because tools such as
//! `start-stop-daemon` select processes by their executable.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::{Child, Command};

use super::protocol::Interrupted;

/// Ends the wait for a witness that is suspended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// On a system without `cat`, each signal counts as sent only to this process.
#[derive(Debug)]
pub(super) struct Witness(Option<Child>);

impl Witness {
    pub(super) fn start() -> Self {
        let mut command = Command::new("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(command.kill_on_drop(true).spawn().ok())
    }

    /// Returns who has got a signal since the last call.
    pub(super) async fn ask(&mut self) -> Interrupted {
        let Self(Some(mut child)) = std::mem::replace(self, Self::start()) else {
            return Interrupted::OnlyOwner;
        };
        // The wait closes the input of `cat`, but a pending signal ends `cat` first.
        let Ok(Ok(status)) = tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await else {
            return Interrupted::OnlyOwner;
        };
        match status.signal().and_then(Signal::from_named_raw) {
            Some(Signal::INT) => Interrupted::GroupBySigint,
            Some(Signal::TERM) => Interrupted::GroupBySigterm,
            _ => Interrupted::OnlyOwner,
        }
    }

    /// Leaves no process behind, not even a zombie in a container without an init process.
    pub(super) async fn end(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _has_exited = child.kill().await;
        }
    }
}
