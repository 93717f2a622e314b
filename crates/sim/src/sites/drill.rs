//! The loss of a site while only the arbiter has a committed entry, and then of the region.
//!
//! The promotion runs with power cuts at any sync, and with a command that forgets its plan. The new cluster has to have each
//! write that was acknowledged before the plan's time, no revision that the old one has used, and no contact with the old one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use node::Identity;
use node::standby::plan::{self, Refusal, Replica, Step};
use prost::Message;
use proto::etcdserverpb::MemberAddRequest;
use proto::quoratepb::{PromotionPlan, StandbyRequest, StandbyStatus};
use rpc::Caller;
use rpc::api::method::Method;

use crate::check::{Violation, check};
use crate::cluster::{Member, Process};
use crate::disk::DiskFault;
use crate::history::Trace;
use crate::repair::{Ledger, cluster};
use crate::rng::Rng;
use crate::rounds::Rounds;
use crate::scenario::{self, url_of};

const VOTERS: Range<usize> = 0..3;
/// Ticks, or steps of the command, in which the members have to get on.
const WAIT_MAX: usize = 600;

/// What has happened in the drills.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Finished promotions.
    pub promotions: u64,
    /// Faults while a promotion changed files.
    pub interrupted: u64,
    /// Writes that the old cluster acknowledged after the plan's time.
    pub late_writes: u64,
}

impl Counts {
    /// Adds those of another seed.
    pub fn add(&mut self, other: Self) {
        self.promotions += other.promotions;
        self.interrupted += other.interrupted;
        self.late_writes += other.late_writes;
    }
}

/// Runs the drill of `seed`.
pub fn run(seed: u64, trace: &mut Trace) -> Result<Counts, Violation> {
    let mut cluster = cluster(seed, VOTERS.end, trace);
    for (number, Member { config, .. }) in (1..).zip(&mut cluster.members) {
        *config = super::voter(config, number, VOTERS.end as u64);
        (config.machine.learners_max, config.backend.scrub_interval) = (3, None);
    }
    cluster.settings.options.learners_max = 3;
    cluster.settings.options.strict_reconfig_check = false;
    // Only for the services, where it shortens the wait before a promotion.
    cluster.settings.options.election_timeout = Duration::from_millis(100);
    let mut drill = Drill {
        cluster,
        rng: Rng::new(seed).fork(23),
        acknowledged: BTreeMap::new(),
        old_revision: 0,
        counts: Counts::default(),
    };
    VOTERS.into_iter().try_for_each(|voter| drill.cluster.start(voter))?;
    drill.lose_site()?;
    for _ in 0..=drill.rng.below(3) {
        drill.add_replica()?;
    }
    drill.lose_region()?;
    let plan = drill.promote()?;
    drill.check_new_cluster(&plan)?;
    Ok(drill.counts)
}

struct Drill<'a> {
    cluster: Rounds<'a, Ledger>,
    rng: Rng,
    /// The number of acknowledged writes by the time of each tick.
    acknowledged: BTreeMap<u64, usize>,
    /// The highest revision of the old cluster.
    old_revision: i64,
    counts: Counts,
}

impl Drill<'_> {
    fn lose_site(&mut self) -> Result<(), Violation> {
        let first = self.rng.index(2);
        self.write(first)?;
        self.cluster.apart = [1 - first].into();
        self.write(first)?;
        // If the arbiter leads already, it has to be elected again.
        self.cluster.end(first);
        self.cluster.end(VOTERS.end - 1);
        self.cluster.start(VOTERS.end - 1)?;
        self.cluster.apart.clear();
        self.write(1 - first)?;
        self.read(1 - first)?;
        self.cluster.start(first)
    }

    fn add_replica(&mut self) -> Result<(), Violation> {
        let place = self.cluster.members.len();
        let request =
            MemberAddRequest { peer_urls: vec![url_of(place as u64 + 1)], is_learner: true };
        for _ in 0..WAIT_MAX {
            self.ask::<()>(0, Method::MemberAdd, &request)?;
            let node = &self.cluster.process(0)?.node;
            let Some(added) = node.machine().membership().member_at(&request.peer_urls) else {
                continue;
            };
            let identity = Identity { member: added.id, cluster: node.status().cluster() };
            let config =
                scenario::for_joining(&self.cluster.members[0].config, place as u64 + 1, identity);
            self.cluster.members.push(Member::new(identity.member, super::replica(config), 0));
            self.cluster.start(place)?;
            return self.until(place, "confirm", |_, process| {
                process.node.status().standby().is_some_and(|it| it.record().confirmed_ms > 0)
            });
        }
        Err(Violation::new("no replica is added"))
    }

    /// Cuts the replicas off one by one, so that they have different data.
    fn lose_region(&mut self) -> Result<(), Violation> {
        for replica in self.replicas() {
            self.work(0..self.cluster.members.len())?;
            self.cluster.apart.insert(replica);
            if self.rng.chance(30) {
                self.cluster.end(replica);
            }
        }
        if self.rng.chance(50) {
            self.work(VOTERS)?;
        }
        VOTERS.for_each(|voter| self.cluster.end(voter));
        Ok(())
    }

    /// Does what the command does, again and again.
    fn promote(&mut self) -> Result<PromotionPlan, Violation> {
        let mut kills = self.rng.below(4);
        for _ in 0..WAIT_MAX {
            let mut replicas = Vec::new();
            for member in self.replicas() {
                self.start_replica(member)?;
                replicas.extend(
                    self.ask::<StandbyStatus>(
                        member,
                        Method::StandbyStatus,
                        &StandbyRequest::default(),
                    )?
                    .map(Replica::from),
                );
            }
            if replicas.len() < self.replicas().len() {
                continue;
            }
            let plan = match plan::choose(&replicas, &[], || self.rng.word()) {
                Err(Refusal::HasLeader(_) | Refusal::TooEarly { .. }) => continue,
                plan => plan.map_err(|refusal| Violation(refusal.to_string()))?,
            };
            let step = plan::next_step(&replicas, &plan)
                .map_err(|refusal| Violation(refusal.to_string()))?;
            self.cluster.note(|| format!("{step:?}"));
            let (place, method) = match step {
                Step::Detach(place) => (place, Method::StandbyDetach),
                Step::Promote(place) => (place, Method::StandbyPromote),
                Step::AwaitFounder | Step::AwaitVoter(_) => (0, Method::StandbyStatus),
                Step::Done => return Ok(plan),
            };
            if method == Method::StandbyPromote && self.rng.chance(20) {
                self.bring_back_region()?;
            }
            self.ask::<()>(
                VOTERS.end + place,
                method,
                &StandbyRequest { plan: Some(plan), ..Default::default() },
            )?;
            if kills > 0 && self.rng.chance(30) {
                kills -= 1;
                self.cluster.end(VOTERS.end + self.rng.index(replicas.len()));
            }
        }
        Err(Violation::new("the promotion does not finish"))
    }

    /// Starts a replica as the server does, with faults while its files change.
    fn start_replica(&mut self, place: usize) -> Result<(), Violation> {
        let member = &mut self.cluster.members[place];
        while member.process.is_none() {
            let after = scenario::count(&mut self.rng, 24);
            member
                .disk
                .arm(self.rng.pick(&[DiskFault::CutAtSync(after), DiskFault::FailWrite(after)]));
            let promoted = node::promote(&member.disk.mount(), &member.config);
            let (is_struck, is_cut) = (member.disk.faults_struck() > 0, member.disk.is_cut());
            if is_struck || is_cut {
                member.kill();
                self.counts.interrupted += 1;
            }
            if is_cut {
                member.disk.crash(scenario::loss(&mut self.rng));
            }
            member.disk.disarm();
            if !is_struck && !is_cut {
                promoted.map_err(|fault| Violation(format!("no promotion: {fault}")))?;
                break;
            }
        }
        self.cluster.start(place)
    }

    fn bring_back_region(&mut self) -> Result<(), Violation> {
        self.cluster.apart.clear();
        VOTERS.into_iter().try_for_each(|voter| self.cluster.start(voter))
    }

    fn check_new_cluster(&mut self, plan: &PromotionPlan) -> Result<(), Violation> {
        self.bring_back_region()?;
        // The old region has kept everything, and works.
        self.write(0)?;
        self.read(0)?;
        let promised =
            self.acknowledged.range(..plan.confirmed_ms).next_back().map_or(0, |(_, count)| *count);
        self.counts.late_writes += (self.cluster.clients.acknowledged() - promised) as u64;
        self.cluster.clients.keep_only(promised);
        let old = self.cluster.process(0)?.node.machine().history();
        for member in self.replicas() {
            let node = &self.cluster.process(member)?.node;
            let (first, used) = (node.reader().compact_revision(), self.old_revision);
            check(first > used, || {
                format!(
                    "the new cluster serves revision {first}, and the old one has reached {used}"
                )
            })?;
            check(node.reader().revision() == first, || {
                "an entry of the old cluster has reached the new one".to_owned()
            })?;
            check(node.machine().history().contradicts(old), || {
                "both clusters have one history".to_owned()
            })?;
        }
        for member in self.replicas() {
            self.write(member)?;
            self.read(member)?;
            self.cluster.end(member);
            self.start_replica(member)?;
        }
        self.counts.promotions += 1;
        check(self.cluster.process(0)?.node.reader().revision() < plan.revision_bump, || {
            "the new cluster has changed the old one".to_owned()
        })
    }

    fn replicas(&self) -> Range<usize> {
        VOTERS.end..self.cluster.members.len()
    }

    fn work(&mut self, members: Range<usize>) -> Result<(), Violation> {
        for _ in 0..self.rng.within(2..30) {
            let member = members.start + self.rng.index(members.len());
            self.call(member)?;
        }
        Ok(())
    }

    fn write(&mut self, member: usize) -> Result<(), Violation> {
        let before = self.cluster.clients.acknowledged();
        // Only a call from now on counts.
        self.cluster.clients.keep_only(before);
        self.until(member, "write", |clients, _| clients.acknowledged() > before)
    }

    /// Waits for a linearizable read, which has to show all acknowledged writes.
    fn read(&mut self, member: usize) -> Result<(), Violation> {
        self.cluster.clients.served.clear();
        self.until(member, "read", |clients, _| clients.served.contains(&member))
    }

    fn until(
        &mut self,
        member: usize,
        what: &str,
        is_done: impl Fn(&Ledger, &Process) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..WAIT_MAX {
            self.call(member)?;
            if self.cluster.members[member]
                .process
                .as_ref()
                .is_some_and(|it| is_done(&self.cluster.clients, it))
            {
                return Ok(());
            }
        }
        Err(Violation(format!("{member} does not {what}")))
    }

    fn call(&mut self, member: usize) -> Result<(), Violation> {
        if let Some(process) = &self.cluster.members[member].process {
            let call = self.cluster.clients.call(process);
            self.cluster.give(member, call)?;
        }
        self.tick()
    }

    /// Calls a service, and returns the response if it comes within a tick.
    fn ask<R: Message + Default>(
        &mut self,
        member: usize,
        method: Method,
        request: &impl Message,
    ) -> Result<Option<R>, Violation> {
        let (answer, message) = (Rc::new(RefCell::new(None)), request.encode_to_vec().into());
        if let Some(process) = &self.cluster.members[member].process {
            let answer = Rc::clone(&answer);
            process.serving.start(0, |services| async move {
                if let Ok(payload) = services.unary(method, &Caller::default(), message).await {
                    answer.replace(payload.into_message().await.ok());
                }
            });
        }
        self.tick()?;
        Ok(answer.take().and_then(|message| R::decode(message).ok()))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.cluster.tick()?;
        let Rounds { members, now, clients, .. } = &self.cluster;
        self.acknowledged.insert(members[0].config_at(*now).unix_ms, clients.acknowledged());
        for process in members[VOTERS].iter().filter_map(|it| it.process.as_ref()) {
            self.old_revision = self.old_revision.max(process.node.reader().revision());
        }
        Ok(())
    }
}
