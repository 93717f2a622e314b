//! `lock`: holds a named lock until it is interrupted or a command has ended. A command does not outlive the lock.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use client::{Mutex, Session};
use proto::etcdserverpb::RangeRequest;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use super::CONCURRENCY;
use crate::command::{Command, Flag, Invocation, Kind};
use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::session::context::Context;
use crate::session::log;
use crate::session::signal::Interruption;

const TTL: Flag = Flag::with("ttl", Kind::Int, "10", "timeout for session");

/// The command.
pub(super) const LOCK: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    group: CONCURRENCY,
    flags: &[TTL],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

/// The exit code of a process that was ended by a signal.
const KILLED: u8 = 255;
/// How long a command may take to end after its lock is lost, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let name = invocation.bytes(0).ok_or_else(|| {
        let text = "lock takes a lock name argument and an optional command to execute";
        Failure::bad_arguments(text)
    })?;
    let context = Context::new(&invocation)?;
    let client = context.client().await?;
    let ttl = invocation.values.int(&TTL);
    let ttl = Some(ttl).filter(|ttl| *ttl > 0);
    if ttl.is_none() {
        log::warn("WithTTL(): TTL should be > 0, preserving current TTL", &[]);
    }
    let session = Session::open(&client, ttl).await?;
    let mut interruption = Interruption::catch()?;
    let mut mutex = Mutex::new(&session, &name);
    let locked = tokio::select! {
        locked = mutex.lock() => locked.map_err(Failure::from),
        () = interruption.wait() => Err(Failure::new(ERROR, "context canceled")),
    };
    if let Err(failure) = locked {
        // Releases the lock. If that fails, it is released when the lease ends.
        drop(mutex.unlock().await);
        return Err(failure);
    }
    let request = RangeRequest { key: mutex.key().clone(), ..RangeRequest::default() };
    if let Some((program, arguments)) =
        invocation.arguments.get(1..).and_then(|command| command.split_first())
    {
        let lost = |when| Failure::new(ERROR, format!("lock {} was lost {when}", quote(&name)));
        let Some(outcome) = run_holding(&mutex, program, arguments).await else {
            return Err(lost("while the command ran; the command was stopped"));
        };
        let unlocked = async {
            // The watch may not have reported the loss yet.
            if client.range(request).await?.kvs.is_empty() {
                return Err(lost("before the command ended"));
            }
            Ok(mutex.unlock().await?)
        };
        let unlocked = tokio::select! {
            biased;
            unlocked = unlocked => unlocked,
            () = session.lost() => Err(lost("before it could be released")),
        };
        return outcome.and(unlocked);
    }
    let held = client.range(request).await?;
    if held.kvs.is_empty() {
        return Err(Failure::new(ERROR, "lock lost on init"));
    }
    context.show(&held)?;
    tokio::select! {
        () = interruption.wait() => Ok(mutex.unlock().await?),
        () = mutex.lost() => Err(Failure::new(ERROR, "session expired")),
    }
}

/// Runs a command to its end. Stops it and returns `None` if the lock is lost before.
async fn run_holding(
    mutex: &Mutex<'_>,
    program: &OsString,
    arguments: &[OsString],
) -> Option<Result<(), Failure>> {
    let child = tokio::process::Command::new(program)
        .args(arguments)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(mutex.key()))
        .env("ETCD_LOCK_REV", mutex.revision().to_string())
        .stdin(std::process::Stdio::null())
        .spawn();
    let outcome = match child {
        Ok(mut child) => tokio::select! {
            status = child.wait() => status,
            () = mutex.lost() => {
                stop(child).await;
                return None;
            }
        },
        Err(error) => Err(error),
    };
    Some(match outcome {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED);
            Err(Failure::new(code, exit_text(status)))
        }
        Err(error) => Err(Failure::new(ERROR, start_text(program, &error))),
    })
}

/// Asks a command to end, and kills it if it does not.
async fn stop(mut child: Child) {
    for signal in [Signal::TERM, Signal::KILL] {
        let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else { return };
        signal_with_descendants(pid, signal);
        drop(tokio::time::timeout(STOP_TIMEOUT, child.wait()).await);
    }
}

/// A shell does not pass signals on. A process group of its own would take the terminal away from the command.
fn signal_with_descendants(pid: Pid, signal: Signal) {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    let children: String = threads
        .into_iter()
        .flatten()
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok())
        .collect();
    // The parent comes first, so that a script does not go on with its next line.
    let _ended_already = kill_process(pid, signal);
    for child in children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)) {
        signal_with_descendants(child, signal);
    }
}

/// Returns the result of a process.
pub(super) fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, signal) => format!("signal: {}", signal.unwrap_or_default()),
    }
}

/// Returns why a process did not start.
pub(super) fn start_text(program: &OsStr, error: &std::io::Error) -> String {
    let name = quote(program.as_bytes());
    if error.kind() == std::io::ErrorKind::NotFound && !program.as_bytes().contains(&b'/') {
        return format!("exec: {name}: executable file not found in $PATH");
    }
    format!("exec: {name}: {error}")
}
