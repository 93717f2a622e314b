//! Snapshots on their way to followers that need entries which the log no longer has.
//!
//! Raft offers a snapshot, and the shell creates its database while sending it. During that time, and while the
//! receiver installs it, the entries after the snapshot have to be kept: in the log as long as needed, in the WAL up
//! to a bound.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Now;
use crate::effects::HeldEntries;

/// How long entries are kept after a snapshot has reached its receiver, as in etcd: the receiver requests them after
/// installing it. The time begins again while it is catching up.
const HOLD_AFTER: Duration = Duration::from_secs(30);

/// The size of the entries after a sent snapshot that the WAL keeps; a receiver that takes longer needs another snapshot.
const HELD_BYTES_MAX: usize = 4 << 30;

/// Snapshots that were sent, by receiver.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshots {
    to: BTreeMap<u64, Outgoing>,
}

#[derive(Debug)]
struct Outgoing {
    /// The index of the snapshot, or the last one that the receiver has acknowledged since.
    index: u64,
    /// Until when the entries after it are kept, once it has arrived.
    until: Option<Now>,
    /// The size of the entries since it was sent.
    bytes: usize,
}

impl OutgoingSnapshots {
    /// Records that a snapshot at `index` is being sent to `peer`.
    pub(crate) fn begin(&mut self, peer: u64, index: u64) {
        self.to.insert(peer, Outgoing { index, until: None, bytes: 0 });
    }

    /// Records whether it has arrived.
    pub(crate) fn end(&mut self, peer: u64, is_done: bool, now: Now) {
        if !is_done {
            self.to.remove(&peer);
        } else if let Some(sent) = self.to.get_mut(&peer) {
            sent.until = Some(now + HOLD_AFTER);
        }
    }

    /// Keeps entries for longer for the receivers that have `matched` more, but are still before `kept_from`, after which
    /// the log has its entries anyway.
    pub(crate) fn follow(
        &mut self,
        matched: impl Fn(u64) -> Option<u64>,
        kept_from: u64,
        now: Now,
    ) {
        for (peer, sent) in &mut self.to {
            let Some(index) = matched(*peer).filter(|index| *index > sent.index) else { continue };
            sent.index = index;
            if index < kept_from && sent.bytes <= HELD_BYTES_MAX {
                sent.until = sent.until.map(|_| now + HOLD_AFTER);
            }
        }
    }

    /// Returns the index after which the log has to keep entries, if it has to.
    pub(crate) fn log_held_from(&mut self, now: Now) -> Option<u64> {
        self.to.retain(|_, sent| sent.until.is_none_or(|until| now < until));
        self.to.values().map(|sent| sent.index).min()
    }

    /// Counts the entries between two snapshot records.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.to.values_mut().for_each(|sent| sent.bytes += bytes);
    }

    /// Returns the entries that the WAL should keep.
    pub(crate) fn held_in_wal(&mut self, now: Now) -> Option<HeldEntries> {
        self.log_held_from(now);
        let held = self.to.values().filter(|sent| sent.bytes <= HELD_BYTES_MAX);
        let oldest = held.min_by_key(|sent| sent.index)?;
        Some(HeldEntries { after: oldest.index, bytes: oldest.bytes as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_the_last_follower_and_for_a_while_after() {
        let at = |seconds| Now(Duration::from_secs(seconds));
        let mut outgoing = OutgoingSnapshots::default();
        assert_eq!(outgoing.log_held_from(at(0)), None);
        outgoing.begin(2, 50);
        outgoing.begin(3, 40);
        assert_eq!(outgoing.log_held_from(at(0)), Some(40));
        outgoing.end(3, true, at(1));
        outgoing.end(2, false, at(2));
        assert_eq!(outgoing.log_held_from(at(30)), Some(40));
        assert_eq!(outgoing.log_held_from(at(31)), None);
    }

    #[test]
    fn the_wal_is_kept_up_to_a_size() {
        let mut outgoing = OutgoingSnapshots::default();
        assert_eq!(outgoing.held_in_wal(Now::default()).map(|it| it.after), None);
        outgoing.begin(2, 50);
        for _ in 0..=1024 {
            assert_eq!(outgoing.held_in_wal(Now::default()).map(|it| it.after), Some(50));
            outgoing.add(HELD_BYTES_MAX / 1024);
        }
        assert_eq!(outgoing.held_in_wal(Now::default()).map(|it| it.after), None);
        assert_eq!(outgoing.log_held_from(Now::default()), Some(50), "the log in memory");
    }

    #[test]
    fn the_log_is_kept_while_a_follower_catches_up() {
        let at = |seconds| Now(Duration::from_secs(seconds));
        // In the end it stalls, has caught up, or has needed too many entries.
        for (last, bytes) in [(500, 0), (1000, 0), (600, HELD_BYTES_MAX + 1)] {
            let mut outgoing = OutgoingSnapshots::default();
            outgoing.begin(2, 50);
            outgoing.end(2, true, at(0));
            for step in 1..=5 {
                outgoing.follow(|_| Some(100 * step), 1000, at(20 * step));
                assert_eq!(
                    outgoing.held_in_wal(at(20 * step + 19)).map(|it| it.after),
                    Some(100 * step)
                );
            }
            outgoing.add(bytes);
            outgoing.follow(|_| Some(last), 1000, at(120));
            assert_eq!(outgoing.log_held_from(at(130)), None);
        }
    }
}
