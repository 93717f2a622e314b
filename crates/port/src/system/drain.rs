//! The signal to stop serving: connections finish their requests and accept no new ones.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;

/// Time in which requests that are on their way arrive.
const QUIET_TIME: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_millis(5);

/// Sends the signal. Dropping it has the same effect.
#[derive(Debug)]
pub struct Drain {
    sender: watch::Sender<bool>,
    /// Has a weak reference for each [`Awaited`], and a receiver for each [`Delivery`]. Is true when all requests are answered.
    awaited: Arc<watch::Sender<bool>>,
}

/// Receives the signal.
#[derive(Debug, Clone)]
pub struct Draining {
    receiver: watch::Receiver<bool>,
    awaited: Arc<watch::Sender<bool>>,
}

/// Stands for a request that a stop waits for, until it is dropped.
#[derive(Debug)]
pub struct Awaited {
    _counted: Weak<watch::Sender<bool>>,
}

/// Stands for a connection whose client may not have all responses yet. A stop waits until it is dropped.
#[derive(Debug)]
pub struct Delivery(watch::Receiver<bool>);

impl Delivery {
    /// Waits until the last response of the process is queued.
    pub async fn all_answered(&mut self) {
        drop(self.0.wait_for(|answered| *answered).await);
    }
}

/// Creates a signal and its first receiver.
pub fn channel() -> (Drain, Draining) {
    let (sender, receiver) = watch::channel(false);
    let awaited = Arc::default();
    (Drain { sender, awaited: Arc::clone(&awaited) }, Draining { receiver, awaited })
}

impl Drain {
    /// Sends the signal.
    pub fn begin(&self) {
        self.sender.send_replace(true);
    }

    /// Waits until all requests are answered and the clients have received the responses.
    ///
    /// Endless calls, such as watches, do not count. They are served meanwhile, so that no lease expires during a slow stop.
    pub async fn settled(&self) {
        let mut quiet = Duration::ZERO;
        while quiet < QUIET_TIME {
            tokio::time::sleep(POLL).await;
            quiet = if Arc::weak_count(&self.awaited) == 0 { quiet + POLL } else { Duration::ZERO };
        }
        self.awaited.send_replace(true);
        self.awaited.closed().await;
    }
}

impl Draining {
    /// Makes a stop wait for a request.
    pub fn await_request(&self) -> Awaited {
        Awaited { _counted: Arc::downgrade(&self.awaited) }
    }

    /// Makes a stop wait for the responses of a connection to arrive.
    pub fn await_delivery(&self) -> Delivery {
        Delivery(self.awaited.subscribe())
    }

    /// Waits until only endless calls are left, just before the process exits.
    pub async fn all_answered(&self) {
        self.await_delivery().all_answered().await;
    }

    /// Waits for the signal.
    pub async fn wait(mut self) {
        // An error means that the sender was dropped, which counts as the signal.
        drop(self.receiver.wait_for(|begun| *begun).await);
    }

    /// Returns whether the signal was sent.
    pub fn has_begun(&self) -> bool {
        *self.receiver.borrow()
    }
}
