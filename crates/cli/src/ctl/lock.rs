//! `lock`: holds a named lock until it is interrupted or a command has ended. A command does not
//! outlive the lock.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use client::{Client, Mutex, Session, prefix_end};
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use tools::command::{Command, Flag, Invocation, Kind};
use tools::exit::{ERROR, Failure};
use tools::go::quote;
use tools::job::guard::STOP_TIMEOUT;
use tools::job::{Deadline, End, Job};
use tools::program::is_for_people;
use tools::session::context::Context;
use tools::session::signal::Interruption;
use tools::session::{complain, log};

use super::CONCURRENCY;

const TTL: Flag = Flag::with(
    "ttl",
    Kind::Int,
    "10",
    "seconds after which the lock is released if its holder cannot reach the cluster",
);

/// A job has to stop before its lease ends. Frequent renewals make up for that time, so that the
/// job survives an outage as long as a session with the usual three renewals does.
const RENEWALS_PER_TTL: NonZeroU32 = NonZeroU32::new(10).expect("not zero");
/// The least time between SIGKILL and the lease's end, for a busy machine and clocks that drift.
const KILL_MARGIN_MIN: Duration = Duration::from_millis(250);
/// How long a wait for the lock goes without an explanation.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// The command.
pub(super) const LOCK: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: Some(
        "Acquires a named lock, and holds it until an interruption or the end of the command.\n\
         If the cluster does not answer for about two thirds of --ttl, the command is stopped.\n",
    ),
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
    let session = Session::open_with_renewals(&client, ttl, RENEWALS_PER_TTL).await?;
    let mut interruption = Interruption::catch()?;
    let mut mutex = Mutex::new(&session, &name);
    let key = mutex.key().clone();
    let locked = tokio::select! {
        locked = mutex.lock() => locked.map_err(Failure::from),
        never = explain_wait(&client, &name, &key) => match never {},
        () = interruption.wait() => Err(Failure::new(ERROR, "context canceled")),
    };
    if let Err(failure) = locked {
        // Releases the lock. If that fails, it is released when the lease ends.
        drop(unlock(&mut mutex, &session).await);
        return Err(failure);
    }
    if let command @ [_, ..] = &invocation.arguments[1..] {
        let holder = Holder { name: &name, client: &client, session: &session, mutex };
        return holder.run(command, &mut interruption).await;
    }
    let held = client.range(RangeRequest { key, ..RangeRequest::default() }).await?;
    if held.kvs.is_empty() {
        return Err(Failure::new(ERROR, "lock lost on init"));
    }
    context.show(&held)?;
    tokio::select! {
        () = interruption.wait() => unlock(&mut mutex, &session).await,
        () = mutex.lost() => Err(Failure::new(ERROR, "session expired")),
    }
}

/// Waits for a cluster that is down only as long as the lease lasts.
async fn unlock(mutex: &mut Mutex<'_>, session: &Session) -> Result<(), Failure> {
    tokio::select! {
        biased;
        unlocked = mutex.unlock() => Ok(unlocked?),
        () = session.lost() => Err(Failure::new(ERROR, "session expired")),
    }
}

/// Names the key that holds the lock. A script hears of the key only if the wait may never end,
/// because cron mails all output.
async fn explain_wait(client: &Client, name: &[u8], own_key: &[u8]) -> Infallible {
    tokio::time::sleep(SILENT_WAIT).await;
    let prefix = [name, b"/"].concat();
    let request = RangeRequest {
        range_end: prefix_end(&prefix),
        key: prefix.into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..RangeRequest::default()
    };
    let found = client.range(request).await.unwrap_or_default();
    if let Some(oldest) = found.kvs.first().filter(|oldest| oldest.key != own_key) {
        let key = quote(&oldest.key);
        if oldest.lease == 0 {
            drop(complain(&format!(
                "Waiting for the key {key}, which has no lease and so never expires. Each key \
                 below a lock's name counts as a holder: choose a name without other keys.\n"
            )));
        } else if is_for_people() {
            drop(complain(&format!("Waiting for the key {key}, which holds the lock.\n")));
        }
    }
    std::future::pending().await
}

/// An acquired lock.
struct Holder<'a> {
    name: &'a [u8],
    client: &'a Client,
    session: &'a Session,
    mutex: Mutex<'a>,
}

impl Holder<'_> {
    /// Runs `command`, and releases the lock.
    async fn run(
        mut self,
        command: &[OsString],
        interruption: &mut Interruption,
    ) -> Result<(), Failure> {
        let session = self.session;
        // The wait may have ended right after an outage, with little of the lease left.
        let mut expiry = tokio::select! {
            expiry = session.expiry_after(Instant::now() + session.ttl() / 2) => expiry,
            () = session.lost() => return Err(self.lost("before the command began")),
        };
        let revision = self.mutex.revision().to_string();
        let key = OsStr::from_bytes(self.mutex.key());
        let variables = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.as_ref())];
        let first = deadline(expiry, session.ttl());
        let mut job = Job::start(command, &variables, Some(first))?;
        let postpone = job.postponer();
        let renewals = async {
            loop {
                expiry = session.expiry_after(expiry).await;
                postpone(deadline(expiry, session.ttl()));
            }
        };
        let end = tokio::select! {
            end = job.wait(interruption) => end,
            never = renewals => never,
            () = self.mutex.lost() => return Err(self.stopped(job.stop().await)),
        };
        let outcome = match end {
            Ok(End::Exited(outcome)) => outcome,
            Ok(End::Overdue) => return Err(self.stopped(Ok(End::Overdue))),
            Err(failure) => Err(failure),
        };
        let released = tokio::select! {
            biased;
            released = self.release() => released,
            () = session.lost() => Err(self.lost("before it could be released")),
        };
        outcome.and(released)
    }

    async fn release(&mut self) -> Result<(), Failure> {
        // The watch may not have reported the loss yet.
        let request = RangeRequest { key: self.mutex.key().clone(), ..RangeRequest::default() };
        if self.client.range(request).await?.kvs.is_empty() {
            return Err(self.lost("before the command ended"));
        }
        Ok(self.mutex.unlock().await?)
    }

    fn stopped(&self, end: Result<End, Failure>) -> Failure {
        let result = match end {
            Ok(End::Exited(_)) => "the command was stopped".to_owned(),
            Ok(End::Overdue) => format!(
                "the command was stopped, because the lease of {} s was not renewed in time. \
                 A larger --ttl survives a longer outage",
                self.session.ttl().as_secs()
            ),
            Err(failure) => failure.message.unwrap_or_default(),
        };
        self.lost(&format!("while the command ran; {result}"))
    }

    fn lost(&self, when: &str) -> Failure {
        Failure::new(ERROR, format!("lock {} was lost {when}", quote(self.name)))
    }
}

/// Returns the deadline of a job whose lease may end at `expiry`.
///
/// With a TTL of 10 s, SIGTERM is due 7.5 s after the last confirmed renewal was sent, and SIGKILL
/// 2 s later. That renewal is up to 1 s old when an outage begins, so the outage may last 6.5 s.
fn deadline(expiry: Instant, ttl: Duration) -> Deadline {
    // In this order, a pause between the two readings makes the deadline earlier.
    let now = sys::clock::monotonic();
    let left = expiry.saturating_duration_since(Instant::now());
    let kill = (now + left).saturating_sub((ttl / 20).max(KILL_MARGIN_MIN));
    Deadline { terminate: kill.saturating_sub((ttl / 5).min(STOP_TIMEOUT)), kill }
}
