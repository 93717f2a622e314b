//! Wrong decisions, which the simulator's operator has to find.

use super::{Decision, Facts, Files, Force, Peers, Reason};
use crate::fault_injection::{Planted, is_planted};
use crate::{AutoRepair, FirstStart};

pub(super) fn decision(facts: Facts) -> Option<Decision> {
    let (forms, is_full) = (facts.first_start == FirstStart::Forms, facts.mode == AutoRepair::Full);
    let (fault, decision) = match (facts.files, facts.peers) {
        (Files::Unchecked, _) if facts.force == Force::Repeated => {
            (Planted::ForceAtEveryStart, Decision::Force)
        }
        (Files::Empty, Peers::Silent) if forms => (Planted::SilentPeerIgnored, Decision::Bootstrap),
        (Files::Emptied, _) if forms => (Planted::FoundingAsFallback, Decision::Bootstrap),
        (Files::Empty, Peers::Added) if forms => {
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
        _ => return None,
    };
    is_planted(fault).then_some(decision)
}
