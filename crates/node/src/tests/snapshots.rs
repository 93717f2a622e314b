//! Transfers snapshots between the members of a world, like the shell.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use proto::raftpb;
use storage::{Disk, OpenMode, OrFault as _, snap};

use super::world::{World, data_dir};
use crate::*;

/// A snapshot that a member is installing.
pub(super) struct Installing {
    from: String,
    to: String,
    /// The receiver's id.
    peer: u64,
}

impl World {
    /// Sends snapshots whose content is durable at their senders; returns whether there was one.
    pub(super) fn send_snapshots(&mut self) -> Result<bool, Box<dyn Error>> {
        let mut has_sent = false;
        for message in std::mem::take(&mut self.snapshots) {
            let Some(from) = self.name_of(message.from) else { continue };
            let offered = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.metadata.index);
            let process = self.members.get(&from).and_then(|member| member.process.as_ref());
            let Some(reader) = process.map(|process| process.node.reader()) else { continue };
            if reader.durable_index() < offered {
                self.snapshots.push(message);
                continue;
            }
            has_sent = true;
            let peer = message.to;
            match self.name_of(peer) {
                Some(to) if !self.members[&from].is_cut && !self.members[&to].is_cut => {
                    self.transfer(&reader, &from, &to, message)?;
                }
                _ => self.give_to(&from, Event::SnapshotSent { peer, is_done: false })?,
            }
        }
        Ok(has_sent)
    }

    /// Sends a snapshot in the chosen member's term that raft has not requested.
    pub(super) fn send_snapshot_to(&mut self, to: &str) -> Result<(), Box<dyn Error>> {
        let from = self.chosen.clone();
        let node = &self.process()?.node;
        let (reader, status) = (node.reader(), node.status());
        let receiver = self.members.get(to).and_then(|member| member.process.as_ref());
        let message = raftpb::Message {
            r#type: raftpb::MessageType::MsgSnap.into(),
            from: status.member(),
            to: receiver.ok_or("no process runs")?.node.status().member(),
            term: status.term(),
            ..Default::default()
        };
        self.transfer(&reader, &from, to, message)?;
        self.settle()
    }

    /// Creates a snapshot's file at its sender, converts it to a backend at its receiver, and gives it to the
    /// receiver's node.
    fn transfer(
        &mut self,
        reader: &machine::Reader,
        from: &str,
        to: &str,
        mut message: raftpb::Message,
    ) -> Result<(), Box<dyn Error>> {
        let view = reader.snapshot()?;
        let machine::schema::ConfState { voters, learners } = view.conf_state().clone();
        let conf_state = raftpb::ConfState { voters, learners, ..Default::default() };
        let index = view.index();
        let metadata = raftpb::SnapshotMetadata { conf_state, index, term: view.term() };
        let data = membership_document(&view.membership()?);
        message.snapshot = Some(raftpb::Snapshot { data, metadata });
        let mut image = view.image()?;
        let (mut file, mut piece) = (Vec::new(), Vec::new());
        while image.next_piece(&mut piece)? {
            file.extend_from_slice(&piece);
        }
        let receiver = &self.members[to];
        let disk: Arc<dyn Disk> = receiver.disk.clone();
        let dir = data_dir(to).join("member/snap");
        write_file(&*disk, &snap::database_path(&dir, index), &file)?;
        let own = receiver.process.as_ref().ok_or("no process")?.node.status().label();
        let options = (receiver.config.backend.options, receiver.config.machine_options());
        let prepared = Box::new(prepare_snapshot(&disk, &dir.join("db"), own, &message, options)?);
        let peer = message.to;
        let token = self.expect_answer(format!("{to}: snapshot at {index}"));
        let installing = Installing { from: from.to_owned(), to: to.to_owned(), peer };
        self.installing.insert(token.0, installing);
        let message = Box::new(message);
        self.give_to(to, Event::InstallSnapshot { token, message, prepared })
    }

    /// Reports the answer to the sender, if it is for a snapshot.
    pub(super) fn note_install(&mut self, token: Token, answer: &Answer) {
        if let Some(Installing { from, peer, .. }) = self.installing.remove(&token.0) {
            let is_done = matches!(answer, Answer::SnapshotInstalled);
            self.reports.push_back((from, Event::SnapshotSent { peer, is_done }));
        }
    }

    /// Fails the transfers to a member whose process has ended.
    pub(super) fn cut_transfers(&mut self, to: &str) {
        let to_it = self.installing.iter().filter(|(_, installing)| installing.to == to);
        let tokens: Vec<u64> = to_it.map(|(token, _)| *token).collect();
        for token in tokens {
            self.waiting.remove(&token);
            self.note_install(Token(token), &Answer::Failed(Failure::Stopped));
        }
    }

    /// Lists the files of snapshots.
    pub(super) fn snapshot_files(&mut self) -> Result<String, Box<dyn Error>> {
        let dir = data_dir(&self.chosen).join("member/snap");
        let mut out = String::new();
        for name in self.member().disk.list(&dir)? {
            writeln!(out, "{name}")?;
        }
        Ok(out)
    }
}

fn write_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), storage::Fault> {
    let file = disk.open(path, OpenMode::CreateNew).or_fault("create", path)?;
    file.write_all_at(0, content).or_fault("write", path)
}
