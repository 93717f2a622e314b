//! The replicated part of the lessor: leases and the keys attached to them. Equal on all members
//! that have applied the same entries.
//!
//! A lease takes about 55 bytes. An attached key takes its own bytes and about 60 more: a node
//! holds the key, its lease and its links in the lease's circular list, and an index finds it.

use std::hash::{BuildHasher, Hash};

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashTable};
use slab::Slab;

const NIL: u32 = u32::MAX;

/// The replicated data of a lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) id: i64,
    /// The granted ttl in seconds.
    pub(super) ttl: i64,
    /// The remaining ttl at the last checkpoint; 0 without one.
    pub(super) remaining_ttl: i64,
    /// Any of its attached keys, or `NIL`.
    keys: u32,
}

impl Lease {
    /// Returns the seconds that a new primary gives it, without the extension.
    pub(super) fn seconds_left(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl }
    }
}

#[derive(Debug)]
struct Attachment {
    /// Shared with the responses that list it.
    key: Bytes,
    lease: u32,
    previous: u32,
    next: u32,
}

/// Finds slots by the hash of their key, without a copy of the key.
///
/// It has many hash tables because each grows in one step: a single one with millions of keys would
/// stop the member for longer than the election timeout.
#[derive(Debug, Default)]
struct SlotIndex {
    /// Pairs of hash and slot. There are no tables before the first key.
    tables: Vec<HashTable<(u32, u32)>>,
    hasher: DefaultHashBuilder,
}

const TABLES: usize = 256;

/// Returns the number of the table for a hash, and the hash within that table, which uses the highest and the lowest bits.
fn locate(hash: u32) -> (usize, u64) {
    (hash as usize % TABLES, (u64::from(hash) << 32) | (u64::from(hash) / TABLES as u64))
}

impl SlotIndex {
    fn insert(&mut self, key: impl Hash, slot: u32) {
        let hash = self.hash(key);
        let (table, within) = locate(hash);
        self.tables.resize_with(TABLES, HashTable::new);
        self.tables[table].insert_unique(within, (hash, slot), |(hash, _)| locate(*hash).1);
    }

    fn remove(&mut self, key: impl Hash, slot: u32) {
        let (table, within) = locate(self.hash(key));
        if let Ok(entry) = self.tables[table].find_entry(within, |(_, found)| *found == slot) {
            entry.remove();
        }
    }

    /// Returns the slot of `key`. Other keys can have the same hash: `has_key` compares the keys.
    fn find(&self, key: impl Hash, has_key: impl Fn(usize) -> bool) -> Option<u32> {
        let hash = self.hash(key);
        let (table, within) = locate(hash);
        let is_it = |&(found, slot): &(u32, u32)| found == hash && has_key(slot as usize);
        self.tables.get(table)?.find(within, is_it).map(|&(_, slot)| slot)
    }

    fn hash(&self, key: impl Hash) -> u32 {
        (self.hasher.hash_one(key) >> 32) as u32
    }
}

/// Leases and attached keys. Leases are identified by slots, which are reused after removal.
#[derive(Debug, Default)]
pub(super) struct Table {
    leases: Slab<Lease>,
    by_id: SlotIndex,
    attachments: Slab<Attachment>,
    by_key: SlotIndex,
}

impl Table {
    /// Adds a lease whose id is not in use.
    pub(super) fn insert(&mut self, id: i64, ttl: i64, remaining_ttl: i64) -> u32 {
        let slot = slot_of(self.leases.insert(Lease { id, ttl, remaining_ttl, keys: NIL }));
        self.by_id.insert(id, slot);
        slot
    }

    /// Finds a lease by id.
    pub(super) fn find(&self, id: i64) -> Option<u32> {
        self.by_id.find(id, |slot| self.leases[slot].id == id)
    }

    /// Returns the lease in `slot`, which must be in use.
    pub(super) fn lease(&self, slot: u32) -> &Lease {
        &self.leases[slot as usize]
    }

    /// Returns the lease in `slot`, which must be in use, to change its remaining TTL.
    pub(super) fn lease_mut(&mut self, slot: u32) -> &mut Lease {
        &mut self.leases[slot as usize]
    }

    /// Iterates over all leases by slot.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Lease)> {
        self.leases.iter().map(|(slot, lease)| (slot_of(slot), lease))
    }

    /// Counts the leases.
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Counts the attached keys of all leases.
    pub(super) fn attached(&self) -> usize {
        self.attachments.len()
    }

    /// Removes a lease, and detaches its keys.
    pub(super) fn remove(&mut self, slot: u32) {
        while self.lease(slot).keys != NIL {
            self.cut(self.lease(slot).keys);
        }
        let lease = self.leases.remove(slot as usize);
        self.by_id.remove(lease.id, slot);
    }

    /// Attaches `key`, and detaches it from the lease that has it.
    pub(super) fn attach(&mut self, slot: u32, key: &[u8]) {
        match self.find_key(key) {
            Some(node) if self.attachments[node as usize].lease == slot => {}
            Some(node) => {
                self.unlink(node);
                self.link(node, slot);
            }
            None => {
                let attachment = Attachment {
                    key: Bytes::copy_from_slice(key),
                    lease: slot,
                    previous: NIL,
                    next: NIL,
                };
                let node = slot_of(self.attachments.insert(attachment));
                self.by_key.insert(key, node);
                self.link(node, slot);
            }
        }
    }

    /// Detaches `key` and returns the slot of the lease that had it.
    pub(super) fn detach(&mut self, key: &[u8]) -> Option<u32> {
        let node = self.find_key(key)?;
        let lease = self.attachments[node as usize].lease;
        self.cut(node);
        Some(lease)
    }

    /// Returns the slot of the lease that `key` is attached to.
    pub(super) fn lease_of(&self, key: &[u8]) -> Option<u32> {
        self.find_key(key).map(|node| self.attachments[node as usize].lease)
    }

    /// Iterates over the keys of a lease, in no particular order.
    pub(super) fn keys(&self, slot: u32) -> impl Iterator<Item = &Bytes> {
        let first = self.lease(slot).keys;
        let mut at = first;
        std::iter::from_fn(move || {
            let node = self.attachments.get(at as usize)?;
            at = if node.next == first { NIL } else { node.next };
            Some(&node.key)
        })
    }

    fn find_key(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(key, |node| *self.attachments[node].key == *key)
    }

    /// Removes an attachment.
    fn cut(&mut self, node: u32) {
        self.unlink(node);
        let key = self.attachments.remove(node as usize).key;
        self.by_key.remove(&*key, node);
    }

    fn link(&mut self, node: u32, slot: u32) {
        let first = self.leases[slot as usize].keys;
        if first == NIL {
            self.leases[slot as usize].keys = node;
            self.set_links(node, slot, node, node);
            return;
        }
        let last = self.attachments[first as usize].previous;
        self.set_links(node, slot, last, first);
        self.attachments[last as usize].next = node;
        self.attachments[first as usize].previous = node;
    }

    fn set_links(&mut self, node: u32, lease: u32, previous: u32, next: u32) {
        let attachment = &mut self.attachments[node as usize];
        (attachment.lease, attachment.previous, attachment.next) = (lease, previous, next);
    }

    fn unlink(&mut self, node: u32) {
        let Attachment { lease, previous, next, .. } = self.attachments[node as usize];
        let first = &mut self.leases[lease as usize].keys;
        if next == node {
            *first = NIL;
            return;
        }
        if *first == node {
            *first = next;
        }
        self.attachments[previous as usize].next = next;
        self.attachments[next as usize].previous = previous;
    }
}

fn slot_of(index: usize) -> u32 {
    u32::try_from(index).expect("memory ends before 2^32 leases or attachments")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// About thirty pairs among so many keys have the same hash.
    #[test]
    fn keys_with_the_same_hash_are_not_confused() {
        let mut table = Table::default();
        let slots: Vec<u32> = (0..500_000).map(|id| table.insert(id, 10, 0)).collect();
        for (id, &slot) in (0_i64..).zip(&slots) {
            table.attach(slot, &id.to_be_bytes());
        }
        for (id, &slot) in (0_i64..).zip(&slots) {
            assert_eq!(table.find(id), Some(slot));
            assert_eq!(table.detach(&id.to_be_bytes()), Some(slot));
            table.remove(slot);
        }
        assert!(table.by_id.tables.iter().chain(&table.by_key.tables).all(HashTable::is_empty));
    }
}
