//! The parent process of a job. Its standard input is the socket to the job's owner.
//!
//! The guard must not share its owner's fate. For example, `kill -9 %1` and Ctrl-Z reach the
//! owner's process group, but not a command below `timeout`, which has left that group. So the
//! guard has its own session, survives the usual signals, and watches the deadline by itself.
//!
//! A command that exits by itself may leave processes behind, for example a service that it has
//! restarted. They keep running.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpid, getppid, kill_process, setsid, wait};
use sys::clock::monotonic;
use tokio::signal::unix::{SignalKind, signal};

use super::protocol::{self, Deadline, Interrupted, Order, Receiver, Report, Sender};
use super::{descriptor, start_text};
use crate::session::{exit_code, run_to_end};

/// The first argument of a guard.
pub const ARGUMENT: &str = "--guard-of-job";
/// The longest time from SIGTERM to SIGKILL, and the time from there until the guard gives up.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two looks at the job: while it stops, and before that.
const STOP_POLL: Duration = Duration::from_millis(50);
const RUN_POLL: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::MAX;

/// Runs `command` as a job.
pub fn main(command: Vec<OsString>) -> ExitCode {
    exit_code(run_to_end(Box::pin(async move {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let input = descriptor::receive(&socket)?;
        let (reports, mut orders) = protocol::open(socket)?;
        let report = run(&command, input, &mut orders, &reports).await;
        reports.send(&report.unwrap_or_else(|error| Report::Failed(error.to_string())));
        Ok(())
    })))
}

/// How far the job has been asked to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    /// The job has got SIGINT, and SIGTERM would disturb its clean-up. The command's exit is not
    /// the end of that: `xargs` exits at once, and its workers clean up. But the background
    /// processes of a script ignore SIGINT, so SIGTERM follows [`STOP_TIMEOUT`] after the exit.
    Interrupted,
    /// The job has got SIGTERM. Many programs skip their clean-up at a second one.
    Terminated,
}

struct Guard {
    command: Pid,
    /// The command's status, once it has exited.
    status: Option<i32>,
    /// The job's processes in the last list.
    processes: Vec<Pid>,
    /// How long that list took. On a busy machine, the next one has to begin before the deadline.
    list_time: Duration,
    /// Whether orphans become children of the guard. Otherwise only frequent lists find them.
    adopts: bool,
    stage: Stage,
    /// The owner's deadline.
    deadline: Deadline,
    is_overdue: bool,
    /// When the signals are due, however far the owner postpones its deadline.
    latest: Deadline,
}

async fn run(
    command: &[OsString],
    input: OwnedFd,
    orders: &mut Receiver,
    reports: &Sender,
) -> io::Result<Report> {
    let ([program, arguments @ ..], Some(Order::Start(deadline))) = (command, orders.next().await)
    else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    if deadline.is_some_and(|deadline| deadline.terminate <= monotonic()) {
        return Ok(Report::Overdue);
    }
    let adopts = sys::process::adopt_orphans();
    let mut exits = signal(SignalKind::child())?;
    let _survived = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let child = Command::new(program).args(arguments).stdin(input).spawn();
    let child = child.map_err(|error| io::Error::other(start_text(program, &error)))?;
    // Before the start, these steps would take the terminal from the command, and undo `nohup`.
    setsid()?;
    let _survived_too = (signal(SignalKind::hangup())?, signal(SignalKind::quit())?);

    let mut guard = Guard::new(Pid::from_child(&child), deadline, adopts);
    let mut has_owner = true;
    loop {
        tokio::select! {
            biased;
            order = orders.next(), if has_owner => match order {
                Some(Order::Postpone(deadline)) => guard.deadline = deadline,
                Some(Order::Interrupt(interrupted)) => guard.interrupt(interrupted),
                Some(Order::Acknowledge) if guard.stage == Stage::Running => break,
                Some(Order::Acknowledge | Order::Start(_)) => {}
                None => {
                    has_owner = false;
                    // No renewal follows, so the job need not run until the last moment.
                    guard.stop(guard.deadline.kill.saturating_sub(monotonic()) / 3 * 2);
                }
            },
            _ = exits.recv() => {}
            () = tokio::time::sleep(guard.pause()) => {}
        }
        let had_ended = guard.status.is_some();
        let has_children = guard.reap();
        if guard.status.is_some() && !had_ended {
            reports.send(&Report::CommandEnded);
        }
        guard.send_due_signals()?;
        if !adopts {
            guard.list();
        }
        let has_ended = !has_children && (adopts || guard.processes.is_empty());
        if guard.stage != Stage::Running && has_ended {
            break;
        }
    }
    let status = guard.status.expect("the command has ended");
    Ok(if guard.is_overdue { Report::Overdue } else { Report::Exited(status) })
}

impl Guard {
    fn new(command: Pid, deadline: Option<Deadline>, adopts: bool) -> Self {
        let never = Deadline { terminate: NEVER, kill: NEVER };
        Self {
            command,
            status: None,
            processes: Vec::new(),
            list_time: Duration::ZERO,
            adopts,
            stage: Stage::Running,
            deadline: deadline.unwrap_or(never),
            is_overdue: false,
            latest: never,
        }
    }

    fn pause(&self) -> Duration {
        match self.stage {
            Stage::Running => self.deadline.terminate.saturating_sub(monotonic()).min(RUN_POLL),
            Stage::Interrupted | Stage::Terminated => STOP_POLL,
        }
    }

    /// Collects the children that have exited, and returns whether others are left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.command && self.status.is_none() => {
                    self.status = Some(status.as_raw());
                }
                Ok(Some(_orphan)) => {}
                Ok(None) => return true,
                Err(_no_children) => return false,
            }
        }
    }

    fn interrupt(&mut self, interrupted: Interrupted) {
        self.stage = match interrupted {
            Interrupted::GroupBySigint if self.stage == Stage::Running => {
                self.forward(Signal::INT);
                Stage::Interrupted
            }
            Interrupted::GroupBySigterm => {
                self.forward(Signal::TERM);
                Stage::Terminated
            }
            Interrupted::GroupBySigint | Interrupted::OnlyOwner => {
                self.send(&[Signal::TERM]);
                Stage::Terminated
            }
        };
    }

    /// Makes SIGTERM due now, and SIGKILL within `grace`.
    fn stop(&mut self, grace: Duration) {
        let now = monotonic();
        self.latest.terminate = now;
        self.latest.kill = self.latest.kill.min(now + grace.min(STOP_TIMEOUT));
    }

    fn send_due_signals(&mut self) -> io::Result<()> {
        if self.deadline.terminate <= monotonic() {
            self.is_overdue = true;
            self.stop(STOP_TIMEOUT);
        }
        let now = monotonic();
        if self.stage == Stage::Interrupted && self.status.is_some() {
            self.latest.terminate = self.latest.terminate.min(now + STOP_TIMEOUT);
        }
        if self.latest.terminate <= now && self.stage != Stage::Terminated {
            self.stage = Stage::Terminated;
            // After Ctrl-Z, the job needs SIGCONT to clean up.
            self.send(&[Signal::TERM, Signal::CONT]);
        }
        if self.is_overdue && self.deadline.kill <= now + self.list_time {
            self.latest.kill = self.latest.kill.min(now);
        }
        let Some(since_kill) = now.checked_sub(self.latest.kill) else { return Ok(()) };
        self.send(&[Signal::KILL]);
        if since_kill < STOP_TIMEOUT || self.processes.is_empty() {
            return Ok(());
        }
        let ids = self.processes.iter().map(|pid| pid.as_raw_nonzero().to_string());
        let ids = ids.collect::<Vec<_>>().join(", ");
        Err(io::Error::other(format!("these processes of the command could not be stopped: {ids}")))
    }

    fn send(&mut self, signals: &[Signal]) {
        self.list();
        for pid in &self.processes {
            for signal in signals {
                // The next list shows whether it has exited.
                let _refused = kill_process(*pid, *signal);
            }
        }
    }

    /// Passes a signal of the owner's process group on to the processes that have left the group.
    fn forward(&mut self, signal: Signal) {
        self.list();
        let group = sys::process::group(getppid());
        for pid in &self.processes {
            if sys::process::group(Some(*pid)) != group {
                let _has_exited = kill_process(*pid, signal);
            }
        }
    }

    fn list(&mut self) {
        let began = monotonic();
        if self.adopts {
            // The last list may be so old that its IDs belong to other processes.
            self.processes.clear();
        }
        // Without a list, at least the command itself is stopped.
        let command = self.status.is_none().then_some(self.command);
        self.processes = descendants(&self.processes).unwrap_or_else(|_| Vec::from_iter(command));
        self.list_time = monotonic().saturating_sub(began);
    }
}

/// Returns the descendants of this process and of the `known` ones. Parents come first, so that a
/// script gets its signal before it can go on with its next line.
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
