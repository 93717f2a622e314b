//! What takes the space below a prefix. All members have the same keys, so one is asked, and a follower if possible.

use std::cell::Cell;

use proto::quoratepb::{self as pb, UsageRequest};
use serde::Serialize;

use super::Problem;
use super::cluster::{Cluster, Member, Survey};
use super::health::is_quorate;
use super::name::{Name, Revision};
use super::prefixes::Prefix;
use super::rules::QUOTA_WARNING;
use crate::offer;

/// A member that is further behind would report an old state.
const LAG_MAX: u64 = 1000;
/// A compaction that frees less is not worth the history.
pub(super) const OLD_SHARE_MIN: f64 = 0.1;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Space {
    pub member: String,
    pub revision: Revision,
    pub is_partial: bool,
    pub total: Row,
    /// What the quota counts beside keys. 0 for a prefix.
    pub leases: u64,
    pub lease_bytes: u64,
    pub auth_bytes: u64,
    /// The command that frees the history, if the quota is nearly full and that would help.
    pub compaction: Option<String>,
    pub largest: Vec<Row>,
    pub most_rewritten: Vec<Row>,
    /// The prefixes here that rules cover, the fullest first.
    pub limited: Vec<Prefix>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub name: Name,
    pub kind: Kind,
    pub keys: u64,
    pub live_bytes: u64,
    pub old_revisions: u64,
    pub old_bytes: u64,
    /// If there are any, they add up to this row.
    pub children: Vec<Self>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Prefix,
    Key,
    /// A key of which the name is only the beginning.
    LongKey,
    /// The rest of the prefix that it is named after.
    Other,
}

impl Cluster {
    pub async fn space(
        &self,
        prefix: Name,
        depth: u32,
        keys_read: &Cell<u64>,
    ) -> Result<Space, Problem> {
        let request = UsageRequest { prefix: prefix.0.clone(), depth, ..Default::default() };
        let (member, response) = match self.usage(request.clone(), keys_read).await {
            Err(why) if !prefix.0.is_empty() => {
                Box::pin(self.own_usage(request, keys_read, why)).await?
            }
            measured => measured?,
        };
        let mut space = Space::new(member, response);
        if prefix.0.is_empty() && space.needs_compaction(&*self.recent().await?) {
            space.compaction = Some(offer::ctl(&compaction(space.revision.0), &[]));
        }
        Ok(space)
    }

    /// Measures for a user who may read the prefix, but may not inspect the members. That is `why`
    /// the usual way has failed, unless no member can measure.
    async fn own_usage(
        &self,
        request: UsageRequest,
        keys_read: &Cell<u64>,
        why: Problem,
    ) -> Result<(String, pb::UsageResponse), Problem> {
        let survey = self.recent().await;
        if survey.is_ok_and(|survey| survey.up().any(|(_, reading)| reading.info.is_ok())) {
            return Err(why);
        }
        let Ok((client, _)) = self.data().await else { return Err(why) };
        match client.inspect_usage(request, 2 * self.timeout(), |keys| keys_read.set(keys)).await {
            Ok(response) => Ok(("a member".to_owned(), response)),
            Err(error) if error.is_permission_denied() => Err(Problem(
                "this needs the role root, or the permission to read the whole prefix".to_owned(),
            )),
            Err(_) => Err(why),
        }
    }

    /// Returns the name of the member that has measured, and its response.
    pub(super) async fn usage(
        &self,
        request: UsageRequest,
        keys_read: &Cell<u64>,
    ) -> Result<(String, pb::UsageResponse), Problem> {
        let survey = self.recent().await?;
        let committed =
            survey.up().map(|(_, reading)| reading.status.raft_index).max().unwrap_or_default();
        let mut members: Vec<&Member> = survey.members.iter().collect();
        members.sort_by_key(|member| {
            member.reading.as_ref().ok().map(|it| {
                (
                    it.status.leader == 0,
                    committed.saturating_sub(it.status.raft_applied_index) > LAG_MAX,
                    it.status.leader == it.id(),
                )
            })
        });
        if !request.pattern.is_empty() {
            // A member that knows no rules would ignore the pattern.
            members.retain(|it| {
                it.reading
                    .as_ref()
                    .is_ok_and(|it| it.info.as_ref().is_ok_and(|it| it.prefixes.is_some()))
            });
        }
        let mut causes = Vec::new();
        for member in members {
            keys_read.set(0);
            let request = request.clone();
            let asked = async {
                Ok(self
                    .inspected(member)
                    .await?
                    .inspect_usage(request, 2 * self.timeout(), |keys| keys_read.set(keys))
                    .await?)
            };
            match Box::pin(asked).await {
                Ok(response) => return Ok((member.name(), response)),
                Err(Problem(why)) => causes.push(format!("{}: {why}", member.name())),
            }
        }
        if survey
            .members
            .iter()
            .all(|member| member.reading.as_ref().is_ok_and(|reading| !is_quorate(reading)))
        {
            causes.push("one Quorate learner is enough to measure a cluster of etcds".to_owned());
        }
        Err(Problem(format!("no member reports its space by prefix. {}", causes.join("; "))))
    }
}

pub(super) fn compaction(revision: i64) -> String {
    format!("compact --physical {revision} --command-timeout 10m")
}

impl Space {
    pub fn bytes(&self) -> u64 {
        self.total.bytes().saturating_add(self.lease_bytes).saturating_add(self.auth_bytes)
    }

    fn needs_compaction(&self, survey: &Survey) -> bool {
        let bytes = self.bytes() as f64;
        let mut quotas = survey.up().map(|(_, reading)| reading.status.db_size_quota as f64);
        quotas.any(|quota| quota > 0.0 && bytes > QUOTA_WARNING * quota)
            && self.total.old_bytes as f64 > OLD_SHARE_MIN * bytes
    }

    fn new(member: String, response: pb::UsageResponse) -> Self {
        let [largest, most_rewritten] = [response.largest, response.most_rewritten]
            .map(|rows| rows.into_iter().map(Row::new).collect());
        Self {
            member,
            revision: Revision(response.revision),
            is_partial: response.is_partial,
            total: Row::new(response.total.unwrap_or_default()),
            leases: response.leases,
            lease_bytes: response.lease_bytes,
            auth_bytes: response.auth_bytes,
            compaction: None,
            largest,
            most_rewritten,
            limited: response.prefixes.into_iter().map(Prefix::new).collect(),
        }
    }
}

impl Row {
    fn new(space: pb::Space) -> Self {
        let pb::Space {
            name,
            is_key,
            is_cut,
            keys,
            live_bytes,
            old_revisions,
            old_bytes,
            children,
        } = space;
        let kind = match (is_key, is_cut) {
            (false, _) => Kind::Prefix,
            (true, false) => Kind::Key,
            (true, true) => Kind::LongKey,
        };
        let mut row = Self {
            name: Name(name),
            kind,
            keys,
            live_bytes,
            old_revisions,
            old_bytes,
            children: children.into_iter().map(Self::new).collect(),
        };
        row.children.extend(row.rest(|_| true));
        row
    }

    /// Returns what is left of this row without the children that are `shown`, if there are both.
    pub fn rest(&self, shown: impl Fn(&Self) -> bool) -> Option<Self> {
        let left = |count: fn(&Self) -> u64| {
            self.children
                .iter()
                .filter(|child| shown(child))
                .map(count)
                .fold(count(self), u64::saturating_sub)
        };
        let rest = Self {
            name: self.name.clone(),
            kind: Kind::Other,
            keys: left(|row| row.keys),
            live_bytes: left(|row| row.live_bytes),
            old_revisions: left(|row| row.old_revisions),
            old_bytes: left(|row| row.old_bytes),
            children: Vec::new(),
        };
        (1..self.bytes()).contains(&rest.bytes()).then_some(rest)
    }

    pub fn bytes(&self) -> u64 {
        self.live_bytes.saturating_add(self.old_bytes)
    }
}
