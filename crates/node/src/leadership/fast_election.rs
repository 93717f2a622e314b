//! An election that does not wait for the election timeout, because the leader's process is known to have ended.
//!
//! The remaining voters take turns, so that no two ask for votes at the same time.

use crate::consensus::Consensus;

/// The number of turns that one voter gets; after that the election timeout decides.
const TURNS_MAX: usize = 3;

/// Ticks between the turns of two voters. The first tick may come at any moment, and the messages of one turn have to
/// arrive before the next turn, or the votes are split.
const TURN_TICKS: usize = 2;

/// This member's part in the election of a successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FastElection {
    /// The term whose leader was lost.
    term: u64,
    /// Ticks until this member's next turn.
    ticks: usize,
    /// The number of voters that take turns.
    candidates: usize,
    turns_left: usize,
}

impl FastElection {
    /// Plans an election among `voters` without the `lost` leader of `term`. Returns `None` if `own` is not a voter.
    pub(super) fn new(term: u64, lost: u64, mut voters: Vec<u64>, own: u64) -> Option<Self> {
        voters.retain(|voter| *voter != lost);
        let place = voters.iter().position(|voter| *voter == own)?;
        let candidates = voters.len();
        // Another voter has the first turn in each term.
        let first = usize::try_from(term).unwrap_or_default() % candidates;
        let ticks = (place + candidates - first) % candidates * TURN_TICKS;
        Some(Self { term, ticks, candidates, turns_left: TURNS_MAX })
    }

    /// Returns the term whose leader was lost.
    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Lets all other voters have a turn first.
    pub(super) fn skip_turn(&mut self) {
        self.ticks += self.candidates * TURN_TICKS;
    }

    pub(super) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_sub(1);
    }

    /// Starts an election if it is this member's turn. Returns whether the fast election is still in progress.
    pub(super) fn proceed(&mut self, consensus: &mut Consensus) -> bool {
        let status = consensus.status();
        let has_successor = status.leader != 0 && status.term != self.term;
        if self.turns_left == 0 || has_successor || !consensus.is_leaderless() {
            return false;
        }
        if self.ticks == 0 {
            // The others may not have noticed yet that the leader is lost, or be candidates themselves; so there are
            // several turns.
            self.ticks = self.candidates * TURN_TICKS;
            self.turns_left -= 1;
            consensus.campaign();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_take_turns_that_depend_on_the_term() {
        let ticks = |term| {
            [2, 3, 4].map(|own| {
                FastElection::new(term, 1, vec![1, 2, 3, 4], own).map(|election| election.ticks)
            })
        };
        assert_eq!(ticks(3), [Some(0), Some(2), Some(4)]);
        assert_eq!(ticks(4), [Some(4), Some(0), Some(2)]);
        assert_eq!(FastElection::new(3, 1, vec![1, 2], 9), None, "not a voter");
    }
}
