//! An election: the leader is the owner of the oldest key under the election's name.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::etcdserverpb::{Compare, RangeResponse, ResponseHeader, WatchCreateRequest};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use crate::claim::{Claim, first_created};
use crate::{Client, Error, Session, Watcher, prefix_end};

/// A candidate of one election.
#[derive(Debug)]
pub struct Election<'a> {
    claim: Claim<'a>,
}

impl<'a> Election<'a> {
    /// Creates a candidate of the election `name`.
    pub fn new(session: &'a Session, name: &[u8]) -> Self {
        Self { claim: Claim::new(session, name) }
    }

    /// The key of this candidate.
    pub fn key(&self) -> &Bytes {
        &self.claim.key
    }

    /// Campaigns with `value` and returns when elected. If the future is dropped before, or fails, the candidacy may remain until
    /// [`resign`](Self::resign).
    pub async fn campaign(&mut self, value: Bytes) -> Result<(), Error> {
        self.claim.acquire(Some(value)).await?.map(drop).ok_or(Error::NotElected)
    }

    /// Returns a comparison with which a transaction succeeds only while this candidate is the leader.
    pub fn is_leader(&self) -> Compare {
        self.claim.is_owner()
    }

    /// Returns when the leader is none any more: its key was deleted, or its lease was not renewed in time.
    pub async fn lost(&self) {
        self.claim.lost().await;
    }

    /// Ends the leadership or the candidacy. After an error, it can be called again.
    pub async fn resign(&mut self) -> Result<(), Error> {
        self.claim.release().await.map(drop)
    }
}

/// Observes who the leader of an election is.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    prefix: Bytes,
    /// The leader's key, while it is being watched.
    leader: Option<Watcher>,
    /// Changes that were received and not returned yet.
    ready: VecDeque<RangeResponse>,
    /// The newest leader that was found or received.
    newest: Option<KeyValue>,
}

impl Observer {
    /// Creates an observer of the election `name`.
    pub fn new(client: &Client, name: &[u8]) -> Self {
        let prefix = Bytes::from([name, b"/"].concat());
        Self { client: client.clone(), prefix, leader: None, ready: VecDeque::new(), newest: None }
    }

    /// Returns the next leader, or the next value of the same one. If changes were compacted
    /// before they arrived, continues with the current leader.
    pub async fn next(&mut self) -> Result<RangeResponse, Error> {
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return Ok(ready);
            }
            let Some(watcher) = &mut self.leader else {
                let Some((header, kv)) = self.find().await? else { continue };
                let request = WatchCreateRequest {
                    key: kv.key.clone(),
                    start_revision: header.map_or(0, |header| header.revision) + 1,
                    ..WatchCreateRequest::default()
                };
                self.leader = Some(self.client.watch_stream(false).create(request).await);
                self.push(header, kv);
                continue;
            };
            let response = watcher.next().await.ok_or(Error::WatcherLost)??;
            if response.compact_revision != 0 {
                self.leader = None;
            }
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    self.leader = None;
                    break;
                }
                if let Some(kv) = event.kv {
                    self.push(response.header, kv);
                }
            }
        }
    }

    fn push(&mut self, header: Option<ResponseHeader>, kv: KeyValue) {
        // The read after a compaction may find that nothing has changed.
        if self.newest.as_ref() != Some(&kv) {
            self.newest = Some(kv.clone());
            self.ready.push_back(leader(header, kv));
        }
    }

    /// Returns the leader. Waits for the first candidate if there is none, and returns `None` if a
    /// compaction ends that wait.
    async fn find(&self) -> Result<Option<(Option<ResponseHeader>, KeyValue)>, Error> {
        let found = self.client.range(first_created(&self.prefix)).await?;
        let revision = found.header.as_ref().map_or(0, |header| header.revision);
        if let Some(kv) = found.kvs.into_iter().next() {
            return Ok(Some((found.header, kv)));
        }
        let request = WatchCreateRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
            start_revision: revision,
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.client.watch_stream(false).create(request).await;
        loop {
            let response = watcher.next().await.ok_or(Error::WatcherLost)??;
            if response.compact_revision != 0 {
                return Ok(None);
            }
            let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
            if let Some(kv) = put.and_then(|event| event.kv) {
                let header =
                    response.header.map(|h| ResponseHeader { revision: kv.mod_revision, ..h });
                return Ok(Some((header, kv)));
            }
        }
    }
}

fn leader(header: Option<ResponseHeader>, kv: KeyValue) -> RangeResponse {
    RangeResponse { header, kvs: vec![kv], ..RangeResponse::default() }
}
