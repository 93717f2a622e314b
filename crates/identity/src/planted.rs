//! Deliberate faults, which the search and the simulator have to find. They have an effect only in
//! this crate's tests, and with the feature `planted-faults`.

use std::cell::Cell;

use crate::{AutoRepair, Decision, Facts, Files, FirstStart, Force, Peers, Reason};

/// A rule, or a part of one, that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A first start forms the cluster without the answers that its mode needs.
    SilentPeerIgnored,
    /// A member founds a cluster although its journal shows that it has run.
    FoundingAsFallback,
    /// A member founds an empty cluster beside a peer that has a place for it.
    RestoredPeerIgnored,
    /// A founder goes on serving when its real cluster calls.
    LateCallersIgnored,
    /// A replica goes on serving after a promotion without it.
    LeftOutReplicaServes,
    /// A second cluster rejoins although it has acknowledged writes.
    StrayWritesDropped,
    /// The old members stop a restored cluster.
    OldMembersStopRestore,
    /// A survey goes by the last answer, whichever cluster that is of.
    AnyPeerTrusted,
    /// A member that has rejoined without its volume exits on that volume.
    LateVolumeStaysOut,
    /// A `--force-new-cluster` that was left in removes the healthy members.
    ForceAtEveryStart,
    /// An added voter waits for the quorum that needs it.
    AddedVoterNeedsQuorum,
    /// A founder ignores a named peer that does not list it.
    NamedPeerIgnored,
    /// A member takes the ID of a plain `member add` before its operator is ready.
    JoinsUnasked,
    /// A restored member starts like one that has run.
    RestoreAsksNobody,
    /// Rule 1: a cluster from etcd adopts no history.
    MigratedHasNoHistory,
    /// Rule 1: a member exits when a leaderless peer of another history reports its removal.
    RemovalOfAnyHistory,
    /// Rule 2: only a peer with the same cluster ID claims a member.
    ClaimNeedsClusterId,
    /// Rule 2: a restored cluster claims working members at the URLs of its unstarted entries.
    RestoreClaimsAnyMember,
    /// Rule 3: a new token voids no claim.
    TokenIgnored,
    /// Rule 3: a forced start voids no claim.
    OldMembersStopForce,
    /// Rule 3: a forced member follows an old member that it has never known.
    OldLeaderUndoesForce,
    /// Rule 4: the claim of a member without a quorum is proof.
    UnconfirmedProof,
    /// Rule 4: the claim of a cluster with other voters is proof.
    ProofOfAnyCluster,
    /// Rule 5: an empty lone voter goes on serving although it is claimed.
    NoPauseAtClaim,
    /// Rule 5: a lone voter goes on serving beside an unknown leader.
    NoPauseAtRival,
    /// Rule 5: a founder does not note a claim.
    ClaimForgotten,
    /// Rule 5: the note lapses although a member that was added after the founders is silent.
    LaterMembersForgotten,
    /// Rule 6: lost entries keep a member out for good.
    LostEntriesNeverLapse,
    /// Rule 6: the verdict lapses although a voter is silent.
    LapseWithSilentVoter,
    /// Rule 7: a member writes its journal where its files were.
    NoteInEmptiedDirectory,
    /// Rule 7: a process whose files have vanished starts like a new one.
    BootstrapAfterRun,
}

thread_local! {
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Enables a fault for this thread, or disables all.
#[cfg(any(test, feature = "planted-faults"))]
pub fn plant(fault: Option<Planted>) {
    PLANTED.set(fault);
}

pub(crate) fn is_planted(fault: Planted) -> bool {
    cfg!(any(test, feature = "planted-faults")) && PLANTED.get() == Some(fault)
}

pub(crate) fn decision(facts: Facts) -> Option<Decision> {
    let (forms, is_full) = (facts.first_start == FirstStart::Forms, facts.mode == AutoRepair::Full);
    let (fault, decision) = match (facts.files, facts.peers) {
        (Files::Unchecked, _) if facts.force == Force::Repeated => {
            (Planted::ForceAtEveryStart, Decision::Force)
        }
        (Files::Empty, Peers::MostNew | Peers::FewNew | Peers::Silent) if forms => {
            (Planted::SilentPeerIgnored, Decision::Bootstrap)
        }
        (Files::Emptied, _) if forms => (Planted::FoundingAsFallback, Decision::Bootstrap),
        (Files::Restored, _) => (Planted::RestoreAsksNobody, Decision::Resume),
        (Files::Empty, Peers::Added | Peers::Reserved) if forms => {
            (Planted::RestoredPeerIgnored, Decision::Bootstrap)
        }
        (Files::Removed, Peers::KnownToQuorum) => (Planted::LateVolumeStaysOut, Decision::Exit),
        (Files::LeftBehind, Peers::Unasked) if is_full => {
            (Planted::StrayWritesDropped, Decision::Ask)
        }
        (Files::LeftBehind, Peers::KnownToQuorum) => {
            (Planted::StrayWritesDropped, Decision::Rejoin)
        }
        (Files::LeftBehind, Peers::KnownWithoutQuorum) => {
            (Planted::StrayWritesDropped, Decision::Wait(Reason::NoQuorum))
        }
        (Files::Vanished, _) if forms => (Planted::BootstrapAfterRun, Decision::Bootstrap),
        _ => return None,
    };
    is_planted(fault).then_some(decision)
}
