//! The parent process of a job. Its standard input is the socket to its owner. The first byte comes with the job's own
//! input. Each further one asks it to end the job, and the end of the stream to kill the job if need be.
//!
//! A command that exits by itself may leave processes behind, for example a service that it has restarted. They keep running.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, getpgid, getpgrp, getpid, kill_process, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};

use super::{Report, descriptor, start_text};
use crate::session::{exit_code, run_to_end};

/// The first argument of a guard.
pub const ARGUMENT: &str = "--guard-of-job";
/// The longest time from SIGTERM to SIGKILL, and the time from there until the guard gives up.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two lists of processes: while the job stops, and before that where orphans would be lost.
const STOP_POLL: Duration = Duration::from_millis(50);
const RUN_POLL: Duration = Duration::from_secs(1);

/// Runs a job. The arguments are its grace period in milliseconds, and its command.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    exit_code(run_to_end(Box::pin(async move {
        let socket =
            std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let input = descriptor::receive(&socket)?;
        socket.set_nonblocking(true)?;
        let mut socket = UnixStream::from_std(socket)?;
        let status = run(&arguments, input, &mut socket).await;
        let report = status.map_or_else(|error| Report::Failed(error.to_string()), Report::Exited);
        let report = serde_json::to_vec(&report).map_err(io::Error::from)?;
        let _owner_is_gone = socket.write_all(&report).await;
        Ok(())
    })))
}

/// How far the job has been asked to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Running,
    /// SIGTERM is to be sent.
    Requested,
    /// The terminal has sent SIGINT to the job. SIGTERM would disturb the command's clean-up, so it follows the command's exit
    /// or a second interruption.
    Interrupted,
    /// The job has got SIGTERM. Many programs skip their clean-up at a second one.
    Terminated,
}

async fn run(arguments: &[OsString], input: OwnedFd, owner: &mut UnixStream) -> io::Result<i32> {
    let [grace, program, arguments @ ..] = arguments else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let grace = Duration::from_millis(grace.to_string_lossy().parse().map_err(io::Error::other)?);
    let adopts = sys::process::adopt_orphans();
    let mut exits = signal(SignalKind::child())?;
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let child = Command::new(program).args(arguments).stdin(input).spawn();
    let child =
        Pid::from_child(&child.map_err(|error| io::Error::other(start_text(program, &error)))?);
    // The guard has to outlive its owner. Set before the start, these handlers would undo `nohup` for the command.
    let _survived = (signal(SignalKind::hangup())?, signal(SignalKind::quit())?);

    let (mut stage, mut status, mut kill_at) = (Stage::Running, None, None::<Instant>);
    let (mut job, mut orders) = (Vec::new(), 0);
    let mut next_poll = Instant::now();
    loop {
        let before = stage;
        // Signals that reach the guard were sent to the whole process group or service.
        tokio::select! {
            biased;
            _ = terminations.recv() => {
                stage = Stage::Terminated;
                forward(Signal::TERM, &job);
            }
            _ = interrupts.recv() => {
                stage = stage.max(Stage::Interrupted);
                forward(Signal::INT, &job);
            }
            order = owner.read_u8(), if kill_at.is_none() => {
                stage = stage.max(Stage::Requested);
                orders += 1;
                kill_at = order.is_err().then(|| Instant::now() + grace);
            }
            () = tokio::time::sleep_until(next_poll.into()), if stage != Stage::Running || !adopts => {
                // Without a list, at least the command itself is stopped.
                job = descendants(&job).unwrap_or_else(|_| Vec::from_iter(status.is_none().then_some(child)));
                // A list may miss a process that is forked meanwhile, but the guard has adopted that.
                if let Some(status) = status.filter(|_| job.is_empty() && wait(WaitOptions::NOHANG).is_err()) {
                    return Ok(status);
                }
                stage = send_signals(&job, stage, status.is_some() || orders > 1, kill_at)?;
                next_poll = Instant::now() + if stage == Stage::Running { RUN_POLL } else { STOP_POLL };
            }
            _ = exits.recv() => {
                while let Ok(Some((pid, exited))) = wait(WaitOptions::NOHANG) {
                    status = status.or_else(|| (pid == child).then(|| exited.as_raw()));
                }
            }
        }
        match (before, stage, status) {
            (_, Stage::Running, Some(status)) => return Ok(status),
            // The signal that has interrupted the owner may be on its way to the job too.
            (Stage::Running, Stage::Requested, _) => next_poll = Instant::now() + STOP_POLL,
            _ => {}
        }
    }
}

/// Passes a signal of the process group on to those that have left the group, as `timeout` and `setsid` do.
fn forward(signal: Signal, known: &[Pid]) {
    for pid in descendants(known).unwrap_or_else(|_| known.to_vec()) {
        if getpgid(Some(pid)) != Ok(getpgrp()) {
            let _has_exited = kill_process(pid, signal);
        }
    }
}

/// Sends the signal that is due, and returns the next stage.
fn send_signals(
    job: &[Pid],
    stage: Stage,
    ends_interruption: bool,
    kill_at: Option<Instant>,
) -> io::Result<Stage> {
    let overdue = kill_at.and_then(|due| Instant::now().checked_duration_since(due));
    if overdue > Some(STOP_TIMEOUT) {
        let ids: Vec<String> = job.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
        return Err(io::Error::other(format!(
            "these processes of the command could not be stopped: {}",
            ids.join(", ")
        )));
    }
    let due = match stage {
        _ if overdue.is_some() => Signal::KILL,
        Stage::Requested => Signal::TERM,
        Stage::Interrupted if ends_interruption || kill_at.is_some() => Signal::TERM,
        _ => return Ok(stage),
    };
    for pid in job {
        // The next list shows whether it has exited.
        let _refused = kill_process(*pid, due);
    }
    Ok(Stage::Terminated)
}

/// Returns the descendants of this process and of the `known` ones. Parents come first, so that a script gets its signal before
/// it can go on with its next line.
fn descendants(known: &[Pid]) -> io::Result<Vec<Pid>> {
    let mut others = sys::process::list()?;
    let mut found = vec![getpid()];
    found.extend(known.iter().filter(|pid| others.iter().any(|process| process.id == **pid)));
    others.retain(|process| !found.contains(&process.id));
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(others.extract_if(.., |process| process.parent == parent).map(|it| it.id));
        next += 1;
    }
    Ok(found.split_off(1))
}
