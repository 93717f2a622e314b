//! Zones in a run ([`crate::sites`]).

use std::time::Duration;

use node::MemberRole;

use super::{Due, World};
use crate::scenario::Isolation;

impl World {
    pub(super) fn has_sites(&self) -> bool {
        !self.members[0].config.site.zone.is_empty()
    }

    /// Returns a member for a client's call. With sites, clients begin when the replica is added, and prefer it.
    pub(super) fn serving_member(&mut self) -> Option<usize> {
        if !self.has_sites() {
            return self.running();
        }
        let member = if self.rng.chance(40) { self.members.len() - 1 } else { self.running()? };
        let status = self.members[member].process.as_ref()?.node.status();
        let serves = match status.role() {
            MemberRole::Ordinary | MemberRole::Arbiter => {
                self.members.len() > self.scenario.configs.len()
            }
            MemberRole::Replica => status.is_announced(),
        };
        serves.then_some(member)
    }

    /// Cuts the links or the power of the zone of `member`.
    pub(super) fn lose_zone(&mut self, member: usize, is_cut_off: bool, time: Duration) {
        let zone = &self.members[member].config.site.zone;
        let (lost, others): (Vec<_>, Vec<_>) =
            (0..self.members.len()).partition(|it| self.members[*it].config.site.zone == *zone);
        for member in lost {
            for other in &others {
                self.cut(member, *other, Isolation::Whole, time);
            }
            if !is_cut_off && self.members[member].process.is_some() {
                self.lose_process(member, true);
                self.queue.after(time, Due::Start { member });
            }
        }
    }
}
