//! The order among the clients of a queue, and among the connections of one client.

use std::collections::{BTreeMap, BTreeSet};

use slab::Slab;

/// Flows of waiting calls, each of which gets `TURN_UNITS` per round. A flow that has taken more sits out rounds for it.
///
/// A flow without calls keeps its place until its next turn: otherwise sending one large call at a time would cost nothing.
#[derive(Debug)]
pub(super) struct Turns<K, V, const TURN_UNITS: usize> {
    flows: Slab<Flow<K, V>>,
    slots: BTreeMap<K, usize>,
    /// The slots of all flows, by the round of their next turn, then first come, first served.
    order: BTreeMap<(u64, u64), usize>,
    /// The bytes and slots of the flows that have calls.
    by_bytes: BTreeSet<(usize, usize)>,
    arrivals: u64,
}

#[derive(Debug)]
struct Flow<K, V> {
    key: K,
    value: V,
    /// What its calls count towards the bound. Invariant: 0 only without calls.
    bytes: usize,
    /// Units that it has used of its turn.
    used: usize,
}

impl<K, V, const TURN_UNITS: usize> Default for Turns<K, V, TURN_UNITS> {
    fn default() -> Self {
        let (slots, order, by_bytes) = Default::default();
        Self { flows: Slab::new(), slots, order, by_bytes, arrivals: 0 }
    }
}

impl<K: Ord + Clone, V, const TURN_UNITS: usize> Turns<K, V, TURN_UNITS> {
    /// Adds `bytes` to the flow of `key`, and returns its slot and value.
    pub(super) fn add(&mut self, key: K, bytes: usize, new: impl FnOnce() -> V) -> (usize, &mut V) {
        let slot = self.slots.get(&key).copied().unwrap_or_else(|| {
            let slot =
                self.flows.insert(Flow { key: key.clone(), value: new(), bytes: 0, used: 0 });
            self.slots.insert(key, slot);
            // Not the current round, which a stream of newcomers would keep from ending.
            let round = self.order.first_key_value().map_or(0, |((round, _), _)| round + 1);
            self.schedule(slot, round);
            slot
        });
        self.resize(slot, self.flows[slot].bytes + bytes);
        (slot, &mut self.flows[slot].value)
    }

    /// Takes `bytes` from the flow in `slot`.
    pub(super) fn subtract(&mut self, slot: usize, bytes: usize) {
        self.resize(slot, self.flows[slot].bytes - bytes);
    }

    /// Returns the slot and value of the flow whose turn it is.
    pub(super) fn first(&mut self) -> Option<(usize, &mut V)> {
        loop {
            let first = self.order.first_entry()?;
            let slot = *first.get();
            if self.flows[slot].bytes > 0 {
                return Some((slot, &mut self.flows[slot].value));
            }
            self.slots.remove(&self.flows.remove(first.remove()).key);
        }
    }

    /// Counts `units` against the flow that [`Self::first`] has returned.
    pub(super) fn charge_first(&mut self, units: usize) {
        let Some(first) = self.order.first_entry() else { return };
        let used = &mut self.flows[*first.get()].used;
        let rounds = (*used + units) / TURN_UNITS;
        *used = (*used + units) % TURN_UNITS;
        if rounds > 0 {
            let ((round, _), slot) = first.remove_entry();
            self.schedule(slot, round + rounds as u64);
        }
    }

    /// Returns the slots, keys and values of the flows that have calls, those with the most bytes first.
    pub(super) fn largest(&self) -> impl Iterator<Item = (usize, &K, &V)> {
        let slots = self.by_bytes.iter().rev();
        slots.map(|&(_, slot)| (slot, &self.flows[slot].key, &self.flows[slot].value))
    }

    pub(super) fn get_mut(&mut self, slot: usize) -> Option<&mut V> {
        Some(&mut self.flows.get_mut(slot)?.value)
    }

    fn schedule(&mut self, slot: usize, round: u64) {
        self.arrivals += 1;
        self.order.insert((round, self.arrivals), slot);
    }

    fn resize(&mut self, slot: usize, bytes: usize) {
        let before = std::mem::replace(&mut self.flows[slot].bytes, bytes);
        self.by_bytes.remove(&(before, slot));
        if bytes > 0 {
            self.by_bytes.insert((bytes, slot));
        }
    }
}
