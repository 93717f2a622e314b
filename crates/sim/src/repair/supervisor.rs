//! Starts members as the server does, and carries the requests of their repairs, one step per tick.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use node::repair::{self, CopyOffer, Next, Place, Progress, Refusal, Repair, Start, Surveyed};
use node::{Event, Now};

use super::Counts;
use super::clients::Ledger;
use crate::check::Violation;
use crate::disk::DiskFault;
use crate::rounds::Rounds;
use crate::scenario::{self, url_of};

/// Ticks in which a peer has to answer, and between two rounds through all peers.
const TIMEOUT_TICKS: u32 = 100;
const PAUSE_TICKS: u32 = 5;
const PIECE_BYTES: usize = 20_000;

/// A peer's answer.
#[derive(Debug)]
enum Reply {
    Copy(CopyOffer),
    Place(Place),
}

type Mailbox = Rc<RefCell<Option<Result<Reply, Refusal>>>>;

/// A process that has no node yet.
#[derive(Debug)]
struct Repairing {
    repair: Repair,
    /// The peer that was asked, and its answer.
    asked: Option<(usize, Mailbox)>,
    /// Until the next step, or until the peer has taken too long.
    ticks_left: u32,
}

/// A cluster whose members start again whenever they have stopped.
pub(super) struct Supervisor<'a> {
    pub(super) cluster: Rounds<'a, Ledger>,
    repairing: BTreeMap<usize, Repairing>,
    /// The chance that the power fails during a step of a repair, in percent.
    pub(super) cut_percent: u64,
    /// Members that are not started.
    pub(super) held: Vec<usize>,
    /// Members whose replacement is approved and not finished.
    approved: BTreeSet<usize>,
    /// Those of them that have lost the approval with their disk. The others cannot tell them from removed members.
    forgetful: BTreeSet<usize>,
    pub(super) counts: Counts,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(cluster: Rounds<'a, Ledger>) -> Self {
        Self {
            cluster,
            repairing: BTreeMap::new(),
            cut_percent: 0,
            held: Vec::new(),
            approved: BTreeSet::new(),
            forgetful: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    pub(super) fn is_repairing(&self, member: usize) -> bool {
        self.repairing.contains_key(&member)
    }

    /// Notes that a member's disk is wiped during its repair.
    pub(super) fn note_wipe(&mut self, member: usize) {
        self.forgetful.extend(self.approved.take(&member));
    }

    /// Returns whether only an operator can bring a member back: it has lost its approval, and the peer that removed it has
    /// stopped before it added the learner.
    pub(super) fn needs_operator(&self) -> bool {
        let processes = self.cluster.members.iter().filter_map(|member| member.process.as_ref());
        self.forgetful.iter().any(|member| {
            let urls = [url_of(*member as u64 + 1)];
            processes.clone().all(|it| it.node.machine().membership().member_at(&urls).is_none())
        })
    }

    /// Ends a member's process, by a power cut or by killing it.
    pub(super) fn end(&mut self, member: usize) {
        if self.repairing.contains_key(&member) {
            self.counts.interrupted += 1;
            self.lose_power(member);
        }
        self.cluster.end(member);
    }

    fn lose_power(&mut self, member: usize) {
        self.cluster.note(|| format!("{member} loses power"));
        self.cluster.members[member].kill();
        self.repairing.remove(&member);
        let disk = &self.cluster.members[member].disk;
        disk.crash(scenario::loss(&mut self.cluster.rng));
        disk.disarm();
    }

    /// Lets the time of a tick pass.
    pub(super) fn tick(&mut self) -> Result<(), Violation> {
        for member in 0..self.cluster.members.len() {
            if self.cluster.members[member].process.is_some() {
                self.run(member)?;
            } else if !self.held.contains(&member) {
                self.step_with_faults(member)?;
            }
        }
        self.cluster.tick()
    }

    /// Does what the shell of a running member does.
    fn run(&mut self, member: usize) -> Result<(), Violation> {
        let Rounds { members, now, .. } = &self.cluster;
        let (own, clock) = (&members[member], Now(members[member].clock(*now)));
        let Some(process) = &own.process else { return Ok(()) };
        let mut removed_by = None;
        for peer in process.node.machine().membership().members().filter(|peer| peer.id != own.id) {
            let is_there = |place: &usize| {
                members[*place].id == peer.id
                    && self.cluster.is_connected(member, *place)
                    && self.cluster.is_connected(*place, member)
            };
            let other =
                (0..members.len()).find(is_there).and_then(|place| members[place].process.as_ref());
            if other.is_some() {
                process.serving.peers.up(peer.id, clock)
            } else {
                process.serving.peers.down(peer.id, clock)
            };
            if other.is_some_and(|other| other.node.machine().membership().is_removed(own.id)) {
                removed_by = Some(peer.id);
            }
        }
        if process.node.status().is_announced() {
            repair::finish(&*own.disk.mount(), &own.config)
                .map_err(|fault| Violation(fault.to_string()))?;
        }
        removed_by.map_or(Ok(()), |by| self.cluster.give(member, Event::RemovedFromCluster { by }))
    }

    fn step_with_faults(&mut self, member: usize) -> Result<(), Violation> {
        if self.cluster.rng.chance(self.cut_percent) {
            let after = scenario::count(&mut self.cluster.rng, 30);
            self.cluster.members[member].disk.arm(DiskFault::CutAtSync(after));
        }
        let stepped = self.step(member);
        if self.cluster.members[member].disk.is_cut() {
            self.counts.interrupted += 1;
            self.lose_power(member);
            return Ok(());
        }
        self.cluster.members[member].disk.disarm();
        let is_no_member = |error: &str| error.ends_with(&Refusal::NoMember.to_string());
        match stepped.map_err(|error| error.to_string()) {
            // It has asked between its removal and the addition of its learner. It exits, and is started again.
            Err(error) if self.forgetful.contains(&member) && is_no_member(&error) => Ok(()),
            stepped => {
                stepped.map_err(|error| Violation(format!("{member} does not start: {error}")))
            }
        }
    }

    fn step(&mut self, member: usize) -> Result<(), Box<dyn std::error::Error>> {
        let (disk, config) = {
            let member = &self.cluster.members[member];
            (member.disk.mount(), member.config_at(self.cluster.now))
        };
        let Some(mut repairing) = self.repairing.remove(&member) else {
            let repair = match Repair::before_start(&disk, &config)? {
                Some(repair) => repair,
                None => match self.cluster.try_start(member) {
                    Ok(effects) => return Ok(self.started(member, effects)?),
                    Err(error) => Repair::after_failure(&disk, &config, &error)?.ok_or(error)?,
                },
            };
            self.cluster.note(|| format!("{member} begins {:?}", repair.record()));
            self.repairing.insert(member, Repairing { repair, asked: None, ticks_left: 0 });
            return Ok(());
        };
        let progress = self.advance(member, &mut repairing)?;
        if progress != Progress::Continue {
            self.cluster.note(|| format!("{member}: {progress:?}"));
        }
        let Progress::Done(start) = progress else {
            if matches!(progress, Progress::Wait(_)) {
                repairing.ticks_left = PAUSE_TICKS;
            }
            self.repairing.insert(member, repairing);
            return Ok(());
        };
        drop(repairing);
        match start {
            Start::New => {}
            Start::Refilled => self.counts.refills += 1,
            Start::Joins(joining) => {
                self.counts.rejoins += 1;
                self.approved.remove(&member);
                self.forgetful.remove(&member);
                self.cluster.members[member].config.bootstrap.joins = Some(joining.identity);
            }
            Start::Added | Start::Removed(_) => {
                return Err(format!("nobody has ordered {start:?}").into());
            }
        }
        let started = self.cluster.try_start(member);
        self.cluster.members[member].config.bootstrap.joins = None;
        Ok(self.started(member, started?)?)
    }

    fn started(&mut self, member: usize, effects: node::Effects) -> Result<(), Violation> {
        if self.cluster.members[member].disk.is_cut() {
            return Ok(());
        }
        self.cluster.members[member].disk.disarm();
        self.cluster.members[member].id = self.cluster.process(member)?.node.status().member();
        self.cluster.clients.check_promises(&self.cluster.members[member])?;
        self.cluster.carry_out(member, effects)
    }

    /// Sends the next request, or takes its answer.
    fn advance(
        &mut self,
        member: usize,
        repairing: &mut Repairing,
    ) -> Result<Progress, repair::Error> {
        let Repairing { repair, asked, ticks_left } = repairing;
        *ticks_left = ticks_left.saturating_sub(1);
        if let Some((peer, mailbox)) = asked.take() {
            let is_lost = !self.is_reachable(member, peer) || *ticks_left == 0;
            let Some(reply) =
                mailbox.take().filter(|_| !is_lost).or_else(|| is_lost.then(|| Err(silence())))
            else {
                *asked = Some((peer, mailbox));
                return Ok(Progress::Continue);
            };
            *ticks_left = 0;
            return match reply {
                // The answer is lost, although the request had its effect.
                Ok(_) if self.cluster.rng.chance(self.cut_percent) => repair.refused(silence()),
                Ok(Reply::Copy(offer)) => self.copy(peer, offer, repair),
                Ok(Reply::Place(place)) => {
                    if matches!(place, Place::Approved(_)) {
                        self.approved.insert(member);
                    }
                    repair.placed(place)
                }
                Err(refusal) => repair.refused(refusal),
            };
        }
        if *ticks_left > 0 {
            return Ok(Progress::Continue);
        }
        let next = repair.next(self.cluster.rng.word());
        let (Next::Copy(url, _) | Next::Place(url, _)) = &next else {
            return Ok(repair.surveyed(&self.survey(member)));
        };
        let peer = (0..self.cluster.members.len()).find(|peer| url_of(*peer as u64 + 1) == *url);
        let peer = peer.filter(|peer| self.is_reachable(member, *peer));
        let Some((peer, process)) =
            peer.and_then(|peer| Some((peer, self.cluster.members[peer].process.as_ref()?)))
        else {
            return repair.refused(silence());
        };
        let mailbox = Mailbox::default();
        (*asked, *ticks_left) = (Some((peer, Rc::clone(&mailbox))), TIMEOUT_TICKS);
        process.serving.start(0, |services| async move {
            let reply = match next {
                Next::Copy(_, request) => services.offer_copy(&request).await.map(Reply::Copy),
                Next::Place(_, request) => services.place(&request).await.map(Reply::Place),
                Next::Survey => unreachable!("a survey goes to all peers"),
            };
            mailbox.replace(Some(reply));
        });
        Ok(Progress::Continue)
    }

    fn is_reachable(&self, member: usize, peer: usize) -> bool {
        let is_running = self.cluster.members[peer].process.is_some();
        is_running
            && self.cluster.is_connected(member, peer)
            && self.cluster.is_connected(peer, member)
    }

    fn survey(&self, member: usize) -> BTreeMap<String, Surveyed> {
        let mut answers = BTreeMap::new();
        for (peer, other) in self.cluster.members.iter().enumerate() {
            let is_empty = self.repairing.get(&peer).is_some_and(|it| it.repair.is_first_start());
            let listed = other
                .process
                .as_ref()
                .map(|process| Surveyed::Members(process.node.machine().membership().clone()));
            let is_connected =
                self.cluster.is_connected(member, peer) && self.cluster.is_connected(peer, member);
            let answer =
                listed.or_else(|| is_empty.then_some(Surveyed::Empty)).filter(|_| is_connected);
            answers.extend(answer.map(|answer| (url_of(peer as u64 + 1), answer)));
        }
        answers
    }

    fn copy(
        &mut self,
        peer: usize,
        offer: CopyOffer,
        repair: &mut Repair,
    ) -> Result<Progress, repair::Error> {
        let view = self.cluster.members[peer]
            .process
            .as_ref()
            .and_then(|process| process.node.reader().snapshot().ok());
        let Some(mut source) = view.map(|view| view.copy()) else {
            return repair.refused(silence());
        };
        let mut copy = repair.begin_copy(offer)?;
        let breaks_off = self.cluster.rng.chance(self.cut_percent);
        loop {
            let Ok(piece) = source.read(PIECE_BYTES) else { return repair.refused(silence()) };
            if piece.is_empty() || (breaks_off && self.cluster.rng.chance(30)) {
                return repair.install(copy);
            }
            if let Err(fault) = copy.write(&piece) {
                return repair.copy_failed(fault);
            }
        }
    }
}

fn silence() -> Refusal {
    Refusal::Later("no answer".to_owned())
}
