//! Lets equal requests share one call.
//!
//! A request only gets the result of a call that began after it arrived, so the result is as fresh as that of its own call
//! would be. The callers make the calls themselves: when the last one has gone away, nothing more is sent.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;

use tokio::sync::Notify;

/// The requests of one thread that have a call in flight, by what makes them equal.
#[derive(Debug)]
pub(crate) struct Merger<K, V>(RefCell<HashMap<K, Rc<Group<V>>>>);

#[derive(Debug)]
struct Group<V> {
    /// How many calls have begun.
    calls: Cell<u64>,
    is_calling: Cell<bool>,
    /// The number and result of the last call that has finished.
    last: RefCell<Option<(u64, V)>>,
    call_ended: Notify,
}

/// A request in its group. Dropping it ends its call, if it makes one, and removes an empty group.
struct Request<'a, K: Hash + Eq, V> {
    merger: &'a Merger<K, V>,
    key: K,
    group: Rc<Group<V>>,
    is_calling: bool,
}

impl<K, V> Default for Merger<K, V> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<K: Hash + Eq + Clone, V: Clone> Merger<K, V> {
    /// Returns the result of `call`, or of the call of another request with this key.
    pub(crate) async fn run(&self, key: K, call: impl AsyncFnOnce() -> V) -> V {
        let new = || {
            Rc::new(Group {
                calls: Cell::new(0),
                is_calling: Cell::new(false),
                last: RefCell::new(None),
                call_ended: Notify::new(),
            })
        };
        let group = Rc::clone(self.0.borrow_mut().entry(key.clone()).or_insert_with(new));
        let mut request = Request { merger: self, key, group, is_calling: false };
        let group = &request.group;
        let too_early = group.calls.get();
        while group.is_calling.get() {
            group.call_ended.notified().await;
            if let Some((number, result)) = &*group.last.borrow()
                && *number > too_early
            {
                return result.clone();
            }
        }
        request.is_calling = true;
        group.is_calling.set(true);
        group.calls.update(|calls| calls + 1);
        let result = call().await;
        group.last.replace(Some((group.calls.get(), result.clone())));
        result
    }
}

impl<K: Hash + Eq, V> Drop for Request<'_, K, V> {
    fn drop(&mut self) {
        // The map has the other reference.
        if Rc::strong_count(&self.group) == 2 {
            self.merger.0.borrow_mut().remove(&self.key);
        } else if self.is_calling {
            self.group.is_calling.set(false);
            self.group.call_ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn requests_share_only_calls_that_began_after_them() {
        let (merger, calls, answer) = (Merger::default(), Cell::new(0), Notify::new());
        let call = async || {
            let number = calls.replace(calls.get() + 1);
            answer.notified().await;
            number
        };
        let arrive = || {
            let mut request = Box::pin(merger.run("key", call));
            assert_eq!(request.as_mut().now_or_never(), None);
            request
        };
        let (first, mut canceled, mut second, third) = (arrive(), arrive(), arrive(), arrive());
        answer.notify_waiters();
        assert_eq!(first.now_or_never(), Some(0));
        assert_eq!(canceled.as_mut().now_or_never(), None);
        assert_eq!(second.as_mut().now_or_never(), None);
        drop(canceled);
        assert_eq!(second.as_mut().now_or_never(), None);
        let late = arrive();
        answer.notify_waiters();
        assert_eq!(
            [second, third, late].map(|request| request.now_or_never()),
            [Some(2), Some(2), None]
        );
        assert!(merger.0.borrow().is_empty());
    }
}
