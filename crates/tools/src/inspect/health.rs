//! The state of the cluster: figures of each member, findings, and the figures over time. What is unknown is `None`, never 0.

use std::rc::Rc;

use serde::Serialize;

use super::backup::Backup;
use super::cluster::{Cluster, Member, Reading, Survey};
use super::metrics::{self, Quantile};
use super::name::{Revision, escaped};
use super::rules::{self, Finding};
use super::sides::{self, SideHealth};

/// The period of rates and percentiles. In a longer one, earlier fast syncs would hide a disk that has become slow.
pub(super) const WINDOW_MS: i64 = 10_000;
/// The period of round trips, which members measure rarely.
const LONG_WINDOW_MS: i64 = 60_000;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Health {
    pub summary: String,
    pub cluster: Option<String>,
    pub revision: Option<Revision>,
    /// Empty unless the members are split.
    pub sides: Vec<SideHealth>,
    pub members: Vec<MemberHealth>,
    pub backup: Backup,
    pub findings: Vec<Finding>,
    /// What could not be checked.
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct MemberHealth {
    pub id: String,
    pub name: String,
    pub endpoint: String,
    /// `leader`, `follower`, `learner`, `leaderless`, `down` or `other side`.
    pub role: &'static str,
    /// `arbiter` or `replica`.
    pub duty: Option<String>,
    pub zone: Option<String>,
    /// Any of `stalled`, `slow`, `short of memory` and `sheds clients`.
    pub conditions: Vec<&'static str>,
    pub software: Option<String>,
    #[serde(flatten)]
    pub figures: Figures,
}

#[derive(Debug, Default, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Figures {
    /// Committed entries that it has not applied.
    pub lag: Option<u64>,
    /// The time that the rate and the percentiles cover.
    pub period_seconds: Option<f64>,
    pub requests_per_second: Option<f64>,
    pub fsync_p99_ms: Option<f64>,
    /// Of the last 7 syncs, which an idle member has too.
    pub(crate) fsync_median_ms: Option<f64>,
    pub commit_p99_ms: Option<f64>,
    pub round_trip_ms: Option<f64>,
    /// What the quota counts: live data in Quorate, the file in etcd.
    pub used_bytes: Option<f64>,
    pub quota_bytes: Option<f64>,
    pub memory_bytes: Option<f64>,
    /// What the limit counts.
    pub(crate) memory_used_bytes: Option<f64>,
    pub(crate) memory_limit_bytes: Option<f64>,
    pub(crate) leader_priority: Option<f64>,
    pub keys: Option<f64>,
}

/// Figures over time. Each chart has a line per member of the last survey.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Charts {
    times_ms: Vec<i64>,
    requests_per_second: Lines,
    fsync_p99_ms: Lines,
    commit_p99_ms: Lines,
    used_bytes: Lines,
}

type Lines = Vec<Vec<Option<f64>>>;

/// A survey with those before it.
#[derive(Clone, Copy)]
pub(super) struct Moment<'a> {
    pub(super) now: &'a Survey,
    pub(super) before: &'a [Rc<Survey>],
}

impl Cluster {
    /// Returns the state as of the last survey, of which there has to be one.
    pub fn health(&self) -> Health {
        let surveys = self.surveys();
        Moment::last_of(&surveys).health()
    }

    /// Returns whether a further survey could decide a rule.
    pub fn is_undecided(&self) -> bool {
        rules::is_undecided(Moment::last_of(&self.surveys()))
    }

    pub(crate) fn charts(&self) -> Charts {
        let surveys = self.surveys();
        let lines = |figure: &dyn Fn(Moment<'_>, &Reading) -> Option<f64>| {
            let moments = (1..=surveys.len()).map(|count| Moment::last_of(&surveys[..count]));
            let line = |member: &Member| {
                moments
                    .clone()
                    .map(|moment| figure(moment, moment.now.reading(member.listed.id)?))
                    .collect()
            };
            Moment::last_of(&surveys).now.members.iter().map(line).collect()
        };
        let p99 = |name| lines(&|moment, reading| Some(moment.p99(reading, name)?.ms));
        Charts {
            times_ms: surveys.iter().map(|survey| survey.time_ms).collect(),
            requests_per_second: lines(&|moment, reading| moment.rate(reading)),
            fsync_p99_ms: p99(metrics::FSYNC),
            commit_p99_ms: p99(metrics::COMMIT),
            used_bytes: lines(&|_, reading| Some(used_bytes(reading))),
        }
    }
}

impl<'a> Moment<'a> {
    pub(super) fn last_of(surveys: &'a [Rc<Survey>]) -> Self {
        let (now, before) = surveys.split_last().expect("the caller has made a survey");
        Self { now, before }
    }

    pub(super) fn health(self) -> Health {
        let up = self.now.up().map(|(_, reading)| reading);
        let sick = self.now.up().filter_map(|(member, reading)| {
            let is_refusing = reading.is_stalled() || reading.is_short_of_memory();
            is_refusing.then(|| format!("{} is {}", member.name(), conditions(reading)[0]))
        });
        Health {
            summary: [self.summary()].into_iter().chain(sick).collect::<Vec<_>>().join("; "),
            cluster: up
                .clone()
                .find_map(|reading| reading.status.header.filter(|header| header.cluster_id != 0))
                .map(|header| format!("{:x}", header.cluster_id)),
            revision: up.map(|reading| Revision(reading.revision())).max(),
            sides: sides::all(self.now),
            members: self.now.members.iter().map(|member| self.member(member)).collect(),
            backup: Backup::of(self),
            findings: rules::findings(self),
            notes: rules::notes(self),
        }
    }

    /// Returns how many voters there are, and how many of them answer, and are neither cut off nor shedding.
    pub(super) fn voters(self) -> (usize, usize) {
        let voters = self.now.members.iter().filter(|member| !member.listed.is_learner);
        (
            voters.count(),
            self.now.connected().filter(|(member, _)| !member.listed.is_learner).count(),
        )
    }

    pub(super) fn zone(self, member: &Member) -> Option<&'a str> {
        self.site(member, "member_zone").filter(|zone| !zone.is_empty())
    }

    pub(super) fn duty(self, member: &Member) -> Option<&'a str> {
        self.site(member, "member_role").filter(|role| matches!(*role, "arbiter" | "replica"))
    }

    /// The others remember what a member that is down has reported.
    fn site(self, member: &Member, key: &str) -> Option<&'a str> {
        let id = member.listed.id;
        let mut readings =
            self.now.reading(id).into_iter().chain(self.now.up().map(|(_, reading)| reading));
        readings.find_map(|reading| reading.metrics.site(id, key))
    }

    fn summary(self) -> String {
        if rules::split(self).is_some() {
            return "The members are split".to_owned();
        }
        let (voters, up) = self.voters();
        let stalled = self
            .now
            .connected()
            .filter(|(member, reading)| !member.listed.is_learner && reading.is_stalled())
            .count();
        let outlook = match up.checked_sub(voters / 2 + 1) {
            None if up == 0 => return "No voter reports its state".to_owned(),
            None if self.now.has_leader() => "the others cannot be reached from here".to_owned(),
            None => "the cluster has no quorum".to_owned(),
            Some(_) if !self.now.has_leader() => "there is no leader".to_owned(),
            Some(0) if voters == 1 => return "The only voter is up".to_owned(),
            Some(spare) => match spare.checked_sub(stalled) {
                None => "writes wait for a disk".to_owned(),
                Some(0) => "one more failure stops the cluster".to_owned(),
                Some(1) => "the cluster tolerates one failure".to_owned(),
                Some(spare) => format!("the cluster tolerates {spare} failures"),
            },
        };
        format!("{up} of {voters} voters {} up; {outlook}", if up == 1 { "is" } else { "are" })
    }

    fn member(self, member: &Member) -> MemberHealth {
        let reading = member.reading.as_ref().ok();
        let endpoint =
            reading.map(|reading| &reading.endpoint).or_else(|| member.listed.client_urls.first());
        MemberHealth {
            id: format!("{:x}", member.listed.id),
            name: member.name(),
            endpoint: endpoint.map_or_default(|endpoint| escaped(endpoint.as_bytes())),
            role: match reading {
                _ if member.is_leaderless() => "leaderless",
                None if member.is_on_other_side() => "other side",
                None => "down",
                Some(_) if member.listed.is_learner => "learner",
                Some(reading) if reading.status.leader == member.listed.id => "leader",
                Some(_) => "follower",
            },
            duty: self.duty(member).map(str::to_owned),
            zone: self.zone(member).map(|zone| escaped(zone.as_bytes())),
            conditions: reading.map_or_default(conditions),
            software: reading.map(|reading| match &reading.info {
                Ok(info) => format!("Quorate {}", escaped(info.version.as_bytes())),
                Err(_) if is_quorate(reading) => "Quorate".to_owned(),
                Err(_) => format!("etcd {}", escaped(reading.status.version.as_bytes())),
            }),
            figures: reading.map_or_default(|reading| self.figures(reading)),
        }
    }

    pub(super) fn figures(self, reading: &Reading) -> Figures {
        let (metrics, committed) = (&reading.metrics, self.now.committed());
        // etcd before 3.6 has it only as a metric.
        let quota = [Some(reading.status.db_size_quota as f64), metrics.get(metrics::QUOTA)];
        Figures {
            lag: committed.map(|index| index.saturating_sub(reading.status.raft_applied_index)),
            period_seconds: self.earlier(reading, WINDOW_MS).map(|(seconds, _)| seconds),
            requests_per_second: self.rate(reading),
            fsync_p99_ms: self.p99(reading, metrics::FSYNC).map(|p99| p99.ms),
            fsync_median_ms: metrics.get(metrics::SYNC_MEDIAN).map(|seconds| 1000.0 * seconds),
            commit_p99_ms: self.p99(reading, metrics::COMMIT).map(|p99| p99.ms),
            round_trip_ms: self.round_trip(reading).map(|median| median.ms),
            used_bytes: Some(used_bytes(reading)),
            quota_bytes: quota.into_iter().flatten().find(|bytes| *bytes > 0.0),
            memory_bytes: metrics.get(metrics::MEMORY),
            memory_used_bytes: metrics.get(metrics::MEMORY_USED),
            memory_limit_bytes: metrics.get(metrics::MEMORY_LIMIT),
            leader_priority: metrics.get(metrics::PRIORITY),
            keys: metrics.get(metrics::KEYS),
        }
    }

    /// Returns the oldest reading of the same process within `window_ms`, with its age in seconds.
    pub(super) fn earlier(self, reading: &Reading, window_ms: i64) -> Option<(f64, &'a Reading)> {
        let age_ms = |survey: &Rc<Survey>| self.now.time_ms - survey.time_ms;
        // A member that does not answer can make one survey longer than the window.
        let window_ms = window_ms.max(age_ms(self.before.last()?).min(LONG_WINDOW_MS));
        let first = self.before.partition_point(|survey| age_ms(survey) > window_ms);
        let mut readings =
            self.before[first..].iter().filter_map(|survey| survey.reading(reading.id()));
        let earlier = readings.find(|earlier| reading.metrics.continues(&earlier.metrics))?;
        Some(((reading.time_ms - earlier.time_ms) as f64 / 1000.0, earlier))
    }

    pub(super) fn p99(self, reading: &Reading, histogram: &'static str) -> Option<Quantile> {
        reading.metrics.quantile(&self.earlier(reading, WINDOW_MS)?.1.metrics, histogram, 0.99)
    }

    pub(super) fn round_trip(self, reading: &Reading) -> Option<Quantile> {
        let (_, earlier) = self.earlier(reading, LONG_WINDOW_MS)?;
        reading.metrics.quantile(&earlier.metrics, metrics::ROUND_TRIP, 0.5)
    }

    fn rate(self, reading: &Reading) -> Option<f64> {
        let (seconds, earlier) = self.earlier(reading, WINDOW_MS)?;
        Some(reading.metrics.growth(&earlier.metrics, metrics::MESSAGES)? / seconds)
    }
}

pub(super) fn is_quorate(reading: &Reading) -> bool {
    reading.info.is_ok() || reading.metrics.get(metrics::LIVE_BYTES).is_some()
}

fn used_bytes(reading: &Reading) -> f64 {
    let status = &reading.status;
    let size = if is_quorate(reading) { status.db_size_in_use } else { status.db_size };
    reading.metrics.get(metrics::LIVE_BYTES).unwrap_or(size as f64)
}

/// Returns the gravest first.
fn conditions(reading: &Reading) -> Vec<&'static str> {
    let all = [
        reading.is_stalled().then_some("stalled"),
        reading.is_short_of_memory().then_some("short of memory"),
        reading.shedding().map(|_| "sheds clients"),
        (reading.health() == Some("slow")).then_some("slow"),
    ];
    all.into_iter().flatten().collect()
}
