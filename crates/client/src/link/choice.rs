//! Chooses the member for a call, and notices when another one would serve it better.
//!
//! A write cannot be repeated, so its member has to be known as healthy before it is sent. With several endpoints, a small
//! read probes all of them at once, and the first that passes gets this call and those that follow closely. While a call
//! is open its member is probed again, with a head start on the others; if one of them still passes first, reads and
//! streams move there. The only endpoint of a client gets its calls without a probe.

use std::sync::PoisonError;
use std::time::Duration;

use proto::etcdserverpb::{MemberListRequest, MemberListResponse, RangeRequest, RangeResponse};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::Link;
use crate::client::Leader;
use crate::codec::{decode, encode};
use crate::error::is_transport;
use crate::{Client, Error};

/// How much slower than another member the present one may be before it is replaced.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);
/// How long after its last answer a member gets calls without a probe.
const TRUST: Duration = Duration::from_secs(1);
/// Time between two probes of the member of an open call.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A probe may precede the login, or lack the permission. Members keep a refused count of this key
/// out of their audit logs, because the gRPC proxy probes with it too.
const PROBE_KEY: &str = "a";
/// The pause after a probe that has failed.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The timeout of the first probe, which doubles with each that exceeds it. A member that has lost its leader in the
/// meantime says so only to a new probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call waits for a quorum before it goes to a member without one, to get that member's error. Members wait as
/// long for a request by default.
const QUORUM_WAIT: Duration = Duration::from_secs(7);
/// Time between two warnings that a call still has no member.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What a call needs of its member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// A vote, and contact with a leader that has a quorum.
    Quorum,
    /// Only its own state.
    Answer,
}

impl Client {
    /// Returns the connection to a member that has what a call needs, or fails at the deadline.
    pub(crate) async fn pick(&self, need: Need) -> Result<Link, Error> {
        let links = &self.shared.links;
        let chosen = async {
            if self.endpoints().len() == 1 {
                return match need {
                    Need::Quorum => links.at(0).await,
                    Need::Answer => links.unanswered_at(0).await,
                };
            }
            let present = match links.trusted() {
                Some((link, since)) if since.elapsed() < TRUST => return link,
                Some((link, _)) => Some((link.index, HEAD_START)),
                None => None,
            };
            let wait = if need == Need::Quorum { QUORUM_WAIT } else { HEAD_START };
            self.race(need, present, Some(wait)).await
        };
        let warnings = async {
            loop {
                sleep(WARNING_INTERVAL).await;
                tracing::warn!(target: "etcd-client", error = self.causes(), "waiting for a member");
            }
        };
        self.bound(async {
            tokio::select! { biased; link = chosen => link, link = warnings => link }
        })
        .await
    }

    /// Awaits `call`, unless another member passes a probe `head_start` sooner than that of `link`: then it fails as
    /// unavailable.
    pub(crate) async fn unless_replaced<T>(
        &self,
        link: &Link,
        need: Need,
        head_start: Duration,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.replaced(link, need, head_start) => {
                let text = format!("{} is slower than another member", self.endpoints()[link.index]);
                Err(Error::Refused { code: Code::Unavailable, text })
            }
        }
    }

    /// Awaits a write, which has to stay with its member. Probes find the cause for an error at the deadline.
    pub(crate) async fn while_probing<T>(&self, link: &Link, write: impl Future<Output = T>) -> T {
        tokio::pin!(write);
        tokio::select! {
            biased;
            answer = &mut write => answer,
            () = self.replaced(link, Need::Quorum, HEAD_START) => write.await,
        }
    }

    /// Returns when another member passes a probe `head_start` sooner than that of `link`.
    pub(crate) async fn replaced(&self, link: &Link, need: Need, head_start: Duration) {
        // The only endpoint is probed just to name the cause at the deadline.
        if self.endpoints().len() == 1 && self.deadline.is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.race(need, Some((link.index, head_start)), None).await.index != link.index {
                return;
            }
        }
    }

    /// Probes all endpoints, the `present` one earlier by its head start, and returns the first that passes. After `wait`,
    /// one that refuses the probe will do.
    async fn race(
        &self,
        need: Need,
        present: Option<(usize, Duration)>,
        wait: Option<Duration>,
    ) -> Link {
        let mut probes = JoinSet::new();
        for index in 0..self.endpoints().len() {
            let client = self.without_timeout();
            probes.spawn(async move {
                if let Some((_, head_start)) = present.filter(|(present, _)| *present != index) {
                    sleep(head_start).await;
                }
                client.probe_until_passed(index, need, wait).await
            });
        }
        // Probes are cancelled only when the runtime ends.
        let Some(Ok(link)) = probes.join_next().await else { return std::future::pending().await };
        if link.has_quorum {
            self.shared.links.trust(&link);
        }
        link
    }

    async fn probe_until_passed(&self, index: usize, need: Need, wait: Option<Duration>) -> Link {
        let (links, start, mut limit) = (&self.shared.links, Instant::now(), PROBE_TIMEOUT);
        loop {
            let link = links.at(index).await;
            // A probe that loses the race goes on, because members count canceled calls as errors.
            let client = self.clone();
            let probed = link.clone();
            let probe = async move { timeout(limit, client.probe(&probed, need)).await };
            let Ok(answer) = tokio::spawn(probe).await else { return std::future::pending().await };
            let Ok(answer) = answer else {
                limit *= 2;
                continue;
            };
            let answer =
                answer.map_err(|status| (self.failed(&link, &status), is_transport(&status)));
            match answer {
                // Members check the caller's rights after they have asked the quorum.
                Err((error, is_transport)) if !error.is_about_caller() => {
                    links.note(&link, Some(error.to_string()));
                    // The error of a learner says nothing about the cluster.
                    let factor = if error.is_refused_by_learner() { 2 } else { 1 };
                    if !is_transport && wait.is_some_and(|wait| start.elapsed() >= wait * factor) {
                        return link;
                    }
                }
                Ok(()) | Err(_) => {
                    links.note(&link, None);
                    return Link { has_quorum: need == Need::Quorum, ..link };
                }
            }
            sleep(PROBE_PAUSE).await;
        }
    }

    async fn probe(&self, link: &Link, need: Need) -> Result<(), Status> {
        match need {
            // The status would not do: a follower names its leader long after that has stopped, and loses the writes that
            // it passes on to it.
            Need::Quorum => {
                let range =
                    RangeRequest { key: PROBE_KEY.into(), count_only: true, ..Default::default() };
                let request = self.request(range, Leader::Required);
                let path = "/etcdserverpb.KV/Range";
                let response = self.unary(link, path, request.map(|it| encode(&it))).await?;
                decode::<RangeResponse>(response).map(drop)
            }
            Need::Answer => {
                let request = self.request(MemberListRequest::default(), Leader::Optional);
                let path = "/etcdserverpb.Cluster/MemberList";
                let response = self.unary(link, path, request.map(|it| encode(&it))).await?;
                decode::<MemberListResponse>(response).map(drop)
            }
        }
    }
}

impl super::Links {
    /// Returns the connection whose member has last shown a quorum, and when.
    fn trusted(&self) -> Option<(Link, Instant)> {
        self.trusted.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reports that the member of `link` has just shown a quorum.
    pub(crate) fn trust(&self, link: &Link) {
        let trusted = Some((link.clone(), Instant::now()));
        *self.trusted.lock().unwrap_or_else(PoisonError::into_inner) = trusted;
    }

    /// Reports that the member of `link` was unavailable, so that it gets no call without a probe.
    pub(crate) fn distrust(&self, link: &Link) {
        let mut trusted = self.trusted.lock().unwrap_or_else(PoisonError::into_inner);
        trusted.take_if(|(trusted, _)| trusted.index == link.index);
    }
}
