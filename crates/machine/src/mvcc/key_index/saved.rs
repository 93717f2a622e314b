//! Saves the index leaf by leaf, as stored in memory, and loads it.

use std::ops::ControlFlow;

use super::history::Histories;
use super::leaf::{Leaf, Summary};
use super::tree::Child;
use super::{KeyIndex, Revision, varint};

/// Keys with their leases.
pub(crate) type LeasedKeys = Vec<(Box<[u8]>, i64)>;

/// Builds an index from the output of [`KeyIndex::save`].
#[derive(Debug, Default)]
pub(crate) struct Loader {
    leaves: Vec<Child>,
    histories: Histories,
    keys: usize,
    leased: LeasedKeys,
}

impl KeyIndex {
    /// Appends the leaves from the one with `from` on, until they have at least `keys_max` keys.
    /// Returns where to continue.
    ///
    /// The index may be written to between two calls, but not be compacted. The result then has all
    /// changes made before the first call, and some of the later ones; [`KeyIndex::restore`]
    /// ignores those that are already there.
    pub(crate) fn save(&self, from: &[u8], keys_max: usize, out: &mut Vec<u8>) -> Option<Vec<u8>> {
        let (mut keys, mut next, mut bytes) = (0, None, Vec::new());
        let _over = self.root.leaves(b"", from, &mut |low, newest, leaf| {
            if keys >= keys_max {
                next = Some(low.to_vec());
                return ControlFlow::Break(());
            }
            keys += leaf.keys().max(1);
            bytes.clear();
            let summary = leaf.summary(&self.histories);
            leaf.save(summary, &self.histories, &mut bytes);
            varint::write_len(out, low.len());
            out.extend_from_slice(low);
            varint::write(out, newest.cast_unsigned());
            varint::write_len(out, summary.keys);
            varint::write_len(out, summary.live << 1 | usize::from(summary.is_plain));
            varint::write_len(out, bytes.len());
            out.extend_from_slice(&bytes);
            ControlFlow::Continue(())
        });
        next
    }

    /// Returns the newest revision written.
    pub(crate) fn newest(&self) -> Revision {
        self.newest
    }
}

impl Loader {
    /// Adds some leaves, in order.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        let mut at = 0;
        while at < bytes.len() {
            let low = take(bytes, &mut at);
            let newest = varint::read(bytes, &mut at).cast_signed();
            let (keys, live) = (varint::read_len(bytes, &mut at), varint::read_len(bytes, &mut at));
            let summary = Summary { keys, live: live >> 1, is_plain: live & 1 == 1 };
            let leaf =
                Leaf::load(take(bytes, &mut at), summary, &mut self.histories, &mut self.leased);
            self.keys += leaf.keys();
            self.leaves.push(Child::of_leaf(low.into(), summary.live, newest, leaf));
        }
    }

    /// Returns the index, ready for all changes after main revision `at`.
    pub(crate) fn finish(self, at: i64) -> (KeyIndex, LeasedKeys) {
        let Self { leaves, histories, keys, leased } = self;
        let newest = Revision::new(at, i64::MAX);
        (KeyIndex { root: Child::of_leaves(leaves), histories, newest, keys }, leased)
    }
}

fn take<'a>(bytes: &'a [u8], at: &mut usize) -> &'a [u8] {
    let length = varint::read_len(bytes, at);
    let taken = &bytes[*at..*at + length];
    *at += length;
    taken
}
