//! Sends single messages by POST to members without a stream (`peer/protocol.md` §4).
//!
//! For each member at most `QUEUE_MAX` messages wait and `WORKERS_MAX` are being sent; further ones are lost. When a
//! member is removed, its requests are aborted, since another member may get its address.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use prost::Message as _;
use proto::raftpb;
use tokio::task::AbortHandle;

use super::connect::{self, Connection, Connector};
use super::handshake::Recipient;
use super::inbox::NodeInbox;
use super::survey::report_removal;
use super::urls::Urls;
use crate::metrics::PeerStats;

/// Messages that may wait for one member, as in etcd.
const QUEUE_MAX: usize = 64;

/// Concurrent requests to one member, as in etcd.
const WORKERS_MAX: usize = 4;

/// Time for a response. The receiver responds when its node has accepted the message.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a response; no member sends longer ones.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The settings of requests to members.
#[derive(Debug)]
pub struct Settings {
    /// Headers that identify this member.
    pub introduction: HeaderMap,
    /// Opens the connections.
    pub connector: Connector,
    /// Time between heartbeats to one member.
    pub heartbeat_interval: Duration,
}

/// Sends messages to one member. Dropping it aborts its requests.
#[derive(Debug)]
pub struct Pipeline {
    shared: Rc<Shared>,
    /// The tasks that send, which may have ended.
    tasks: RefCell<Vec<AbortHandle>>,
}

/// Time for the last messages to a removed member, which notify it of the removal.
const LAST_MESSAGES_TIMEOUT: Duration = Duration::from_secs(1);

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.tasks.get_mut().iter().for_each(AbortHandle::abort);
    }
}

#[derive(Debug)]
struct Shared {
    peer: u64,
    urls: Rc<Urls>,
    settings: Rc<Settings>,
    node_inbox: NodeInbox,
    stats: Arc<PeerStats>,
    recipient: Recipient,
    queue: RefCell<VecDeque<raftpb::Message>>,
    workers: Cell<usize>,
    idle: RefCell<Vec<Connection>>,
}

impl Pipeline {
    /// Creates the pipeline to `peer`.
    pub fn new(
        (peer, recipient): (u64, Recipient),
        urls: Rc<Urls>,
        settings: Rc<Settings>,
        node_inbox: NodeInbox,
        stats: Arc<PeerStats>,
    ) -> Self {
        let shared = Shared {
            peer,
            urls,
            settings,
            node_inbox,
            stats,
            recipient,
            queue: RefCell::default(),
            workers: Cell::default(),
            idle: RefCell::default(),
        };
        Self { shared: Rc::new(shared), tasks: RefCell::default() }
    }

    /// Lets the current requests continue for a moment, as a task of this thread.
    pub fn wind_down(mut self) {
        let tasks = std::mem::take(self.tasks.get_mut());
        tokio::task::spawn_local(async move {
            tokio::time::sleep(LAST_MESSAGES_TIMEOUT).await;
            tasks.iter().for_each(AbortHandle::abort);
        });
    }

    /// Sends a message. Returns false if it is lost.
    pub fn send(&self, message: raftpb::Message) -> bool {
        let shared = &self.shared;
        let mut queue = shared.queue.borrow_mut();
        if queue.len() >= QUEUE_MAX {
            return false;
        }
        queue.push_back(message);
        if shared.workers.get() < WORKERS_MAX {
            shared.workers.set(shared.workers.get() + 1);
            let task = tokio::task::spawn_local(Rc::clone(shared).work());
            let mut tasks = self.tasks.borrow_mut();
            tasks.retain(|task| !task.is_finished());
            tasks.push(task.abort_handle());
        }
        true
    }
}

impl Shared {
    async fn work(self: Rc<Self>) {
        loop {
            let Some(message) = self.queue.borrow_mut().pop_front() else { break };
            if let Err(error) = self.post(&message).await {
                tracing::debug!(peer = format!("{:x}", self.peer), %error, "a post failed");
                self.stats.sent_failed();
                self.node_inbox.down(self.peer, &error);
                self.node_inbox.unreachable(self.peer);
            }
        }
        self.workers.set(self.workers.get() - 1);
    }

    async fn post(&self, message: &raftpb::Message) -> io::Result<()> {
        let Some(url) = self.urls.current() else {
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "it has no usable URL"));
        };
        let body = Bytes::from(message.encode_to_vec());
        let bytes = body.len();
        let answered = self.answered(&url, body).await;
        if answered.is_err() {
            self.urls.advance(&url);
        }
        let (status, text) = answered?;
        match status {
            StatusCode::NO_CONTENT => {
                self.stats.sent(bytes);
                self.stats.sent_message(message);
                self.node_inbox.up(self.peer);
                Ok(())
            }
            StatusCode::FORBIDDEN if self.recipient.reports_removal(&text) => {
                report_removal(&self.settings.connector, &url, self.peer, &self.node_inbox).await;
                Err(io::Error::other("it says that this member was removed"))
            }
            _ => {
                let text = String::from_utf8_lossy(&text);
                Err(io::Error::other(format!("{status}: {}", text.trim_end())))
            }
        }
    }

    async fn answered(
        &self,
        url: &crate::config::Url,
        body: Bytes,
    ) -> io::Result<(StatusCode, Bytes)> {
        let mut headers = self.settings.introduction.clone();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
        let idle = || self.idle.borrow_mut().pop();
        let mut connection = self.settings.connector.reuse(idle, url).await?;
        let request = connect::request(Method::POST, url, "/raft", headers, body);
        let answer = connect::send(&mut connection, request, ANSWER_TIMEOUT).await?;
        let status = answer.status();
        let text = connect::collect(answer.into_body(), ANSWER_BYTES_MAX, ANSWER_TIMEOUT).await?;
        self.idle.borrow_mut().push(connection);
        Ok((status, text))
    }
}
