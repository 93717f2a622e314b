//! The state of the continuous backup, as the members that answer report it.

use serde::Serialize;

use super::cluster::{Member, Reading};
use super::health::Moment;
use super::metrics;
use crate::wording::time;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// One sentence.
    pub summary: String,
    /// Those that write a chain.
    pub members: Vec<String>,
    /// The period in which every revision can be restored.
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) newest_ms: Option<i64>,
}

/// Returns the seconds since `timestamp`, by the member's own clock if it reports that.
pub(super) fn age(reading: &Reading, timestamp: f64) -> f64 {
    reading.info.as_ref().map_or(reading.time_ms, |info| info.time_ms) as f64 / 1000.0 - timestamp
}

impl Backup {
    #[expect(clippy::cast_possible_truncation, reason = "milliseconds since 1970")]
    pub(super) fn of(moment: Moment<'_>) -> Self {
        let backing =
            moment.now.up().filter(|(_, reading)| reading.metrics.get(metrics::BACKUP).is_some());
        let (members, readings): (Vec<String>, Vec<&Reading>) =
            backing.map(|(member, reading)| (member.name(), reading)).unzip();
        let known = |name| {
            readings
                .iter()
                .filter_map(move |it| Some((*it, it.metrics.get(name).filter(|time| *time > 0.0)?)))
        };
        let newest = known(metrics::BACKUP)
            .map(|(reading, time)| (age(reading, time), (time * 1000.0) as i64));
        let newest = newest.min_by(|one, other| one.0.total_cmp(&other.0));
        // Rounded up, because it is shown in seconds.
        let oldest_ms =
            known(metrics::BACKUP_OLDEST).map(|(_, time)| time.ceil() as i64 * 1000).max();
        let is_unchecked =
            |member: &&Member| member.reading.as_ref().ok().is_none_or(|it| it.metrics.is_empty());
        let unchecked: Vec<String> =
            moment.now.members.iter().filter(is_unchecked).map(Member::name).collect();
        let summary = match newest {
            Some((age, newest_ms)) => {
                let from = oldest_ms
                    .filter(|oldest| *oldest <= newest_ms)
                    .map_or_else(|| "up".to_owned(), |oldest| format!("from {}", time(oldest)));
                let has_stored = |it: &Reading| it.metrics.get(metrics::BACKUP) > Some(0.0);
                let storing = members.iter().zip(&readings).filter(|(_, it)| has_stored(it));
                format!(
                    "Backup: restores {from} to {} ({:.0} s ago), by {}",
                    time(newest_ms),
                    age.max(0.0),
                    storing.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
                )
            }
            None if !members.is_empty() => {
                format!("Backup: no snapshot is stored since the start of {}", members.join(", "))
            }
            None if unchecked.is_empty() => "Backup: none is configured".to_owned(),
            None => format!(
                "Backup: unknown, because {} cannot be checked and no other member writes one",
                unchecked.join(", ")
            ),
        };
        Self { summary, members, oldest_ms, newest_ms: newest.map(|(_, time)| time) }
    }
}
