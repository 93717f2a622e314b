//! Sends snapshots to followers that need entries which the log no longer has (`docs/reference/peer-protocol.md` §5):
//! raft's message, followed by the whole store as an etcd database file.
//!
//! The file is produced from a view of the backend while it is sent, on the threads for long work. It is never
//! completely in memory, and the index in the message is that of the same view. If an error occurs, the connection is
//! aborted, so the receiver does not take a part for the whole.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use machine::{Image, Reader};
use node::Event;
use prost::Message as _;
use proto::raftpb;
use service::worker_pool::WorkerPool;
use tokio::sync::mpsc;

use super::connect;
use super::handshake::Recipient;
use super::inbox::NodeInbox;
use super::pipeline::Settings;
use super::urls::Urls;
use crate::http::body::{Aborted, ResponseBody};
use crate::metrics::PeerStats;

/// Time in which the entries of a snapshot have to become durable.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two checks whether they are.
const DURABLE_POLL: Duration = Duration::from_millis(2);

/// Bytes of the file that are produced at once, and how many such pieces may wait for the connection.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_WAITING_MAX: usize = 4;

/// Time in which a receiver has to accept a piece.
const PIECE_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for the response after everything is sent. The receiver writes the file to its disk first.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(10);

/// Time after which a failure is reported, and the snapshot sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Bytes of a response.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// One snapshot that is being sent.
#[derive(Debug)]
pub struct SnapshotSender {
    /// The receiver's URLs.
    pub urls: Rc<Urls>,
    /// The settings of requests.
    pub settings: Rc<Settings>,
    /// Receives the result.
    pub node_inbox: NodeInbox,
    /// The store.
    pub reader: Reader,
    /// The threads that produce the file.
    pub long_work: WorkerPool,
    /// The traffic counters of the receiver.
    pub stats: Arc<PeerStats>,
}

/// The beginning of the file, and its source.
struct SnapshotFile {
    head: Bytes,
    image: Image,
    index: u64,
}

impl SnapshotSender {
    /// Sends the snapshot for `message`, and reports the result to the node.
    pub async fn run(self, message: raftpb::Message) {
        let to = message.to;
        let sent = Box::pin(self.stats.snapshots_sent.counted(self.send(message))).await;
        match &sent {
            Ok(index) => {
                self.node_inbox.up(to);
                tracing::info!(to = format!("{to:x}"), index, "sent database snapshot");
            }
            Err(error) => {
                tracing::warn!(to = format!("{to:x}"), %error, "failed to send database snapshot");
                self.stats.sent_failed();
                self.node_inbox.down(to, error);
                self.node_inbox.unreachable(to);
                // Raft would try again with the next heartbeat response, and each attempt produces the file again.
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        self.node_inbox.send(Event::SnapshotSent { peer: to, is_done: sent.is_ok() }).await;
    }

    async fn send(&self, message: raftpb::Message) -> io::Result<u64> {
        let Some(url) = self.urls.current() else {
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "it has no usable URL"));
        };
        let peer = message.to;
        let SnapshotFile { head, image, index } = self.make(message).await?;
        let mut headers = self.settings.introduction.clone();
        let binary = HeaderValue::from_static("application/octet-stream");
        headers.insert(CONTENT_TYPE, binary);
        let mut connection = self.settings.connector.open(&url).await?;
        let (pieces, body) = mpsc::channel(PIECES_WAITING_MAX);
        let body = ResponseBody::from(body);
        let request = connect::streamed(Method::POST, &url, "/raft/snapshot", headers, body);
        let feed = feed(self.long_work.clone(), Arc::clone(&self.stats), (head, image), pieces);
        // The response may arrive early, when the snapshot is refused.
        let fed = async {
            feed.await?;
            tokio::time::sleep(ANSWER_TIMEOUT).await;
            Err(io::Error::from(io::ErrorKind::TimedOut))
        };
        let answer = tokio::select! {
            biased;
            answer = connection.send(request) => answer,
            late = fed => late,
        };
        let answer = answer.inspect_err(|_failed| self.urls.advance(&url))?;
        let status = answer.status();
        let text =
            connect::collect(answer.into_body(), ANSWER_BYTES_MAX, Duration::from_secs(5)).await?;
        match status {
            StatusCode::NO_CONTENT => Ok(index),
            StatusCode::FORBIDDEN if Recipient::Member.reports_removal(&text) => {
                self.node_inbox.send(Event::RemovedFromCluster { by: peer }).await;
                Err(io::Error::other("it says that this member was removed"))
            }
            _ => {
                let text = String::from_utf8_lossy(&text);
                Err(io::Error::other(format!("{status}: {}", text.trim_end())))
            }
        }
    }

    /// Waits until the entries of the snapshot are durable, then opens a view of the backend.
    async fn make(&self, mut message: raftpb::Message) -> io::Result<SnapshotFile> {
        let offered = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
        let durable = async {
            while self.reader.durable_index() < offered {
                tokio::time::sleep(DURABLE_POLL).await;
            }
        };
        tokio::time::timeout(DURABLE_TIMEOUT, durable)
            .await
            .map_err(|_elapsed| io::Error::new(io::ErrorKind::TimedOut, "it is not durable yet"))?;
        let reader = self.reader.clone();
        let work = move || {
            let view = reader.snapshot().map_err(io::Error::other)?;
            let membership = view.membership().map_err(io::Error::other)?;
            let machine::schema::ConfState { voters, learners } = view.conf_state().clone();
            let metadata = raftpb::SnapshotMetadata {
                conf_state: raftpb::ConfState { voters, learners, ..Default::default() },
                index: view.index(),
                term: view.term(),
            };
            let data = node::membership_document(&membership);
            message.snapshot = Some(raftpb::Snapshot { data, metadata });
            let image = view.image().map_err(io::Error::other)?;
            let mut head = BytesMut::new();
            head.put_u64(message.encoded_len() as u64);
            message.encode_raw(&mut head);
            Ok(SnapshotFile { head: head.freeze(), image, index: view.index() })
        };
        self.long_work.run(work).await.map_err(|_stopped| io::Error::other("the member stops"))?
    }
}

/// Produces the file and passes it to the connection, piece by piece. An error aborts the connection.
async fn feed(
    long_work: WorkerPool,
    stats: Arc<PeerStats>,
    (head, mut image): (Bytes, Image),
    pieces: mpsc::Sender<Result<Bytes, Aborted>>,
) -> io::Result<()> {
    let gone = || io::Error::new(io::ErrorKind::BrokenPipe, "the connection is gone");
    stats.sent(head.len());
    pieces.send(Ok(head)).await.map_err(|_gone| gone())?;
    loop {
        let work = move || {
            let mut whole = BytesMut::with_capacity(2 * PIECE_BYTES);
            let mut piece = Vec::new();
            while whole.len() < PIECE_BYTES && image.next_piece(&mut piece)? {
                whole.extend_from_slice(&piece);
            }
            Ok::<_, machine::ImageError>((image, whole.freeze()))
        };
        let made =
            long_work.run(work).await.map_err(|_stopped| io::Error::other("the member stops"));
        let made = made.and_then(|made| made.map_err(io::Error::other));
        let (rest, whole) = match made {
            Ok(made) => made,
            Err(error) => {
                // Fails when the receiver is gone, which needs no error.
                drop(tokio::time::timeout(PIECE_TIMEOUT, pieces.send(Err(Aborted))).await);
                return Err(error);
            }
        };
        if whole.is_empty() {
            return Ok(());
        }
        image = rest;
        stats.sent(whole.len());
        match tokio::time::timeout(PIECE_TIMEOUT, pieces.send(Ok(whole))).await {
            Ok(sent) => sent.map_err(|_gone| gone())?,
            Err(_elapsed) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "it takes nothing"));
            }
        }
    }
}
