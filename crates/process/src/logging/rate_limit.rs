//! Limits the log lines that clients of the peer port can cause, and reports how many were dropped.

use std::cell::RefCell;
use std::time::{Duration, Instant};

/// Lines per [`WINDOW`].
const LINES_MAX: usize = 20;

/// The time in which lines are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// Counts log lines. Belongs to the peer thread.
#[derive(Debug, Default)]
pub struct RateLimit {
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the current window began.
    since: Option<Instant>,
    lines: usize,
    dropped: u64,
}

impl RateLimit {
    /// Returns whether one more line may be logged at `now`. At the start of a window, logs how many were dropped in
    /// the one before.
    pub fn allows(&self, now: Instant) -> bool {
        let mut state = self.state.borrow_mut();
        let is_over = state.since.is_none_or(|since| now.duration_since(since) >= WINDOW);
        if is_over {
            let dropped = std::mem::take(&mut *state).dropped;
            state.since = Some(now);
            if dropped > 0 {
                tracing::warn!(dropped, "dropped log lines about the peer port");
            }
        }
        if state.lines < LINES_MAX {
            state.lines += 1;
            true
        } else {
            state.dropped += 1;
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_per_second_are_limited() {
        let rate_limit = RateLimit::default();
        let now = Instant::now();
        let allowed = (0..3 * LINES_MAX).filter(|_| rate_limit.allows(now)).count();
        assert_eq!(allowed, LINES_MAX);
        assert_eq!(rate_limit.state.borrow().dropped, 2 * LINES_MAX as u64);
        assert!(!rate_limit.allows(now + WINDOW / 2));
        assert!(rate_limit.allows(now + WINDOW));
        assert_eq!(rate_limit.state.borrow().dropped, 0);
    }
}
