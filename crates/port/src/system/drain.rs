//! The signal to stop serving: connections finish their requests and accept no new ones.

use tokio::sync::watch;

/// Sends the signal. Dropping it has the same effect.
#[derive(Debug)]
pub struct Drain {
    sender: watch::Sender<bool>,
}

/// Receives the signal.
#[derive(Debug, Clone)]
pub struct Draining {
    receiver: watch::Receiver<bool>,
}

/// Creates a signal and its first receiver.
pub fn channel() -> (Drain, Draining) {
    let (sender, receiver) = watch::channel(false);
    (Drain { sender }, Draining { receiver })
}

impl Drain {
    /// Sends the signal.
    pub fn begin(&self) {
        self.sender.send_replace(true);
    }
}

impl Draining {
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
