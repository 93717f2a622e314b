//! Keeps a lease alive until it ends.
//!
//! A lease counts from the sending of its last confirmed renewal. For example, a member renews a
//! lease of 10 s at once, and its response takes 4 s: the lease then has only 6 s left.
//!
//! So a renewal without a response is followed by further ones. etcd's gRPC proxy answers all open
//! renewals when it renews the lease itself: every 1.5 s for a lease of 3 s. With one renewal open
//! at a time, each would be 3 s old when the next is confirmed, and the lease would count as lost.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;

use crate::client::Leader;
use crate::link::{HEAD_START, Link, Need};
use crate::{Client, Error};

/// The shortest time from the beginning of one stream to that of the next.
const PAUSE: Duration = Duration::from_millis(500);
/// Responses that wait for the reader. Further ones are dropped; the lease is renewed regardless.
const ANSWERS_MAX: usize = 16;
/// The least wait for a response before a new stream is tried. A follower of etcd waits 7 s for a
/// frozen leader, but passes a new request on to the successor. The first request of a stream has
/// no timeout, so that a slow member can still answer.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(2500);
/// etcd's proxy responds when its own client next renews the lease, which can be 0.5 s after the
/// renewal is due. This is that delay and a margin.
///
/// The wait for a response has to include it. A stream that is abandoned just before the proxy
/// responds loses all its open renewals, and the next stream can wait as long again: 5 s without a
/// confirmation for a lease of 6 s.
const PROXY_DELAY_MAX: Duration = Duration::from_secs(1);
/// The rate of renewals while a response is missing. More would pile up at a slow member.
const REPEATS_PER_TTL: u32 = 5;
/// As in etcd's client.
pub(crate) const RENEWALS_PER_TTL: NonZeroU32 = NonZeroU32::new(3).expect("not zero");

/// Renews one lease after each third of its TTL. Uses another member if one fails.
#[derive(Debug)]
pub struct KeepAlive {
    answers: mpsc::Receiver<LeaseKeepAliveResponse>,
    failure: Arc<OnceLock<Error>>,
    task: JoinHandle<()>,
}

impl KeepAlive {
    /// Returns the next renewal, or `None` after the lease has ended or could not be renewed in time.
    pub async fn next(&mut self) -> Option<LeaseKeepAliveResponse> {
        self.answers.recv().await
    }

    /// Returns why the lease could not be renewed in time, if that is why the renewals have ended.
    pub fn failure(&self) -> Option<&Error> {
        self.failure.get()
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client {
    /// Keeps a lease alive until the result is dropped or the lease ends.
    pub fn lease_keep_alive(&self, id: i64) -> KeepAlive {
        let first = Instant::now() + self.dial_timeout() + Duration::from_secs(1);
        self.keep_alive(id, RENEWALS_PER_TTL, watch::Sender::new(first))
    }

    /// Renews a lease until `deadline`, which each renewal sets to the lease's earliest end.
    pub(crate) fn keep_alive(
        &self,
        id: i64,
        renewals_per_ttl: NonZeroU32,
        deadline: watch::Sender<Instant>,
    ) -> KeepAlive {
        let (sender, answers) = mpsc::channel(ANSWERS_MAX);
        let client = self.without_timeout();
        let renewal = Renewal { client, id, renewals_per_ttl, deadline, answers: sender };
        let failure = Arc::new(OnceLock::new());
        let reported = Arc::clone(&failure);
        let task = tokio::spawn(async move {
            if let Err(error) = renewal.run().await {
                reported.get_or_init(|| error);
            }
        });
        KeepAlive { answers, failure, task }
    }
}

/// The state of one lease's renewal.
struct Renewal {
    client: Client,
    id: i64,
    renewals_per_ttl: NonZeroU32,
    /// Without a response until then, the lease is considered lost.
    deadline: watch::Sender<Instant>,
    answers: mpsc::Sender<LeaseKeepAliveResponse>,
}

impl Renewal {
    /// Renews until the lease has ended or the result was dropped. Fails at the deadline.
    async fn run(&self) -> Result<(), Error> {
        let mut refusal = None;
        loop {
            let next = Instant::now() + PAUSE;
            let error = tokio::select! {
                biased;
                ended = self.stream() => match ended {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                },
                () = self.late() => break,
            };
            // A slow member is no failure yet, and cron would mail each warning.
            if !matches!(error, Error::DeadlineExceeded) {
                tracing::warn!(
                    target: "etcd-client",
                    %error,
                    "error occurred during lease keep alive loop"
                );
            }
            refusal = error.is_final().then(|| (error, *self.deadline.borrow()));
            if tokio::time::timeout_at(next, self.late()).await.is_ok() {
                break;
            }
        }
        // A refusal is the cause only if no renewal has followed it.
        let refusal = refusal.filter(|(_, deadline)| *deadline == *self.deadline.borrow());
        Err(refusal.map_or_else(|| self.client.deadline_exceeded(), |(error, _)| error))
    }

    /// Returns at the deadline, which each renewal postpones.
    async fn late(&self) {
        let mut deadline = self.deadline.subscribe();
        loop {
            let at = *deadline.borrow_and_update();
            if tokio::time::timeout_at(at, deadline.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Renews through one member, for as long as no other one is better.
    async fn stream(&self) -> Result<(), Error> {
        self.client.renew_token().await?;
        let link = self.client.pick(Need::Quorum).await?;
        self.client.unless_replaced(&link, Need::Quorum, HEAD_START, self.renew(&link)).await
    }

    async fn renew(&self, link: &Link) -> Result<(), Error> {
        let request = LeaseKeepAliveRequest { id: self.id };
        let (requests, outgoing) = mpsc::channel(1);
        // The first request is sent with the call, because a member may not respond to the call before.
        let queued = requests.try_send(request);
        debug_assert!(queued.is_ok(), "an empty queue of one takes one request");
        let outgoing = ReceiverStream::new(outgoing);
        let mut last_sent = Instant::now();
        // When the requests without a response were sent. Responses come in this order.
        let mut open = VecDeque::from([last_sent]);
        let mut answers = self.client.renewals(link, outgoing, Leader::Required).await?;
        let mut known_ttl: Option<Duration> = None;
        loop {
            let rate = if open.is_empty() { self.renewals_per_ttl.get() } else { REPEATS_PER_TTL };
            let due = known_ttl.map(|ttl| last_sent + ttl / rate);
            let timeout = known_ttl.map(|ttl| {
                (ttl / RENEWALS_PER_TTL.get() + PROXY_DELAY_MAX).max(RESPONSE_TIMEOUT_MIN)
            });
            let abandon_at = open.front().zip(timeout).map(|(sent, timeout)| *sent + timeout);
            tokio::select! {
                answer = answers.message() => {
                    let answer = answer.map_err(|status| self.client.failed(link, &status))?;
                    let answer = answer.ok_or(Error::StreamEnded)?;
                    if answer.ttl <= 0 {
                        return Ok(());
                    }
                    let ttl = Duration::from_secs(answer.ttl.unsigned_abs());
                    known_ttl = Some(ttl);
                    let Some(sent) = open.pop_front() else { continue };
                    // A first response may take so long that it promises nothing.
                    if sent.elapsed() >= ttl {
                        continue;
                    }
                    self.deadline.send_replace(sent + ttl);
                    if let Err(mpsc::error::TrySendError::Closed(_)) = self.answers.try_send(answer) {
                        return Ok(());
                    }
                }
                () = sleep_until(abandon_at.unwrap_or(last_sent)), if abandon_at.is_some()
                    => return Err(Error::DeadlineExceeded),
                () = sleep_until(due.unwrap_or(last_sent)), if due.is_some() => {
                    last_sent = Instant::now();
                    open.push_back(last_sent);
                    requests.send(request).await.map_err(|_closed| Error::StreamEnded)?;
                }
            }
        }
    }
}
