//! Decides when the backend thread verifies pages that no client may ever read.

use std::time::Duration;

use machine::Scrub;

use crate::Now;
use crate::config::BackendConfig;

/// The first scrub begins this long after a start, when the member has caught up and its caches are warm.
const FIRST_DELAY: Duration = Duration::from_mins(1);

/// The schedule of scrubs.
#[derive(Debug, Default)]
pub(crate) struct ScrubSchedule {
    interval: Duration,
    pause: Duration,
    /// The time of the next step; `None` during a step, and without scrubs.
    due: Option<Now>,
    /// When the scrub in progress began.
    began: Option<Now>,
}

impl ScrubSchedule {
    /// Makes the schedule for a database that was opened `now`.
    pub(crate) fn new(config: &BackendConfig, now: Now) -> Self {
        let Some(interval) = config.scrub_interval else { return Self::default() };
        let due = Some(now + interval.min(FIRST_DELAY));
        Self { interval, pause: config.scrub_pause, due, began: None }
    }

    /// Returns whether a step is due. [`Self::stepped`] has to follow it.
    pub(crate) fn take_step(&mut self, now: Now) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        if is_due {
            self.began.get_or_insert(now);
        }
        is_due
    }

    pub(crate) fn stepped(&mut self, state: &Scrub, now: Now) {
        let next =
            self.began.take_if(|_| !matches!(state, Scrub::Continues)).map(|it| it + self.interval);
        self.due = next.max(Some(now + self.pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_pauses_and_scrubs_begin_an_interval_apart() {
        let seconds = Duration::from_secs;
        let (scrub_interval, scrub_pause) = (Some(seconds(100)), seconds(5));
        let config = BackendConfig { scrub_interval, scrub_pause, ..BackendConfig::default() };
        let mut schedule = ScrubSchedule::new(&config, Now::default());
        let mut states = [Scrub::Continues, Scrub::Ended].into_iter().cycle();
        let steps = (0..200).filter(|second| {
            let now = Now(seconds(*second));
            let is_due = schedule.take_step(now);
            if is_due {
                assert!(!schedule.take_step(now), "one at a time");
                schedule.stepped(&states.next().unwrap(), now);
            }
            is_due
        });
        assert_eq!(steps.collect::<Vec<_>>(), [60, 65, 160, 165]);
    }
}
