//! Snapshots between members: made from a view, sent as a file, converted to a backend beside the
//! current one, and installed.
//!
//! Each step happens at its own time, on the disks of both members, so that crashes can happen in
//! between.

use std::time::Duration;

use node::{Answer, Completion, Event, IncomingSnapshot, PreparedState, SnapshotFormat, Token};
use proto::raftpb;

use super::{Due, Step, World};
use crate::check::Violation;
use crate::cluster::Member;

/// A receiver stores a file in pieces of this size.
const PIECE_BYTES: usize = 10_000;

/// How often a sender checks whether the snapshot's index is durable.
const DURABLE_POLL: Duration = Duration::from_millis(5);

/// The longest time that a file is in transit.
const DELAY_MAX: Duration = Duration::from_secs(4);

/// A snapshot in transit.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) from: usize,
    /// The life of the sender.
    pub(crate) from_life: u32,
    pub(crate) message: raftpb::Message,
    pub(crate) file: Vec<u8>,
}

/// A snapshot that was passed to a node.
#[derive(Debug)]
pub(super) struct Installing {
    member: usize,
    life: u32,
    from: usize,
    from_life: u32,
}

impl World {
    pub(super) fn send_snapshot(&mut self, from: usize, to: usize, message: raftpb::Message) {
        let pause = self.disk_pause_of(from);
        self.soon(from, pause, Step::MakeSnapshot { to, message: Box::new(message) });
    }

    /// Makes the file as soon as the message's index is durable.
    pub(super) fn make_snapshot(
        &mut self,
        from: usize,
        to: usize,
        mut message: Box<raftpb::Message>,
    ) -> Result<(), Violation> {
        let Some(process) = &self.members[from].process else { return Ok(()) };
        let reader = process.node.reader();
        let offered = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
        if reader.durable_index() < offered {
            self.soon(from, DURABLE_POLL, Step::MakeSnapshot { to, message });
            return Ok(());
        }
        let made = made_of(&reader, &mut message);
        let file = match made {
            Ok(file) => file,
            Err(error) if !self.has_bad_disk(from) => {
                return Err(Violation(format!("a snapshot cannot be made: {error}")));
            }
            Err(_) => {
                self.snapshot_sent(from, to, false);
                return Ok(());
            }
        };
        let now = self.queue.now();
        self.trace.line(now, || format!("m{} sends a snapshot to m{}", from + 1, to + 1));
        let is_lost =
            self.is_working() && self.rng.below(1000) < self.scenario.network.lost_permille;
        if is_lost || !self.links.is_open(from, to, now) || self.members[to].process.is_none() {
            self.snapshot_sent(from, to, false);
            return Ok(());
        }
        let from_life = self.members[from].life;
        let transfer = Transfer { from, from_life, message: *message, file };
        // Even a slow one has arrived before all work has to be finished.
        let delay = (self.delay() * 3).min(DELAY_MAX);
        self.queue.after(delay, Due::Snapshot { to, transfer: Box::new(transfer) });
        Ok(())
    }

    /// Reports the result to the sender.
    fn snapshot_sent(&mut self, from: usize, to: usize, is_done: bool) {
        let peer = self.members[to].id;
        self.report(from, Event::SnapshotSent { peer, is_done });
    }

    fn answer_sender(&mut self, (from, life): (usize, u32), to: usize, is_done: bool) {
        if self.members[from].life == life {
            self.snapshot_sent(from, to, is_done);
        }
    }

    /// Notifies the sender that the receiving process is gone.
    pub(super) fn cut_transfer(&mut self, to: usize) {
        let sender = self.process(to).and_then(|process| process.receiving_from);
        if let Some(sender) = sender {
            self.answer_sender(sender, to, false);
        }
    }

    /// Begins to receive a file.
    pub(super) fn receive(&mut self, to: usize, transfer: Box<Transfer>) {
        let sender = (transfer.from, transfer.from_life);
        let now = self.queue.now();
        let is_open = self.links.is_open(transfer.from, to, now);
        let is_free = self.process(to).is_some_and(|process| process.receiving_from.is_none());
        if !is_open || !is_free || !self.admits(transfer.from, to) {
            self.answer_sender(sender, to, false);
            return;
        }
        if let Some(process) = self.process(to) {
            process.receiving_from = Some(sender);
        }
        let pause = self.disk_pause_of(to);
        self.soon(to, pause, Step::StoreSnapshot(transfer));
    }

    /// Writes the file to the receiver's disk.
    pub(super) fn store_snapshot(&mut self, to: usize, transfer: Box<Transfer>) {
        let stored = store(&self.members[to], &transfer);
        self.trace
            .line(self.queue.now(), || format!("m{} stores: {:?}", to + 1, stored.as_ref().err()));
        let Ok(incoming) = stored else { return self.refuse_snapshot(to, &transfer) };
        let pause = self.disk_pause_of(to);
        self.soon(to, pause, Step::PrepareSnapshot(transfer, Box::new(incoming)));
    }

    fn refuse_snapshot(&mut self, to: usize, transfer: &Transfer) {
        if let Some(process) = self.process(to) {
            process.receiving_from = None;
        }
        self.answer_sender((transfer.from, transfer.from_life), to, false);
    }

    /// Converts the file to a backend, and passes it to the node.
    pub(super) fn prepare_snapshot(
        &mut self,
        to: usize,
        transfer: Box<Transfer>,
        incoming: IncomingSnapshot,
    ) -> Result<(), Violation> {
        let prepared = match prepare(&self.members[to], &transfer, incoming) {
            Ok(prepared) => prepared,
            Err(fault) if self.members[to].disk.faults_struck() == 0 => {
                return Err(Violation(format!("a snapshot cannot be taken: {fault}")));
            }
            Err(_) => {
                self.refuse_snapshot(to, &transfer);
                return Ok(());
            }
        };
        self.installs.count += 1;
        // Different from the tokens of clients, which count from 1.
        let token = Token(u64::MAX - self.installs.count);
        let life = self.members[to].life;
        let Transfer { from, from_life, message, .. } = *transfer;
        self.installs.in_progress.insert(token, Installing { member: to, life, from, from_life });
        let prepared = Box::new(prepared);
        let message = Box::new(message);
        self.arrive(to, Event::InstallSnapshot { token, message, prepared });
        Ok(())
    }

    /// Processes the answer to a snapshot; returns false if the token is not that of one.
    pub(super) fn installed(&mut self, Completion { token, answer }: &Completion) -> bool {
        let Some(Installing { member, life, from, from_life }) =
            self.installs.in_progress.remove(token)
        else {
            return false;
        };
        let is_done = matches!(answer, Answer::SnapshotInstalled);
        self.summary.installed += u64::from(is_done);
        // The sender of a lost process was notified when it ended.
        if self.members[member].life == life
            && let Some(process) = self.process(member)
        {
            process.receiving_from = None;
            self.answer_sender((from, from_life), member, is_done);
        }
        true
    }
}

/// Makes the database file of the durable state, and sets the message's index to that of the file.
pub(crate) fn made_of(
    reader: &machine::Reader,
    message: &mut raftpb::Message,
) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let view = reader.snapshot()?;
    let membership = view.membership()?;
    let machine::schema::ConfState { voters, learners } = view.conf_state().clone();
    let conf_state = raftpb::ConfState { voters, learners, ..Default::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state, index: view.index(), term: view.term() };
    let data = node::membership_document(&membership);
    message.snapshot = Some(raftpb::Snapshot { data, metadata });
    if format_at(view.index()) == SnapshotFormat::Copy {
        let (mut copy, mut file) = (view.copy(), Vec::new());
        while let piece @ [_, ..] = &copy.read(PIECE_BYTES)?[..] {
            file.extend_from_slice(piece);
        }
        return Ok(file);
    }
    let mut image = view.image()?;
    let (mut file, mut piece) = (Vec::new(), Vec::new());
    while image.next_piece(&mut piece)? {
        file.extend_from_slice(&piece);
    }
    Ok(file)
}

/// Half of the snapshots have each format.
fn format_at(index: u64) -> SnapshotFormat {
    if index.is_multiple_of(2) { SnapshotFormat::Copy } else { SnapshotFormat::Etcd }
}

pub(crate) fn store(
    member: &Member,
    transfer: &Transfer,
) -> Result<IncomingSnapshot, machine::Fault> {
    let index = transfer.message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
    let (disk, options) = (member.disk.mount(), member.config.backend.options);
    let mut incoming =
        IncomingSnapshot::create(disk, &member.database(), format_at(index), index, options)?;
    for piece in transfer.file.chunks(PIECE_BYTES) {
        incoming.receive(piece)?.store()?;
    }
    Ok(incoming)
}

/// Processes a received file like the server.
pub(crate) fn prepare(
    member: &Member,
    transfer: &Transfer,
    incoming: IncomingSnapshot,
) -> Result<PreparedState, machine::Fault> {
    let status = member.process.as_ref().expect("it takes a step").node.status();
    let own = status.label();
    incoming.prepare(own, &transfer.message, member.config.machine_options())
}
