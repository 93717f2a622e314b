//! What this member knows about the health of the others.
//!
//! Members of Quorate send reports. Those of etcd send none: they count as healthy, with the default
//! priority, while raft hears from them. That says something, because their followers answer only between two syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::raftpb::HealthReport;

use super::Stopwatch;
use crate::consensus::Consensus;
use crate::{Health, HealthConfig};

/// A voter with which this member is in contact in both directions.
#[derive(Debug, Clone, Default)]
pub(super) struct Voter {
    pub(super) health: Health,
    /// The time for which it has been healthy and in contact.
    pub(super) healthy_for: Duration,
    pub(super) priority: u32,
    pub(super) sync_median: Option<Duration>,
    /// How long ago its disk has last shown that it works.
    pub(super) proof_age: Duration,
    /// The voters without a stall that it is in contact with, itself included.
    pub(super) reaches: BTreeSet<u64>,
}

/// The voters at one tick.
#[derive(Debug, Default)]
pub(super) struct Voters {
    pub(super) majority: usize,
    /// Without this member.
    pub(super) others: BTreeMap<u64, Voter>,
}

impl Voters {
    /// Returns the other voters that are not stalled.
    pub(super) fn working(&self) -> impl Iterator<Item = (&u64, &Voter)> {
        self.others.iter().filter(|(_, voter)| voter.health != Health::Stalled)
    }

    /// Returns whether a majority without `own` could follow one leader, and its disks have worked within `proof_age_max`.
    pub(super) fn has_majority_without(&self, own: u64, proof_age_max: Duration) -> bool {
        let works =
            |voter: &Voter| voter.health != Health::Stalled && voter.proof_age <= proof_age_max;
        self.others.values().filter(|leader| works(leader)).any(|leader| {
            // For a voter that this member does not hear, the word of that leader has to do.
            let counts = |id: &&u64| **id != own && self.others.get(id).is_none_or(works);
            leader.reaches.iter().filter(counts).count() >= self.majority
        })
    }

    /// Returns the time within which a majority without this member syncs.
    pub(super) fn sync_of_majority(&self) -> Option<Duration> {
        let mut medians: Vec<Duration> =
            self.working().filter_map(|(_, it)| it.sync_median).collect();
        medians.sort_unstable();
        medians.get(self.majority - 1).copied()
    }
}

/// A member that was heard from within an election timeout.
#[derive(Debug, Default)]
struct Peer {
    report: Option<HealthReport>,
    /// The time since its last report, or without reports since its last message.
    silence: Duration,
    healthy_for: Stopwatch,
}

/// The other members.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    own: u64,
    election_timeout: Duration,
    heard: BTreeMap<u64, Peer>,
    /// On a leader, for each voter: a decaying sum of the entries that it had not acknowledged at each tick.
    lags: BTreeMap<u64, u64>,
}

impl Peers {
    pub(super) fn new(own: u64, election_timeout: Duration) -> Self {
        Self { own, election_timeout, ..Self::default() }
    }

    pub(super) fn record_report(&mut self, id: u64, report: HealthReport) {
        let peer = self.heard.entry(id).or_default();
        (peer.report, peer.silence) = (Some(report), Duration::ZERO);
    }

    /// Records a message of raft.
    pub(crate) fn record_message(&mut self, id: u64) {
        let peer = self.heard.entry(id).or_default();
        if peer.report.is_none() {
            peer.silence = Duration::ZERO;
        }
    }

    /// Forgets a member whose process has ended.
    pub(crate) fn forget(&mut self, id: u64) {
        self.heard.remove(&id);
    }

    pub(super) fn tick(&mut self, passed: Duration, consensus: &Consensus) {
        for peer in self.heard.values_mut() {
            peer.silence += passed;
            let is_healthy = peer.health() == Health::Healthy && peer.hears(self.own);
            peer.healthy_for.advance(is_healthy, passed);
        }
        self.heard.retain(|_, peer| peer.silence <= self.election_timeout);
        let (matched, last) = (consensus.matched(), consensus.last());
        self.lags.retain(|id, _| matched.contains_key(id));
        // An idle log would let all sums fall to zero.
        if matched.values().any(|matched| *matched < last) {
            for (id, matched) in matched {
                let lag = self.lags.entry(id).or_default();
                *lag = (*lag - lag.div_ceil(16)).saturating_add(last.saturating_sub(matched) << 8);
            }
        }
    }

    /// Returns the members that this one hears.
    pub(super) fn heard(&self) -> Vec<u64> {
        self.heard.keys().copied().collect()
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &HealthReport> {
        self.heard.values().filter_map(|peer| peer.report.as_ref())
    }

    /// Returns the members that report a stalled disk.
    pub(crate) fn stalled(&self) -> Vec<u64> {
        let stalled = self.heard.iter().filter(|(_, peer)| peer.health() == Health::Stalled);
        stalled.map(|(id, _)| *id).collect()
    }

    pub(crate) fn report(&self, id: u64) -> Option<&HealthReport> {
        self.heard.get(&id)?.report.as_ref()
    }

    /// Returns whether this member and `id` hear each other.
    pub(super) fn is_in_contact(&self, id: u64) -> bool {
        self.heard.get(&id).is_some_and(|peer| peer.hears(self.own))
    }

    /// Describes the voters. `own_sync` is the median of this member's syncs.
    pub(super) fn voters(&self, consensus: &Consensus, own_sync: Duration) -> Voters {
        let (ids, leader) = (consensus.conf_state().voters, consensus.status().leader);
        let mut others = BTreeMap::new();
        for (&id, peer) in
            self.heard.iter().filter(|(id, it)| ids.contains(id) && it.hears(self.own))
        {
            let reaches = ids.iter().copied().filter(|other| self.reaches(id, *other, leader));
            let mut voter = Voter {
                health: peer.health(),
                healthy_for: peer.healthy_for.0,
                priority: HealthConfig::PRIORITY_DEFAULT,
                sync_median: self.estimate_sync(id, own_sync),
                // A leader notices only after two election timeouts that its majority is silent.
                proof_age: if id == leader { self.election_timeout } else { peer.silence },
                reaches: reaches.collect(),
            };
            if let Some(report) = &peer.report {
                voter.priority = report.priority;
                voter.sync_median = Some(Duration::from_micros(report.sync_median_us));
                voter.proof_age = Duration::from_millis(report.proof_age_ms) + peer.silence;
            }
            others.insert(id, voter);
        }
        Voters { majority: ids.len() / 2 + 1, others }
    }

    /// Returns whether `from` is in contact with `to`, and `to` is not stalled. Links of members without reports are taken
    /// to be like those of this member.
    fn reaches(&self, from: u64, to: u64, leader: u64) -> bool {
        let peer = self.heard.get(&to).filter(|peer| peer.hears(self.own));
        if peer.is_some_and(|peer| peer.health() == Health::Stalled) {
            return false;
        }
        match self.report(from) {
            _ if from == to => true,
            Some(report) => {
                report.reaches.contains(&to) || peer.is_some_and(|it| it.report.is_none())
            }
            None => from == leader || to == self.own || peer.is_some(),
        }
    }

    /// Estimates a follower's syncs by Little's law: all voters get the same entries, so the numbers that wait are in the
    /// ratio of the times for which they wait.
    fn estimate_sync(&self, id: u64, own_sync: Duration) -> Option<Duration> {
        let percent =
            self.lags.get(&id)?.saturating_mul(100).checked_div(*self.lags.get(&self.own)?)?;
        Some(own_sync.checked_mul(u32::try_from(percent).ok()?)? / 100)
    }
}

impl Peer {
    fn health(&self) -> Health {
        match &self.report {
            Some(report) if report.is_stalled => Health::Stalled,
            Some(report) if report.is_slow => Health::Slow,
            _ => Health::Healthy,
        }
    }

    fn hears(&self, id: u64) -> bool {
        self.report.as_ref().is_none_or(|report| report.hears.contains(&id))
    }
}
