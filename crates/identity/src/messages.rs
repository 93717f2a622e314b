//! Rule 1: every raft message names its sender's history and marks, and what comes from another
//! history has no effect.
//!
//! etcd derives all IDs from URLs and the token. For example, m1 and m2 are restored with the old
//! token, and m3 returns with its old data. All IDs match, and m3 has the longest log, so raft
//! alone would elect m3 and undo the restore.

use machine::{History, Marks};

use crate::Lineage;
use crate::claim::{has_ordered_data, is_restored};
use crate::planted::{Planted, is_planted};

/// The history of a cluster whose beginning no member knows. It is a constant, so two leaders
/// that adopt it in turn agree.
const MIGRATED: History = History { origin: History::EMPTY_ORIGIN, first_request: u32::MAX };

/// A member that receives a raft message of its own cluster ID.
#[derive(Debug, Clone, Copy)]
pub struct Receiver {
    /// The history of its data.
    pub history: History,
    /// Its marks.
    pub marks: Marks,
    /// Whether it is the leader and the only voter.
    pub is_lone_leader: bool,
}

/// What a raft message shows of its sender.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    /// The history of its data.
    pub history: History,
    /// `None` for etcd.
    pub marks: Option<Marks>,
    /// Whether the receiver knows its ID, as that of a present or a removed member.
    pub is_known: bool,
    /// Whether only a leader sends such a message.
    pub is_leader: bool,
}

/// What becomes of a raft message. Raft sees only the first kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// It is of this cluster.
    Deliver,
    /// It is of another history.
    OtherHistory,
    /// Its sender has not seen the order that has made this cluster (rule 3).
    Overruled,
    /// An unknown member leads a cluster with the IDs of this lone leader. Their logs may differ
    /// at equal indexes and terms, so the receiver must not follow. It pauses if such messages
    /// keep coming (rule 5), which also works if the sender advertises a wrong URL.
    Rival,
}

/// Decides whether raft may see a message.
pub fn admit(receiver: &Receiver, sender: &Sender) -> Admission {
    let is_foreign = receiver.history.contradicts(sender.history);
    if !sender.is_known && sender.is_leader && receiver.is_lone_leader {
        let lineage = |history| Lineage { cluster: 0, history };
        let (own, other) = (lineage(receiver.history), lineage(sender.history));
        // A sender without marks may have joined after the order.
        let is_overruled =
            sender.marks.is_some() && has_ordered_data(own, receiver.marks, other, sender.marks);
        let is_ignored = is_overruled || is_planted(Planted::NoPauseAtRival);
        return if is_ignored { Admission::Overruled } else { Admission::Rival };
    }
    // A forced start removes only the members that the forced member knows.
    let predates_force = !sender.is_known
        && sender.marks.is_some_and(|it| it.forces.lacks_any_of(&receiver.marks.forces));
    if is_foreign {
        Admission::OtherHistory
    } else if predates_force && !is_planted(Planted::OldLeaderUndoesForce) {
        Admission::Overruled
    } else {
        Admission::Deliver
    }
}

/// Returns whether a member exits when a peer says that it was removed.
///
/// As in etcd, a member believes that, with one exception. A restore with the old token brings back
/// IDs that the old cluster has removed, and an old member that returns without a majority must not
/// stop the restored ones.
///
/// The exception must not be wider. A peer with a leader serves clients, so ignoring that peer
/// would leave two clusters for good. And members that were not restored may have bootstrapped by
/// accident: for example, m2 and m3 were once replaced, lose their disks, and start before m1. They
/// would serve an empty store.
pub fn believes_removal(own: History, peer: History, peer_has_leader: bool) -> bool {
    let is_protected = is_restored(own) && own.contradicts(peer) && !peer_has_leader;
    !is_protected || is_planted(Planted::RemovalOfAnyHistory)
}

/// Returns the history that a leader adopts if it does not know its cluster's first request,
/// because etcd has removed the beginning of the log.
///
/// `peers` has the history of each other member, or `None` if that member has not sent marks.
/// Such a member may still find the real history in its log, and would then be kept out.
pub fn common_history(
    own: History,
    peers: impl IntoIterator<Item = Option<History>>,
) -> Option<History> {
    assert_eq!(own.first_request, 0, "a known history never changes");
    let mut common = own;
    for peer in peers {
        common = common.or(peer.filter(|it| !it.contradicts(common))?);
    }
    let is_unknown = common.first_request == 0 && !is_planted(Planted::MigratedHasNoHistory);
    Some(if is_unknown { common.or(MIGRATED) } else { common })
}
