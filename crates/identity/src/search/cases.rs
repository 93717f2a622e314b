//! Sequences with a known right ending. Together they need every part of every rule.

use super::checks::Fault;
use super::questions::plant;
use super::setups::SETUPS;
use super::steps::Step;
use super::world::Build;
use crate::AutoRepair;
use crate::planted::Planted;

/// A sequence, the clusters that serve in the end, and a fault that changes the ending.
type Case = (&'static str, &'static str, Planted);

const CASES: &[Case] = &[
    ("kubeadm/Data: Stop 3, Wipe 2", "13", Planted::ClaimNeedsClusterId),
    ("kubeadm/Data: Cut 2, Wipe 2", "13", Planted::LateCallersIgnored),
    ("idle-pair/Data: Cut 1, Wipe 1", "", Planted::NoPauseAtClaim),
    ("grown/Full: RemoveDelete 1", "23", Planted::NoteInEmptiedDirectory),
    ("idle-pair/Data: Remove 2, ResetInit 1", "1", Planted::NoteInEmptiedDirectory),
    ("static/Full: NewTokenAlone 1", "1 23", Planted::TokenIgnored),
    ("static/Full: NewToken 1, NewToken 2, NewToken 3", "123", Planted::TokenIgnored),
    ("migrated/Data: Stop 3, Restore 12", "12", Planted::MigratedHasNoHistory),
    ("wrong-urls/Data: Cut 1, Wipe 1", "23", Planted::NoPauseAtRival),
    ("once-forced/Data: PutBack 1, Remove 1, Stop 1", "23", Planted::LateCallersIgnored),
    ("static/Data: PutBack 3, PutBack 12", "123", Planted::LostEntriesNeverLapse),
    ("static/Data: Add 2, Stop 3, Restore 12", "12", Planted::RemovalOfAnyHistory),
    ("kubeadm/Data: Stop 1, Add 4, Remove 3, Force 1, Add 3", "13", Planted::OldLeaderUndoesForce),
    ("static/Data: Wipe 1, Restore 12, PutBack 1", "13", Planted::RestoreClaimsAnyMember),
    ("static/Data: RestoreAlone 1", "1 23", Planted::OldMembersStopRestore),
    ("grown/Data: Cut 1, PutBack 1, Force 1", "1 23", Planted::OldMembersStopForce),
    ("static/Data: Stop 3, Wipe 12", "12", Planted::UnconfirmedProof),
    ("four/Data: Remove 1, ResetInit 1, Add 2", "12 34", Planted::ProofOfAnyCluster),
    ("grown/Data: Wipe 1, Remove 1", "23", Planted::ClaimForgotten),
    ("static/Data: PutBack 2, Wipe 1", "", Planted::LapseWithSilentVoter),
    ("grown/Data: Cut 1, Vanish 1, Remove 1", "23", Planted::BootstrapAfterRun),
    ("grown/Full: Cut 1, Vanish 1", "123", Planted::BootstrapAfterRun),
    ("beside-etcd/Data: NewToken 1, NewToken 2", "12", Planted::TokenIgnored),
    ("static/Data: Stop 23, Wipe 1", "23", Planted::SilentPeerIgnored),
    ("single/Data: Widen 23", "1", Planted::NamedPeerIgnored),
    ("flag-left-in/Data: Stop 1", "123", Planted::ForceAtEveryStart),
    ("static/Data: Wipe 12, Stop 3", "", Planted::ClaimForgotten),
    ("four/Data: Wipe 123, Stop 4", "", Planted::LaterMembersForgotten),
    ("static/Full: Announce 2, Prepare 2", "123", Planted::JoinsUnasked),
    ("restored/Data: RestoreAgain 1", "23", Planted::RestoreAsksNobody),
    ("standby/Data: Stop 1, PromoteStandby 23", "1 23", Planted::LeftOutReplicaServes),
];

/// Returns how a sequence ends, unless the `expected` clusters serve and nothing was harmed.
fn deviation(sequence: &str, expected: &str) -> Option<String> {
    let (head, steps) = sequence.split_once(": ").expect("a setup and steps");
    let (name, mode) = head.split_once('/').expect("a name and a mode");
    let setup = SETUPS.iter().find(|it| it.name == name).expect("a known setup");
    let mut pair = setup.begin(if mode == "Full" { AutoRepair::Full } else { AutoRepair::Data });
    for step in Step::parse(steps) {
        assert!(pair.take(step), "{sequence}: {step} is not possible");
    }
    let world = &mut pair.worlds[Build::Current as usize];
    let ending = world.finish();
    let clusters: Vec<String> = ending.clusters.iter().map(ToString::to_string).collect();
    let is_unharmed =
        ending.faults.iter().all(|it| *it == Fault::Stale && world.excuse_for(*it).is_some())
            && !world.past.is_order_undone;
    (clusters.join(" ") != expected || !is_unharmed)
        .then(|| format!("{sequence}: {}; {:?}", world.describe(), ending.faults))
}

#[test]
fn each_case_ends_as_expected() {
    let wrong: Vec<_> = CASES.iter().filter_map(|(it, end, _)| deviation(it, end)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn no_rule_can_be_left_out() {
    let mut unnoticed = Vec::new();
    for (sequence, expected, fault) in CASES.iter().copied() {
        plant(Some(fault));
        if deviation(sequence, expected).is_none() {
            unnoticed.push(fault);
        }
    }
    assert_eq!(unnoticed, []);
}
