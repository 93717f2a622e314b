//! The times for which the leader stays where it is.
//!
//! A leader may be slow because it leads, and each new one renews all leases: frequent changes would keep a dead client's
//! lock for ever. The pauses travel in the reports, so that successors and restarted members keep them.

use std::time::Duration;

use proto::raftpb::HandOverPauses;

use super::millis;

/// The first pause after a hand-over. Each further one is twice as long, until the leader stays for [`PAUSE_MAX_MS`] more.
const PAUSE_MIN_MS: u64 = 60_000;
const PAUSE_MAX_MS: u64 = 30 * 60_000;

/// The time for which an operator's choice wins over priorities, since upgrades move the leader to empty a machine.
const PINNED_MS: u64 = 10 * 60_000;

/// The pauses, as far as this member knows them.
#[derive(Debug, Default)]
pub(crate) struct Pauses(HandOverPauses);

impl Pauses {
    pub(super) fn tick(&mut self, passed: Duration) {
        self.0.passed_ms = self.0.passed_ms.saturating_add(millis(passed));
        self.0.pinned_ms = self.0.pinned_ms.saturating_sub(millis(passed));
    }

    /// Begins the pause after a hand-over.
    pub(super) fn begin(&mut self) {
        let HandOverPauses { version, length_ms, passed_ms, .. } = &mut self.0;
        let is_repeated = *passed_ms < *length_ms + PAUSE_MAX_MS;
        let doubled = if is_repeated { 2 * *length_ms } else { 0 };
        (*length_ms, *passed_ms) = (doubled.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS), 0);
        *version = version.saturating_add(1);
    }

    /// Suspends priorities, because an operator has chosen the leader.
    pub(crate) fn pin(&mut self) {
        self.0.pinned_ms = PINNED_MS;
        self.0.version = self.0.version.saturating_add(1);
    }

    /// Takes the pauses of a peer if they are newer.
    pub(super) fn adopt(&mut self, theirs: HandOverPauses) {
        if theirs.version > self.0.version {
            let length_ms = theirs.length_ms.min(PAUSE_MAX_MS);
            self.0 =
                HandOverPauses { length_ms, pinned_ms: theirs.pinned_ms.min(PINNED_MS), ..theirs };
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        #[cfg(feature = "planted-faults")]
        if crate::fault_injection::is_planted(crate::fault_injection::Planted::NoPause) {
            return false;
        }
        self.0.passed_ms < self.0.length_ms
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.0.pinned_ms > 0
    }

    pub(super) fn to_wire(&self) -> HandOverPauses {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes_of_next(pauses: &mut Pauses) -> u32 {
        pauses.begin();
        let mut minutes = 0;
        while pauses.is_paused() {
            pauses.tick(Duration::from_mins(1));
            minutes += 1;
        }
        minutes
    }

    #[test]
    fn pauses_double_until_the_leader_stays() {
        let mut pauses = Pauses::default();
        assert_eq!([(); 7].map(|()| minutes_of_next(&mut pauses)), [1, 2, 4, 8, 16, 30, 30]);
        pauses.tick(Duration::from_mins(30));
        assert_eq!(minutes_of_next(&mut pauses), 1);
    }

    #[test]
    fn an_old_report_does_not_prolong_a_pause() {
        let (mut former, mut successor) = (Pauses::default(), Pauses::default());
        former.pin();
        successor.adopt(former.to_wire());
        assert!(successor.is_pinned());
        successor.tick(Duration::from_mins(10));
        successor.adopt(former.to_wire());
        assert!(!successor.is_pinned());
    }
}
