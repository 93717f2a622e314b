//! Receives a snapshot from a leader (`peer/protocol.md` §5): makes a new backend of it, and passes that
//! to the node, which installs it if raft accepts it.
//!
//! One snapshot is received at a time, with a few pieces of it in memory. It leaves the log enough free disk space. A
//! snapshot that is truncated, invalid or does not match its message changes nothing. An unfinished one is replaced by
//! that of a newer leader, or by a newer one of the same sender, because raft would ignore it.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use node::{IncomingSnapshot, SnapshotFormat};
use proto::raftpb::{self, MessageType};
use rpc::budget::{Budget, Reservation};
use service::IntoStatus as _;
use service::Services;
use storage::Disk;
use storage::backend::{self, CheckedRecords};
use tokio::sync::{Mutex, MutexGuard, Notify, mpsc};

use super::bounded_decode;
use super::handshake::Refused;
use super::inbox::NodeInbox;
use crate::metrics::{NetworkStats, PeerStats};

/// Bytes of the message, as in etcd.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Bytes that are collected before they are written.
const PIECE_BYTES: usize = 1 << 20;

/// Pieces between two stages. Without a queue, each piece would take as long as its slowest stage.
const PIECES_WAITING_MAX: usize = 4;

/// Time in which the sender has to send its message, and then each [`PIECE_BYTES`]; it may be busy producing the file.
/// A slower sender would block others.
const PIECE_TIMEOUT: Duration = Duration::from_mins(1);

/// Time in which a replaced snapshot has to end. A write in progress is finished first.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// The path for snapshots of [`SnapshotFormat::Copy`].
pub const COPY_PATH: &str = "/raft/snapshot/copy";

/// The header by which the response to a probe says which version of that format the member takes.
pub const COPY_HEADER: &str = "x-quorate-copy";

/// Where snapshots are stored, and how they are opened.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The backend's file.
    pub database: PathBuf,
    /// Options of the machine.
    pub machine: machine::Options,
    /// Options of the backend.
    pub backend: backend::Options,
}

/// Receives snapshots.
#[derive(Debug)]
pub struct Receiver {
    settings: Settings,
    services: Services,
    /// The node takes the snapshots from here.
    inbox: NodeInbox,
    network: Arc<NetworkStats>,
    /// The budget for incomplete messages.
    incomplete: Budget,
    /// Locked while a snapshot is being received.
    turn: Mutex<()>,
    /// The snapshot that is being received.
    current: RefCell<Option<Current>>,
}

/// The snapshot that is being received.
#[derive(Debug)]
struct Current {
    from: u64,
    term: u64,
    /// Notified when another one replaces it.
    replaced: Rc<Notify>,
}

impl Current {
    fn is_replaced_by(&self, message: &raftpb::Message) -> bool {
        message.term > self.term || message.from == self.from
    }
}

impl Receiver {
    /// Creates a receiver. Messages count against `incomplete`.
    pub fn new(
        settings: Settings,
        (services, inbox): (Services, NodeInbox),
        incomplete: Budget,
        network: Arc<NetworkStats>,
    ) -> Self {
        Self {
            settings,
            services,
            inbox,
            network,
            incomplete,
            turn: Mutex::new(()),
            current: RefCell::default(),
        }
    }

    /// Receives a snapshot if `check` accepts its message, and waits until it is installed or ignored.
    pub async fn receive(
        self: &Rc<Self>,
        format: SnapshotFormat,
        body: Incoming,
        check: impl Fn(&raftpb::Message) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        let mut body = Pieces::new(body);
        // Reserved until the snapshot is installed.
        let mut share = self.incomplete.empty();
        let message = in_time(body.message(&mut share)).await?;
        check(&message)?;
        // A separate task, so that the lock is held while the files are in use, even if the sender disconnects.
        let receiver = Rc::clone(self);
        // Without a member with this id, nothing is counted.
        let stats = self.network.known(message.from).unwrap_or_default();
        let task = tokio::task::spawn_local(async move {
            let taken = receiver.take(message, format, body, &stats);
            stats.snapshots_received.counted(taken).await
        });
        task.await.unwrap_or_else(|ended| Err(Refused::failed(ended)))
    }

    async fn take(
        &self,
        message: raftpb::Message,
        format: SnapshotFormat,
        body: Pieces,
        stats: &PeerStats,
    ) -> Result<(), Refused> {
        let _turn = self.turn_for(&message).await?;
        let replaced = Rc::new(Notify::new());
        let current =
            Current { from: message.from, term: message.term, replaced: Rc::clone(&replaced) };
        self.current.replace(Some(current));
        let started = Instant::now();
        let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
        let from = format!("{:x}", message.from);
        tracing::info!(from, index, ?format, "receiving database snapshot");
        let Settings { disk, database, machine, backend } = self.settings.clone();
        let target = self
            .blocking(move || {
                Ok(IncomingSnapshot::create(disk, &database, format, index, backend)?)
            })
            .await?;
        let (target, bytes) = self.store(target, body, &replaced, stats).await?;
        let received = started.elapsed();
        self.network.database_save.observe(received);
        let (own, copy) = (self.services.status().label(), message.clone());
        let prepared = self.blocking(move || target.prepare(own, &copy, machine)).await?;
        // The time from the last byte until the database is durable, with the conversion of one in etcd's format.
        self.network.database_fsync.observe(started.elapsed().saturating_sub(received));
        // Not rejected if the inbox is full: the node takes care of the files in any case.
        let send = async |event| self.inbox.send_snapshot(event).await;
        let installed = self.services.node().install(message, prepared, send);
        let is_taken = self
            .network
            .installing(installed)
            .await
            .map_err(|failure| Refused::failed(failure.into_status().message))?;
        let took = started.elapsed();
        tracing::info!(
            from,
            index,
            bytes,
            is_taken,
            ?received,
            ?took,
            "received database snapshot"
        );
        Ok(())
    }

    /// Locks the receiver, after the current snapshot was aborted if `message` replaces it.
    async fn turn_for(&self, message: &raftpb::Message) -> Result<MutexGuard<'_, ()>, Refused> {
        let busy = || Refused::failed("another snapshot is being received");
        if let Ok(turn) = self.turn.try_lock() {
            return Ok(turn);
        }
        match &*self.current.borrow() {
            Some(current) if current.is_replaced_by(message) => current.replaced.notify_one(),
            _ => return Err(busy()),
        }
        let turn = tokio::time::timeout(REPLACE_TIMEOUT, self.turn.lock()).await;
        turn.map_err(|_elapsed| busy())
    }

    /// Runs `work` at the normal priority: the cluster lacks a member until it is done.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, machine::Fault> + Send + 'static,
    ) -> Result<T, Refused> {
        let done = self.services.workers().short.run(work).await;
        done.map_err(|status| Refused::failed(status.message))?.map_err(|fault| {
            tracing::warn!(%fault, "failed to save incoming database snapshot");
            Refused::failed(fault)
        })
    }

    /// Writes the database to `target`, and also returns its length. Pieces arrive, are checked and
    /// are stored at the same time. Each stage ends when the one before or after it has ended.
    async fn store(
        &self,
        mut target: IncomingSnapshot,
        mut body: Pieces,
        replaced: &Notify,
        stats: &PeerStats,
    ) -> Result<(IncomingSnapshot, u64), Refused> {
        let (arrived, mut unchecked) = mpsc::channel::<Bytes>(PIECES_WAITING_MAX);
        let (checked, mut unstored) = mpsc::channel::<CheckedRecords>(PIECES_WAITING_MAX);
        let mut bytes = 0;
        let receive = async {
            let arrived = arrived;
            loop {
                let piece = tokio::select! {
                    biased;
                    () = replaced.notified() => Err(Refused::failed("a newer snapshot has come")),
                    () = arrived.closed() => Ok(None),
                    piece = in_time(body.piece(PIECE_BYTES)) => piece,
                };
                let Some(piece) = piece? else { return Ok::<_, Refused>(()) };
                bytes += piece.len() as u64;
                stats.received(piece.len());
                let _has_failed = arrived.send(piece).await;
            }
        };
        let check = async move {
            while let Some(piece) = unchecked.recv().await {
                let records;
                (records, target) =
                    self.blocking(move || Ok((target.receive(&piece)?, target))).await?;
                if checked.send(records).await.is_err() {
                    break;
                }
            }
            Ok::<_, Refused>(target)
        };
        let store = async move {
            while let Some(records) = unstored.recv().await {
                self.blocking(move || Ok(records.store()?)).await?;
            }
            Ok::<_, Refused>(())
        };
        let (received, target, stored) = tokio::join!(receive, check, store);
        let target = target?;
        if let Err(refused) = stored.and(received) {
            tracing::warn!(bytes, reason = %refused.text, "discarding an incomplete snapshot");
            // Removing a large file takes too long for this thread.
            drop(self.services.workers().short.run(move || drop(target)).await);
            return Err(refused);
        }
        Ok((target, bytes))
    }
}

async fn in_time<T>(part: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
    let part = tokio::time::timeout(PIECE_TIMEOUT, part).await;
    part.unwrap_or_else(|_elapsed| Err(Refused::failed("the sender has stopped sending")))
}

/// The body of a request.
#[derive(Debug)]
pub struct Pieces<B = Incoming> {
    body: B,
    /// Data that has arrived and was not returned yet.
    rest: Bytes,
}

impl<B> Pieces<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    /// Wraps the body of a new request.
    pub fn new(body: B) -> Self {
        Self { body, rest: Bytes::new() }
    }

    /// Reads raft's message, which follows its length.
    pub async fn message(&mut self, share: &mut Reservation) -> Result<raftpb::Message, Refused> {
        let short = || Refused::bad("failed to decode raft message");
        let mut length = self.exactly(size_of::<u64>(), share).await?.ok_or_else(short)?;
        let length = length.get_u64();
        if length > MESSAGE_BYTES_MAX {
            return Err(short());
        }
        let length = usize::try_from(length).map_err(|_too_long| short())?;
        let encoded = self.exactly(length, share).await?.ok_or_else(short)?;
        let message = bounded_decode::message(encoded).map_err(|_malformed| short())?;
        if message.r#type() != MessageType::MsgSnap || message.snapshot.is_none() {
            return Err(Refused::bad("wrong raft message type"));
        }
        Ok(message)
    }

    async fn exactly(
        &mut self,
        needed: usize,
        share: &mut Reservation,
    ) -> Result<Option<Bytes>, Refused> {
        let mut all = BytesMut::new();
        while all.len() < needed {
            if self.rest.is_empty() && !self.more().await? {
                return Ok(None);
            }
            let missing = needed - all.len();
            let taken = self.rest.split_to(missing.min(self.rest.len()));
            all.extend_from_slice(&taken);
            if !share.resize(all.capacity()) {
                return Err(Refused::failed("too many messages are being received"));
            }
        }
        Ok(Some(all.freeze()))
    }

    /// Returns `bytes`, or what is left; `None` at the end.
    pub async fn piece(&mut self, bytes: usize) -> Result<Option<Bytes>, Refused> {
        let mut piece = BytesMut::with_capacity(bytes);
        while piece.len() < bytes {
            if self.rest.is_empty() && !self.more().await? {
                break;
            }
            let missing = bytes - piece.len();
            piece.extend_from_slice(&self.rest.split_to(missing.min(self.rest.len())));
        }
        Ok((!piece.is_empty()).then(|| piece.freeze()))
    }

    /// Waits for more data. Returns false at the end.
    async fn more(&mut self) -> Result<bool, Refused> {
        match self.body.frame().await {
            None => Ok(false),
            Some(Err(error)) => Err(Refused::failed(error)),
            Some(Ok(frame)) => {
                self.rest = frame.into_data().unwrap_or_default();
                Ok(true)
            }
        }
    }
}
