//! Chooses the member for a request, and notices when another one would serve it better.
//!
//! A change cannot be sent twice, so its member has to pass a read with a quorum first. The present member has a head start:
//! as long as all are healthy, all commands go to the same one, and a plain read sees the changes before it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::response::Parts;
use http::{Method, StatusCode};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Query};
use crate::ctl::race::Race;

/// How long the present member may take before the others are asked, too.
pub(super) const HEAD_START: Duration = Duration::from_millis(250);
/// The same while a request is open.
const OPEN_HEAD_START: Duration = Duration::from_secs(2);
/// How long a choice holds, and a probe may take: one that a member has passed on to a failed leader may never be answered.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The index of a member's endpoint and its response, or why there is none.
pub(super) type Reply = (usize, Result<(Parts, Bytes), String>);

impl Cluster {
    /// Makes a member with a quorum the present one. If there is none within `wait`, any that answers will do.
    pub(super) async fn choose(&self, wait: Duration) {
        let is_recent = self.chosen.get().is_some_and(|at| at.elapsed() < PROBE_INTERVAL);
        if self.endpoints.len() == 1 || is_recent {
            return;
        }
        let probes = async {
            let mut limit = PROBE_INTERVAL;
            loop {
                match timeout(limit, self.probe(HEAD_START)).await {
                    Ok(passed) => return passed,
                    Err(_elapsed) => limit += HEAD_START,
                }
            }
        };
        let mut index = timeout(wait, probes).await.ok().flatten();
        if index.is_none() {
            let version = Query::new(Method::GET, "/version");
            let any = timeout(self.timeout, self.first(&version, HEAD_START, |_| true)).await;
            index = any.ok().and_then(Result::ok).map(|(index, _)| index);
        }
        if let Some(index) = index {
            self.present.set(index);
            self.chosen.set(Some(Instant::now()));
        }
    }

    /// Returns when another member has become the present one, because that has stopped to pass the probes.
    pub(super) async fn replaced(&self) {
        if self.endpoints.len() == 1 {
            return std::future::pending().await;
        }
        loop {
            sleep(PROBE_INTERVAL).await;
            let passed = timeout(2 * OPEN_HEAD_START, self.probe(OPEN_HEAD_START)).await;
            if let Ok(Some(index)) = passed
                && self.present.replace(index) != index
            {
                return;
            }
        }
    }

    async fn probe(&self, head_start: Duration) -> Option<usize> {
        let query = Query::node(Method::GET, "_health").parameter("quorum", true);
        // A member without the v2 API also answers "not found", but without an index.
        let passes = |head: &Parts| match head.status {
            StatusCode::NOT_FOUND => head.headers.contains_key("x-etcd-index"),
            status => !status.is_server_error(),
        };
        self.first(&query, head_start, passes).await.ok().map(|(index, _)| index)
    }

    /// Sends a read to the present member, and to the others once that has failed or used up its head start. Returns the
    /// first response that `passes`, or else all replies.
    pub(super) async fn first(
        &self,
        query: &Query,
        head_start: Duration,
        passes: impl Fn(&Parts) -> bool,
    ) -> Result<(usize, (Parts, Bytes)), Vec<Reply>> {
        let has_failed = watch::Sender::new(false);
        let mut race =
            Race::new(self.endpoints.iter().enumerate().map(async |(index, endpoint)| {
                if index != self.present.get() {
                    drop(
                        timeout(head_start, has_failed.subscribe().wait_for(|failed| *failed))
                            .await,
                    );
                }
                let reply = async {
                    let connection = self.http.connect(endpoint).await?;
                    connection.send(self.request(query)?).await?.whole().await
                };
                (index, reply.await.map_err(|error| error.to_string()))
            }));
        let mut replies = Vec::new();
        while let Some(reply) = race.next().await {
            match reply {
                (index, Ok((head, body))) if passes(&head) => return Ok((index, (head, body))),
                reply => replies.push(reply),
            }
            has_failed.send_replace(true);
        }
        Err(replies)
    }
}
