//! Injects a lasting fault, and checks that the healthy members serve in spite of it.
//!
//! Once the cluster has had [`RECOVERY`] to react, every call at a healthy member is answered within [`CALL_MAX`], and
//! leases expire. A call may fail only because of an election, and the number of elections is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Due, Phase, World};
use crate::check::{Violation, check};
use crate::cluster::Member;
use crate::lasting::{Lasting, Plan};
use crate::scenario::{Hang, Isolation, TICK};

/// The time from a fault until calls are checked: five election timeouts.
const RECOVERY: Duration = Duration::from_secs(5);

/// The same for members with a cut link.
const RECOVERY_OF_LINK: Duration = Duration::from_secs(9);

/// Clients wait out a fault of this length: the request timeout, less the drift of clocks and the age of reports.
const WAITED_OUT: Duration = Duration::from_secs(6);

/// The time from a write that hangs until the member has to shed its clients.
const SHEDDING_MAX: Duration = Duration::from_secs(9);

/// The longest time that a call may take.
const CALL_MAX: Duration = Duration::from_secs(5);

/// The time after the beginning of a term in which calls may fail.
const ELECTION_MAX: Duration = Duration::from_secs(1);

/// The time for which a client waits at a sick member.
const SICK_CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The duration of a step of a slow disk.
const SLOW_STEP: Duration = Duration::from_millis(150);

/// A lasting fault, and what has happened since it began.
#[derive(Debug)]
pub(super) struct Liveness {
    plan: Plan,
    /// The members that the fault has struck; empty before it begins.
    sick: BTreeSet<usize>,
    /// The open calls that are checked, with their members and beginnings.
    calls: BTreeMap<u64, (usize, Duration)>,
    /// The highest term, and since when it has had no leader or its present one.
    term: (u64, Duration),
    /// The terms that have had a leader since the fault began.
    led_terms: BTreeSet<u64>,
}

impl Liveness {
    pub(super) fn new(plan: Plan) -> Self {
        let (sick, calls, term, led_terms) = Default::default();
        Self { plan, sick, calls, term, led_terms }
    }

    /// Returns whether `member` has to serve calls that begin `now`.
    fn must_serve(&self, member: usize, now: Duration) -> bool {
        let passed = now.saturating_sub(self.plan.begin);
        match self.plan.fault {
            _ if !self.sick.contains(&member) => passed >= RECOVERY,
            Lasting::Cut(_) => passed >= RECOVERY_OF_LINK,
            _ => false,
        }
    }

    /// Returns how often the leader may change.
    fn changes_max(&self) -> usize {
        match self.plan.fault {
            fault if fault.is_shared() => 0,
            // The second one follows the first pause, and the next pause outlasts the run.
            Lasting::SlowWhileLeading => 2,
            // A member whose backend hangs may be elected before it knows that.
            _ => 1 + usize::from(self.plan.second.is_some()),
        }
    }
}

impl World {
    /// Advances a run with a lasting fault by one tick.
    pub(super) fn tick_liveness(&mut self) -> Result<(), Violation> {
        let (now, leader) = (self.queue.now(), self.newest_leader());
        let Some(mut liveness) = self.liveness.take() else { return Ok(()) };
        // The last check comes while the fault lasts.
        if now + TICK >= liveness.plan.end {
            self.schedule.phase = Phase::Quiesce;
            self.queue.after(Duration::ZERO, Due::Quiesce);
            return self.check_placement(&liveness);
        }
        if now >= liveness.plan.begin {
            if liveness.led_terms.is_empty() {
                let (_, leader) = leader.ok_or_else(|| Violation::new("no first leader"))?;
                self.trace.line(now, || format!("fault: {:?}", liveness.plan));
                liveness.sick = self.strike(&liveness.plan, leader);
            }
            let is_new = leader.is_some_and(|(term, _)| liveness.led_terms.insert(term));
            if is_new || self.summary.term > liveness.term.0 {
                liveness.term = (self.summary.term, now);
            }
            self.check_progress(&liveness)?;
        }
        self.liveness = Some(liveness);
        self.queue.after(TICK, Due::Liveness);
        Ok(())
    }

    /// Returns the highest term that has a leader, and that leader.
    fn newest_leader(&self) -> Option<(u64, usize)> {
        let leaders = self.members.iter().enumerate().filter_map(|(place, member)| {
            let status = member.process.as_ref()?.node.status();
            status.is_leader().then(|| (status.term(), place))
        });
        leaders.max()
    }

    /// Begins the fault, and returns the members that it affects.
    fn strike(&mut self, plan: &Plan, leader: usize) -> BTreeSet<usize> {
        let count = self.members.len();
        let victim = (leader + usize::from(!plan.strikes_leader)) % count;
        let other = (victim + 1 + self.rng.index(count - 1)) % count;
        let time = plan.end.saturating_sub(self.queue.now());
        let mut sick = BTreeSet::from([victim]);
        match plan.fault {
            Lasting::Hung(hang) => self.members[victim].hung = Some((hang, plan.end)),
            Lasting::HungAndCut => {
                self.members[victim].hung = Some((Hang::Wal, plan.end));
                self.cut(victim, other, Isolation::Whole, time);
            }
            Lasting::Cut(direction) => {
                self.cut(victim, other, direction, time);
                sick.insert(other);
            }
            Lasting::Isolated(direction) => self.isolate(victim, direction, time),
            Lasting::Paused => self.members[victim].paused_until = plan.end,
            Lasting::Slow => {}
            Lasting::Priorities => sick.clear(),
            Lasting::AllSlow(_) | Lasting::SlowWhileLeading => sick.extend(0..count),
            Lasting::AllHung => {
                for member in &mut self.members {
                    member.hung = Some((Hang::Wal, plan.end));
                }
                sick.extend(0..count);
            }
        }
        if let Some(hang) = plan.second {
            self.members[other].hung = Some((hang, plan.end));
            sick.insert(other);
        }
        sick
    }

    /// Returns what a lasting fault adds to each step of a member's disk.
    pub(super) fn lasting_disk_pause(&self, member: usize) -> Duration {
        let liveness = self.liveness.as_ref().filter(|it| it.sick.contains(&member));
        match liveness.map(|it| it.plan.fault) {
            Some(Lasting::Slow) => SLOW_STEP,
            Some(Lasting::SlowWhileLeading) if self.leader() == Some(member) => SLOW_STEP,
            Some(Lasting::AllSlow(step)) => step,
            _ => Duration::ZERO,
        }
    }

    /// Returns whether members get each other's reports.
    pub(super) fn has_reports(&self) -> bool {
        self.liveness.as_ref().is_none_or(|liveness| !liveness.plan.is_mixed)
    }

    /// Begins to check a call. One that `may_wait` takes long by right.
    pub(super) fn time_call(&mut self, call: u64, member: usize, may_wait: bool) {
        let now = self.queue.now();
        let Some(liveness) = &mut self.liveness else { return };
        if !liveness.must_serve(member, now) {
            // Otherwise all clients would soon wait at the sick member.
            self.queue.after(SICK_CALL_TIMEOUT, Due::Deadline { call });
        } else if !may_wait {
            liveness.calls.insert(call, (member, now));
        }
    }

    /// Checks a call that has just failed.
    pub(super) fn check_failed_call(&self, call: u64) -> Result<(), Violation> {
        let Some(liveness) = &self.liveness else { return Ok(()) };
        let Some((member, since)) = liveness.calls.get(&call) else { return Ok(()) };
        let (term, changed) = liveness.term;
        check(self.summary.term > term || *since < changed + ELECTION_MAX, || {
            format!("call {call} fails at the healthy m{} ({:?})", member + 1, liveness.plan)
        })
    }

    /// Stops checking a call.
    pub(super) fn end_timed_call(&mut self, call: u64) {
        if let Some(liveness) = &mut self.liveness {
            liveness.calls.remove(&call);
        }
    }

    fn check_progress(&self, liveness: &Liveness) -> Result<(), Violation> {
        let (now, plan) = (self.queue.now(), &liveness.plan);
        for (call, (member, since)) in &liveness.calls {
            check(now <= *since + CALL_MAX, || {
                format!(
                    "call {call} waits at the healthy m{} since {since:?} ({plan:?})",
                    member + 1
                )
            })?;
        }
        let changes = liveness.led_terms.len() - 1;
        check(changes <= liveness.changes_max(), || {
            format!("the leader has changed {changes} times ({plan:?})")
        })?;
        self.check_shedding(liveness)?;
        if plan.fault.is_shared() {
            return Ok(());
        }
        self.checker.leases_expire(liveness.term.1.max(plan.begin + RECOVERY), now, CALL_MAX)
    }

    /// Checks that a member whose WAL hangs sends its clients away, unless no other member is better.
    fn check_shedding(&self, liveness: &Liveness) -> Result<(), Violation> {
        let plan = &liveness.plan;
        // A member without a link to the leader has nothing to write, so its stall begins when the next leader reaches it.
        let first_write = if plan.fault == Lasting::HungAndCut {
            liveness.term.1.max(plan.begin)
        } else {
            plan.begin
        };
        for (place, member) in self.members.iter().enumerate() {
            let sheds =
                member.process.as_ref().is_none_or(|it| it.node.status().shedding().is_some());
            let is_hung = member.hung.is_some_and(|(hang, _)| hang != Hang::Backend);
            let is_early = self.queue.now() < plan.begin + WAITED_OUT;
            let is_right = if is_early || plan.fault.is_shared() || !liveness.sick.contains(&place)
            {
                !sheds
            } else {
                sheds || !is_hung || self.queue.now() < first_write + SHEDDING_MAX
            };
            check(is_right, || format!("m{} sheds its clients: {sheds} ({plan:?})", place + 1))?;
        }
        Ok(())
    }

    /// Checks where the leader is in the end.
    fn check_placement(&self, liveness: &Liveness) -> Result<(), Violation> {
        let plan = &liveness.plan;
        if plan.fault == Lasting::AllHung {
            return check(self.leader().is_none(), || {
                "a member leads, but can commit nothing".to_owned()
            });
        }
        let Some((_, leader)) = self.newest_leader() else {
            return Err(Violation(format!("there is no leader in the end ({plan:?})")));
        };
        let priority = |member: &Member| member.config.health.priority;
        let is_preferred =
            self.members.iter().all(|it| priority(it) <= priority(&self.members[leader]));
        check(is_preferred, || format!("m{} leads in spite of its priority", leader + 1))?;
        let has_healthy = liveness.sick.len() < self.members.len();
        check(!has_healthy || !liveness.sick.contains(&leader), || {
            format!("the sick m{} leads in the end ({plan:?})", leader + 1)
        })
    }
}
