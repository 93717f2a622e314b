//! `lock`: holds a named lock until it is interrupted or a command has ended. A command does not outlive the lock.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use client::{Mutex, Session};
use proto::etcdserverpb::RangeRequest;

use super::CONCURRENCY;
use crate::command::{Command, Flag, Invocation, Kind};
use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::job::Job;
use crate::job::guard::STOP_TIMEOUT;
use crate::session::context::Context;
use crate::session::log;
use crate::session::signal::Interruption;

const TTL: Flag = Flag::with("ttl", Kind::Int, "10", "timeout for session");

/// The command.
pub(super) const LOCK: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    example: Some("  etcdctl lock nightly -- sh -c 'backup --token $ETCD_LOCK_REV'"),
    group: CONCURRENCY,
    flags: &[TTL],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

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
    if let command @ [_, ..] = &invocation.arguments[1..] {
        let lost =
            |when: &str| Failure::new(ERROR, format!("lock {} was lost {when}", quote(&name)));
        let revision = mutex.revision().to_string();
        let key = OsStr::from_bytes(mutex.key());
        let variables = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.as_ref())];
        // If this process is killed, its lease lasts for two thirds of the TTL.
        let half_ttl = ttl.map(|ttl| std::time::Duration::from_secs(ttl.unsigned_abs()) / 2);
        let grace = half_ttl.unwrap_or(STOP_TIMEOUT).min(STOP_TIMEOUT);
        // As with etcdctl, the command does not consume the input of a shell's loop.
        let mut job = Job::start(command, std::fs::File::open("/dev/null")?, &variables, grace)?;
        let outcome = tokio::select! {
            outcome = job.wait(&mut interruption) => outcome,
            () = mutex.lost() => {
                let failure = job.stop().await.err().and_then(|failure| failure.message);
                let result = failure.as_deref().unwrap_or("the command was stopped");
                return Err(lost(&format!("while the command ran; {result}")));
            }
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
