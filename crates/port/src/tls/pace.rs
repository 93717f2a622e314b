//! Keeps refused handshakes from taking a whole thread.
//!
//! Any host can show a chain that takes tens of milliseconds to refuse. Many of those in a row would delay heartbeats until the
//! members elect another leader.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// Shorter steps are not worth a timer.
const COSTLY: Duration = Duration::from_millis(2);

thread_local! {
    /// Held for each step of a handshake, in the order of their arrival.
    static TURN: Arc<Mutex<()>> = Arc::default();
}

/// Runs a handshake. If its last step fails after a long time, the handshakes of this thread pause for as long.
pub(super) async fn paced<T, E>(handshake: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let (mut handshake, turns) = (pin!(handshake), TURN.with(Arc::clone));
    loop {
        let turn = turns.lock().await;
        let started = Instant::now();
        if let Poll::Ready(result) =
            poll_fn(|task| Poll::Ready(handshake.as_mut().poll(task))).await
        {
            if result.is_err() && started.elapsed() > COSTLY {
                tokio::time::sleep(started.elapsed()).await;
            }
            return result;
        }
        drop(turn);
        // The handshake has arranged to wake this task.
        let mut is_woken = false;
        poll_fn(|_task| {
            if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::future::{join, join_all};

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_costly_refusals() {
        let steps = RefCell::new(String::new());
        let refusal = async || {
            std::thread::sleep(5 * COSTLY);
            steps.borrow_mut().push('r');
            Err::<(), ()>(())
        };
        let heartbeats = async {
            while steps.borrow().matches('r').count() < 5 {
                steps.borrow_mut().push('h');
                tokio::task::yield_now().await;
            }
        };
        join(join_all((0..5).map(|_| paced(refusal()))), heartbeats).await;
        assert!(!steps.borrow().contains("rr"), "{steps:?}");
    }
}
