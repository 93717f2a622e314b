//! The state of the cluster: figures of each member, findings, and the figures over time. What is unknown is `None`, never 0.

use std::rc::Rc;

use serde::Serialize;

use super::cluster::{Cluster, Member, Reading, Survey};
use super::metrics::{self, Metrics};
use super::name::{Revision, escaped};
use super::rules::{self, Finding};

/// The period of percentiles in the table and the rules, and that in charts.
const WINDOW_MS: i64 = 60_000;
const CHART_WINDOW_MS: i64 = 10_000;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Health {
    pub(crate) summary: String,
    pub(crate) cluster: Option<String>,
    pub(crate) revision: Option<Revision>,
    pub(crate) members: Vec<MemberHealth>,
    pub(crate) findings: Vec<Finding>,
    /// What could not be checked.
    pub(crate) notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct MemberHealth {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) endpoint: String,
    /// `leader`, `follower`, `learner`, `leaderless` or `down`.
    pub(crate) role: &'static str,
    pub(crate) software: Option<String>,
    #[serde(flatten)]
    pub(crate) figures: Figures,
}

#[derive(Debug, Default, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Figures {
    /// Committed entries that it has not applied.
    pub(crate) lag: Option<u64>,
    pub(crate) requests_per_second: Option<f64>,
    pub(crate) fsync_p99_ms: Option<f64>,
    pub(crate) commit_p99_ms: Option<f64>,
    pub(crate) round_trip_ms: Option<f64>,
    /// What the quota counts: live data in Quorate, the file in etcd.
    pub(crate) used_bytes: Option<f64>,
    pub(crate) quota_bytes: Option<f64>,
    pub(crate) memory_bytes: Option<f64>,
    pub(crate) keys: Option<f64>,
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
    pub(crate) fn health(&self) -> Health {
        let surveys = self.surveys();
        Moment::last_of(&surveys).health()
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
        let p99 = |name| {
            lines(&|moment, reading| {
                reading.metrics.quantile(
                    &moment.earlier(reading, CHART_WINDOW_MS)?.1.metrics,
                    name,
                    0.99,
                    1.0,
                )
            })
        };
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
        Health {
            summary: self.summary(),
            cluster: up
                .clone()
                .find_map(|reading| Some(format!("{:x}", reading.status.header?.cluster_id))),
            revision: up.map(|reading| Revision(reading.revision())).max(),
            members: self.now.members.iter().map(|member| self.member(member)).collect(),
            findings: rules::findings(self),
            notes: self.now.up().flat_map(notes).flatten().collect(),
        }
    }

    /// Returns how many voters there are, and how many of them answer and are not cut off.
    pub(super) fn voters(self) -> (usize, usize) {
        let voters = self.now.members.iter().filter(|member| !member.listed.is_learner);
        (
            voters.count(),
            self.now.connected().filter(|(member, _)| !member.listed.is_learner).count(),
        )
    }

    fn summary(self) -> String {
        let (voters, up) = self.voters();
        let outlook = match up.checked_sub(voters / 2 + 1) {
            None if up == 0 => return "No voter reports its state".to_owned(),
            None if self.now.has_leader() => "the others cannot be reached from here".to_owned(),
            None => "the cluster has no quorum".to_owned(),
            Some(_) if !self.now.has_leader() => "there is no leader".to_owned(),
            Some(0) if voters == 1 => return "The only voter is up".to_owned(),
            Some(0) => "one more failure stops the cluster".to_owned(),
            Some(1) => "one may fail".to_owned(),
            Some(spare) => format!("{spare} may fail"),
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
            endpoint: endpoint.map(|endpoint| escaped(endpoint.as_bytes())).unwrap_or_default(),
            role: match reading {
                _ if member.is_leaderless() => "leaderless",
                None => "down",
                Some(_) if member.listed.is_learner => "learner",
                Some(reading) if reading.status.leader == member.listed.id => "leader",
                Some(_) => "follower",
            },
            software: reading.map(|reading| match &reading.info {
                Ok(info) => format!("Quorate {}", escaped(info.version.as_bytes())),
                Err(_) if is_quorate(reading) => "Quorate".to_owned(),
                Err(_) => format!("etcd {}", escaped(reading.status.version.as_bytes())),
            }),
            figures: reading.map(|reading| self.figures(reading)).unwrap_or_default(),
        }
    }

    pub(super) fn figures(self, reading: &Reading) -> Figures {
        let (metrics, start) = (&reading.metrics, Metrics::default());
        let earlier =
            self.earlier(reading, WINDOW_MS).map_or(&start, |(_, earlier)| &earlier.metrics);
        let committed = self.now.up().map(|(_, other)| other.status.raft_index).max();
        // etcd before 3.6 has it only as a metric.
        let quota = [Some(reading.status.db_size_quota as f64), metrics.get(metrics::QUOTA)];
        Figures {
            lag: committed.map(|index| index.saturating_sub(reading.status.raft_applied_index)),
            requests_per_second: self.rate(reading),
            fsync_p99_ms: metrics.p99(earlier, metrics::FSYNC),
            commit_p99_ms: metrics.p99(earlier, metrics::COMMIT),
            // Members measure it only every few seconds.
            round_trip_ms: [earlier, &start]
                .into_iter()
                .find_map(|since| metrics.quantile(since, metrics::ROUND_TRIP, 0.5, 2.0)),
            used_bytes: Some(used_bytes(reading)),
            quota_bytes: quota.into_iter().flatten().find(|bytes| *bytes > 0.0),
            memory_bytes: metrics.get(metrics::MEMORY),
            keys: metrics.get(metrics::KEYS),
        }
    }

    /// Returns the oldest reading of the same member within `window_ms`, with its age in seconds.
    pub(super) fn earlier(self, reading: &Reading, window_ms: i64) -> Option<(f64, &'a Reading)> {
        let first =
            self.before.partition_point(|survey| self.now.time_ms - survey.time_ms > window_ms);
        self.before[first..].iter().find_map(|survey| {
            Some((
                (self.now.time_ms - survey.time_ms) as f64 / 1000.0,
                survey.reading(reading.id())?,
            ))
        })
    }

    fn rate(self, reading: &Reading) -> Option<f64> {
        let (seconds, earlier) = self.earlier(reading, CHART_WINDOW_MS)?;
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

fn notes((member, reading): (&Member, &Reading)) -> [Option<String>; 2] {
    let name = member.name();
    [
        reading.metrics.get(metrics::KEYS).is_none().then(|| format!("Disk, network, watchers and backup of {name} are not checked: its client port does not serve /metrics.")),
        reading.info.as_ref().err().map(|why| format!("Certificates and settings of {name} are not checked: {}.", why.0)),
    ]
}
