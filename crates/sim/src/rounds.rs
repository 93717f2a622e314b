//! Members that run in rounds on a network that loses and reorders messages: a simpler cluster than that of [`crate::world`],
//! for scenarios that its model of the log cannot follow.

use std::collections::BTreeSet;
use std::time::Duration;

use node::{Completion, Effects, Event, Now, StartError, Stop, Token};
use proto::raftpb::{self, MessageType};

use crate::check::Violation;
use crate::cluster::{Member, Process};
use crate::history::Trace;
use crate::rng::Rng;
use crate::scenario::{self, Isolation, Scenario, TICK};
use crate::serving_thread::Settings;
use crate::world::snapshots::{Transfer, made_of, prepare, store};

/// Rounds between two ticks. A message takes a round or more.
const ROUNDS_PER_TICK: u32 = 4;

/// The free space of a disk that a scenario has filled. Its member rightly refuses a snapshot.
pub(crate) const FULL_DISK_BYTES: u64 = 30 << 10;

/// The clients of a cluster, and their checks.
pub(crate) trait Clients {
    /// Takes the answers of a node, and looks at what it has done.
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation>;

    /// Checks a member that a supervisor has just started.
    fn started(&self, _member: &Member) -> Result<(), Violation> {
        Ok(())
    }

    /// Checks a vote that is about to arrive.
    fn check_vote(&self, _from: usize, _to: usize) -> Result<(), Violation> {
        Ok(())
    }

    /// Looks at a message that a member sends.
    fn sent(&mut self, _message: &raftpb::Message) -> Result<(), Violation> {
        Ok(())
    }

    /// Returns whether a member may stop for this reason. Its process still exists.
    fn allows_stop(
        &mut self,
        _place: usize,
        _member: &mut Member,
        stop: &Stop,
    ) -> Result<bool, Violation> {
        Ok(matches!(stop, Stop::LostEntries(_)))
    }

    /// Returns whether reads of a member's disk may fail.
    fn is_harmed(&self, _member: usize) -> bool {
        false
    }

    /// Has a turn at a member in each round. Returns events for its node.
    fn serve(
        &mut self,
        _member: usize,
        _process: &mut Process,
        _clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        Ok(Vec::new())
    }
}

pub(crate) struct Rounds<'a, C> {
    pub(crate) members: Vec<Member>,
    pub(crate) clients: C,
    /// With their senders.
    messages: Vec<(usize, raftpb::Message)>,
    /// A member whose messages are lost.
    pub(crate) isolated: Option<(usize, Isolation)>,
    /// Members that reach only each other.
    pub(crate) apart: BTreeSet<usize>,
    /// Whether some other messages are lost, too.
    pub(crate) loses_messages: bool,
    /// The members that were sent a snapshot.
    pub(crate) have_snapshot: BTreeSet<usize>,
    pub(crate) settings: Settings,
    pub(crate) now: Duration,
    pub(crate) rng: Rng,
    trace: &'a mut Trace,
}

impl<'a, C: Clients> Rounds<'a, C> {
    /// Makes `size` members with the settings of a seed.
    pub(crate) fn new(seed: u64, size: usize, clients: C, trace: &'a mut Trace) -> Self {
        let Scenario { configs, serving, .. } = Scenario::new(seed);
        let mut base = configs[0].clone();
        // Disks are copied, and no put is to be refused.
        base.wal.segment_bytes = base.wal.segment_bytes.min(64 << 10);
        base.machine.quota_bytes = 0;
        let member = |number| Member::new(0, scenario::for_member(&base, number, size as u64), 0);
        Self {
            members: (1..=size as u64).map(member).collect(),
            clients,
            messages: Vec::new(),
            isolated: None,
            apart: BTreeSet::new(),
            loses_messages: true,
            have_snapshot: BTreeSet::new(),
            settings: serving,
            now: Duration::ZERO,
            rng: Rng::new(seed).fork(7),
            trace,
        }
    }

    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    pub(crate) fn try_start(&mut self, member: usize) -> Result<Effects, StartError> {
        self.note(|| format!("start of {member}"));
        self.members[member].start(self.now, &self.settings, Rng::new(self.rng.word()))
    }

    /// Starts a member unless it runs.
    pub(crate) fn start(&mut self, member: usize) -> Result<(), Violation> {
        if self.members[member].process.is_some() {
            return Ok(());
        }
        let effects =
            self.try_start(member).map_err(|error| Violation(format!("no start: {error}")))?;
        self.members[member].id = self.process(member)?.node.status().member();
        self.carry_out(member, effects)
    }

    /// Ends a member, by a power cut or by killing its process. Its connections close.
    pub(crate) fn end(&mut self, member: usize) {
        if self.members[member].process.is_some() {
            self.note(|| format!("end of {member}"));
            self.messages.retain(|(from, _)| *from != member);
            self.members[member].kill();
            if self.rng.chance(50) {
                self.members[member].disk.crash(scenario::loss(&mut self.rng));
            }
        }
    }

    pub(crate) fn process(&mut self, member: usize) -> Result<&mut Process, Violation> {
        self.members[member]
            .process
            .as_mut()
            .ok_or_else(|| Violation(format!("{member} has stopped")))
    }

    /// Lets the time of a tick pass.
    pub(crate) fn tick(&mut self) -> Result<(), Violation> {
        self.now += TICK;
        for member in 0..self.members.len() {
            self.give(member, Event::Tick { now: Now(self.members[member].clock(self.now)) })?;
        }
        for _ in 0..ROUNDS_PER_TICK {
            for (from, message) in std::mem::take(&mut self.messages) {
                match self.rng.below(50) {
                    0 if self.loses_messages && message.r#type() != MessageType::MsgSnap => {}
                    1..10 => self.messages.push((from, message)),
                    _ => self.deliver(from, message)?,
                }
            }
            for member in 0..self.members.len() {
                self.run_disk_threads(member)?;
                let clock = self.members[member].clock(self.now);
                let Some(process) = &mut self.members[member].process else { continue };
                for event in self.clients.serve(member, process, clock)? {
                    self.give(member, event)?;
                }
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
            .filter(|to| self.members[*to].process.is_some() && self.is_connected(from, *to));
        if message.r#type() != MessageType::MsgSnap {
            let Some(to) = to else { return Ok(()) };
            if message.r#type() == MessageType::MsgVoteResp && !message.reject {
                self.clients.check_vote(from, to)?;
            }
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
            let file = match made_of(&reader, &mut message) {
                Ok(file) => file,
                Err(_) if self.clients.is_harmed(from) => {
                    return self.give(from, Event::SnapshotSent { peer, is_done: false });
                }
                Err(error) => return Err(Violation(error.to_string())),
            };
            let transfer = Transfer { from, from_life: 0, message, file };
            let stored = store(&self.members[to], &transfer);
            let prepared =
                stored.and_then(|incoming| prepare(&self.members[to], &transfer, incoming));
            let disk = self.members[to].disk.mount();
            let free = disk.available_bytes(&self.members[to].config.data_dir);
            if prepared.is_err() && free.is_ok_and(|bytes| bytes <= FULL_DISK_BYTES) {
                return self.give(from, Event::SnapshotSent { peer, is_done: false });
            }
            let prepared = Box::new(prepared.map_err(|fault| Violation(fault.to_string()))?);
            self.give(
                to,
                Event::InstallSnapshot {
                    token: Token(u64::MAX),
                    message: Box::new(transfer.message),
                    prepared,
                },
            )?;
        }
        self.give(from, Event::SnapshotSent { peer, is_done: to.is_some() })
    }

    pub(crate) fn is_connected(&self, from: usize, to: usize) -> bool {
        self.apart.contains(&from) == self.apart.contains(&to)
            && self.isolated.is_none_or(|(member, isolation)| match isolation {
                Isolation::Whole => member != from && member != to,
                Isolation::Deaf => member != to,
                Isolation::Mute => member != from,
            })
    }

    /// Gives a node an event, and carries out what follows.
    pub(crate) fn give(&mut self, member: usize, event: Event) -> Result<(), Violation> {
        let Some(Process { node, .. }) = &mut self.members[member].process else { return Ok(()) };
        let mut effects = node.handle(event);
        effects.append(node.advance());
        while effects.has_more {
            effects.append(node.advance());
        }
        self.carry_out(member, effects)
    }

    pub(crate) fn carry_out(&mut self, member: usize, effects: Effects) -> Result<(), Violation> {
        let Effects {
            wal,
            backend,
            log_reads,
            messages,
            completions,
            events,
            events_lost,
            stop,
            ..
        } = effects;
        let Some(process) = &mut self.members[member].process else { return Ok(()) };
        for batch in events {
            process.serving.publish(batch);
        }
        if events_lost {
            process.serving.lose_events();
        }
        for job in wal {
            process.wal.push(job);
        }
        for job in backend {
            process.backend.push(job);
        }
        let read: Vec<Event> = log_reads.into_iter().map(|read| process.read_log(read)).collect();
        messages.iter().try_for_each(|message| self.clients.sent(message))?;
        self.messages.extend(messages.into_iter().map(|message| (member, message)));
        self.clients.observe(member, process, completions)?;
        match stop {
            None => read.into_iter().try_for_each(|event| self.give(member, event)),
            Some(stop) if self.clients.allows_stop(member, &mut self.members[member], &stop)? => {
                self.note(|| format!("{member} stops: {stop:?}"));
                self.messages.retain(|(from, _)| *from != member);
                self.members[member].exit();
                Ok(())
            }
            Some(stop) => Err(Violation(format!("{member} stops: {stop:?}"))),
        }
    }
}
