//! Decides when a leader hands over, and carries that out. A hand-over needs no disk: the missing entries are in memory,
//! and the successor wins with the votes of the others.

use std::collections::VecDeque;
use std::time::Duration;

use super::Stopwatch;
use super::pauses::Pauses;
use super::peers::{Voter, Voters};
use crate::consensus::{Consensus, Rank};
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::{HandOverReason, Health};

/// The time for which another voter has to be better connected.
const CONNECTED_MIN: Duration = Duration::from_secs(5);

/// The time for which a voter with a higher priority has to be healthy.
const HEALTHY_MIN: Duration = Duration::from_mins(1);

/// The same if the leader has priority 0.
const HEALTHY_MIN_FOR_ZERO: Duration = Duration::from_secs(5);

/// The time in which a new leader learns the pauses of its predecessor.
const LED_MIN: Duration = Duration::from_secs(2);

/// A voter has kept up if it has what was committed this many ticks ago.
const LAG_TICKS_MAX: usize = 4;

/// This member as a leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Own {
    /// Whether it is stalled beside a healthy majority.
    pub(super) must_leave: bool,
    pub(super) is_slow: bool,
    pub(super) priority: u32,
}

/// A hand-over that has not led to a new leader yet.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    reason: HandOverReason,
    term: u64,
}

/// The state of this member's hand-overs.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    pub(crate) pauses: Pauses,
    /// The commit indexes at the last ticks, the newest first.
    commits: VecDeque<u64>,
    /// The time for which a healthy voter has reached more voters than this member.
    outreached: Stopwatch,
    /// The time for which this member has led.
    led: Stopwatch,
    attempt: Option<Attempt>,
}

impl Placement {
    /// Returns the reason of a hand-over of this member that has just led to another leader.
    pub(super) fn take_finished(&mut self, consensus: &Consensus) -> Option<HandOverReason> {
        let status = consensus.status();
        let attempt = self.attempt.take_if(|it| status.term > it.term && status.leader != 0)?;
        (!status.is_leader()).then_some(attempt.reason)
    }

    /// Ranks the successors of a leader, and hands over if that is due.
    pub(super) fn tick(
        &mut self,
        passed: Duration,
        own: Own,
        voters: &Voters,
        consensus: &mut Consensus,
    ) {
        let status = consensus.status();
        self.pauses.tick(passed);
        self.led.advance(status.is_leader(), passed);
        self.commits.truncate(LAG_TICKS_MAX);
        self.commits.push_front(status.commit);
        let reach = 1 + voters.working().count();
        let is_better =
            |voter: &Voter| voter.health == Health::Healthy && voter.reaches.len() > reach;
        self.outreached
            .advance(status.is_leader() && voters.others.values().any(is_better), passed);
        let ranks = consensus.matched().into_iter().filter_map(|(id, matched)| {
            Some((id, rank(voters.others.get(&id)?, Some(&matched) >= self.commits.back())))
        });
        consensus.ranks = ranks.collect();
        let is_settled = own.must_leave || self.led.0 >= LED_MIN;
        if !status.is_leader() || !is_settled || consensus.is_transferring() {
            return;
        }
        if own.must_leave && self.attempt.is_some_and(|it| it.reason == HandOverReason::Stalled) {
            tracing::warn!(
                "the successor has not taken over; stepping down, because the disk is stalled"
            );
            return consensus.step_down();
        }
        self.attempt = None;
        let Some(to) = consensus.successor() else { return };
        let Some((rank, voter)) = consensus.ranks.get(&to).zip(voters.others.get(&to)) else {
            return;
        };
        let Some(reason) = self.reason(own, reach, voters.majority, *rank, voter.healthy_for)
        else {
            return;
        };
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::NoHandOver) {
            return;
        }
        tracing::warn!(
            to = format!("{to:x}"),
            reason = reason.name(),
            "transferring leadership to a better-suited member"
        );
        if reason != HandOverReason::Stalled {
            // Also if it fails, because writes wait during each attempt.
            self.pauses.begin();
        }
        self.attempt = Some(Attempt { reason, term: status.term });
        consensus.transfer_to(to);
    }

    /// Returns why a leader that is in contact with `reach` voters hands over to the best `successor` now.
    fn reason(
        &self,
        own: Own,
        reach: usize,
        majority: usize,
        successor: Rank,
        healthy_for: Duration,
    ) -> Option<HandOverReason> {
        if own.must_leave {
            return Some(HandOverReason::Stalled);
        }
        let is_fit =
            successor.is_healthy && successor.has_kept_up && successor.reach >= reach.max(majority);
        // A leader without a majority has nothing to lose.
        if !is_fit || (self.pauses.is_paused() && reach >= majority) {
            return None;
        }
        let healthy_min = if own.priority == 0 { HEALTHY_MIN_FOR_ZERO } else { HEALTHY_MIN };
        if own.is_slow {
            Some(HandOverReason::Slow)
        } else if successor.reach > reach && self.outreached.0 >= CONNECTED_MIN {
            Some(HandOverReason::Connectivity)
        } else if successor.priority > own.priority
            && healthy_for >= healthy_min
            && !self.pauses.is_pinned()
        {
            Some(HandOverReason::Priority)
        } else {
            None
        }
    }
}

fn rank(voter: &Voter, has_kept_up: bool) -> Rank {
    Rank {
        is_working: voter.health != Health::Stalled,
        has_kept_up,
        is_healthy: voter.health == Health::Healthy,
        reach: voter.reaches.len(),
        priority: voter.priority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Own = Own { must_leave: false, is_slow: false, priority: 1 };
    const PREFERRED: Rank =
        Rank { is_working: true, has_kept_up: true, is_healthy: true, reach: 3, priority: 2 };

    #[test]
    fn a_priority_counts_only_for_a_voter_that_is_otherwise_as_good() {
        let reason = |rank, seconds| {
            Placement::default().reason(OWN, 3, 2, rank, Duration::from_secs(seconds))
        };
        assert_eq!(reason(PREFERRED, 60), Some(HandOverReason::Priority));
        assert_eq!(reason(PREFERRED, 59), None);
        assert_eq!(reason(Rank { priority: 1, ..PREFERRED }, 60), None);
        assert_eq!(reason(Rank { reach: 2, ..PREFERRED }, 60), None);
        assert_eq!(reason(Rank { has_kept_up: false, ..PREFERRED }, 60), None);
    }

    #[test]
    fn an_operator_suspends_priorities_and_a_pause_everything_but_stalls() {
        let leaders = [OWN, Own { is_slow: true, ..OWN }, Own { must_leave: true, ..OWN }];
        let hands_over = |placement: &Placement| {
            leaders.map(|own| placement.reason(own, 3, 2, PREFERRED, HEALTHY_MIN).is_some())
        };
        let mut placement = Placement::default();
        assert_eq!(hands_over(&placement), [true, true, true]);
        placement.pauses.pin();
        assert_eq!(hands_over(&placement), [false, true, true]);
        placement.pauses.begin();
        assert_eq!(hands_over(&placement), [false, false, true]);
    }
}
