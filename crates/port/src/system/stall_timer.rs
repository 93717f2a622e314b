//! A bound on the time that a client or a peer may take before it continues with what it has begun.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Runs while the other side is waited for, and starts again when it has made progress. Costs nothing until then.
#[derive(Debug)]
pub struct StallTimer {
    timeout: Duration,
    /// Made when it is needed for the first time.
    sleep: Option<Pin<Box<Sleep>>>,
    is_running: bool,
}

impl StallTimer {
    /// Creates a timer that does not run yet.
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, sleep: None, is_running: false }
    }

    /// Notes that the other side has made progress.
    pub fn progressed(&mut self) {
        self.is_running = false;
    }

    /// Lets a timer that has run out run for `time` more.
    pub fn extend(&mut self, time: Duration) {
        self.sleep.iter_mut().for_each(|sleep| sleep.as_mut().reset(Instant::now() + time));
    }

    /// Ready when the other side has made no progress for too long. To be polled while the other side is waited for.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.timeout)));
        if !self.is_running {
            self.is_running = true;
            sleep.as_mut().reset(Instant::now() + self.timeout);
        }
        sleep.as_mut().poll(context)
    }

    /// Waits for `progress` of the other side; `None` if it takes too long.
    pub async fn wait<T>(&mut self, progress: impl Future<Output = T>) -> Option<T> {
        let mut progress = pin!(progress);
        poll_fn(|context| {
            if let Poll::Ready(progress) = progress.as_mut().poll(context) {
                self.progressed();
                return Poll::Ready(Some(progress));
            }
            self.poll(context).map(|()| None)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_runs_from_the_last_progress() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(async {
            let timeout = Duration::from_millis(20);
            let mut timer = StallTimer::new(timeout);
            for _ in 0..5 {
                assert!(timer.wait(tokio::time::sleep(timeout / 2)).await.is_some());
            }
            assert!(timer.wait(std::future::pending::<()>()).await.is_none());
        });
    }
}
