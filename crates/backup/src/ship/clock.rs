//! The member's wall clock, with its steps.
//!
//! Events carry instants of the monotonic clock. Between two steps, which is an *era*, an instant has exactly one time.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::Time;

/// Below the offset from which NTP steps a clock. Slewing moves both clocks alike.
const STEP_MIN: Duration = Duration::from_millis(100);
/// A step forward that can make files look expired.
const LEAP_MIN: Duration = Duration::from_mins(1);

/// Reads a wall clock.
#[derive(Clone)]
pub struct WallClock(pub Arc<dyn Fn() -> Time + Send + Sync>);

#[derive(Debug)]
pub(super) struct Clock {
    wall: WallClock,
    era: Cell<Era>,
    leaped: Cell<Option<Instant>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Era {
    pub(super) began: Instant,
    time: Time,
}

impl Clock {
    pub(super) fn new(wall: WallClock) -> Self {
        let era = Cell::new(Era { time: wall.0(), began: Instant::now() });
        Self { wall, era, leaped: Cell::new(None) }
    }

    pub(super) fn era(&self) -> Era {
        self.era.get()
    }

    /// Begins a new era if the wall clock has stepped, and returns whether it has.
    pub(super) fn check(&self) -> bool {
        // Two readings, because the thread can be preempted in between.
        let (earliest, time, latest) = (self.era().now(), self.wall.0(), self.era().now());
        if (earliest.before(STEP_MIN)..=latest.after(STEP_MIN)).contains(&time) {
            return false;
        }
        self.era.set(Era { began: Instant::now(), time });
        if time > latest.after(LEAP_MIN) {
            self.leaped.set(Some(Instant::now()));
        }
        tracing::warn!(from = %latest, to = %time, "the clock has stepped; the backup refuses to restore times that this makes unsure");
        true
    }

    /// Begins a new era without a step if this one has lasted for `period`, and returns whether it has.
    pub(super) fn renew_after(&self, period: Duration) -> bool {
        let is_due = self.era().began.elapsed() >= period;
        if is_due {
            self.era.set(Era { time: self.era().now(), began: Instant::now() });
        }
        is_due
    }

    /// Returns whether the clock has leaped ahead in the last `period`.
    pub(super) fn has_leaped(&self, period: Duration) -> bool {
        self.leaped.get().is_some_and(|at| at.elapsed() < period)
    }
}

impl Era {
    pub(super) fn time_of(self, instant: Instant) -> Time {
        self.time.after(instant - self.began).before(self.began - instant)
    }

    pub(super) fn now(self) -> Time {
        self.time_of(Instant::now())
    }

    /// Converts a time of this era to the clock of `other`.
    pub(super) fn convert(self, time: Time, other: Self) -> Time {
        Time(time.0 + other.time_of(self.began).0 - self.time.0)
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}
