//! Callers that wait for something, first come, first served.

use std::collections::VecDeque;

use futures_channel::oneshot::Sender;

/// Length from which on the list is checked for callers that have gone away.
const CHECKED_LEN_MIN: usize = 256;

/// Requests of type `R` with callers that wait for a `T`. Those whose callers have gone away are removed from time to time, so
/// that they are no more than the others, or `CHECKED_LEN_MIN`.
#[derive(Debug)]
pub struct WaitingCallers<R, T> {
    waiting: VecDeque<(R, Sender<T>)>,
    /// How many callers still waited at the last check.
    open: usize,
}

impl<R, T> Default for WaitingCallers<R, T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), open: 0 }
    }
}

impl<R, T> WaitingCallers<R, T> {
    /// Adds a request behind all others.
    pub fn push(&mut self, request: R, caller: Sender<T>) {
        if self.waiting.len() >= CHECKED_LEN_MIN.max(2 * self.open) {
            self.waiting.retain(|(_, caller)| !caller.is_canceled());
            self.open = self.waiting.len();
        }
        self.waiting.push_back((request, caller));
    }

    /// Puts requests that were taken back to the front.
    pub fn put_back(&mut self, requests: Vec<(R, Sender<T>)>) {
        requests.into_iter().rev().for_each(|request| self.waiting.push_front(request));
    }

    /// Takes the first request whose caller still waits.
    pub fn pop(&mut self) -> Option<(R, Sender<T>)> {
        loop {
            let (request, caller) = self.waiting.pop_front()?;
            if !caller.is_canceled() {
                return Some((request, caller));
            }
        }
    }

    /// Returns the number of requests, with those whose callers have gone.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether there is no request.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures_channel::oneshot::channel;

    use super::*;

    #[test]
    fn requests_of_callers_that_are_gone_do_not_pile_up() {
        let mut waiting = WaitingCallers::default();
        let mut open = Vec::new();
        for number in 0..100 * CHECKED_LEN_MIN {
            let (caller, result) = channel::<()>();
            waiting.push(number, caller);
            if number % 100 == 0 {
                open.push(result);
            }
        }
        assert!(waiting.len() <= 2 * CHECKED_LEN_MIN, "{}", waiting.len());
        let taken = std::iter::from_fn(|| waiting.pop()).count();
        assert_eq!(taken, open.len());
    }
}
