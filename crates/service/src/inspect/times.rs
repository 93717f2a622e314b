//! When revisions were applied: to the second for the last 3,600 seconds with writes, and to the minute for a week.

use std::collections::VecDeque;

use proto::quoratepb::{TimesRequest, TimesResponse};

use crate::context::Context;

const SECONDS_MAX: usize = 3600;
const MINUTES_MAX: usize = 7 * 24 * 60;
const MINUTE_MS: i64 = 60_000;
const REVISIONS_MAX: usize = 1000;

/// The store had `revision` at `time_ms`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) time_ms: i64,
    pub(super) revision: i64,
    /// Whether the member was catching up, so that the revisions since the last mark may be much older.
    pub(super) is_late: bool,
}

impl Mark {
    pub(super) fn now(context: &Context) -> Self {
        Self { time_ms: context.unix_ms(), revision: context.reader().revision(), is_late: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct Times {
    /// Invariant: revisions ascend, and times do not descend.
    marks: VecDeque<Mark>,
    /// The count of leader changes at the last note, and the times of those in the last hour.
    leaders: Option<u64>,
    leader_changes: VecDeque<i64>,
}

impl Times {
    pub(super) fn note(&mut self, now: Mark, leaders: u64) {
        self.leader_changes.retain(|time| now.time_ms.abs_diff(*time) < 3_600_000);
        let known = self.leaders.replace(leaders).unwrap_or(leaders);
        self.leader_changes.extend((known..leaders).map(|_| now.time_ms));
        let last = self.marks.back().copied();
        if last.is_some_and(|last| last.revision >= now.revision) {
            return;
        }
        self.marks.push_back(Mark {
            time_ms: now.time_ms.max(last.map_or(0, |last| last.time_ms)),
            ..now
        });
        // The first mark stays: it says from where on times are known.
        if let Some(old @ 1..) = self.marks.len().checked_sub(SECONDS_MAX + 1)
            && self.marks[old].is_late == self.marks[old + 1].is_late
            && self.marks[old].time_ms / MINUTE_MS == self.marks[old + 1].time_ms / MINUTE_MS
        {
            self.marks.remove(old);
        }
        if self.marks.len() > SECONDS_MAX + MINUTES_MAX {
            self.marks.pop_front();
        }
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.len() as u64
    }

    pub(super) fn convert(&self, request: &TimesRequest, now: Mark) -> TimesResponse {
        let time =
            |revision: &i64| match self.marks.partition_point(|mark| mark.revision < *revision) {
                place if place == 0 || *revision > now.revision => 0,
                place if self.marks.get(place).is_some_and(|mark| mark.is_late) => 0,
                place => self.marks.get(place).unwrap_or(&now).time_ms,
            };
        let before =
            self.marks.partition_point(|mark| mark.time_ms <= request.time_ms).checked_sub(1);
        TimesResponse {
            times_ms: request.revisions.iter().take(REVISIONS_MAX).map(time).collect(),
            revision: before.map_or(0, |place| self.marks[place].revision),
            first_time_ms: self.marks.front().unwrap_or(&now).time_ms,
            ..TimesResponse::default()
        }
    }
}
