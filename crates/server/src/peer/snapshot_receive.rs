//! Receives a snapshot from a leader (`docs/reference/peer-protocol.md` §5): stores it in a file, imports it into a new
//! backend, and passes that to the node, which installs it if raft accepts it.
//!
//! One snapshot is received at a time, with one piece of it in memory. It leaves the log enough free disk space. A
//! snapshot that is truncated, invalid or does not match its message changes nothing. An unfinished one is replaced by
//! that of a newer leader, or by a newer one of the same sender, because raft would ignore it.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use node::Identity;
use proto::raftpb::{self, MessageType};
use service::Services;
use service::api::status::Status;
use service::budget::{Budget, Reservation};
use service::histogram::Histogram;
use storage::backend;
use storage::{Disk, File, OpenMode, snap};
use tokio::sync::{Mutex, MutexGuard, Notify};

use super::bounded_decode;
use super::handshake::Refused;
use super::inbox::NodeInbox;
use crate::metrics::{NetworkStats, PeerStats};

/// Bytes of the message, as in etcd.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Bytes that are collected before they are written.
const PIECE_BYTES: usize = 1 << 20;

/// Time in which the sender has to send its message, and then each [`PIECE_BYTES`]; it may be busy producing the file.
/// A slower sender would block others.
const PIECE_TIMEOUT: Duration = Duration::from_mins(1);

/// Time in which a replaced snapshot has to end. A write in progress is finished first.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Free disk space that is left to the log, without which the member would stop.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// On a small disk, one part in this many of the free space is left instead, if that is less.
const FREE_PART_MIN: u64 = 8;

/// The name of an incomplete file. It is removed at the next start.
const TEMPORARY: &str = "tmp.snap.db";

/// Where snapshots are stored, and how they are opened.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The directory of snapshots and of the backend.
    pub snap_dir: PathBuf,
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
            let taken = receiver.take(message, body, &stats);
            stats.snapshots_received.counted(taken).await
        });
        task.await.unwrap_or_else(|ended| Err(Refused::failed(ended)))
    }

    async fn take(
        &self,
        message: raftpb::Message,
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
        tracing::info!(from, index, "receiving database snapshot");
        let bytes = self.store(index, (body, &replaced), stats).await?;
        let received = started.elapsed();
        self.network.database_save.observe(received);
        let Settings { disk, database, machine, backend, .. } = self.settings.clone();
        let status = self.services.status();
        let (own, copy) =
            (Identity { member: status.member(), cluster: status.cluster() }, message.clone());
        let prepare =
            move || node::prepare_snapshot(&disk, &database, (own, &copy), (backend, machine));
        let prepared = self.long(prepare).await?;
        // Not rejected if the inbox is full: the node takes care of the files in any case.
        let send = async |event| self.inbox.send_snapshot(event).await;
        let installed = self.services.node().install(message, prepared, send);
        let is_taken = self
            .network
            .installing(installed)
            .await
            .map_err(|failure| Refused::failed(Status::from(failure).message))?;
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

    async fn long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, machine::Fault> + Send + 'static,
    ) -> Result<T, Refused> {
        let done = self.services.workers().cluster.run(work).await;
        done.map_err(|status| Refused::failed(status.message))?.map_err(|fault| {
            tracing::warn!(%fault, "cannot take a snapshot");
            Refused::failed(fault)
        })
    }

    /// Writes the database to its file and syncs it. Returns its length. Removes an incomplete file.
    async fn store(
        &self,
        index: u64,
        coming: (Pieces, &Notify),
        stats: &PeerStats,
    ) -> Result<u64, Refused> {
        let Settings { disk, snap_dir, .. } = self.settings.clone();
        let temporary = snap_dir.join(TEMPORARY);
        let stored = self.store_as((index, &temporary), coming, stats).await;
        if stored.is_err() {
            let removed = self.long(move || {
                disk.remove_file(&temporary).map_err(|error| fault("remove", &temporary, error))
            });
            drop(removed.await);
        }
        stored
    }

    async fn store_as(
        &self,
        (index, temporary): (u64, &Path),
        (mut body, replaced): (Pieces, &Notify),
        stats: &PeerStats,
    ) -> Result<u64, Refused> {
        let Settings { disk, snap_dir, .. } = self.settings.clone();
        let temporary = temporary.to_owned();
        let created = Arc::clone(&disk);
        let path = temporary.clone();
        let (mut file, mut free) = self.long(move || create(&*created, &path)).await?;
        let free_min = FREE_BYTES_MIN.min(free / FREE_PART_MIN);
        let mut written = 0;
        loop {
            let piece = tokio::select! {
                biased;
                () = replaced.notified() => {
                    return Err(Refused::failed("a newer snapshot has come"));
                }
                piece = in_time(body.piece(PIECE_BYTES)) => piece?,
            };
            let Some(piece) = piece else { break };
            let (at, path, disk) = (written, temporary.clone(), Arc::clone(&disk));
            written += piece.len() as u64;
            stats.received(piece.len());
            (file, free) = self.long(move || write(&*disk, file, &path, at, &piece)).await?;
            // The backend that is made from it needs as much space again.
            if free < free_min + written {
                tracing::warn!(written, free, "refused a database snapshot: the disk is too small");
                return Err(Refused::failed("not enough free space for the snapshot"));
            }
        }
        let target = snap::database_path(&snap_dir, index);
        let network = Arc::clone(&self.network);
        let finish = move || finish(&*disk, &*file, &temporary, &target, &network.database_fsync);
        self.long(finish).await?;
        Ok(written)
    }
}

async fn in_time<T>(part: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
    let part = tokio::time::timeout(PIECE_TIMEOUT, part).await;
    part.unwrap_or_else(|_elapsed| Err(Refused::failed("the sender does not go on")))
}

fn fault(operation: &'static str, path: &Path, source: std::io::Error) -> machine::Fault {
    storage::Fault::io(operation, path, source).into()
}

/// A file, and the free disk space.
type Growing = (Box<dyn File>, u64);

fn create(disk: &dyn Disk, path: &Path) -> Result<Growing, machine::Fault> {
    let file = disk.open(path, OpenMode::Create).map_err(|error| fault("create", path, error))?;
    file.set_len(0).map_err(|error| fault("empty", path, error))?;
    Ok((file, free_bytes(disk, path)?))
}

fn write(
    disk: &dyn Disk,
    file: Box<dyn File>,
    path: &Path,
    at: u64,
    piece: &[u8],
) -> Result<Growing, machine::Fault> {
    file.write_all_at(at, piece).map_err(|error| fault("write", path, error))?;
    Ok((file, free_bytes(disk, path)?))
}

fn free_bytes(disk: &dyn Disk, path: &Path) -> Result<u64, machine::Fault> {
    disk.available_bytes(path).map_err(|error| fault("measure free space for", path, error))
}

fn finish(
    disk: &dyn Disk,
    file: &dyn File,
    path: &Path,
    target: &Path,
    fsync: &Histogram,
) -> Result<(), machine::Fault> {
    let started = Instant::now();
    file.sync_data().map_err(|error| fault("sync", path, error))?;
    fsync.observe(started.elapsed());
    disk.rename(path, target).map_err(|error| fault("rename", path, error))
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

    /// Returns about `bytes`, or what is left; `None` at the end.
    pub async fn piece(&mut self, bytes: usize) -> Result<Option<Bytes>, Refused> {
        let mut piece = BytesMut::new();
        while piece.len() < bytes {
            if self.rest.is_empty() && !self.more().await? {
                break;
            }
            piece.extend_from_slice(&std::mem::take(&mut self.rest));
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
