//! The rules of `doctor`, one function each. A rule says what is wrong and what to do, and is silent about what it cannot see.

use std::net::IpAddr;

use proto::url::Url;
use serde::Serialize;

use super::cluster::{Reading, Survey, address};
use super::health::{Figures, Moment, is_quorate};
use super::metrics;
use super::name::{Name, escaped};
use crate::text::{counted, grouped, milliseconds, size};

const QUOTA_WARNING: f64 = 0.8;
const QUOTA_CRITICAL: f64 = 0.95;
/// Below this size, space is not worth an operator's time.
const LARGE_BYTES: f64 = 256e6;
const FSYNC_P99_MS_MAX: f64 = 10.0;
const HEARTBEAT_DEFAULT_MS: u64 = 100;
/// From here on, etcd refuses writes.
const LAG_MAX: u64 = 5000;
/// A rolling restart of three members causes up to three.
const LEADER_CHANGES_MAX: f64 = 3.0;
const CERTIFICATE_WARNING_DAYS: i64 = 30;
const CERTIFICATE_CRITICAL_DAYS: i64 = 7;
const BACKUP_AGE_SECONDS_MAX: f64 = 300.0;
const HOUR_MS: i64 = 3_600_000;
const NO_LEADER_REMEDY: &str = "Start a majority of the voters, and let them reach each other's peer URLs. If the others are lost for good, start one member with --force-new-cluster.";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Critical,
    Warning,
}

#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) rule: &'static str,
    pub(crate) severity: Severity,
    /// None if it concerns the whole cluster.
    pub(crate) members: Vec<String>,
    pub(crate) text: String,
    pub(crate) remedy: &'static str,
    pub(crate) command: Option<String>,
}

/// What a rule about one member looks at.
struct Case<'a> {
    moment: Moment<'a>,
    reading: &'a Reading,
    figures: Figures,
}

const MEMBER_RULES: [fn(&Case<'_>) -> Option<Finding>; 11] = [
    cut_off,
    quota,
    free_space,
    fsync,
    round_trip,
    lag,
    slow_watchers,
    certificate,
    open_access,
    browsers,
    open_v2,
];
/// Rules that any member can answer for all.
const CLUSTER_RULES: [fn(&Case<'_>) -> Option<Finding>; 7] =
    [no_leader, no_space, corrupt, even_voters, history, leader_changes, backup];

/// Returns the critical findings first. Members with the same finding share it.
pub(super) fn findings(moment: Moment<'_>) -> Vec<Finding> {
    let cases = moment.now.up().map(|(member, reading)| {
        (member, Case { moment, reading, figures: moment.figures(reading) })
    });
    let mut findings: Vec<Finding> =
        members_down(moment).chain(strange_endpoints(moment.now)).collect();
    findings.extend(
        CLUSTER_RULES.iter().filter_map(|rule| cases.clone().find_map(|(_, case)| rule(&case))),
    );
    for rule in MEMBER_RULES {
        for (name, found) in
            cases.clone().filter_map(|(member, case)| Some((member.name(), rule(&case)?)))
        {
            match findings
                .iter_mut()
                .find(|other| (&other.text, &other.command) == (&found.text, &found.command))
            {
                Some(same) => same.members.push(name),
                None => findings.push(Finding { members: vec![name], ..found }),
            }
        }
    }
    findings.sort_by_key(|finding| finding.severity);
    findings
}

fn warning(rule: &'static str, text: impl Into<String>, remedy: &'static str) -> Finding {
    Finding {
        rule,
        severity: Severity::Warning,
        members: Vec::new(),
        text: text.into(),
        remedy,
        command: None,
    }
}

impl Finding {
    fn critical_if(self, is_critical: bool) -> Self {
        Self { severity: if is_critical { Severity::Critical } else { self.severity }, ..self }
    }

    fn command(self, arguments: &str) -> Self {
        Self { command: Some(format!("quorate ctl {arguments}")), ..self }
    }
}

fn members_down(moment: Moment<'_>) -> impl Iterator<Item = Finding> {
    let (voters, up) = moment.voters();
    let remedy = "Check that its process runs and is not paused, and that this machine can reach it. If its disk is lost, remove the member and add a new one.";
    moment.now.members.iter().filter_map(move |member| {
        let text = format!("Is down or out of reach ({})", member.reading.as_ref().err()?.0);
        let found = if member.is_leaderless() {
            warning(
                "no-leader",
                "Runs, but has no leader, so a login with a password fails",
                NO_LEADER_REMEDY,
            )
        } else {
            warning("member-down", text, remedy)
        };
        let found = found.critical_if(!member.listed.is_learner && up <= voters / 2 + 1);
        Some(Finding { members: vec![member.name()], ..found })
    })
}

fn strange_endpoints(survey: &Survey) -> impl Iterator<Item = Finding> {
    let remedy = "Correct --endpoints. If a member has formed a cluster of its own, keep clients away from it, and replace it.";
    survey.given.iter().filter_map(move |(endpoint, answer)| {
        let mut listed = survey.members.iter().flat_map(|member| &member.listed.client_urls);
        let why = match answer {
            Ok(id) if survey.reading(*id).is_none() => "it belongs to another cluster",
            Err(why) if !listed.any(|url| address(url) == address(endpoint)) => &why.0,
            _ => return None,
        };
        Some(warning(
            "endpoint",
            format!("No member answers at {} ({why})", escaped(endpoint.as_bytes())),
            remedy,
        ))
    })
}

fn no_leader(case: &Case<'_>) -> Option<Finding> {
    (!case.moment.now.has_leader()).then(|| {
        warning(
            "no-leader",
            "There is no leader, so writes and linearizable reads fail",
            NO_LEADER_REMEDY,
        )
        .critical_if(true)
    })
}

fn cut_off(case: &Case<'_>) -> Option<Finding> {
    let remedy = "Check the network and the certificates between its peer URL and the others'. Its log names the cause.";
    (case.reading.status.leader == 0 && case.moment.now.has_leader()).then(|| {
        warning("cut-off", "Has no leader, although the others have one", remedy)
            .critical_if(!case.reading.status.is_learner)
    })
}

fn has_alarm(case: &Case<'_>, alarm: &str) -> bool {
    case.reading.status.errors.iter().any(|error| error.contains(alarm))
}

fn no_space(case: &Case<'_>) -> Option<Finding> {
    let remedy = "Delete keys and compact, or raise --quota-backend-bytes. An etcd member also needs a defragmentation. Then clear the alarm.";
    has_alarm(case, "NOSPACE").then(|| {
        warning("alarm", "The alarm NOSPACE is raised, so writes fail", remedy)
            .critical_if(true)
            .command("alarm disarm")
    })
}

fn corrupt(case: &Case<'_>) -> Option<Finding> {
    let remedy = "Replace a member that has logged 'the scrub found damage'. Otherwise compare the hashes, and replace the \
                  members that differ from the majority. Then clear the alarm.";
    has_alarm(case, "CORRUPT").then(|| {
        warning(
            "alarm",
            "The alarm CORRUPT is raised: members have different or damaged data",
            remedy,
        )
        .critical_if(true)
        .command("endpoint hashkv --cluster")
    })
}

fn even_voters(case: &Case<'_>) -> Option<Finding> {
    let (voters, _) = case.moment.voters();
    let text = format!("{voters} voters tolerate no more failures than {}", voters.checked_sub(1)?);
    (voters % 2 == 0)
        .then(|| warning("even-voters", text, "Add or remove one voter.").command("member list"))
}

fn quota(case: &Case<'_>) -> Option<Finding> {
    let quota = case.figures.quota_bytes?;
    let share = case.figures.used_bytes? / quota;
    let text = format!("Uses {:.0} % of the quota of {}", 100.0 * share, size(quota));
    let remedy = "At the quota, writes fail. Find what takes the space, then delete keys and compact, or raise --quota-backend-bytes.";
    (share > QUOTA_WARNING)
        .then(|| warning("quota", text, remedy).critical_if(share > QUOTA_CRITICAL).command("du"))
}

/// Each revision has a record, and each key only one that is current. So this needs no walk over the database.
fn history(Case { reading, figures, .. }: &Case<'_>) -> Option<Finding> {
    let revisions = reading.revision() as f64 - reading.metrics.get(metrics::COMPACTED)?.max(0.0);
    let (share, bytes) = (1.0 - figures.keys? / revisions, reading.status.db_size_in_use as f64);
    let text = format!(
        "At least {:.0} % of the records in {} are old revisions",
        (100.0 * share).floor(),
        size(bytes)
    );
    let remedy =
        "Set or shorten --auto-compaction-retention, or look for the keys that are rewritten most.";
    (bytes > LARGE_BYTES && revisions > 0.0 && share > 0.5)
        .then(|| warning("history", text, remedy).command("du"))
}

fn free_space(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let (file, used) = (reading.status.db_size as f64, reading.status.db_size_in_use as f64);
    // Quorate's file grows by doubling.
    let (factor, remedy) = if is_quorate(reading) {
        (4.0, "A defragmentation returns the space to the file system. The member keeps serving.")
    } else {
        (
            2.0,
            "A defragmentation returns the space. It stops an etcd member while it runs, so do one at a time.",
        )
    };
    let found = warning(
        "free-space",
        format!("The database file has {}, of which {} are in use", size(file), size(used)),
        remedy,
    );
    let command = Name::of(reading.endpoint.as_bytes())
        .argument()
        .map(|endpoint| format!("quorate ctl defrag --command-timeout 10m --endpoints={endpoint}"));
    (file > factor * used && file - used > LARGE_BYTES).then_some(Finding { command, ..found })
}

fn fsync(case: &Case<'_>) -> Option<Finding> {
    let p99 = case.figures.fsync_p99_ms.filter(|p99| *p99 > FSYNC_P99_MS_MAX)?;
    let remedy =
        "Every write waits for it. Put the log on a faster or less busy disk with --wal-dir.";
    Some(warning(
        "slow-disk",
        format!("The disk is slow: 1 % of fsyncs take {} or more", milliseconds(p99)),
        remedy,
    ))
}

fn round_trip(case: &Case<'_>) -> Option<Finding> {
    let heartbeat =
        case.reading.info.as_ref().map_or(HEARTBEAT_DEFAULT_MS, |info| info.heartbeat_interval_ms);
    let time = case.figures.round_trip_ms.filter(|time| *time > heartbeat as f64)?;
    let text = format!(
        "A round trip to other members takes {}, more than a heartbeat interval of {heartbeat} ms",
        milliseconds(time)
    );
    Some(warning(
        "slow-network",
        text,
        "Move the members closer together, or raise --heartbeat-interval and --election-timeout on all of them.",
    ))
}

fn lag(case: &Case<'_>) -> Option<Finding> {
    let lag = case.figures.lag.filter(|lag| *lag > LAG_MAX)?;
    let remedy = "After a start, wait. Otherwise check its CPUs, disk and network, or find the client that writes most.";
    Some(warning("lag", format!("Is {} entries behind", grouped(lag)), remedy).command("top"))
}

fn leader_changes(Case { moment, reading, .. }: &Case<'_>) -> Option<Finding> {
    let metrics = &reading.metrics;
    let is_young = metrics
        .get(metrics::STARTED)
        .is_some_and(|started| (moment.now.time_ms - HOUR_MS) as f64 <= 1000.0 * started);
    let changes = match &reading.info {
        Ok(info) => info.leader_changes_last_hour as f64,
        // The first leader is no change.
        Err(_) if is_young => metrics.get(metrics::LEADER_CHANGES)? - 1.0,
        Err(_) => {
            metrics.growth(&moment.earlier(reading, HOUR_MS)?.1.metrics, metrics::LEADER_CHANGES)?
        }
    };
    let remedy = "Unless members were restarted, look for a slow disk, a slow network or too few CPUs, or raise --election-timeout.";
    (changes > LEADER_CHANGES_MAX).then(|| {
        warning(
            "leader-changes",
            format!("The leader has changed {changes} times within an hour"),
            remedy,
        )
    })
}

fn slow_watchers(case: &Case<'_>) -> Option<Finding> {
    let slow =
        |reading: &Reading| reading.metrics.get(metrics::SLOW_WATCHERS).filter(|slow| *slow > 0.0);
    // A new watcher is behind for a moment.
    slow(case.moment.before.last()?.reading(case.reading.id())?)?;
    let remedy = "Their clients read too slowly, and lose their watches at the next compaction. Find them, and fix or restart them.";
    Some(
        warning("slow-watchers", format!("Watchers are behind: {}", slow(case.reading)?), remedy)
            .command("top"),
    )
}

fn certificate(case: &Case<'_>) -> Option<Finding> {
    let info = case.reading.info.as_ref().ok()?;
    let first = info.certificates.iter().min_by_key(|file| file.expires_ms)?;
    let days = first.expires_ms.saturating_sub(info.time_ms).div_euclid(24 * HOUR_MS);
    let when = u64::try_from(days).map_or_else(
        |_past| "has expired".to_owned(),
        |days| format!("expires within {}", counted(days + 1, "day")),
    );
    let found = warning(
        "certificate",
        format!("{} {when}", escaped(first.path.as_bytes())),
        "Replace the file. The member reads it again without a restart.",
    );
    (days < CERTIFICATE_WARNING_DAYS).then(|| found.critical_if(days < CERTIFICATE_CRITICAL_DAYS))
}

/// One member with a current backup is enough.
fn backup(Case { moment, .. }: &Case<'_>) -> Option<Finding> {
    let ages = moment.now.up().filter_map(|(_, reading)| {
        let (now, interval) = reading
            .info
            .as_ref()
            .map_or((moment.now.time_ms, 0), |info| (info.time_ms, info.backup_interval_ms));
        let since =
            reading.metrics.get(metrics::BACKUP)?.max(reading.metrics.get(metrics::STARTED)?);
        Some((now as f64 / 1000.0 - since, interval as f64 / 1000.0))
    });
    let (age, interval) = ages.min_by(|one, other| one.0.total_cmp(&other.0))?;
    let remedy = "Look for \"the backup fails\" in a member's log, which has the store's answer. After a start, the first snapshot may still be on its way.";
    (age > BACKUP_AGE_SECONDS_MAX.max(2.0 * interval)).then(|| {
        warning("backup", format!("The backup lacks the last {:.0} minutes", age / 60.0), remedy)
    })
}

/// Returns the TCP listeners that need no client certificate. Of etcd, only the one that has let this command in is known.
fn open_urls(reading: &Reading) -> impl Iterator<Item = Url> {
    let own = [reading.endpoint.clone(), format!("http://{}", reading.endpoint)];
    let urls =
        reading.info.as_ref().map_or_else(|_etcd| own.to_vec(), |info| info.open_urls.clone());
    urls.into_iter().filter_map(|url| Url::parse(&url).ok()).filter(|url| !url.is_unix())
}

fn open_access(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let is_local = |url: Url| {
        url.host() == "localhost"
            || url.host().parse().is_ok_and(|address: IpAddr| address.is_loopback())
    };
    let remedy = "Enable authentication, or require client certificates with --client-cert-auth and --trusted-ca-file.";
    (!reading.is_auth_enabled? && !open_urls(reading).all(is_local)).then(|| {
        warning(
            "open-access",
            "Anyone who can reach the client port can read and change all keys",
            remedy,
        )
    })
}

fn browsers(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let info = reading.info.as_ref().ok()?;
    let remedy = "Enable authentication, or name the allowed origins with --cors and the member's own names with --host-whitelist.";
    (!info.is_auth_enabled && info.allows_any_origin && open_urls(reading).next().is_some()).then(
        || {
            warning(
                "browsers",
                "Any web page can read and change keys through a browser that reaches the member",
                remedy,
            )
        },
    )
}

fn open_v2(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let info = reading.info.as_ref().ok()?;
    let remedy = "Serve clients over TLS only, or list the member's own names in --host-whitelist.";
    (info.serves_v2 && info.allows_any_host && open_urls(reading).any(|url| !url.is_secure())).then(
        || {
            warning(
                "open-v2",
                "The v2 API is served without TLS under any host name, which allows DNS rebinding",
                remedy,
            )
        },
    )
}
