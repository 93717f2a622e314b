//! Sends messages to other members and decides which connection each message takes.
//!
//! Follows the membership as applied by this member. Belongs to the peer thread.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use machine::Reader;
use machine::membership::Membership;
use node::Event;
use proto::raftpb::{self, MessageType};
use service::Services;
use service::worker_pool::WorkerPool;
use text::go_duration::GoDuration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::codec::{Kind, report_frame};
use super::handshake::{Introduced, Own, Recipient, SenderStatus};
use super::inbox::NodeInbox;
use super::pipeline::{Pipeline, Settings};
use super::shared_socket::SharedSocket;
use super::snapshot_send::SnapshotSender;
use super::stream_reader::StreamReader;
use super::streams::Streams;
use super::urls::Urls;
use super::{probe, stream_writer};
use crate::metrics::PeerStats;
use crate::runtime::outbox::Outgoing;

/// Senders that are not members here but can be answered by POST. A new one replaces the oldest.
const REMOTES_MAX: usize = 64;

/// The transport of this member.
#[derive(Debug)]
pub struct Transport {
    own: Own,
    reader: Reader,
    workers: WorkerPool,
    node_inbox: NodeInbox,
    streams: Arc<Streams>,
    settings: Rc<Settings>,
    /// The members at the time when this member joined the cluster.
    known_members: Vec<KnownMember>,
    state: RefCell<State>,
}

/// The id and peer URLs of an existing member of the cluster that this member joins.
pub type KnownMember = (u64, Vec<String>);

#[derive(Debug, Default)]
struct State {
    /// When the last heartbeat to each member was sent, and in which term.
    heartbeats: BTreeMap<u64, (u64, Instant)>,
    /// The membership that `peers` is based on.
    seen: Option<Arc<Membership>>,
    peers: BTreeMap<u64, Peer>,
    /// Ids of `remotes`, the oldest first.
    order: Vec<u64>,
    remotes: BTreeMap<u64, Pipeline>,
    /// Streams that were replaced and still have data to send.
    ending: Vec<stream_writer::StreamWriter>,
}

/// Another member.
#[derive(Debug)]
struct Peer {
    urls: Rc<Urls>,
    stats: Arc<PeerStats>,
    /// Streams that it has asked for.
    streams: BTreeMap<Kind, stream_writer::StreamWriter>,
    pipeline: Pipeline,
    /// The tasks that read its streams and probe it.
    links: Vec<AbortHandle>,
    /// The task that sends it a snapshot. Raft sends at most one to each follower at a time.
    sending: Option<AbortHandle>,
}

impl Transport {
    /// Creates the transport; [`Transport::follow`] connects it. `known_members` are treated as members until this
    /// member knows from the log that it belongs to the cluster, since the log or a snapshot has to come from them.
    pub fn new(
        own: Own,
        services: &Services,
        node_inbox: NodeInbox,
        streams: Arc<Streams>,
        settings: Settings,
        known_members: Vec<KnownMember>,
    ) -> Self {
        Self {
            own,
            reader: services.reader().clone(),
            workers: services.workers().short.clone(),
            node_inbox,
            streams,
            settings: Rc::new(settings),
            known_members,
            state: RefCell::default(),
        }
    }

    /// The ids of this member and its cluster.
    pub fn own(&self) -> Own {
        self.own
    }

    /// Sends events to the node.
    pub fn node_inbox(&self) -> &NodeInbox {
        &self.node_inbox
    }

    /// Returns whether there are other members.
    pub fn has_peers(&self) -> bool {
        !self.state.borrow().peers.is_empty()
    }

    /// The settings of requests to members.
    pub fn settings(&self) -> &Rc<Settings> {
        &self.settings
    }

    /// The membership as applied by this member.
    pub fn membership(&self) -> Arc<Membership> {
        self.reader.membership()
    }

    /// Returns what is known about the member `id`.
    pub fn sender_status(&self, id: u64) -> SenderStatus {
        self.follow();
        if self.state.borrow().peers.contains_key(&id) {
            SenderStatus::Peer
        } else if self.membership().is_removed(id) {
            SenderStatus::Removed
        } else {
            SenderStatus::Unknown
        }
    }

    /// Connects to new members and disconnects from removed ones.
    pub fn follow(&self) {
        let membership = self.reader.membership();
        self.connect_to_new(&membership);
        self.disconnect_removed(membership);
    }

    /// Returns the members at the time of joining, while this member does not know yet that it has joined.
    fn known_members_of(&self, membership: &Membership) -> &[KnownMember] {
        let is_joining = membership.member(self.own.member).is_none();
        if is_joining { &self.known_members } else { &[] }
    }

    fn connect_to_new(&self, membership: &Arc<Membership>) {
        let mut state = self.state.borrow_mut();
        if state.is_current(membership) {
            return;
        }
        let known_members = self
            .known_members_of(membership)
            .iter()
            .filter(|(id, _)| membership.member(*id).is_none() && !membership.is_removed(*id));
        let members = membership.members().map(|member| (member.id, &member.peer_urls));
        let all = members.chain(known_members.map(|(id, urls)| (*id, urls)));
        for (id, texts) in all.filter(|(id, _)| *id != self.own.member) {
            let urls = Urls::parse(texts);
            if let Some(peer) = state.peers.get(&id) {
                peer.urls.replace(urls);
                continue;
            }
            let joined_urls = texts.join(",");
            tracing::info!(peer = format!("{id:x}"), urls = joined_urls, "added remote peer");
            let peer = self.connect(id, urls);
            state.peers.insert(id, peer);
        }
    }

    fn disconnect_removed(&self, membership: Arc<Membership>) {
        let mut state = self.state.borrow_mut();
        if state.is_current(&membership) {
            return;
        }
        let known_members = self.known_members_of(&membership);
        let is_gone = |id: u64| {
            membership.member(id).is_none()
                && (membership.is_removed(id)
                    || known_members.iter().all(|(known, _)| *known != id))
        };
        let State { peers, heartbeats, ending, .. } = &mut *state;
        for (id, mut peer) in peers.extract_if(.., |id, _| is_gone(*id)) {
            for stream in std::mem::take(&mut peer.streams).into_values() {
                stream.end(Instant::now());
                ending.push(stream);
            }
            if peer.sending.as_ref().is_some_and(|sending| !sending.is_finished()) {
                // Its task is aborted with the peer and would never report the result.
                self.report_unsent_snapshot(id);
            }
            peer.disconnect();
            self.streams.detach(id);
            heartbeats.remove(&id);
            self.node_inbox.down(id, &"it is no member any more");
            tracing::info!(removed_remote_peer_id = format!("{id:x}"), "removed remote peer");
        }
        state.seen = Some(membership);
    }

    fn connect(&self, id: u64, urls: Vec<crate::config::Url>) -> Peer {
        let urls = Rc::new(Urls::new(urls));
        let stats = self.node_inbox.network().member(id);
        let links = Kind::ALL.into_iter().map(|kind| {
            let link = StreamReader {
                peer: id,
                own: self.own.member,
                kind,
                urls: Rc::clone(&urls),
                settings: Rc::clone(&self.settings),
                node_inbox: self.node_inbox.clone(),
                stats: Arc::clone(&stats),
            };
            tokio::task::spawn_local(link.run()).abort_handle()
        });
        let mut links: Vec<AbortHandle> = links.collect();
        let probe = probe::run(id, Rc::clone(&urls), Rc::clone(&self.settings), Arc::clone(&stats));
        links.push(tokio::task::spawn_local(probe).abort_handle());
        let pipeline = self.pipeline((id, Recipient::Member), &urls, Arc::clone(&stats));
        Peer { urls, stats, streams: BTreeMap::new(), pipeline, links, sending: None }
    }

    fn pipeline(
        &self,
        receiver: (u64, Recipient),
        urls: &Rc<Urls>,
        stats: Arc<PeerStats>,
    ) -> Pipeline {
        let (urls, settings) = (Rc::clone(urls), Rc::clone(&self.settings));
        Pipeline::new(receiver, urls, settings, self.node_inbox.clone(), stats)
    }

    /// Remembers where an unknown sender can be answered. It may have been added by an entry that has not been applied
    /// here yet.
    pub fn introduce(&self, introduced: Introduced) {
        let Introduced { id, urls } = introduced;
        let mut state = self.state.borrow_mut();
        let is_known = id == self.own.member
            || state.peers.contains_key(&id)
            || state.remotes.contains_key(&id);
        if is_known {
            return;
        }
        if state.order.len() == REMOTES_MAX {
            let first = state.order.remove(0);
            state.remotes.remove(&first);
            if !state.peers.contains_key(&first) {
                self.node_inbox.down(first, &"it was replaced by a newer sender");
            }
        }
        tracing::info!(remote = format!("{id:x}"), "added remote peer that is no member here yet");
        // Its counters are not part of the metrics: see `NetworkStats`.
        let recipient = Recipient::Unknown { reader: self.reader.clone(), own: self.own.member };
        let remote = self.pipeline((id, recipient), &Rc::new(Urls::new(urls)), Arc::default());
        state.order.push(id);
        state.remotes.insert(id, remote);
    }

    /// Starts the stream that a peer has asked for and replaces the former one. Returns `None` if it is no longer a
    /// peer.
    pub fn attach(
        &self,
        id: u64,
        kind: Kind,
        connection: (SharedSocket, Rc<Notify>),
    ) -> Option<stream_writer::Body> {
        let mut state = self.state.borrow_mut();
        let peer = state.peers.get_mut(&id)?;
        let (sender, body) = stream_writer::channel(kind, connection, Arc::clone(&peer.stats));
        self.streams.attach((id, kind), Arc::clone(sender.stream()));
        if let Some(former) = peer.streams.insert(kind, sender) {
            former.end(Instant::now());
            state.ending.push(former);
        }
        Some(body)
    }

    /// Sends the messages of the node.
    pub fn send(&self, outgoing: Outgoing) {
        let membership = self.reader.membership();
        self.connect_to_new(&membership);
        let mut lost = outgoing.lost;
        outgoing.lost_snapshots.into_iter().for_each(|peer| self.report_unsent_snapshot(peer));
        let mut state = self.state.borrow_mut();
        if let Some(frame) = outgoing.report.map(|report| report_frame(*report)) {
            for writer in state.peers.values().filter_map(|peer| peer.streams.get(&Kind::Message)) {
                writer.stream().add_frame(&frame);
            }
        }
        for message in &outgoing.messages {
            if message.r#type() == MessageType::MsgHeartbeat {
                state.watch_heartbeat(message, self.settings.heartbeat_interval, &self.node_inbox);
            }
        }
        for message in outgoing.messages {
            let to = message.to;
            if message.r#type() == MessageType::MsgSnap {
                self.send_snapshot(&mut state, message);
                continue;
            }
            let is_sent = match state.peers.get(&to) {
                Some(peer) => peer.send(message),
                None => state.remotes.get(&to).is_some_and(|remote| remote.send(message)),
            };
            if !is_sent && lost.insert(to) && state.peers.contains_key(&to) {
                tracing::warn!(
                    remote_peer_id = format!("{to:x}"),
                    "dropped internal Raft message since sending buffer is full (overloaded network)"
                );
            }
        }
        let streams = state.peers.values().flat_map(|peer| peer.streams.values());
        streams.for_each(|sender| sender.stream().flush());
        drop(state);
        self.report(lost);
        // Only now, because the last message to a removed member notifies it of the removal.
        self.disconnect_removed(membership);
    }

    /// Starts to send a snapshot.
    fn send_snapshot(&self, state: &mut State, message: raftpb::Message) {
        let Some(peer) = state.peers.get_mut(&message.to) else {
            self.report_unsent_snapshot(message.to);
            return;
        };
        let sending = SnapshotSender {
            urls: Rc::clone(&peer.urls),
            settings: Rc::clone(&self.settings),
            node_inbox: self.node_inbox.clone(),
            reader: self.reader.clone(),
            workers: self.workers.clone(),
            stats: Arc::clone(&peer.stats),
        };
        let sending = tokio::task::spawn_local(sending.run(message)).abort_handle();
        // An unfinished one belongs to an earlier term, and raft no longer waits for it.
        if let Some(former) = peer.sending.replace(sending) {
            former.abort();
        }
    }

    /// Reports to raft, which waits for the end of each snapshot, that one was not sent.
    fn report_unsent_snapshot(&self, peer: u64) {
        let node_inbox = self.node_inbox.clone();
        tokio::task::spawn_local(async move {
            node_inbox.send(Event::SnapshotSent { peer, is_done: false }).await;
        });
    }

    fn report(&self, lost: BTreeSet<u64>) {
        for peer in lost {
            if let Some(stats) = self.node_inbox.network().known(peer) {
                stats.sent_failed();
            }
            self.node_inbox.unreachable(peer);
        }
    }

    /// Sends heartbeats on idle streams and closes those that the peer does not read.
    pub fn send_heartbeats(&self, now: Instant) {
        self.follow();
        let mut state = self.state.borrow_mut();
        for peer in state.peers.values_mut() {
            peer.streams.retain(|_, stream| stream.send_heartbeat(now));
        }
        state.ending.retain(|stream| stream.wind_down(now));
    }
}

impl State {
    /// Returns whether `peers` is based on `membership`.
    fn is_current(&self, membership: &Arc<Membership>) -> bool {
        self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, membership))
    }

    /// Logs a heartbeat that is sent late: its receiver may already start an election.
    fn watch_heartbeat(
        &mut self,
        message: &raftpb::Message,
        interval: Duration,
        node_inbox: &NodeInbox,
    ) {
        let now = Instant::now();
        let last = self.heartbeats.insert(message.to, (message.term, now));
        let Some((_, last)) = last.filter(|(term, _)| *term == message.term) else { return };
        let Some(exceeded) = now.duration_since(last).checked_sub(2 * interval) else { return };
        node_inbox.network().late_heartbeat();
        tracing::warn!(
            to = format!("{:x}", message.to),
            heartbeat_interval = %GoDuration::from(interval),
            expected_duration = %GoDuration::from(2 * interval),
            exceeded_duration = %GoDuration::from(exceeded),
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
        );
    }
}

impl Peer {
    /// Stops the tasks for this peer. Messages that are being posted have a moment to finish.
    fn disconnect(self) {
        self.links.iter().chain(&self.sending).for_each(AbortHandle::abort);
        self.pipeline.wind_down();
    }

    /// Sends a message on the best connection (`peer/protocol.md` §6.1). Returns false if it is lost.
    fn send(&self, message: raftpb::Message) -> bool {
        let streams = Kind::of(&message).iter().filter_map(|kind| self.streams.get(kind));
        match streams.map(stream_writer::StreamWriter::stream).find(|stream| stream.is_attached()) {
            Some(stream) => stream.add(&message),
            None => self.pipeline.send(message),
        }
    }
}
