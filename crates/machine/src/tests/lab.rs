//! A machine on a disk in memory, with its log, which can crash.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::raftpb;
use storage::backend::Backend;
use storage::mem::MemDisk;
use storage::{Disk, LogPosition};

use crate::membership::{MembershipChange, Verdict};
use crate::{AppliedEntry, BackendJob, Fault, Machine, Options, Outcome, Progress, Slice, schema};

/// Returns the position of the entry at `index` in term 1.
pub(crate) fn at(index: u64) -> LogPosition {
    LogPosition { index, term: 1 }
}

/// Opens an empty backend in memory.
pub(crate) fn backend() -> Backend {
    open(Arc::new(MemDisk::default()))
}

fn open(disk: Arc<dyn Disk>) -> Backend {
    let options = storage::backend::Options::default();
    Backend::open(disk, Path::new("db"), schema::TABLES, options).unwrap()
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) backend: Backend,
    pub(crate) machine: Machine,
    pub(crate) options: Options,
    /// Who proposes requests from now on; without a revision, at the current one.
    pub(crate) author: (String, Option<u64>),
    /// Whether jobs are done while an entry is unfinished.
    pub(crate) works_between_slices: bool,
    log: Vec<Entry>,
    /// A checkpoint on its way to the backend thread.
    checkpoint: Option<BackendJob>,
}

#[derive(Debug, Clone)]
enum Entry {
    Request(Bytes),
    ConfChange(raftpb::ConfChange),
}

impl Lab {
    pub(crate) fn new(options: Options) -> Self {
        let backend = backend();
        let machine = Machine::recover(backend.clone(), options.clone()).unwrap();
        Self {
            backend,
            machine,
            options,
            author: Default::default(),
            works_between_slices: false,
            log: vec![],
            checkpoint: None,
        }
    }

    /// Puts a request into the log and applies it.
    pub(crate) fn apply(&mut self, request: pb::InternalRaftRequest) -> Outcome {
        self.apply_entry(request).unwrap().outcome
    }

    pub(crate) fn apply_entry(
        &mut self,
        request: pb::InternalRaftRequest,
    ) -> Result<AppliedEntry, Fault> {
        let id = self.log.len() as u64 + 1;
        let (username, revision) = self.author.clone();
        let has_user = self.machine.is_auth_enabled() && !username.is_empty();
        let auth_revision =
            if has_user { revision.unwrap_or_else(|| self.machine.auth_revision()) } else { 0 };
        let username = if has_user { username } else { String::new() };
        let header = Some(pb::RequestHeader { id, username, auth_revision });
        let data = Bytes::from(pb::InternalRaftRequest { header, ..request }.encode_to_vec());
        let mut applied = loop {
            match self.machine.apply(at(id), &data, &mut self.machine.new_slice())? {
                Progress::Applied(applied) => break applied,
                Progress::Unfinished => self.between_slices(),
            }
        };
        assert_eq!(applied.request_id, id);
        applied.outcome.result = applied.outcome.result.map(|reply| match reply {
            reply if reply.is_complete() => reply,
            reply => self.machine.reader().unread_reply(&data, reply).read(&mut |_| true).unwrap(),
        });
        self.log.push(Entry::Request(data));
        Ok(applied)
    }

    /// Does what a node may do while an entry is unfinished. No reader sees a part of it.
    fn between_slices(&mut self) {
        let revision = self.machine.reader().revision();
        assert!(self.machine.take_events().is_none_or(|events| events.last() <= revision));
        assert!(self.machine.take_checkpoint(true).is_none());
        if self.works_between_slices {
            self.commit();
            self.compact_step();
        }
    }

    /// Makes everything applied durable.
    pub(crate) fn commit(&mut self) {
        if let Some(job) = self.machine.take_commit() {
            self.run(job);
        }
    }

    /// Does one step of a compaction; returns whether there was one.
    pub(crate) fn compact_step(&mut self) -> bool {
        let Some(job) = self.machine.take_compact_step() else { return false };
        self.run(job);
        true
    }

    /// Takes a checkpoint, or writes the one that was taken.
    pub(crate) fn checkpoint(&mut self) {
        match self.checkpoint.take() {
            Some(job) => self.run(job),
            None => self.checkpoint = self.machine.take_checkpoint(true),
        }
    }

    /// Ends in order, and starts again.
    pub(crate) fn restart(&mut self) {
        self.machine.finish().into_iter().for_each(|job| self.run(job));
        // Readers of the test may still hold the lock of the file.
        let (disk, copy) = (self.backend.place().0, MemDisk::new());
        for name in disk.list(Path::new("")).unwrap() {
            let file = disk.open(Path::new(&name), storage::OpenMode::Read).unwrap();
            let mut content = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            file.read_exact_at(0, &mut content).unwrap();
            copy.insert(Path::new(&name), content);
        }
        self.backend = open(Arc::new(copy));
        self.crash();
    }

    fn run(&mut self, job: BackendJob) {
        if let Some(earlier) = self.checkpoint.take() {
            self.run(earlier);
        }
        let done = job.run();
        self.machine.backend_done(done).unwrap();
    }

    /// Commits and carries out all compactions.
    pub(crate) fn settle(&mut self) {
        self.commit();
        while self.compact_step() {}
    }

    /// Loses everything that is not durable, recovers, and replays the log.
    pub(crate) fn crash(&mut self) {
        self.checkpoint = None;
        let options = self.options.clone();
        self.machine = Machine::recover(self.backend.clone(), options).unwrap();
        for (position, entry) in self.log.iter().enumerate() {
            let index = position as u64 + 1;
            match entry {
                Entry::Request(data) => {
                    apply_whole(&mut self.machine, at(index), data).unwrap();
                }
                Entry::ConfChange(change) => {
                    conf_change(&mut self.machine, index, change).unwrap();
                }
            }
        }
    }

    /// Puts a conf change into the log and applies it.
    pub(crate) fn apply_conf_change(
        &mut self,
        change: &raftpb::ConfChange,
    ) -> Result<(Verdict, AppliedEntry), Fault> {
        let index = self.log.len() as u64 + 1;
        let result = conf_change(&mut self.machine, index, change)?;
        self.log.push(Entry::ConfChange(change.clone()));
        Ok(result)
    }
}

/// Applies an entry at once.
pub(crate) fn apply_whole(
    machine: &mut Machine,
    at: LogPosition,
    data: &Bytes,
) -> Result<AppliedEntry, Fault> {
    match machine.apply(at, data, &mut Slice::new(usize::MAX))? {
        Progress::Applied(applied) => Ok(applied),
        Progress::Unfinished => panic!("the slice has no end"),
    }
}

/// What a node does with a conf change; the group is the voters and learners among the members.
fn conf_change(
    machine: &mut Machine,
    index: u64,
    change: &raftpb::ConfChange,
) -> Result<(Verdict, AppliedEntry), Fault> {
    let verdict = machine.check_conf_change(index, change)?;
    let mut group = machine.conf_state().clone();
    if let Verdict::Accepted(change) = &verdict {
        let id = change.id();
        group.learners.retain(|learner| *learner != id);
        match change {
            MembershipChange::Add(member) if member.is_learner => group.learners.push(id),
            MembershipChange::Add(_) | MembershipChange::Promote(_) => group.voters.push(id),
            MembershipChange::Remove(_) => group.voters.retain(|voter| *voter != id),
            MembershipChange::Update { .. } => {}
        }
    }
    let applied = machine.apply_conf_change(at(index), change.id, verdict.clone(), &group)?;
    Ok((verdict, applied))
}

/// Encodes a request with a transaction whose innermost of `levels` levels puts `k`.
pub(crate) fn nested_txn(levels: usize) -> Bytes {
    let wrap = |field: u32, inner: &[u8]| {
        let mut out = Vec::with_capacity(inner.len() + 8);
        prost::encoding::encode_key(field, prost::encoding::WireType::LengthDelimited, &mut out);
        prost::encoding::encode_varint(inner.len() as u64, &mut out);
        out.extend_from_slice(inner);
        out
    };
    // `TxnRequest.success`, `RequestOp.request_put`, `PutRequest.key`
    let mut txn = wrap(2, &wrap(2, &wrap(1, b"k")));
    for _ in 1..levels {
        txn = wrap(2, &wrap(4, &txn));
    }
    let header = pb::RequestHeader { id: 1, ..Default::default() };
    [wrap(100, &header.encode_to_vec()), wrap(6, &txn)].concat().into()
}

pub(crate) fn put(request: pb::PutRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { put: Some(request), ..Default::default() }
}

pub(crate) fn delete(request: pb::DeleteRangeRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { delete_range: Some(request), ..Default::default() }
}

pub(crate) fn txn(request: pb::TxnRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { txn: Some(request), ..Default::default() }
}

pub(crate) fn compact(revision: i64) -> pb::InternalRaftRequest {
    let compaction = Some(pb::CompactionRequest { revision, physical: false });
    pb::InternalRaftRequest { compaction, ..Default::default() }
}
