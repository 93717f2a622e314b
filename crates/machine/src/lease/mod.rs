//! Leases: keys live as long as their lease is kept alive.
//!
//! The [`Lessor`] has a replicated part, changed only by applied entries and equal on all members:
//! which leases exist, and which keys are attached to them. On the leader it is also *primary*:
//! leases expire there, are renewed in memory, and are returned for revocation. A revocation takes
//! effect on every member when its entry is applied.
//!
//! There is no clock here: `now` is an argument, and a time before the latest one counts as the
//! latest one. A grant is applied without a time and counts from the latest one. Because that may
//! be late by [`Options::clock_step`], every lease lives that much longer, and never shorter than
//! its TTL.
//!
//! To guarantee that, the caller advances the time by at most [`Options::clock_step`] between two
//! batches of work. If more time has passed, because the process was paused or busy, the rest does
//! not count: keep-alives could not be received in it. Such pauses prolong all leases.

mod primary;
mod table;
mod wheel;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use proto::leasepb;

use self::primary::Primary;
use self::table::Table;
use crate::Refusal;

/// Time since the process started.
pub type Now = Duration;

/// The longest TTL in seconds that can be granted.
pub const TTL_MAX: i64 = 9_000_000_000;

/// The rate of revocations is limited in so many parts of a second.
const WINDOWS_PER_SECOND: usize = 2;

/// Maximum number of checkpoints in one entry.
pub const CHECKPOINTS_MAX: usize = 1000;
/// Interval between checkpoints of leases with more time left.
const CHECKPOINT_INTERVAL_MS: u64 = 5 * 60 * 1000;

/// The number of revoked leases whose ids are remembered for [`Lessor::begin_overlap`].
const REVOKED_IDS_MAX: usize = 1024;

/// Settings of a lessor.
#[derive(Debug, Clone)]
pub struct Options {
    /// Shorter TTLs, in seconds, are raised to this.
    pub ttl_min: i64,
    /// How late the time may be, and by how much it may advance at once.
    pub clock_step: Duration,
    /// Time after which a revocation that was proposed and not applied is proposed again.
    pub revoke_retry: Duration,
    /// Maximum number of revocations of expired leases that are proposed and not yet applied. Other writes wait behind them.
    pub revokes_in_flight_max: usize,
    /// Maximum number of them that are proposed in a second.
    pub revokes_per_second_max: usize,
    /// Whether the primary stores remaining TTLs through the log.
    pub checkpoints: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ttl_min: 2,
            clock_step: Duration::from_millis(100),
            revoke_retry: Duration::from_secs(7),
            revokes_in_flight_max: 256,
            revokes_per_second_max: 20_000,
            checkpoints: false,
        }
    }
}

/// The result of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed for its granted TTL.
    Renewed {
        /// The granted TTL in seconds.
        ttl: i64,
        /// Whether a checkpoint with 0 has to be proposed. Otherwise a new primary would use the
        /// time that was left before this renewal. The caller answers when that is applied.
        clear_checkpoint: bool,
    },
    /// There is no such lease.
    Unknown,
    /// The lease has expired and will be revoked. The caller waits until that is applied, and then
    /// answers that the lease is unknown, or until the lessor is demoted.
    Expired,
    /// This lessor is not primary.
    NotPrimary,
}

/// The times of a lease, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeToLive {
    /// Remaining whole seconds; 0 or negative until the expired lease is revoked; `None` if this
    /// lessor is not primary.
    pub remaining: Option<i64>,
    /// The granted TTL.
    pub granted: i64,
}

/// Counters since the start, for metrics.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Leases granted.
    pub granted: u64,
    /// Leases revoked, for any reason.
    pub revoked: u64,
    /// Renewals by this lessor as primary.
    pub renewed: u64,
    /// Revocations proposed because of expiry.
    pub expired: u64,
}

/// The leases; see the module's documentation.
#[derive(Debug)]
pub struct Lessor {
    options: Options,
    table: Table,
    primary: Option<Primary>,
    /// Number of promotions and demotions.
    role_changes: u64,
    /// The latest time passed by the caller, in milliseconds.
    now: u64,
    /// Until when a former primary may confirm renewals, in milliseconds.
    overlap_end: u64,
    /// The ids of the leases that were revoked last.
    revoked: VecDeque<i64>,
    stats: Stats,
}

impl Lessor {
    /// Makes a lessor without leases that is not primary.
    pub fn new(mut options: Options) -> Self {
        options.ttl_min = options.ttl_min.clamp(1, TTL_MAX);
        let (table, revoked, stats) = Default::default();
        Self {
            options,
            table,
            primary: None,
            role_changes: 0,
            now: 0,
            overlap_end: 0,
            revoked,
            stats,
        }
    }

    /// Replaces everything by stored leases; the lessor is not primary afterwards. The caller then
    /// calls [`Lessor::attach`] for each key whose newest record names a lease. Short TTLs are
    /// raised as in a grant; of several leases with the same id the last one counts.
    pub fn recover(&mut self, leases: impl IntoIterator<Item = leasepb::Lease>) {
        self.table = Table::default();
        self.demote();
        for lease in leases {
            let ttl = lease.ttl.clamp(self.options.ttl_min, TTL_MAX);
            let remaining = lease.remaining_ttl.clamp(0, ttl);
            if let Some(slot) = self.table.find(lease.id) {
                self.table.remove(slot);
            }
            self.table.insert(lease.id, ttl, remaining);
        }
    }

    /// Grants lease `id`, which must not be 0, and returns its effective TTL. [`Lessor::stored`]
    /// returns what to store.
    pub fn grant(&mut self, id: i64, ttl: i64) -> Result<i64, Refusal> {
        if id == 0 {
            return Err(Refusal::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(Refusal::LeaseTtlTooLarge);
        }
        if self.table.find(id).is_some() {
            return Err(Refusal::LeaseExists);
        }
        let ttl = ttl.max(self.options.ttl_min);
        let slot = self.table.insert(id, ttl, 0);
        self.stats.granted += 1;
        let is_renewed_elsewhere = self.now < self.overlap_end && self.revoked.contains(&id);
        let since = if is_renewed_elsewhere { self.overlap_end } else { self.now };
        let expiry = self.table.lease(slot).full_expiry(since, self.clock_step());
        if let Some(primary) = &mut self.primary {
            primary.add(slot, expiry, &self.options, self.now);
        }
        Ok(ttl)
    }

    /// Removes lease `id`, whose keys the caller has deleted before. Returns whether it existed.
    pub fn revoke(&mut self, id: i64) -> bool {
        let Some(slot) = self.table.find(id) else { return false };
        if let Some(primary) = &mut self.primary {
            primary.remove(slot, id, self.now);
        }
        if self.revoked.len() == REVOKED_IDS_MAX {
            self.revoked.pop_front();
        }
        self.revoked.push_back(id);
        self.stats.revoked += 1;
        self.table.remove(slot);
        true
    }

    /// Sets the remaining TTL of a lease and returns the lease to store; `None` if the id is
    /// unknown.
    pub fn checkpoint(&mut self, id: i64, remaining_ttl: i64) -> Option<leasepb::Lease> {
        let slot = self.table.find(id)?;
        self.table.lease_mut(slot).remaining_ttl = remaining_ttl;
        if let Some(primary) = self.primary.as_mut().filter(|_| remaining_ttl == 0) {
            primary.was_reset(id);
        }
        self.stored(id)
    }

    /// Returns the stored form of a lease.
    pub fn stored(&self, id: i64) -> Option<leasepb::Lease> {
        let lease = self.table.lease(self.table.find(id)?);
        Some(leasepb::Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: lease.remaining_ttl })
    }

    /// Attaches `key` to lease `id`, and detaches it from the lease it is attached to.
    pub fn attach(&mut self, id: i64, key: &[u8]) -> Result<(), Refusal> {
        let slot = self.table.find(id).ok_or(Refusal::LeaseNotFound)?;
        self.table.attach(slot, key);
        Ok(())
    }

    /// Detaches `key` and returns the lease that had it.
    pub fn detach(&mut self, key: &[u8]) -> Option<i64> {
        let slot = self.table.detach(key)?;
        Some(self.table.lease(slot).id)
    }

    /// Returns the lease that `key` is attached to.
    pub fn lease_of(&self, key: &[u8]) -> Option<i64> {
        self.table.lease_of(key).map(|slot| self.table.lease(slot).id)
    }

    /// Returns whether lease `id` exists.
    pub fn contains(&self, id: i64) -> bool {
        self.table.find(id).is_some()
    }

    /// Iterates over the keys attached to a lease, in no particular order; none for an unknown
    /// lease.
    pub fn keys(&self, id: i64) -> impl Iterator<Item = &[u8]> {
        self.shared_keys(id).map(|key| &key[..])
    }

    /// Like [`Self::keys`], for a caller that keeps the keys without copying them.
    pub fn shared_keys(&self, id: i64) -> impl Iterator<Item = &bytes::Bytes> {
        self.table.find(id).into_iter().flat_map(|slot| self.table.keys(slot))
    }

    /// Counts the leases.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// Counts the attached keys.
    pub fn attached(&self) -> usize {
        self.table.attached()
    }

    /// Returns the counters.
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Sets the time, from which later grants count. Cheap: call it before applying entries.
    pub fn tick(&mut self, now: Now) {
        self.now = self.now.max(to_millis(now));
    }

    /// Becomes primary: every lease gets its remaining TTL from now on, and `extend`. Expiries are
    /// spread if they are more than can be revoked in a second.
    pub fn promote(&mut self, now: Now, extend: Duration) {
        self.tick(now);
        let extend = to_millis(extend) + self.clock_step();
        self.role_changes += 1;
        self.primary = Some(Primary::start(&self.table, &self.options, self.now, extend));
    }

    /// Notes that a former primary may confirm renewals for `overlap` from now on. It does not learn of revocations, so a
    /// lease that is granted with the id of a revoked one counts from the end of that time.
    pub fn begin_overlap(&mut self, overlap: Duration) {
        self.overlap_end = self.now + to_millis(overlap);
    }

    /// Stops being primary: leases do not expire any more, and callers that wait for a revocation
    /// must be notified.
    pub fn demote(&mut self) {
        self.role_changes += 1;
        self.primary = None;
    }

    /// Returns whether this lessor is primary.
    pub fn is_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// Renews lease `id` for its granted TTL.
    pub fn renew(&mut self, now: Now, id: i64) -> Renewal {
        self.tick(now);
        let clock_step = self.clock_step();
        let Some(primary) = &mut self.primary else { return Renewal::NotPrimary };
        let Some(slot) = self.table.find(id) else { return Renewal::Unknown };
        let expiry = primary.expiry(slot);
        if expiry <= self.now {
            return Renewal::Expired;
        }
        let lease = self.table.lease(slot);
        // A lease that was extended at the promotion may already live longer.
        primary.renew(slot, expiry.max(lease.full_expiry(self.now, clock_step)));
        self.stats.renewed += 1;
        let clear_checkpoint = self.options.checkpoints && primary.needs_reset(lease);
        Renewal::Renewed { ttl: lease.ttl, clear_checkpoint }
    }

    /// Takes up to `max` expired leases to propose their revocation now. Those beyond the limits of
    /// [`Options`] wait. Call it at each tick and after applying revocations.
    pub fn expired(&mut self, now: Now, max: usize) -> Vec<i64> {
        self.tick(now);
        let Some(primary) = &mut self.primary else { return Vec::new() };
        let expired = primary.take_expired(&self.table, &self.options, self.now, max);
        self.stats.expired += expired.len() as u64;
        expired
    }

    /// Takes back leases of [`Lessor::expired`] whose revocation could not be proposed. They are
    /// returned again as soon as time has passed, and count as in progress until then.
    pub fn put_off(&mut self, ids: &[i64]) {
        let Some(primary) = &mut self.primary else { return };
        for slot in ids.iter().filter_map(|&id| self.table.find(id)) {
            primary.put_off(slot, self.now);
            self.stats.expired -= 1;
        }
    }

    /// Takes the ids of expired leases that were revoked, and of leases whose checkpoint was reset,
    /// since the last call or the promotion. Renewals that wait for that have to be repeated. Call it
    /// after applying entries; returns nothing if this lessor is not primary.
    pub fn take_settled(&mut self) -> Vec<i64> {
        self.primary.as_mut().map_or_else(Vec::new, Primary::take_settled)
    }

    /// Returns the number of promotions and demotions. When it changes, all waiting renewals have
    /// to be repeated.
    pub fn role_changes(&self) -> u64 {
        self.role_changes
    }

    /// Takes up to `max` leases (at most [`CHECKPOINTS_MAX`]) whose remaining TTL, in seconds, is
    /// to be stored through the log now.
    pub fn checkpoints(&mut self, now: Now, max: usize) -> Vec<(i64, i64)> {
        self.tick(now);
        let Some(primary) = &mut self.primary else { return Vec::new() };
        primary.take_checkpoints(&self.table, self.now, max.min(CHECKPOINTS_MAX))
    }

    /// Returns the times of a lease; `None` if it does not exist.
    pub fn time_to_live(&mut self, now: Now, id: i64) -> Option<TimeToLive> {
        self.tick(now);
        let slot = self.table.find(id)?;
        let granted = self.table.lease(slot).ttl;
        // The clock may be late: return the minimum that remains.
        let elapsed = (self.now + self.clock_step()).cast_signed();
        let remaining = |primary: &Primary| (primary.expiry(slot).cast_signed() - elapsed) / 1000;
        Some(TimeToLive { remaining: self.primary.as_ref().map(remaining), granted })
    }

    /// Returns when lease `id` expires, or has expired; `None` if it does not exist or this lessor
    /// is not primary.
    pub fn expiry(&self, id: i64) -> Option<Now> {
        let slot = self.table.find(id)?;
        let primary = self.primary.as_ref()?;
        Some(Duration::from_millis(primary.expiry(slot)))
    }

    /// Lists all leases, by expiry if this lessor is primary, otherwise by id.
    pub fn list(&self) -> Vec<i64> {
        let mut order: Vec<(u64, i64)> = self
            .table
            .iter()
            .map(|(slot, lease)| {
                (self.primary.as_ref().map_or(0, |primary| primary.expiry(slot)), lease.id)
            })
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, id)| id).collect()
    }

    fn clock_step(&self) -> u64 {
        to_millis(self.options.clock_step)
    }
}

impl Default for Lessor {
    fn default() -> Self {
        Self::new(Options::default())
    }
}

/// Converts to whole milliseconds, at most about four thousand years.
fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).min(1 << 47)
}

const _: () = assert!(TTL_MAX as u64 * 1000 < 1 << 44, "expiries fit the wheel");
