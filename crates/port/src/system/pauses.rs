//! Notices that the whole process was paused: by a signal, a frozen container or a hypervisor.
//!
//! Clients give up during a pause, and repeat their writes at another member. Afterwards the
//! sockets contain those writes, and their cancellations only behind them. So writes wait until the
//! process has had the time to read both. Meanwhile a former leader also learns of its successor.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(200);
/// A longer time between two ticks is a pause. Few clients give up sooner.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Time for which writes wait after a pause.
const CATCH_UP: Duration = Duration::from_millis(250);

static PAUSES: LazyLock<Pauses> = LazyLock::new(|| Pauses::new(Instant::now()));

/// Times are microseconds since `started`.
#[derive(Debug)]
struct Pauses {
    started: Instant,
    last_tick: AtomicU64,
    caught_up: AtomicU64,
}

/// Starts the thread that notices pauses, unless it runs. That thread waits for nothing else.
pub(crate) fn watch() -> std::io::Result<()> {
    static IS_WATCHED: AtomicBool = AtomicBool::new(false);
    if IS_WATCHED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    LazyLock::force(&PAUSES);
    let tick = || {
        process::scheduling::prefer_latency();
        loop {
            std::thread::sleep(TICK);
            PAUSES.tick(Instant::now());
        }
    };
    std::thread::Builder::new().name("pauses".to_owned()).spawn(tick).map(drop)
}

/// Holds a write that has been read whole, if the process was paused a moment ago.
pub async fn catch_up() {
    if let Some(until) = LazyLock::get(&PAUSES).and_then(|it| it.catches_up_until(Instant::now())) {
        Box::pin(tokio::time::sleep_until(until.into())).await;
    }
}

impl Pauses {
    fn new(started: Instant) -> Self {
        Self { started, last_tick: AtomicU64::new(0), caught_up: AtomicU64::new(0) }
    }

    fn tick(&self, now: Instant) {
        if let Some(until) = self.catches_up_until(now) {
            self.store(&self.caught_up, until);
        }
        self.store(&self.last_tick, now);
    }

    fn catches_up_until(&self, now: Instant) -> Option<Instant> {
        // A serving thread may run before the first tick after the pause.
        if now > self.load(&self.last_tick) + PAUSE_MIN {
            return Some(now + CATCH_UP);
        }
        Some(self.load(&self.caught_up)).filter(|until| now < *until)
    }

    fn load(&self, time: &AtomicU64) -> Instant {
        self.started + Duration::from_micros(time.load(Ordering::Acquire))
    }

    fn store(&self, time: &AtomicU64, value: Instant) {
        let micros = value.duration_since(self.started).as_micros();
        time.store(u64::try_from(micros).unwrap_or(u64::MAX), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_only_for_a_moment_after_a_pause() {
        let started = Instant::now();
        let pauses = Pauses::new(started);
        pauses.tick(started + TICK);
        assert_eq!(pauses.catches_up_until(started + TICK * 2), None);

        let resumed = started + Duration::from_secs(3);
        let until = resumed + CATCH_UP;
        assert_eq!(pauses.catches_up_until(resumed), Some(until), "before the first tick");
        pauses.tick(resumed);
        pauses.tick(resumed + TICK);
        assert_eq!(pauses.catches_up_until(resumed + TICK), Some(until));
        assert_eq!(pauses.catches_up_until(until), None);
    }
}
