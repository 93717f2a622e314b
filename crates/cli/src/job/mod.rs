//! A user's command with all processes that it starts.
//!
//! A second process, the guard, is the command's parent. It stops the job when its socket to this process closes, which also
//! happens when this process is killed. A process group would not do: it takes the terminal away from the command, and a child
//! can leave it.

mod descriptor;
pub(crate) mod guard;

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::session::signal::Interruption;

/// The exit code for a command that was ended by a signal.
const KILLED: u8 = 255;

/// What the guard sends before it exits.
#[derive(Debug, Serialize, Deserialize)]
enum Report {
    /// The command's status, as `wait` returns it.
    Exited(i32),
    Failed(String),
}

/// A running job. Dropping it stops the job without waiting.
pub(crate) struct Job {
    guard: tokio::process::Child,
    socket: UnixStream,
    received: Vec<u8>,
}

impl Job {
    /// Starts `command` with that standard `input`, and with further `variables`. `grace` is its time from SIGTERM to SIGKILL.
    pub(crate) fn start(
        command: &[OsString],
        input: impl AsFd,
        variables: &[(&str, &OsStr)],
        grace: Duration,
    ) -> Result<Self, Failure> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        descriptor::send(&ours, input.as_fd())?;
        ours.set_nonblocking(true)?;
        let guard = tokio::process::Command::new(sys::process::program()?)
            // Under another name, it survives `pkill quorate`.
            .arg0("guard")
            .arg(guard::ARGUMENT)
            .arg(grace.as_millis().to_string())
            .args(command)
            .envs(variables.iter().copied())
            .stdin(OwnedFd::from(theirs))
            .spawn()?;
        Ok(Self { guard, socket: UnixStream::from_std(ours)?, received: Vec::new() })
    }

    /// Returns the result of the command. After an interruption, the job gets SIGTERM, and this waits for all its processes.
    pub(crate) async fn wait(&mut self, interruption: &mut Interruption) -> Result<(), Failure> {
        let status = loop {
            tokio::select! {
                status = self.status() => break status?,
                () = interruption.wait() => {}
            }
            let _has_exited = self.socket.write_u8(0).await;
        };
        if status.success() {
            return Ok(());
        }
        let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED);
        Err(Failure::new(code, exit_text(status)))
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that stay. Fails unless all have exited.
    pub(crate) async fn stop(mut self) -> Result<(), Failure> {
        let _has_exited = self.socket.shutdown().await;
        self.status().await.map(drop)
    }

    async fn status(&mut self) -> Result<ExitStatus, Failure> {
        // If the guard has not read an interruption, an error follows its report.
        while let Ok(1..) = self.socket.read_buf(&mut self.received).await {}
        let guard = self.guard.wait().await?;
        match serde_json::from_slice(&self.received) {
            Ok(Report::Exited(status)) => Ok(ExitStatus::from_raw(status)),
            Ok(Report::Failed(why)) => Err(Failure::new(ERROR, why)),
            Err(_no_report) => Err(Failure::new(
                ERROR,
                format!(
                    "the command may still run: its parent process has ended ({})",
                    exit_text(guard)
                ),
            )),
        }
    }
}

/// Returns the result of a process.
pub(crate) fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, signal) => format!("signal: {}", signal.unwrap_or_default()),
    }
}

/// Returns why a process did not start.
pub(crate) fn start_text(program: &OsStr, error: &std::io::Error) -> String {
    let name = quote(program.as_bytes());
    if error.kind() == std::io::ErrorKind::NotFound && !program.as_bytes().contains(&b'/') {
        return format!("exec: {name}: executable file not found in $PATH");
    }
    format!("exec: {name}: {error}")
}
