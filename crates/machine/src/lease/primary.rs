//! The state of a primary, which is the leader's lessor: when leases expire, which ones are being
//! revoked, and when to checkpoint them.
//!
//! Times are in milliseconds. A renewal only changes the lease's expiry; the wheel finds the lease
//! at its old time and moves it.

use std::collections::{BTreeSet, VecDeque};

use super::table::{Lease, Table};
use super::wheel::{Due, Wheel};
use super::{CHECKPOINT_INTERVAL_MS, Options, WINDOWS_PER_SECOND, to_millis};

/// The state of a primary lessor, by lease slot.
#[derive(Debug)]
pub(super) struct Primary {
    /// Expiry by slot; undefined for unused slots.
    expiry: Vec<u64>,
    /// Time of the next checkpoint by slot, `u64::MAX` for never; empty if checkpoints are
    /// disabled.
    checkpoint_at: Vec<u64>,
    wheel: Wheel,
    /// Leases whose revocation was proposed, and when to propose it again.
    in_flight: Vec<(u32, u64)>,
    /// Ids of leases whose renewals need not wait any more, since the last [`Self::take_settled`].
    settled: Vec<i64>,
    /// Ids of leases for which this primary has proposed a checkpoint, or has to reset one, until a reset is applied.
    checkpointed: BTreeSet<i64>,
    /// Ids of leases whose checkpoint is due. Leases revoked since then are skipped.
    checkpoints_due: VecDeque<i64>,
    window_began: u64,
    window_used: usize,
}

impl Primary {
    /// Starts the time of all leases: each gets its remaining TTL and `extend`, and more if too
    /// many would expire together.
    pub(super) fn start(table: &Table, options: &Options, now: u64, extend: u64) -> Self {
        let mut primary = Self {
            expiry: Vec::new(),
            checkpoint_at: Vec::new(),
            wheel: Wheel::new(now),
            in_flight: Vec::new(),
            settled: Vec::new(),
            checkpointed: BTreeSet::new(),
            checkpoints_due: VecDeque::new(),
            window_began: now,
            window_used: 0,
        };
        let mut order: Vec<(u64, i64, u32)> = table
            .iter()
            .map(|(slot, lease)| (now + extend + millis(lease.seconds_left()), lease.id, slot))
            .collect();
        if order.len() >= options.revokes_per_second_max {
            order.sort_unstable();
            // Fewer than can be revoked, so that other leases can expire, too.
            spread(&mut order, options.revokes_per_second_max / 4 * 3);
        }
        for (expiry, _, slot) in order {
            primary.add(slot, expiry, options, now);
        }
        primary
    }

    /// Adds a lease that expires at `expiry`.
    pub(super) fn add(&mut self, slot: u32, expiry: u64, options: &Options, now: u64) {
        put(&mut self.expiry, slot, expiry);
        let mut wake = expiry;
        if options.checkpoints {
            let at = next_checkpoint(expiry, now);
            put(&mut self.checkpoint_at, slot, at);
            wake = wake.min(at);
        }
        self.wheel.insert(slot, wake);
    }

    /// Removes the revoked lease `id`.
    pub(super) fn remove(&mut self, slot: u32, id: i64, now: u64) {
        if self.checkpointed.remove(&id) || self.expiry(slot) <= now {
            self.settled.push(id);
        }
        self.wheel.remove(slot);
        self.in_flight.retain(|&(other, _)| other != slot);
    }

    /// Takes the ids of leases that were revoked after they had expired, or whose checkpoint is gone.
    pub(super) fn take_settled(&mut self) -> Vec<i64> {
        std::mem::take(&mut self.settled)
    }

    /// Returns whether the log has a checkpoint of the lease that a renewal has to reset: one that is applied, or one that
    /// may be on its way.
    pub(super) fn needs_reset(&mut self, lease: &Lease) -> bool {
        if lease.remaining_ttl > 0 {
            self.checkpointed.insert(lease.id);
        }
        self.checkpointed.contains(&lease.id)
    }

    /// Notes that the reset of a checkpoint is applied.
    pub(super) fn was_reset(&mut self, id: i64) {
        if self.checkpointed.remove(&id) {
            self.settled.push(id);
        }
    }

    /// Returns when a lease expires, or has expired.
    pub(super) fn expiry(&self, slot: u32) -> u64 {
        self.expiry[slot as usize]
    }

    /// Postpones the expiry of a lease that has not expired.
    pub(super) fn renew(&mut self, slot: u32, expiry: u64) {
        debug_assert!(expiry >= self.expiry[slot as usize], "a renewal never shortens");
        self.expiry[slot as usize] = expiry;
    }

    /// Takes up to `max` expired leases for revocation, within the limits of rate and concurrency.
    pub(super) fn take_expired(
        &mut self,
        table: &Table,
        options: &Options,
        now: u64,
        max: usize,
    ) -> Vec<i64> {
        self.advance(table, now);
        let Self { in_flight, wheel, .. } = self;
        in_flight.retain(|&(slot, again_at)| {
            let waits = again_at > now;
            if !waits {
                wheel.make_ready(slot);
            }
            waits
        });
        if now - self.window_began >= 1000 / WINDOWS_PER_SECOND as u64 {
            self.window_began = now;
            self.window_used = 0;
        }
        let mut out = Vec::new();
        while out.len() < max
            && self.window_used < options.revokes_per_second_max / WINDOWS_PER_SECOND
            && self.in_flight.len() < options.revokes_in_flight_max
        {
            let Some(slot) = self.wheel.take_ready() else { break };
            out.push(table.lease(slot).id);
            self.in_flight.push((slot, now + to_millis(options.revoke_retry)));
            self.window_used += 1;
        }
        out
    }

    /// Makes a revocation that could not be proposed available again as soon as time has passed.
    pub(super) fn put_off(&mut self, slot: u32, now: u64) {
        let taken = self.in_flight.iter_mut().find(|(other, _)| *other == slot);
        if let Some((_, again_at)) = taken {
            *again_at = now + 1;
            self.window_used = self.window_used.saturating_sub(1);
        }
    }

    /// Takes up to `max` due checkpoints: ids and remaining seconds, rounded up.
    pub(super) fn take_checkpoints(
        &mut self,
        table: &Table,
        now: u64,
        max: usize,
    ) -> Vec<(i64, i64)> {
        self.advance(table, now);
        let mut out = Vec::new();
        while out.len() < max {
            let Some(id) = self.checkpoints_due.pop_front() else { break };
            let Some(slot) = table.find(id) else { continue };
            let seconds = self.expiry[slot as usize].saturating_sub(now).div_ceil(1000);
            let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
            // An expired lease will be revoked, and one that was just renewed needs no checkpoint.
            if seconds > 0 && seconds < table.lease(slot).ttl {
                self.checkpointed.insert(id);
                out.push((id, seconds));
            }
        }
        out
    }

    fn advance(&mut self, table: &Table, now: u64) {
        let Self { expiry, checkpoint_at, wheel, checkpoints_due, .. } = self;
        wheel.advance(now, |slot| {
            let expiry = expiry[slot as usize];
            if expiry <= now {
                return Due::Now;
            }
            let Some(at) = checkpoint_at.get_mut(slot as usize) else { return Due::At(expiry) };
            if *at <= now {
                checkpoints_due.push_back(table.lease(slot).id);
            }
            // A lease that had little time left may need checkpoints again after a renewal.
            if *at <= now || *at == u64::MAX {
                *at = next_checkpoint(expiry, now);
            }
            Due::At(expiry.min(*at))
        });
    }
}

/// Limits the expiries to `per_second`: each lease expires at least a second
/// after the one that many positions before it. The order stays the same, and no lease expires
/// earlier.
fn spread(order: &mut [(u64, i64, u32)], per_second: usize) {
    for place in per_second..order.len() {
        let earliest = order[place - per_second].0 + 1000;
        let expiry = &mut order[place].0;
        *expiry = earliest.max(*expiry);
    }
}

fn next_checkpoint(expiry: u64, now: u64) -> u64 {
    let is_long = expiry.saturating_sub(now) > CHECKPOINT_INTERVAL_MS;
    if is_long { now + CHECKPOINT_INTERVAL_MS } else { u64::MAX }
}

fn put(column: &mut Vec<u64>, slot: u32, value: u64) {
    let index = slot as usize;
    if index >= column.len() {
        column.resize(index + 1, u64::MAX);
    }
    column[index] = value;
}

/// Converts seconds to milliseconds; leases live shorter than 2^44 ms.
pub(super) fn millis(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

impl Lease {
    /// Returns when a lease that is granted or renewed at `now` expires.
    pub(super) fn full_expiry(&self, now: u64, clock_step: u64) -> u64 {
        now + clock_step + millis(self.ttl)
    }
}
