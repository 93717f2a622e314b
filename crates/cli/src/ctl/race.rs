//! Asks several members at once, so that a silent one delays no other.

use std::pin::Pin;
use std::task::Poll;

/// Futures that run together. Unlike tasks, they may borrow.
pub(super) struct Race<F>(Vec<Pin<Box<F>>>);

impl<F: Future> Race<F> {
    pub(super) fn new(futures: impl Iterator<Item = F>) -> Self {
        Self(futures.map(Box::pin).collect())
    }

    /// Returns the result of the next future that ends, or `None` after the last.
    pub(super) async fn next(&mut self) -> Option<F::Output> {
        std::future::poll_fn(|cx| {
            for index in 0..self.0.len() {
                if let Poll::Ready(output) = self.0[index].as_mut().poll(cx) {
                    drop(self.0.remove(index));
                    return Poll::Ready(Some(output));
                }
            }
            if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}
