//! A cluster without consensus: its members are real machines and shippers that apply one log. Beside each entry stands the
//! state that a plain map has after it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use machine::membership::Membership;
use machine::{Label, Machine, Slice, schema};
use prost::Message as _;
use proto::etcdserverpb as pb;
use storage::backend::{Backend, Options};
use storage::bolt::Bolt;
use storage::mem::MemDisk;
use storage::{Disk, LogPosition};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::Time;
use crate::ship::{Confirmation, Feed, Settings, Shipper, Source, WallClock};
use crate::tests::lab::clock;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct State {
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Bytes, Bytes>,
    pub(super) leases: BTreeSet<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) request: Bytes,
    pub(super) acknowledged: Time,
    pub(super) state: State,
}

/// What the disks of a cluster begin with.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) id: u64,
    pub(super) label: machine::History,
    pub(super) membership: Membership,
    /// A disk with the file `restored`.
    pub(super) image: Option<Rc<MemDisk>>,
    /// The first entry has index 1, and stands for the initial state.
    pub(super) log: Vec<Entry>,
    /// Whether an operator meant it to replace the others.
    pub(super) is_deliberate: bool,
}

pub(super) struct Cluster {
    pub(super) origin: Origin,
    settings: Settings,
    /// Those with `--backup-url`.
    pub(super) members: Vec<Member>,
    pub(super) began: Time,
    pub(super) is_lost: bool,
}

pub(super) struct Member {
    pub(super) id: u64,
    machine: Machine,
    process: Option<(Feed, JoinHandle<()>)>,
    pub(super) clock_offset_ms: Arc<AtomicI64>,
    pub(super) is_paused: bool,
}

impl Cluster {
    pub(super) fn start(origin: Origin, backers: usize, settings: Settings) -> Self {
        let members = origin
            .membership
            .members()
            .take(backers)
            .map(|it| Member::new(&origin, it.id))
            .collect();
        let mut cluster = Self { origin, settings, members, began: clock(), is_lost: false };
        (0..cluster.members.len()).for_each(|member| cluster.start_member(member));
        cluster
    }

    pub(super) fn state(&self) -> &State {
        &self.origin.log.last().unwrap().state
    }

    pub(super) fn start_member(&mut self, position: usize) {
        let member = &mut self.members[position];
        member.is_paused = false;
        if member.process.is_none() {
            let offset = Arc::clone(&member.clock_offset_ms);
            let clock = WallClock(Arc::new(move || Time(clock().0 + offset.load(Relaxed))));
            let source = Source {
                reader: member.machine.reader(),
                cluster: self.origin.id,
                member: member.id,
                clock,
            };
            let (shipper, feed) = Shipper::new(self.settings.clone(), source, Arc::default());
            member.process = Some((feed, tokio::task::spawn_local(shipper.run())));
        }
        member.catch_up(&self.origin.log);
        member.confirm(true);
    }

    /// Puts, deletes or grants a lease, by `choice`. `unique` makes the result differ from all other clusters'.
    pub(super) fn write(&mut self, choice: usize, unique: i64) {
        if self.origin.membership.members().len() == 1 && !self.members[0].is_running() {
            return;
        }
        let (mut state, key) = (self.state().clone(), Bytes::from(format!("key{}", choice % 3)));
        let header = Some(pb::RequestHeader { id: unique.cast_unsigned(), ..Default::default() });
        let mut request = pb::InternalRaftRequest { header, ..Default::default() };
        if choice.is_multiple_of(7) {
            state.leases.insert(unique);
            request.lease_grant = Some(pb::LeaseGrantRequest { id: unique, ttl: 60 });
        } else if choice % 7 == 1 && state.keys.remove(&key).is_some() {
            state.revision += 1;
            request.delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() });
        } else {
            state.revision += 1;
            state.keys.insert(key.clone(), unique.to_string().into());
            request.put = Some(pb::PutRequest {
                key,
                value: unique.to_string().into(),
                ..Default::default()
            });
        }
        self.origin.log.push(Entry {
            request: request.encode_to_vec().into(),
            acknowledged: clock(),
            state,
        });
        for member in self.members.iter_mut().filter(|member| member.is_running()) {
            member.catch_up(&self.origin.log);
        }
    }

    pub(super) fn lose(&mut self) {
        self.is_lost = true;
        self.members.iter_mut().for_each(Member::crash);
    }
}

impl Member {
    fn new(origin: &Origin, id: u64) -> Self {
        let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), Path::new("db"));
        let backend = match &origin.image {
            Some(image) => {
                let image = Bolt::open(&**image, Path::new("restored")).unwrap();
                machine::import(
                    &disk,
                    &image,
                    Path::new("new"),
                    path,
                    Options::default(),
                    machine::sequential,
                )
                .unwrap()
                .backend
            }
            None => Backend::open(disk, path, schema::TABLES, Options::default()).unwrap(),
        };
        machine::set_members(&backend, &origin.membership, LogPosition { index: 1, term: 1 })
            .unwrap();
        let mut machine = Machine::recover(backend, machine::Options::default()).unwrap();
        machine.set_label(Label::new(id, origin.id, origin.label));
        let mut member =
            Self { id, machine, process: None, clock_offset_ms: Arc::default(), is_paused: false };
        member.catch_up(&origin.log);
        member
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some() && !self.is_paused
    }

    pub(super) fn applied(&self) -> usize {
        self.machine.applied().index.try_into().unwrap()
    }

    fn catch_up(&mut self, log: &[Entry]) {
        for (index, entry) in (1..).zip(log).skip(self.applied()) {
            self.machine
                .apply(LogPosition { index, term: 1 }, &entry.request, &mut Slice::new(usize::MAX))
                .unwrap();
        }
        let Some(job) = self.machine.take_commit() else { return };
        let done = match &self.process {
            Some((feed, _)) => {
                job.run_and_pass(&mut |committed| feed.commit(committed, Instant::now()))
            }
            None => job.run(),
        };
        self.machine.backend_done(done).unwrap();
    }

    pub(super) fn confirm(&self, ends_interval: bool) {
        let Some((feed, _)) = self.process.as_ref().filter(|_| !self.is_paused) else { return };
        let confirmation =
            Confirmation { index: self.machine.applied().index, asked: Instant::now() };
        if ends_interval { feed.tick(Some(confirmation)) } else { feed.confirm(confirmation) }
    }

    pub(super) async fn stop(&mut self) {
        if let Some((feed, shipper)) = &mut self.process {
            feed.stop();
            drop(tokio::time::timeout(std::time::Duration::from_secs(5), shipper).await);
        }
        self.crash();
    }

    pub(super) fn crash(&mut self) {
        self.process.take().inspect(|(_, shipper)| shipper.abort());
    }
}
