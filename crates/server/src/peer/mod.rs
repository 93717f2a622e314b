//! Communication with other members by etcd's peer protocol, "rafthttp" (`peer/protocol.md`).
//!
//! One thread with its own runtime does all of it, so raft messages never wait for clients. The node puts messages into
//! its outbox, which writes short ones directly to [`streams`]. The [`transport`] sends the others by a stream or a
//! [`pipeline`]. Messages from peers arrive through a [`stream_reader`] or the peer port ([`http`]), and reach the node
//! through the [`inbox`].

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use node::{COMMIT_DELAY_MAX, Event};
use port::listen::accept::AcceptedSocket;
use port::listen::negotiate::Socket;
use port::system::local_tasks;
use port::tls::ServerTls;
use process::scheduling;
use proto::raftpb::MessageType;
use rpc::future::LocalFuture;
use service::{Services, ThreadRole, corruption};
use tokio::sync::{Notify, mpsc};

use self::http::PeerHttp;
use crate::runtime::message_bytes::QueuedBytes;
use crate::runtime::outbox::Outbox;
use crate::shared::Shared;
use connect::Connector;
use handshake::Own;
use inbox::NodeInbox;
use pipeline::Settings;
use streams::Streams;
use transport::{KnownMember, Transport};

pub mod bounded_decode;
pub mod codec;
pub mod connect;
pub mod connection_limit;
pub mod handshake;
pub mod http;
pub mod inbox;
mod interim;
pub mod member_client;
pub mod pipeline;
pub mod probe;
pub mod repair;
pub mod shared_socket;
pub mod snapshot_receive;
pub mod snapshot_send;
pub mod stream_reader;
pub mod stream_writer;
pub mod streams;
pub mod survey;
pub mod transport;
pub mod urls;
pub mod version_monitor;

/// Time for the last messages to be sent after the node has ended.
const LAST_MESSAGES_TIMEOUT: Duration = Duration::from_millis(100);

/// Creates a task from the services of the thread that runs it.
pub(crate) type Task = Box<dyn FnOnce(Services) -> LocalFuture<()> + Send>;

/// The configuration of the peer thread.
pub(crate) struct PeerThread {
    /// The ids of this member and its cluster.
    pub own: Own,
    /// The advertised peer URLs, separated by commas.
    pub advertised: String,
    /// Opens connections to members.
    pub connector: Connector,
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// What it shares with the serving threads; the last mailbox belongs to this thread.
    pub shared: Shared,
    /// Where received snapshots are stored.
    pub snapshots: snapshot_receive::Settings,
    /// Time between two checks whether a downgrade is complete.
    pub downgrade_interval: Duration,
    /// When data is compared with other members.
    pub corruption: corruption::Settings,
    /// Further tasks of the member, which no client can delay on this thread.
    pub tasks: Vec<Task>,
    /// Bytes of received messages that the node has not handled yet.
    pub queued_bytes: Arc<QueuedBytes>,
    /// Messages of the node.
    pub outbox: Arc<Outbox>,
    /// Streams to other members; the outbox writes short messages to them.
    pub streams: Arc<Streams>,
    /// The members at the time when this member joined the cluster.
    pub known_members: Vec<KnownMember>,
    /// Accepted sockets of the peer port.
    pub sockets: mpsc::Receiver<AcceptedSocket>,
}

impl PeerThread {
    /// Starts the thread.
    pub(crate) fn spawn(self) -> std::io::Result<JoinHandle<()>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        thread::Builder::new().name("peers".into()).spawn(move || {
            scheduling::prefer_latency();
            local_tasks::block_on(&runtime, self.run());
        })
    }

    async fn run(self) {
        let Self { own, advertised, connector, shared, .. } = self;
        let introduction = handshake::introduction(own, &advertised);
        let heartbeat_interval = self.heartbeat_interval;
        let settings = Settings { introduction, connector, heartbeat_interval };
        let network = Arc::clone(&shared.metrics.network);
        let member = &shared.member;
        let number = member.mailboxes.len() - 1;
        let number = u8::try_from(number).expect("serving threads are bounded by configuration");
        let services = member.services(number);
        let own_tasks = member.connect(number, &services);
        let node_inbox = NodeInbox::new(
            member.inbox.clone(),
            self.queued_bytes,
            Arc::clone(&member.handles.peers),
            Arc::clone(&network),
            member.started,
        );
        let transport = Rc::new(Transport::new(
            own,
            &services,
            node_inbox,
            self.streams,
            settings,
            self.known_members,
        ));
        transport.follow();
        let downgrade = version_monitor::watch_downgrade(
            Rc::clone(&transport),
            services.clone(),
            self.downgrade_interval,
        );
        services.start_tasks(ThreadRole::Peers(self.corruption));
        for task in self.tasks {
            tokio::task::spawn_local(task(services.clone()));
        }
        let status = Arc::clone(&member.handles.status);
        let server =
            PeerHttp::new(Rc::clone(&transport), services.clone(), self.snapshots, network);
        let connector = transport.settings().connector.clone();
        let heartbeat = Rc::new(Notify::new());
        let versions = version_monitor::watch(Rc::clone(&transport), status, Rc::clone(&heartbeat));
        let tasks = [
            tokio::task::spawn_local(survey::watch(
                connector,
                services,
                Rc::clone(&server.callers),
            )),
            tokio::task::spawn_local(accept(self.sockets, Rc::new(server))),
            tokio::task::spawn_local(send_heartbeats(Rc::clone(&transport))),
            tokio::task::spawn_local(versions),
            tokio::task::spawn_local(downgrade),
        ];
        send_all(&self.outbox, &transport, &heartbeat).await;
        if transport.has_peers() {
            tokio::time::sleep(LAST_MESSAGES_TIMEOUT).await;
        }
        tasks.iter().chain(&own_tasks).for_each(tokio::task::JoinHandle::abort);
    }
}

/// Sends the messages of the node until it has ended.
async fn send_all(outbox: &Arc<Outbox>, transport: &Transport, heartbeat: &Notify) {
    loop {
        let outgoing = poll_fn(|context| outbox.poll_take(context)).await;
        let closed = outgoing.closed;
        if outgoing.has_unsent_commit {
            let node_inbox = transport.node_inbox().clone();
            tokio::task::spawn_local(send_commit(Arc::clone(outbox), node_inbox));
        }
        if outgoing.messages.iter().any(|it| it.r#type() == MessageType::MsgHeartbeat) {
            heartbeat.notify_one();
        }
        transport.send(outgoing);
        if closed {
            break;
        }
    }
}

async fn accept(mut sockets: mpsc::Receiver<AcceptedSocket>, server: Rc<PeerHttp>) {
    while let Some(accepted) = sockets.recv().await {
        let AcceptedSocket { socket, protocols, .. } = accepted;
        tokio::task::spawn_local(serve(socket, protocols.tls, Rc::clone(&server)));
    }
}

async fn serve(socket: Socket, tls: Option<Arc<ServerTls>>, server: Rc<PeerHttp>) {
    let stream = match socket {
        Socket::Tcp(stream, address) => match tokio::net::TcpStream::from_std(stream) {
            Ok(stream) => return server.serve(stream, Some(address), tls).await,
            Err(error) => Err(error),
        },
        Socket::Unix(stream) => tokio::net::UnixStream::from_std(stream),
    };
    match stream {
        Ok(stream) => server.serve(stream, None, tls).await,
        Err(error) => tracing::warn!(%error, "could not serve a connection of a member"),
    }
}

/// Asks the node to send the commit index, in case no other message has carried it to all followers by then.
async fn send_commit(outbox: Arc<Outbox>, node_inbox: NodeInbox) {
    const { assert!(COMMIT_DELAY_MAX.as_millis() == 1) };
    // Timers end with the current millisecond, so this takes one at most.
    tokio::time::sleep(Duration::from_nanos(1)).await;
    outbox.commit_requested();
    node_inbox.send(Event::SendCommit).await;
}

/// Sends heartbeats on idle streams and follows the membership while there is nothing to send.
async fn send_heartbeats(transport: Rc<Transport>) {
    loop {
        transport.send_heartbeats(Instant::now());
        tokio::time::sleep(stream_writer::HEARTBEAT_INTERVAL).await;
    }
}
