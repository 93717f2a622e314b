//! Wakes many tasks of one thread at once, so that none of them needs a timer.

use std::cell::{Cell, RefCell};
use std::task::{Poll, Waker};

use slab::Slab;

/// Something that happens from time to time.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    /// How often it has happened.
    count: Cell<u64>,
    tasks: RefCell<Slab<Waker>>,
}

/// A waiting task's entry in a [`Signal`].
struct Entry<'a> {
    signal: &'a Signal,
    key: usize,
}

impl Signal {
    /// Wakes all tasks that wait.
    pub(crate) fn notify(&self) {
        self.count.set(self.count.get() + 1);
        self.tasks.borrow().iter().for_each(|(_, waker)| waker.wake_by_ref());
    }

    /// Waits for the next notification.
    pub(crate) async fn next(&self) {
        let count = self.count.get();
        let entry =
            Entry { signal: self, key: self.tasks.borrow_mut().insert(Waker::noop().clone()) };
        std::future::poll_fn(|task| {
            if self.count.get() != count {
                return Poll::Ready(());
            }
            self.tasks.borrow_mut()[entry.key].clone_from(task.waker());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.signal.tasks.borrow_mut().remove(self.key);
    }
}
