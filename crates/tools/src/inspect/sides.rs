//! Tells the sides of a split apart, so that no report mixes them.

use proto::etcdserverpb as pb;
use proto::side::Side;
use serde::Serialize;

use super::cluster::{Reading, Survey};
use super::metrics;
use super::name::{Revision, escaped};

/// Why a member that answers has no reading.
pub(super) const ON_OTHER_SIDE: &str = "it belongs to another cluster or timeline";

/// The members of one side that have answered.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SideHealth {
    pub cluster: String,
    /// Whether the rest of the report is about this side.
    pub is_shown: bool,
    pub members: Vec<String>,
    pub endpoints: Vec<String>,
    pub has_leader: bool,
    pub revision: Revision,
}

impl Reading {
    pub(super) fn side(&self) -> Side {
        let label = |key| self.metrics.active(metrics::CLUSTER, key);
        let part = |name| {
            let found = label("part").zip(label("value")).find(|(part, _)| *part == name);
            found.and_then(|(_, value)| u64::from_str_radix(value, 16).ok()).unwrap_or_default()
        };
        let cluster = self.status.header.unwrap_or_default().cluster_id;
        Side {
            cluster,
            origin: part("origin"),
            first_request: part("first_request"),
            force: part("force"),
        }
    }

    /// Returns whether this is no member of the cluster with that `side` and those members.
    ///
    /// etcd keeps the cluster's ID after `--force-new-cluster`, and names no force. Such a member
    /// shows only by leading a cluster that lacks most of the voters.
    pub(super) fn is_apart_from(&self, side: Side, listed: &[pb::Member]) -> bool {
        let own = self.side();
        let voters = listed.iter().filter(|member| !member.is_learner);
        let lost = voters.clone().filter(|voter| self.members.iter().all(|it| it.id != voter.id));
        let has_left = (own.force == 0 || side.force == 0)
            && self.status.leader == self.id()
            && !self.members.is_empty()
            && lost.count() > voters.count() / 2;
        own.contradicts(side) || has_left
    }

    pub(super) fn name(&self) -> String {
        let own = self.members.iter().find(|it| it.id == self.id() && !it.name.is_empty());
        own.map_or_else(|| format!("{:x}", self.id()), |own| escaped(own.name.as_bytes()))
    }
}

/// Returns the shown side and then the others, or nothing if there is no other side.
pub(super) fn all(survey: &Survey) -> Vec<SideHealth> {
    let mut others: Vec<Vec<&Reading>> = Vec::new();
    for reading in &survey.apart {
        let is_with = |first: &Reading| !reading.is_apart_from(first.side(), &first.members);
        match others.iter_mut().find(|side| is_with(side[0])) {
            Some(side) => side.push(reading),
            None => others.push(vec![reading]),
        }
    }
    let shown: Vec<&Reading> = survey.up().map(|(_, reading)| reading).collect();
    let shown = describe(&shown).filter(|_| !others.is_empty());
    let shown = shown.map(|side| SideHealth { is_shown: true, ..side });
    shown.into_iter().chain(others.iter().filter_map(|side| describe(side))).collect()
}

fn describe(readings: &[&Reading]) -> Option<SideHealth> {
    Some(SideHealth {
        cluster: format!("{:x}", readings.first()?.side().cluster),
        is_shown: false,
        members: readings.iter().map(|it| it.name()).collect(),
        endpoints: readings.iter().map(|it| escaped(it.endpoint.as_bytes())).collect(),
        has_leader: readings.iter().any(|it| it.status.leader != 0),
        revision: Revision(readings.iter().map(|it| it.revision()).max()?),
    })
}
