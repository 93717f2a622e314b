//! A user's command with all processes that it starts.
//!
//! A second process, the guard, is the command's parent. The guard stops the job at its deadline,
//! and when this process, the job's owner, is killed. A process group would not do: it takes the
//! terminal away from the command, and a child can leave it.

mod descriptor;
pub mod guard;
mod protocol;
mod witness;

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::session::signal::Interruption;
pub use protocol::Deadline;
use protocol::{Order, Receiver, Report, Sender};
use witness::Witness;

/// The exit code for a command that was ended by a signal.
const KILLED: u8 = 255;
/// Signals within this time count as one. systemd and `timeout` signal this process first, and then
/// the others.
const SIGNAL_SPREAD: Duration = Duration::from_millis(50);
/// Lets the runtime deliver a signal that has arrived.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(2);

/// How a job has ended.
#[derive(Debug)]
pub enum End {
    /// With the result of its command.
    Exited(Result<(), Failure>),
    /// It was stopped for its deadline.
    Overdue,
}

/// A running job. Dropping it stops the job without waiting.
#[derive(Debug)]
pub struct Job {
    guard: tokio::process::Child,
    orders: Sender,
    reports: Receiver,
    /// Kept here, because a wait may be canceled.
    last_report: Option<Report>,
    witness: Witness,
}

impl Job {
    /// Starts `command` with the standard input of this process, and with further `variables`.
    pub fn start(
        command: &[OsString],
        variables: &[(&str, &OsStr)],
        deadline: Option<Deadline>,
    ) -> Result<Self, Failure> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        descriptor::send(&ours, std::io::stdin().as_fd())?;
        let (orders, reports) = protocol::open(ours)?;
        orders.send(&Order::Start(deadline));
        let witness = Witness::start();
        let guard = tokio::process::Command::new(sys::process::program()?)
            // Under another name, it survives `pkill quorate`.
            .arg0("guard")
            .arg(guard::ARGUMENT)
            .args(command)
            .envs(variables.iter().copied())
            .stdin(OwnedFd::from(theirs))
            .spawn()?;
        Ok(Self { guard, orders, reports, last_report: None, witness })
    }

    /// Returns a function that replaces the deadline, for use during [`Self::wait`].
    pub fn postponer(&self) -> impl Fn(Deadline) + use<> {
        let orders = self.orders.clone();
        move |deadline| orders.send(&Order::Postpone(deadline))
    }

    /// Waits for the command. Passes an interruption on, and then waits for all processes.
    pub async fn wait(&mut self, interruption: &mut Interruption) -> Result<End, Failure> {
        loop {
            tokio::select! {
                report = self.reports.next() => self.last_report = report,
                () = interruption.wait() => {
                    self.pass_on(interruption).await;
                    continue;
                }
            }
            if !matches!(self.last_report, Some(Report::CommandEnded)) {
                return self.end().await;
            }
            if timeout(SIGNAL_DELIVERY, interruption.wait()).await.is_ok() {
                self.pass_on(interruption).await;
            }
            self.orders.send(&Order::Acknowledge);
        }
    }

    async fn pass_on(&mut self, interruption: &mut Interruption) {
        sleep(SIGNAL_SPREAD).await;
        let _repeated = timeout(SIGNAL_DELIVERY, interruption.wait()).await;
        let interrupted = self.witness.ask().await;
        self.orders.send(&Order::Interrupt(interrupted));
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that stay. Fails unless all have
    /// exited.
    pub async fn stop(mut self) -> Result<End, Failure> {
        self.orders.close();
        while let Some(report) = self.reports.next().await {
            self.last_report = Some(report);
        }
        self.end().await
    }

    async fn end(&mut self) -> Result<End, Failure> {
        self.witness.end().await;
        let guard = self.guard.wait().await.map_or_else(|error| error.to_string(), exit_text);
        match self.last_report.take() {
            Some(Report::Exited(status)) => Ok(End::Exited(result(ExitStatus::from_raw(status)))),
            Some(Report::Overdue) => Ok(End::Overdue),
            Some(Report::Failed(why)) => Err(Failure::new(ERROR, why)),
            Some(Report::CommandEnded) | None => Err(Failure::new(
                ERROR,
                format!("the command may still run: its parent process has ended ({guard})"),
            )),
        }
    }
}

fn result(status: ExitStatus) -> Result<(), Failure> {
    if status.success() {
        return Ok(());
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED);
    Err(Failure::new(code, exit_text(status)))
}

/// Returns the result of a process.
pub fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, signal) => format!("signal: {}", signal.unwrap_or_default()),
    }
}

/// Returns why a process did not start.
pub fn start_text(program: &OsStr, error: &std::io::Error) -> String {
    let name = quote(program.as_bytes());
    if error.kind() == std::io::ErrorKind::NotFound && !program.as_bytes().contains(&b'/') {
        return format!("exec: {name}: executable file not found in $PATH");
    }
    format!("exec: {name}: {error}")
}
