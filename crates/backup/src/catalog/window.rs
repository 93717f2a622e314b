//! Checks whether a history can be restored for the whole period that its members have promised. `verify`, `list` and the
//! members' metrics share this check.

use std::fmt;
use std::time::Duration;

use crate::format::notes::{Note, Promise};
use crate::{Catalog, Chain, HistoryId, Point, Time};

/// What the clocks of a member, the store and the caller may differ by without a finding.
const SLACK: Duration = Duration::from_secs(10);
const AGE_MAX: Duration = Duration::from_mins(15);
/// Longer than retention pauses after a step of the clock.
const DELETION_DELAY_MAX: Duration = Duration::from_hours(48);

/// What the caller expects instead of what the members have promised.
#[derive(Debug, Default, Clone, Copy)]
pub struct Expectation {
    /// The beginning of the window.
    pub since: Option<Time>,
    /// The age of the newest point; zero for an archive, which is checked as of its end.
    pub age_max: Option<Duration>,
    /// The length up to which a gap is no finding.
    pub gap_max: Option<Duration>,
}

/// What a history can restore. Times are by the store's clock.
#[derive(Debug, Default)]
pub struct Window {
    /// The oldest point from which every later revision can be restored, and the newest one.
    pub unbroken: Option<(Point, Point)>,
    /// Where it falls short.
    pub findings: Vec<Finding>,
}

/// A way in which a history falls short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The newest point that can be restored is too old, or there is none.
    Stale(Option<Point>),
    /// The revisions between two points cannot be restored.
    Gap(Point, Point),
    /// The window should begin at this time, but begins at this point.
    Lost(Time, Point),
    /// The newest times are by a clock that is this many milliseconds ahead of another one.
    Clock(i64),
    /// This many files should have been deleted long ago.
    Retention(usize),
}

impl Catalog {
    /// Returns the ends of the ranges of revisions that no chain of their history can restore.
    pub fn gaps(&self) -> Vec<(Point, Point)> {
        let mut gaps = Vec::new();
        for history in &self.histories {
            gaps.extend(self.ranges(history.id).windows(2).map(|pair| (pair[0].1, pair[1].0)));
        }
        gaps
    }

    /// Returns the oldest and the newest time that a file names.
    pub fn period(&self) -> Option<(Time, Time)> {
        let times = |chain: &Chain| {
            let moments = chain.files.iter().map(|file| file.name.batch.moment());
            Some((chain.by_store(moments.clone().min()?), chain.by_store(moments.max()?)))
        };
        self.chains().filter_map(times).reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)))
    }

    /// Checks `history` at the time `now`.
    pub fn window(&self, history: HistoryId, mut now: Time, expected: Expectation) -> Window {
        let (ranges, promise) = (self.ranges(history), self.promise(history));
        let (Some(&(oldest, _)), Some(&(_, newest))) = (ranges.first(), ranges.last()) else {
            return Window { unbroken: None, findings: vec![Finding::Stale(None)] };
        };
        let mut findings = Vec::new();
        let interval = promise.map_or_default(|it| it.interval);
        match expected.age_max.unwrap_or_else(|| AGE_MAX.max(interval.saturating_mul(3))) {
            Duration::ZERO => now = newest.time,
            age_max if newest.time < now.before(age_max) => {
                findings.push(Finding::Stale(Some(newest)))
            }
            _ if newest.time.before(SLACK) > now => {
                findings.push(Finding::Clock(newest.time.0.saturating_sub(now.0)))
            }
            _ => findings.extend(self.skew(history).map(Finding::Clock)),
        }
        let since = expected.since.or_else(|| promise.map(|it| it.start(now)));
        let has_beginning =
            expected.since.is_none() && promise.is_some_and(|it| oldest.revision <= it.revision);
        findings.extend(
            since
                .filter(|since| *since < oldest.time && !has_beginning)
                .map(|since| Finding::Lost(since, oldest)),
        );
        for pair in ranges.windows(2) {
            let (after, before) = (pair[0].1, pair[1].0);
            let is_short =
                expected.gap_max.is_some_and(|length| before.time.before(length) < after.time);
            if Some(before.time.max(after.time)) > since && !is_short {
                findings.push(Finding::Gap(after, before));
            }
        }
        if let Some(retention) = promise.and_then(|it| it.retention) {
            let expired = self.expired(
                history,
                now.min(newest.time),
                retention.saturating_add(DELETION_DELAY_MAX),
            );
            let files: usize = expired.iter().map(|it| it.size().0).sum();
            findings.extend((files > 0).then_some(Finding::Retention(files)));
        }
        Window { unbroken: ranges.last().copied(), findings }
    }

    /// Returns the retention that the members of `history` have noted.
    pub fn retention(&self, history: HistoryId) -> Option<Duration> {
        self.promise(history)?.retention
    }

    /// Returns the promise of the chain that began last.
    pub(crate) fn promise(&self, history: HistoryId) -> Option<Promise> {
        let notes = self.chains_of(history).flat_map(|chain| &chain.notes);
        let promises = notes.filter_map(|(note, modified)| match note {
            Note::Window(promise) => Some((*promise, modified)),
            _ => None,
        });
        let noted = promises.max_by_key(|(promise, modified)| (promise.since, *modified));
        // If the notes are lost, nothing says that a part has expired.
        let whole = |chain: &Chain| {
            let (since, revision) =
                (chain.by_store((1, chain.name.started)), chain.ancestry()?.revision);
            chain.first_sequence().map(|_| Promise {
                since,
                revision,
                retention: None,
                interval: Duration::ZERO,
            })
        };
        noted
            .map(|(promise, _)| promise)
            .or_else(|| self.chains_of(history).filter_map(whole).min_by_key(|it| it.since))
    }

    /// Returns the ranges in which every revision can be restored, in order.
    fn ranges(&self, history: HistoryId) -> Vec<(Point, Point)> {
        let mut parts: Vec<_> = self.chains_of(history).flat_map(Chain::restorable).collect();
        parts.sort_by_key(|part| part.by_store().0);
        let (mut ranges, mut reached): (Vec<(Point, Point)>, _) = (Vec::new(), None);
        for part in parts {
            let (first, last) = part.by_store();
            let end = Some((part.end(), last.time));
            match ranges.last_mut().filter(|(_, newest)| first.revision - 1 <= newest.revision) {
                Some((oldest, newest)) => {
                    oldest.time = oldest.time.min(first.time);
                    *newest = if end > reached { last } else { *newest };
                }
                None => ranges.push((first, last)),
            }
            reached = reached.max(end);
        }
        ranges
    }

    /// Returns by how much the clock of the newest chain differs from the store's, if it does.
    fn skew(&self, history: HistoryId) -> Option<i64> {
        let parts = self.chains_of(history).flat_map(Chain::restorable);
        let newest = parts.max_by_key(|part| (part.end(), part.by_store().1))?;
        newest.chain.skew_ms(newest.last_batch().era).filter(|skew| *skew != 0)
    }
}

impl Promise {
    /// Returns the oldest time that has to be restorable at `now`.
    pub(crate) fn start(self, now: Time) -> Time {
        self.retention.map_or(self.since, |kept| self.since.max(now.before(kept).after(SLACK)))
    }
}

impl Finding {
    /// Returns its name in JSON and metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Stale(_) => "stale",
            Self::Gap(..) => "gap",
            Self::Lost(..) => "lost",
            Self::Clock(_) => "clock",
            Self::Retention(_) => "retention",
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale(None) => {
                write!(f, "nothing can be restored: no chain has a complete snapshot")
            }
            Self::Stale(Some(newest)) => write!(
                f,
                "the backup ends at {newest}; look for \"the backup fails\" in the members' logs"
            ),
            Self::Gap(after, before) => {
                write!(f, "no chain has the revisions between {after} and {before}")
            }
            Self::Lost(since, oldest) => write!(
                f,
                "the backup should reach back to {since}, but begins at {oldest}; check the \
                 lifecycle rules of the backup storage, and who deletes files there"
            ),
            Self::Clock(ms) => write!(
                f,
                "a member's clock differs by {} s from that of the backup storage or of this \
                 machine, so the times of the backup are unsure; synchronize the clocks",
                ms.unsigned_abs() / 1000
            ),
            Self::Retention(files) => write!(
                f,
                "retention fails: {files} files have expired over two days ago; `quorate utl backup prune` deletes them, or names the cause"
            ),
        }
    }
}
