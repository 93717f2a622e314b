//! Sends snapshots to followers that need entries which the log no longer has (`peer/protocol.md` §5):
//! raft's message, followed by the whole store as an etcd database file, or as stored records if the receiver takes those.
//!
//! The file is produced from a view of the backend while it is sent. It is never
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
use node::{Event, SnapshotFormat};
use port::http::body::{Aborted, ResponseBody};
use prost::Message as _;
use proto::raftpb;
use service::worker_pool::WorkerPool;
use storage::backend::{COPY_VERSION, CopyReader};
use tokio::sync::mpsc;

use super::handshake::Recipient;
use super::inbox::NodeInbox;
use super::pipeline::Settings;
use super::snapshot_receive::{COPY_HEADER, COPY_PATH};
use super::survey::report_removal;
use super::urls::Urls;
use super::{connect, probe};
use crate::config::Url;
use crate::metrics::PeerStats;

/// Time in which the entries of a snapshot have to become durable.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two checks whether they are.
const DURABLE_POLL: Duration = Duration::from_millis(2);

/// Bytes of the file that are produced at once, and how many such pieces may wait for the connection.
const PIECE_BYTES: usize = 1 << 20;
const PIECES_WAITING_MAX: usize = 4;

/// Time in which a receiver has to accept a piece.
const PIECE_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for the response after everything is sent. The receiver writes the file to its disk first.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(10);

/// Time after which a failure is reported, and the snapshot sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Time for a response that needs no work.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// The threads that produce the file. They have the normal priority: the cluster lacks a member until it has arrived.
    pub workers: WorkerPool,
    /// The traffic counters of the receiver.
    pub stats: Arc<PeerStats>,
}

/// The beginning of the file, and its source.
struct SnapshotFile {
    head: Bytes,
    source: Source,
    index: u64,
}

enum Source {
    Etcd(Box<Image>),
    Copy(CopyReader),
}

impl Source {
    /// Returns the next piece; nothing at the end.
    fn read(&mut self) -> io::Result<Bytes> {
        let mut piece = Vec::new();
        match self {
            Self::Etcd(image) => {
                image.fill_piece(&mut piece, PIECE_BYTES).map_err(io::Error::other)?;
            }
            Self::Copy(copy) => piece = copy.read(PIECE_BYTES).map_err(io::Error::other)?,
        }
        Ok(piece.into())
    }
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
        let format = self.format_for(&url).await;
        let SnapshotFile { head, source, index } = self.make(message, format).await?;
        let mut headers = self.settings.introduction.clone();
        let binary = HeaderValue::from_static("application/octet-stream");
        headers.insert(CONTENT_TYPE, binary);
        let mut connection = self.settings.connector.open(&url).await?;
        let (pieces, body) = mpsc::channel(PIECES_WAITING_MAX);
        let body = ResponseBody::from(body);
        let path = if format == SnapshotFormat::Copy { COPY_PATH } else { "/raft/snapshot" };
        let request = connect::streamed(Method::POST, &url, path, headers, body);
        let feed = feed(self.workers.clone(), Arc::clone(&self.stats), head, source, pieces);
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
        let text = connect::collect(answer.into_body(), ANSWER_BYTES_MAX, SHORT_TIMEOUT).await?;
        match status {
            StatusCode::NO_CONTENT => Ok(index),
            StatusCode::FORBIDDEN if Recipient::Member.reports_removal(&text) => {
                report_removal(&self.settings.connector, &url, peer, &self.node_inbox).await;
                Err(io::Error::other("it says that this member was removed"))
            }
            _ => {
                let text = String::from_utf8_lossy(&text);
                Err(io::Error::other(format!("{status}: {}", text.trim_end())))
            }
        }
    }

    /// Asks the receiver whether it takes stored records. Every member takes etcd's format.
    async fn format_for(&self, url: &Url) -> SnapshotFormat {
        let answer =
            self.settings.connector.get(url, probe::PATH, ANSWER_BYTES_MAX, SHORT_TIMEOUT).await;
        let version = answer.ok().and_then(|(mut headers, _)| headers.remove(COPY_HEADER));
        if version.is_some_and(|version| version == COPY_VERSION) {
            SnapshotFormat::Copy
        } else {
            SnapshotFormat::Etcd
        }
    }

    /// Waits until the entries of the snapshot are durable, then opens a view of the backend.
    async fn make(
        &self,
        mut message: raftpb::Message,
        format: SnapshotFormat,
    ) -> io::Result<SnapshotFile> {
        let offered = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
        let durable = async {
            while !self.reader.poll_durable(offered) {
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
            let source = match format {
                SnapshotFormat::Etcd => {
                    Source::Etcd(Box::new(view.image().map_err(io::Error::other)?))
                }
                SnapshotFormat::Copy => Source::Copy(view.copy()),
            };
            let mut head = BytesMut::new();
            head.put_u64(message.encoded_len() as u64);
            message.encode_raw(&mut head);
            Ok(SnapshotFile { head: head.freeze(), source, index: view.index() })
        };
        self.workers.run(work).await.map_err(|_stopped| io::Error::other("the member stops"))?
    }
}

/// Returns the body of a response with `copy`. An error aborts the connection.
pub(super) fn copy_body(
    workers: WorkerPool,
    stats: Arc<PeerStats>,
    copy: CopyReader,
) -> ResponseBody {
    let (pieces, body) = mpsc::channel(PIECES_WAITING_MAX);
    tokio::task::spawn_local(async move {
        if let Err(error) = feed(workers, stats, Bytes::new(), Source::Copy(copy), pieces).await {
            tracing::warn!(%error, "failed to send a copy of the database");
        }
    });
    ResponseBody::from(body)
}

/// Produces the file and passes it to the connection, piece by piece. An error aborts the connection.
async fn feed(
    workers: WorkerPool,
    stats: Arc<PeerStats>,
    head: Bytes,
    mut source: Source,
    pieces: mpsc::Sender<Result<Bytes, Aborted>>,
) -> io::Result<()> {
    let gone = || io::Error::new(io::ErrorKind::BrokenPipe, "the connection is gone");
    stats.sent(head.len());
    pieces.send(Ok(head)).await.map_err(|_gone| gone())?;
    loop {
        let work = move || source.read().map(|piece| (source, piece));
        let made = workers.run(work).await.map_err(|_stopped| io::Error::other("the member stops"));
        let (rest, whole) = match made.flatten() {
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
        source = rest;
        stats.sent(whole.len());
        match tokio::time::timeout(PIECE_TIMEOUT, pieces.send(Ok(whole))).await {
            Ok(sent) => sent.map_err(|_gone| gone())?,
            Err(_elapsed) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "it takes nothing"));
            }
        }
    }
}
