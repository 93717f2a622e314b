//! Deliberate bugs in the code under test: the checkers have to find each of them.

use identity::planted as in_identity;
use machine::fault_hooks as in_machine;
use node::fault_injection as in_node;
use service::fault_injection as in_service;
use storage::fault_hooks as in_storage;

use crate::check::Violation;
use crate::lasting::Plan;
use crate::runner::run_seed;
use crate::scenario::Scenario;
use crate::{operator, repair};

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// In `storage`.
    Storage(in_storage::Planted),
    /// In `machine`.
    Machine(in_machine::Planted),
    /// In `identity`.
    Identity(in_identity::Planted),
    /// In `node`.
    Node(in_node::Planted),
    /// In `service`.
    Service(in_service::Planted),
    /// A snapshot claims to include one entry more, and its receiver does not check it.
    SnapshotIndex,
}

/// Those that break a rule of a start, which only the operator's seeds show.
const OF_STARTS: [Fault; 14] = [
    Fault::Identity(in_identity::Planted::FoundingAsFallback),
    Fault::Identity(in_identity::Planted::RestoredPeerIgnored),
    Fault::Identity(in_identity::Planted::LateCallersIgnored),
    Fault::Identity(in_identity::Planted::LeftOutReplicaServes),
    Fault::Identity(in_identity::Planted::StrayWritesDropped),
    Fault::Identity(in_identity::Planted::OldMembersStopRestore),
    Fault::Identity(in_identity::Planted::AnyPeerTrusted),
    Fault::Node(in_node::Planted::RemovalBeforeChecks),
    Fault::Node(in_node::Planted::VerdictOutranksFiles),
    Fault::Identity(in_identity::Planted::LateVolumeStaysOut),
    Fault::Identity(in_identity::Planted::ForceAtEveryStart),
    Fault::Node(in_node::Planted::ReadyBeforeVote),
    Fault::Identity(in_identity::Planted::AddedVoterNeedsQuorum),
    Fault::Node(in_node::Planted::LearnerRaisesAlarm),
];

/// Returns all of them.
pub fn all() -> impl Iterator<Item = Fault> {
    OF_STARTS.into_iter().chain(OTHERS)
}

const OTHERS: [Fault; 48] = [
    Fault::Node(in_node::Planted::EarlyFailure),
    Fault::Node(in_node::Planted::ReplicaReadsLocally),
    Fault::Node(in_node::Planted::PassiveArbiter),
    Fault::Node(in_node::Planted::NoRevisionBump),
    Fault::Node(in_node::Planted::RejoinWithOldId),
    Fault::Node(in_node::Planted::RefillDropsTail),
    Fault::Node(in_node::Planted::RefillResetsVote),
    Fault::Identity(in_identity::Planted::SilentPeerIgnored),
    Fault::Node(in_node::Planted::NoHandOver),
    Fault::Node(in_node::Planted::NoPause),
    Fault::Node(in_node::Planted::StalledPrimary),
    Fault::Service(in_service::Planted::UnfairQueues),
    Fault::Service(in_service::Planted::OldSignedToken),
    Fault::Service(in_service::Planted::LateRevocation),
    Fault::Service(in_service::Planted::StaleUsers),
    Fault::Service(in_service::Planted::VisibleNodes),
    Fault::Node(in_node::Planted::UncheckedHistory),
    Fault::Service(in_service::Planted::TurnWithoutKey),
    Fault::Service(in_service::Planted::TurnWithLaterKey),
    Fault::Service(in_service::Planted::LocalCompares),
    Fault::Service(in_service::Planted::RemovalOfAnyKey),
    Fault::Service(in_service::Planted::ForgottenKey),
    Fault::Service(in_service::Planted::NodeWithoutDirectory),
    Fault::Service(in_service::Planted::OldRefusal),
    Fault::Service(in_service::Planted::SilentExpiry),
    Fault::Machine(in_machine::Planted::CutBeforeSort),
    Fault::Node(in_node::Planted::LeasesBeginAgain),
    Fault::Machine(in_machine::Planted::LastVoterRemoved),
    Fault::Node(in_node::Planted::UnconfirmedReads),
    Fault::Node(in_node::Planted::SecondVote),
    Fault::Node(in_node::Planted::EarlyMessages),
    Fault::Node(in_node::Planted::VotingLearner),
    Fault::Node(in_node::Planted::DeposedPrimary),
    Fault::Node(in_node::Planted::UnconfirmedRenewals),
    Fault::SnapshotIndex,
    Fault::Node(in_node::Planted::ChangeTwice),
    Fault::Machine(in_machine::Planted::EventsOfThePast),
    Fault::Node(in_node::Planted::SkippedEntry),
    Fault::Machine(in_machine::Planted::HashWithoutTombstone),
    Fault::Node(in_node::Planted::DoubleProposal),
    Fault::Storage(in_storage::Planted::SkippedSync),
    Fault::Node(in_node::Planted::EarlyAcknowledgement),
    Fault::Machine(in_machine::Planted::AppliedIndexBeforeData),
    Fault::Machine(in_machine::Planted::LostTombstone),
    Fault::Machine(in_machine::Planted::SkippedEvent),
    Fault::Machine(in_machine::Planted::DuplicateEvent),
    Fault::Machine(in_machine::Planted::ForgottenLease),
    Fault::Storage(in_storage::Planted::TornTailAccepted),
];

/// Runs up to `seeds_max` seeds with `fault`, until one fails; returns that seed and the violation.
pub fn find(fault: Fault, seeds_max: u64) -> Option<(u64, Violation)> {
    plant(Some(fault));
    let mut seeds = (0..).filter(|seed| can_show(*seed, fault)).zip(0..seeds_max);
    let found = seeds.find_map(|(seed, _)| Some((seed, run_seed(seed, false).result.err()?)));
    plant(None);
    found
}

/// Returns whether `seed` runs the code that has `fault`.
fn can_show(seed: u64, fault: Fault) -> bool {
    use in_node::Planted::{
        NoHandOver, NoPause, NoRevisionBump, PassiveArbiter, RefillDropsTail, RefillResetsVote,
        RejoinWithOldId, ReplicaReadsLocally, StalledPrimary,
    };
    match fault {
        _ if OF_STARTS.contains(&fault) => operator::is_in(seed),
        Fault::Node(RejoinWithOldId | RefillDropsTail | RefillResetsVote)
        | Fault::Identity(in_identity::Planted::SilentPeerIgnored) => repair::is_in(seed),
        Fault::Node(NoHandOver | NoPause | StalledPrimary) => Plan::of(seed).is_some(),
        Fault::Node(ReplicaReadsLocally | PassiveArbiter | NoRevisionBump) => {
            crate::sites::is_in(seed)
        }
        _ if repair::is_in(seed) || operator::is_in(seed) => false,
        Fault::Machine(in_machine::Planted::LastVoterRemoved) => {
            single_member(seed).is_some_and(|it| it.changes > 0)
        }
        Fault::Storage(in_storage::Planted::TornTailAccepted) => single_member(seed).is_some(),
        _ => true,
    }
}

/// Returns the scenario of `seed` if it begins with one member. Most of its faults are then crashes.
fn single_member(seed: u64) -> Option<Scenario> {
    let is_adapted = Plan::of(seed).is_some() || crate::sites::is_in(seed);
    Some(Scenario::new(seed)).filter(|it| it.configs.len() == 1 && !is_adapted)
}

fn plant(fault: Option<Fault>) {
    in_storage::plant(match fault {
        Some(Fault::Storage(fault)) => Some(fault),
        _ => None,
    });
    in_machine::plant(match fault {
        Some(Fault::Machine(fault)) => Some(fault),
        Some(Fault::SnapshotIndex) => Some(in_machine::Planted::WrongSnapshotIndex),
        _ => None,
    });
    in_identity::plant(match fault {
        Some(Fault::Identity(fault)) => Some(fault),
        _ => None,
    });
    in_service::plant(match fault {
        Some(Fault::Service(fault)) => Some(fault),
        _ => None,
    });
    in_node::plant(match fault {
        Some(Fault::Node(fault)) => Some(fault),
        Some(Fault::SnapshotIndex) => Some(in_node::Planted::UncheckedSnapshot),
        _ => None,
    });
}
