//! A bound that many share, in bytes or in threads.
//!
//! Each user of a budget has a *share* of it: a connection, or a kind of work. In a fair budget no share may hold more than
//! it leaves free. So one connection can hold half of it, two can hold a third each, and there is always something left for
//! the others. A fixed part per connection would not do that: a few connections together would hold everything.
//!
//! A request for more than is available may wait. Only the first waiting request of each share is in the common queue, and the
//! others are behind it: so shares take turns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_channel::oneshot;
use parking_lot::Mutex;

use crate::waiting::WaitingCallers;

/// Responses up to this size are never counted: gets and puts continue when the budget is used up.
pub const FREE_BYTES: usize = 16 << 10;

/// Access to a budget, as one of its shares. Clones have the same share.
#[derive(Debug, Clone)]
pub struct Budget {
    share: Arc<Share>,
}

#[derive(Debug)]
struct Share {
    pool: Arc<Pool>,
    /// Changes only while the pool's state is locked.
    held: AtomicUsize,
    /// Locked only while the pool's state is.
    behind: Mutex<Behind>,
    /// Whether its requests are served before those of all other shares.
    is_urgent: bool,
}

/// The waiting requests of one share.
#[derive(Debug, Default)]
struct Behind {
    /// Whether one of them is in the pool's queue.
    is_queued: bool,
    /// The others, with their units.
    requests: WaitingCallers<usize, Reservation>,
}

#[derive(Debug)]
struct Pool {
    units: AtomicUsize,
    is_fair: bool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    free: usize,
    /// The first waiting request of each share that has one.
    queue: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    share: Arc<Share>,
    units: usize,
    caller: oneshot::Sender<Reservation>,
}

impl Pool {
    /// Takes `units` for `share`, if that is allowed now.
    fn take(&self, free: &mut usize, share: &Share, units: usize) -> bool {
        let Some(left) = free.checked_sub(units) else { return false };
        let held = share.held.load(Ordering::Relaxed) + units;
        if self.is_fair && held > left {
            return false;
        }
        *free = left;
        share.held.store(held, Ordering::Relaxed);
        true
    }

    /// Grants what is possible now, after `change` has made something available.
    fn grant_after(&self, change: impl FnOnce(&mut usize)) {
        let mut granted = Vec::new();
        {
            let State { free, queue } = &mut *self.state.lock();
            change(free);
            let mut next = 0;
            // Thousands of connections may wait for a few threads.
            while *free > 0
                && let Some(waiting) = queue.get(next)
            {
                let is_open = !waiting.caller.is_canceled();
                if is_open && !self.take(free, &waiting.share, waiting.units) {
                    next += 1;
                    continue;
                }
                let Some(waiting) = queue.remove(next) else { break };
                if waiting.share.queue_next(queue) {
                    next = 0;
                }
                if is_open {
                    granted.push(waiting);
                }
            }
        }
        for Waiting { share, units, caller } in granted {
            // A caller that has gone away just now gives its units back, which needs the lock.
            drop(caller.send(Reservation { share, units }));
        }
    }
}

impl Share {
    /// Puts the share's next request into the pool's queue. Returns true if it is the first there.
    fn queue_next(self: &Arc<Self>, queue: &mut VecDeque<Waiting>) -> bool {
        let mut behind = self.behind.lock();
        let next = behind.requests.pop();
        behind.is_queued = next.is_some();
        let Some((units, caller)) = next else { return false };
        let waiting = Waiting { share: Arc::clone(self), units, caller };
        if self.is_urgent {
            queue.push_front(waiting);
        } else {
            queue.push_back(waiting);
        }
        self.is_urgent
    }
}

impl Budget {
    /// Creates a budget without a limit per share.
    pub fn new(units: usize) -> Self {
        Self::with(units, false)
    }

    /// Creates a budget of which no share may hold more than it leaves free.
    pub fn fair(units: usize) -> Self {
        Self::with(units, true)
    }

    fn with(units: usize, is_fair: bool) -> Self {
        let state = Mutex::new(State { free: units, queue: VecDeque::new() });
        Self::of(Arc::new(Pool { units: units.into(), is_fair, state }), false)
    }

    fn of(pool: Arc<Pool>, is_urgent: bool) -> Self {
        let (held, behind) = (AtomicUsize::new(0), Mutex::default());
        Self { share: Arc::new(Share { pool, held, behind, is_urgent }) }
    }

    /// Creates another share of the same budget.
    pub fn share(&self) -> Self {
        Self::of(Arc::clone(&self.share.pool), false)
    }

    /// Creates another share, whose requests are served before those of all other shares.
    pub fn urgent_share(&self) -> Self {
        Self::of(Arc::clone(&self.share.pool), true)
    }

    /// Makes the budget of all shares `units` large, unless it is larger.
    pub fn grow_to(&self, units: usize) {
        let pool = &self.share.pool;
        let before = pool.units.fetch_max(units, Ordering::Relaxed);
        if units > before {
            pool.grant_after(|free| *free += units - before);
        }
    }

    /// Returns how many units are free.
    pub fn free(&self) -> usize {
        self.share.pool.state.lock().free
    }

    /// Returns the most that one share can hold.
    pub fn share_max(&self) -> usize {
        let pool = &self.share.pool;
        pool.units.load(Ordering::Relaxed) >> u8::from(pool.is_fair)
    }

    /// Returns whether this share holds units while a request of any share waits for some.
    pub fn keeps_others_waiting(&self) -> bool {
        let state = self.share.pool.state.lock();
        self.share.held.load(Ordering::Relaxed) > 0 && !state.queue.is_empty()
    }

    /// Creates a reservation of nothing, which can grow.
    pub fn empty(&self) -> Reservation {
        Reservation { share: Arc::clone(&self.share), units: 0 }
    }

    /// Reserves `units` if they are available now.
    pub fn try_reserve(&self, units: usize) -> Option<Reservation> {
        let mut reservation = self.empty();
        reservation.grow(units).then_some(reservation)
    }

    /// Reserves `units`, and waits until they are available. Returns `None` if they never will be.
    pub async fn reserve(&self, units: usize) -> Option<Reservation> {
        let reserved = self.try_reserve(units);
        if reserved.is_some() {
            return reserved;
        }
        let pool = &self.share.pool;
        // More than that would wait in vain, and hold up the share's other requests.
        if units > self.share_max() {
            return None;
        }
        let (caller, granted) = oneshot::channel();
        {
            let State { free, queue } = &mut *pool.state.lock();
            let mut behind = self.share.behind.lock();
            if !behind.is_queued && pool.take(free, &self.share, units) {
                return Some(Reservation { share: Arc::clone(&self.share), units });
            }
            behind.requests.push(units, caller);
            if !behind.is_queued {
                drop(behind);
                self.share.queue_next(queue);
            }
        }
        let mut request = Request { pool, granted };
        (&mut request.granted).await.ok()
    }

    /// Opens the account of one read.
    pub fn account(&self) -> Account {
        self.empty().into_account()
    }
}

/// A request that waits. Dropped before it is granted, it lets the ones behind it continue.
struct Request<'a> {
    pool: &'a Pool,
    granted: oneshot::Receiver<Reservation>,
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.granted.close();
        self.pool.grant_after(|_free| {});
    }
}

/// A part of a budget in use; dropping it gives all of it back.
#[derive(Debug)]
pub struct Reservation {
    share: Arc<Share>,
    units: usize,
}

impl Reservation {
    /// Returns how many units it is.
    pub fn units(&self) -> usize {
        self.units
    }

    /// Returns how many units all reservations of its share are together.
    pub fn held_by_share(&self) -> usize {
        self.share.held.load(Ordering::Relaxed)
    }

    /// Makes it `units` large. Returns false, and leaves it as it is, if they are not available.
    #[must_use]
    pub fn resize(&mut self, units: usize) -> bool {
        self.shrink_to(units);
        self.grow(units - self.units)
    }

    /// Adds `units`, if they are available.
    fn grow(&mut self, units: usize) -> bool {
        let pool = &self.share.pool;
        let is_taken = units == 0 || pool.take(&mut pool.state.lock().free, &self.share, units);
        if is_taken {
            self.units += units;
        }
        is_taken
    }

    /// Gives back what is above `units`.
    pub fn shrink_to(&mut self, units: usize) {
        drop(self.split(self.units.saturating_sub(units)));
    }

    /// Takes `units` out of it, or all that there are; `None` for nothing.
    pub fn split(&mut self, units: usize) -> Option<Self> {
        let units = units.min(self.units);
        self.units -= units;
        (units > 0).then(|| Self { share: Arc::clone(&self.share), units })
    }

    /// Adds another reservation of the same share.
    pub fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.share, &other.share), "reservations of one share are merged");
        self.units += std::mem::take(&mut other.units);
    }

    /// Opens the account of one read, which may use these units first.
    pub fn into_account(self) -> Account {
        Account { reservation: Some(self), taken: 0 }
    }

    /// Ties it to `bytes`: it ends when the last part of them is dropped, sent or not.
    pub fn tie(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Tied { bytes, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.units == 0 {
            return;
        }
        self.share.pool.grant_after(|free| {
            *free += self.units;
            self.share.held.fetch_sub(self.units, Ordering::Relaxed);
        });
    }
}

/// Bytes, and what is reserved for them.
struct Tied {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Tied {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// What one read reserves while it goes on; never waits.
#[derive(Debug)]
pub struct Account {
    reservation: Option<Reservation>,
    /// Bytes in use. They are not counted up to [`FREE_BYTES`].
    taken: usize,
}

impl Account {
    /// Opens the account of a read whose caller counts the result.
    pub fn unbounded() -> Self {
        Self { reservation: None, taken: 0 }
    }

    /// Takes `bytes` more; returns false if they are not available.
    pub fn take(&mut self, bytes: usize) -> bool {
        let taken = self.taken + bytes;
        let has_room = taken <= FREE_BYTES
            || self.reservation.as_mut().is_none_or(|it| it.grow(taken.saturating_sub(it.units)));
        if has_room {
            self.taken = taken;
        }
        has_room
    }

    /// Returns how many bytes were taken.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// Gives back what is above `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.taken = self.taken.min(bytes);
        let counted = if self.taken <= FREE_BYTES { 0 } else { self.taken };
        self.reservation.iter_mut().for_each(|reservation| reservation.shrink_to(counted));
    }

    /// Returns what was taken and counted.
    pub fn close(self) -> Option<Reservation> {
        self.reservation.filter(|reservation| reservation.units > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn what_is_reserved_is_given_back_with_the_last_part() {
        let budget = Budget::new(100);
        let mut reservation = budget.try_reserve(60).expect("free");
        assert!(budget.try_reserve(41).is_none());
        reservation.merge(budget.try_reserve(40).expect("free"));
        reservation.shrink_to(80);
        let part = reservation.split(30).expect("reserved");
        let mut bytes = part.tie(Bytes::from_static(b"abcdef"));
        let first = bytes.split_to(3);
        drop((reservation, bytes));
        assert_eq!(budget.free(), 70);
        assert_eq!(first, "abc");
        drop(first);
        assert_eq!(budget.free(), 100);
    }

    #[test]
    fn no_share_holds_more_than_it_leaves_free() {
        let first = Budget::fair(120);
        let held = first.try_reserve(60).expect("half of it");
        assert!(first.try_reserve(1).is_none());
        let second = first.share();
        let mut other = second.try_reserve(30).expect("half of the rest");
        assert!(!other.resize(31) && other.resize(30));
        assert!(first.share().try_reserve(15).is_some());
        drop(held);
        assert!(other.resize(60), "the budget is free again");
    }

    #[test]
    fn accounts_count_their_bytes_once_they_are_more_than_the_free_ones() {
        let budget = Budget::new(FREE_BYTES + 100);
        let mut account = budget.account();
        assert!(account.take(FREE_BYTES) && budget.free() == FREE_BYTES + 100);
        assert!(account.take(90) && account.take(10) && budget.free() == 0);
        assert!(!account.take(1));
        account.shrink_to(FREE_BYTES + 50);
        assert!(account.take(20));
        assert_eq!(account.close().map(|reservation| reservation.units()), Some(FREE_BYTES + 70));
        assert_eq!(budget.free(), FREE_BYTES + 100);
    }

    fn poll<F: Future>(future: &mut std::pin::Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_request_waits_for_its_units() {
        let budget = Budget::new(100);
        let held = budget.try_reserve(80).expect("free");
        let Poll::Ready(refused) = poll(&mut Box::pin(budget.reserve(101))) else {
            panic!("more than there is");
        };
        assert!(refused.is_none());
        let mut waiting = Box::pin(budget.reserve(30));
        assert!(poll(&mut waiting).is_pending());
        drop(held);
        let Poll::Ready(reserved) = poll(&mut waiting) else { panic!("free by then") };
        assert_eq!(reserved.expect("free by then").units(), 30);
        drop(waiting);
        assert_eq!(budget.free(), 100);
    }

    #[test]
    fn a_request_that_is_dropped_lets_the_next_one_continue() {
        let budget = Budget::new(100);
        let _held = budget.try_reserve(80);
        let mut large = Box::pin(budget.reserve(30));
        assert!(poll(&mut large).is_pending());
        let mut small = Box::pin(budget.reserve(90));
        assert!(poll(&mut small).is_pending());
        let mut smaller = Box::pin(budget.reserve(20));
        // Reserved at once where it can be.
        assert!(poll(&mut smaller).is_ready());
        drop(smaller);
        drop((large, small));
        assert_eq!(budget.free(), 20);
        assert!(budget.share.pool.state.lock().queue.is_empty());
    }

    #[test]
    fn shares_take_turns_and_urgent_ones_go_first() {
        let threads = Budget::new(1);
        let (lists, hashes, cluster) = (threads.share(), threads.share(), threads.urgent_share());
        let mut running = threads.try_reserve(1);
        let users = [&hashes, &hashes, &hashes, &lists, &lists, &cluster];
        let mut waiting: Vec<_> = users.iter().map(|user| Box::pin(user.reserve(1))).collect();
        let mut order = Vec::new();
        while order.len() < users.len() {
            for future in &mut waiting {
                assert!(poll(future).is_pending());
            }
            drop(running.take());
            let next =
                waiting.iter_mut().enumerate().find_map(|(index, future)| match poll(future) {
                    Poll::Ready(reserved) => Some((index, reserved)),
                    Poll::Pending => None,
                });
            let (index, reserved) = next.expect("one of them has its turn");
            running = reserved;
            drop(waiting.remove(index));
            order.push(index);
        }
        // The cluster's own, then hashes and lists in turn, by their place among those that still wait.
        assert_eq!(order, [5, 0, 2, 0, 1, 0]);
    }

    #[test]
    fn callers_that_have_gone_away_hold_up_no_other() {
        let budget = Budget::new(1);
        let held = budget.try_reserve(1);
        for _ in 0..1000 {
            let mut gone = Box::pin(budget.reserve(1));
            assert!(gone.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        assert!(budget.share.pool.state.lock().queue.len() <= 1);
        drop(held);
        assert_eq!(budget.free(), 1);
    }
}
