//! Members that run in rounds on a network that loses and reorders messages, with clients that put
//! keys which are never put again.
//!
//! Checked all the time: a member votes only within its history, and a read returns all keys that were
//! acknowledged in the member's history and no key of another one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use node::{Answer, Completion, Effects, Event, Now, Proposal, StartError, Stop, Token};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest, RequestHeader};
use proto::mvccpb::KeyValue;
use proto::raftpb::{self, MessageType};

use crate::check::{Violation, check};
use crate::cluster::{Member, Process};
use crate::disk::SimDisk;
use crate::history::Trace;
use crate::rng::Rng;
use crate::scenario::{self, Scenario, TICK};
use crate::serving_thread::Settings;
use crate::world::snapshots::{Transfer, made_of, prepare, store};

/// Rounds between two ticks. A message takes a round or more.
const ROUNDS_PER_TICK: u32 = 4;

/// Ticks for which clients go on after all members have served them: longer than a commit interval.
const SERVING_TICKS: u32 = 25;

/// Ticks in which members have to serve.
const TICKS_MAX: u32 = 600;

pub(super) type Keys = BTreeSet<Bytes>;

/// The keys of one cluster, from its beginning or its restore on.
#[derive(Debug, Default)]
struct History {
    proposed: Keys,
    acknowledged: Keys,
}

/// What a client waits for.
#[derive(Debug)]
enum Call {
    Put(Bytes),
    /// With the keys that were acknowledged before.
    Read(Keys),
}

pub(super) struct Cluster<'a> {
    pub(super) members: Vec<Member>,
    /// For each member, the position in `histories` of what is on its disk.
    history_of: Vec<usize>,
    histories: Vec<History>,
    /// With their senders.
    messages: Vec<(usize, raftpb::Message)>,
    calls: BTreeMap<u64, Call>,
    tokens: u64,
    /// The members that have answered a put and those that have answered a read, since `serve` began.
    served: [BTreeSet<usize>; 2],
    /// The members that were sent a snapshot since then.
    pub(super) have_snapshot: BTreeSet<usize>,
    settings: Settings,
    now: Duration,
    rng: Rng,
    trace: &'a mut Trace,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(seed: u64, size: usize, trace: &'a mut Trace) -> Self {
        let Scenario { configs, serving, .. } = Scenario::new(seed);
        let mut base = configs[0].clone();
        // Disks are copied, and no put is to be refused.
        base.wal.segment_bytes = base.wal.segment_bytes.min(64 << 10);
        base.machine.quota_bytes = 0;
        let member = |number| Member::new(0, scenario::for_member(&base, number, size as u64), 0);
        Self {
            members: (1..=size as u64).map(member).collect(),
            history_of: vec![0; size],
            histories: vec![History::default()],
            messages: Vec::new(),
            calls: BTreeMap::new(),
            tokens: 0,
            served: Default::default(),
            have_snapshot: BTreeSet::new(),
            settings: serving,
            now: Duration::ZERO,
            rng: Rng::new(seed).fork(7),
            trace,
        }
    }

    pub(super) fn note(&mut self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    /// Gives `members` empty disks, for a new history that begins with `keys`.
    pub(super) fn begin_history(&mut self, members: &[usize], keys: Keys) {
        self.note(|| format!("a new history on {members:?}"));
        for &member in members {
            self.end(member);
            self.members[member].disk = SimDisk::default();
            self.history_of[member] = self.histories.len();
        }
        self.histories.push(History { proposed: keys.clone(), acknowledged: keys });
    }

    pub(super) fn try_start(&mut self, member: usize) -> Result<Effects, StartError> {
        self.note(|| format!("start of {member}"));
        self.members[member].start(self.now, &self.settings, Rng::new(self.rng.word()))
    }

    /// Starts a member unless it runs.
    pub(super) fn start(&mut self, member: usize) -> Result<(), Violation> {
        if self.members[member].process.is_some() {
            return Ok(());
        }
        let effects =
            self.try_start(member).map_err(|error| Violation(format!("no start: {error}")))?;
        self.members[member].id = self.process(member)?.node.status().member();
        self.carry_out(member, effects)
    }

    /// Ends a member, by a power cut or by killing its process. Its connections close.
    pub(super) fn end(&mut self, member: usize) {
        if self.members[member].process.is_some() {
            self.note(|| format!("end of {member}"));
            self.messages.retain(|(from, _)| *from != member);
            self.members[member].kill();
            if self.rng.chance(50) {
                self.members[member].disk.crash(scenario::loss(&mut self.rng));
            }
        }
    }

    /// Starts `members`, and runs until each has served clients for a while.
    pub(super) fn serve(&mut self, members: &[usize]) -> Result<(), Violation> {
        members.iter().try_for_each(|member| self.start(*member))?;
        self.calls.clear();
        self.served = Default::default();
        self.have_snapshot.clear();
        let mut ticks_left = SERVING_TICKS;
        for _ in 0..TICKS_MAX {
            self.call()?;
            self.tick()?;
            let have_served =
                self.served.iter().all(|served| members.iter().all(|it| served.contains(it)));
            ticks_left -= u32::from(have_served);
            if ticks_left == 0 {
                return Ok(());
            }
        }
        Err(Violation(format!("of {members:?}, only {:?} serve puts and reads", self.served)))
    }

    /// Checks that `members` have no leader, and have served no client since `serve` began.
    pub(super) fn check_excluded(&mut self, members: &[usize]) -> Result<(), Violation> {
        members.iter().try_for_each(|&member| {
            let has_served = self.served.iter().any(|served| served.contains(&member));
            let has_leader = self.process(member)?.node.status().leader() != 0;
            check(!has_served && !has_leader, || format!("{member} takes part in another history"))
        })
    }

    /// Returns the leader of the highest term, and that term.
    pub(super) fn leader(&self) -> Option<(usize, u64)> {
        let status =
            |(member, it): (usize, &Member)| Some((member, it.process.as_ref()?.node.status()));
        let leaders =
            self.members.iter().enumerate().filter_map(status).filter(|(_, it)| it.is_leader());
        leaders.map(|(member, status)| (member, status.term())).max_by_key(|(_, term)| *term)
    }

    pub(super) fn follower(&self, members: &[usize]) -> Result<usize, Violation> {
        let leader = self.leader().map(|(leader, _)| leader);
        members
            .iter()
            .copied()
            .find(|it| Some(*it) != leader)
            .ok_or_else(|| Violation::new("no follower"))
    }

    /// Returns a snapshot of a member, and its keys.
    pub(super) fn snapshot(
        &mut self,
        member: usize,
    ) -> Result<(machine::Snapshot, Keys), Violation> {
        for _ in 0..TICKS_MAX {
            let node = &self.process(member)?.node;
            if node.reader().durable_index() == node.status().applied_index() {
                let snapshot =
                    node.reader().snapshot().map_err(|error| Violation(error.to_string()))?;
                return Ok((snapshot, self.keys(member)?));
            }
            self.tick()?;
        }
        Err(Violation::new("what is applied never becomes durable"))
    }

    fn process(&mut self, member: usize) -> Result<&mut Process, Violation> {
        self.members[member]
            .process
            .as_mut()
            .ok_or_else(|| Violation(format!("{member} has stopped")))
    }

    fn keys(&mut self, member: usize) -> Result<Keys, Violation> {
        let all = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            keys_only: true,
            ..Default::default()
        };
        let found = self.process(member)?.node.reader().range(&all);
        let (_, reply) = found.map_err(|error| Violation(error.to_string()))?;
        let keys = reply.kvs.into_iter().map(|record| KeyValue::decode(record).map(|it| it.key));
        keys.collect::<Result<_, _>>().map_err(|error| Violation(error.to_string()))
    }

    /// Sends a put or a read to a random member.
    fn call(&mut self) -> Result<(), Violation> {
        let member = self.rng.index(self.members.len());
        let Some(process) = &self.members[member].process else { return Ok(()) };
        let history = &mut self.histories[self.history_of[member]];
        self.tokens += 1;
        let token = Token(self.tokens);
        if self.rng.chance(50) {
            self.calls.insert(token.0, Call::Read(history.acknowledged.clone()));
            return self.give(member, Event::Read(vec![token]));
        }
        let (id, key) = (process.node.request_ids().next(), Bytes::from(format!("k{}", token.0)));
        history.proposed.insert(key.clone());
        self.calls.insert(token.0, Call::Put(key.clone()));
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id, ..Default::default() }),
            put: Some(PutRequest { key, value: "value".into(), ..Default::default() }),
            ..Default::default()
        };
        self.give(
            member,
            Event::Propose(vec![Proposal { token, id, data: request.encode_to_vec().into() }]),
        )
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.now += TICK;
        for member in 0..self.members.len() {
            self.give(member, Event::Tick { now: Now(self.members[member].clock(self.now)) })?;
        }
        for _ in 0..ROUNDS_PER_TICK {
            for (from, message) in std::mem::take(&mut self.messages) {
                match self.rng.below(50) {
                    0 if message.r#type() != MessageType::MsgSnap => {}
                    1..10 => self.messages.push((from, message)),
                    _ => self.deliver(from, message)?,
                }
            }
            for member in 0..self.members.len() {
                self.run_disk_threads(member)?;
            }
        }
        Ok(())
    }

    fn run_disk_threads(&mut self, member: usize) -> Result<(), Violation> {
        let Some(process) = &mut self.members[member].process else { return Ok(()) };
        let wal = &mut process.wal;
        let written =
            wal.is_due().then(|| wal.write(&mut self.rng).or_else(|| wal.sync())).flatten();
        let done = process.backend.run().map(Event::BackendDone);
        written.into_iter().chain(done).try_for_each(|event| self.give(member, event))
    }

    /// Delivers a message if the ids of its receiver are those that the sender expects.
    fn deliver(&mut self, from: usize, mut message: raftpb::Message) -> Result<(), Violation> {
        let cluster = |member: &Member| Some(member.process.as_ref()?.node.status().cluster());
        let is_receiver =
            |it: &Member| it.id == message.to && cluster(it) == cluster(&self.members[from]);
        let to = self
            .members
            .iter()
            .position(is_receiver)
            .filter(|to| self.members[*to].process.is_some());
        if message.r#type() != MessageType::MsgSnap {
            let Some(to) = to else { return Ok(()) };
            let is_vote = message.r#type() == MessageType::MsgVoteResp && !message.reject;
            let is_within = self.history_of[from] == self.history_of[to];
            check(!is_vote || is_within, || format!("{from} votes for {to} of another history"))?;
            return self.give(to, Event::Step(vec![message]));
        }
        let (peer, reader) = (message.to, self.process(from)?.node.reader());
        if message.snapshot.as_ref().is_some_and(|it| it.metadata.index > reader.durable_index()) {
            self.messages.push((from, message));
            return Ok(());
        }
        if let Some(to) =
            to.filter(|to| self.members[*to].process.as_ref().is_some_and(Process::is_idle))
        {
            self.have_snapshot.insert(to);
            let file =
                made_of(&reader, &mut message).map_err(|error| Violation(error.to_string()))?;
            let transfer = Transfer { from, from_life: 0, message, file };
            let stored = store(&self.members[to], &transfer).map_err(machine::Fault::from);
            let prepared = stored.and_then(|()| prepare(&self.members[to], &transfer));
            let prepared = Box::new(prepared.map_err(|fault| Violation(fault.to_string()))?);
            self.give(
                to,
                Event::InstallSnapshot {
                    token: Token(0),
                    message: Box::new(transfer.message),
                    prepared,
                },
            )?;
        }
        self.give(from, Event::SnapshotSent { peer, is_done: to.is_some() })
    }

    fn give(&mut self, member: usize, event: Event) -> Result<(), Violation> {
        let Some(Process { node, .. }) = &mut self.members[member].process else { return Ok(()) };
        let mut effects = node.handle(event);
        effects.append(node.advance());
        while effects.has_more {
            effects.append(node.advance());
        }
        self.carry_out(member, effects)
    }

    fn carry_out(&mut self, member: usize, effects: Effects) -> Result<(), Violation> {
        let Effects { wal, backend, log_reads, messages, completions, stop, .. } = effects;
        let process = self.process(member)?;
        for job in wal {
            process.wal.push(job);
        }
        for job in backend {
            process.backend.push(job);
        }
        let read: Vec<Event> = log_reads.into_iter().map(|read| process.read_log(read)).collect();
        self.messages.extend(messages.into_iter().map(|message| (member, message)));
        completions.into_iter().try_for_each(|completion| self.complete(member, completion))?;
        match stop {
            None => read.into_iter().try_for_each(|event| self.give(member, event)),
            Some(Stop::LostEntries(lost)) => {
                self.note(|| format!("{member} stops: {lost}"));
                self.messages.retain(|(from, _)| *from != member);
                self.members[member].exit();
                Ok(())
            }
            Some(stop) => Err(Violation(format!("{member} stops: {stop:?}"))),
        }
    }

    fn complete(&mut self, member: usize, completion: Completion) -> Result<(), Violation> {
        let Completion { token, answer } = completion;
        let history = self.history_of[member];
        match (self.calls.remove(&token.0), answer) {
            (Some(Call::Put(key)), Answer::Applied(outcome)) if outcome.result.is_ok() => {
                self.served[0].insert(member);
                self.histories[history].acknowledged.insert(key);
            }
            (Some(Call::Read(acknowledged)), Answer::ReadReady) => {
                self.served[1].insert(member);
                let found = self.keys(member)?;
                let lost = acknowledged.difference(&found).next();
                check(lost.is_none(), || format!("{member} has lost {lost:?}"))?;
                let foreign = found.difference(&self.histories[history].proposed).next();
                check(foreign.is_none(), || {
                    format!("{member} has {foreign:?} of another history")
                })?;
            }
            _ => {}
        }
        Ok(())
    }
}
