//! The rule for clients that stop reading, on every transport.
//!
//! A client may take its time: an API server can decode one chunk of a list for minutes. But its
//! response holds memory, and others wait for that without a limit. So a response ends when its
//! client has read nothing for a while, *and* another response is waiting.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use rpc::budget::Budget;

use super::UNREAD_TIMEOUT;
use crate::system::stall_timer::StallTimer;

/// How often the budget is looked at after the timeout.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs while a response waits for its client.
#[derive(Debug)]
pub struct UnreadTimer {
    timer: StallTimer,
    /// The connection's share of the memory for responses.
    responses: Budget,
}

impl UnreadTimer {
    /// Creates a timer that does not run yet.
    pub fn new(responses: Budget) -> Self {
        Self { timer: StallTimer::new(UNREAD_TIMEOUT), responses }
    }

    /// Passes on the result of a `write`; `None` if it is pending, and the response has to end.
    pub fn poll<T>(&mut self, context: &mut Context<'_>, write: Poll<T>) -> Poll<Option<T>> {
        if write.is_ready() {
            self.timer.progressed();
            return write.map(Some);
        }
        loop {
            ready!(self.timer.poll(context));
            if self.responses.keeps_others_waiting() {
                tracing::warn!(
                    timeout = ?UNREAD_TIMEOUT,
                    "ended a response that is not read, because others wait for its memory"
                );
                return Poll::Ready(None);
            }
            self.timer.extend(CHECK_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_reader_may_take_its_time_until_another_response_waits_for_its_memory() {
        let (budget, pause) = (Budget::new(10), Duration::from_millis(20));
        let ends = async |share: &Budget| {
            let mut unread = UnreadTimer::new(share.clone());
            unread.timer = StallTimer::new(Duration::ZERO);
            timeout(pause, poll_fn(|task| unread.poll(task, Poll::<()>::Pending))).await.is_ok()
        };
        let (holder, watcher) = (budget.share(), budget.share());
        let _held = holder.try_reserve(8);
        assert!(!ends(&holder).await, "nobody waits");
        let mut waiting = std::pin::pin!(budget.reserve(5));
        assert!(timeout(pause, &mut waiting).await.is_err());
        assert!(ends(&holder).await);
        assert!(!ends(&watcher).await, "it holds nothing");
    }
}
