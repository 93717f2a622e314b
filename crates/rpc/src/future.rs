//! Futures without a runtime.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

/// A future that stays on its thread.
pub type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// Waits for `work` unless `end` is ready before. If both are ready, `work` counts.
pub async fn unless<T, E>(
    work: impl Future<Output = T>,
    end: impl Future<Output = E>,
) -> Result<T, E> {
    let (mut work, mut end) = (pin!(work), pin!(end));
    poll_fn(|task| match work.as_mut().poll(task) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => end.as_mut().poll(task).map(Err),
    })
    .await
}
