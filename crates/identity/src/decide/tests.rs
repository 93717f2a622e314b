//! Every combination of facts against the rules of the decision record.

use super::*;
use crate::AutoRepair::{Data, Full, Off};
use crate::FirstStart::{Forms, Joins, Restores};

const FILES: [Files; 18] = [
    Files::Restored,
    Files::Exchanged,
    Files::Refilled,
    Files::Vanished,
    Files::VanishedAfterRemoval,
    Files::Paused,
    Files::EntriesLost,
    Files::Unchecked,
    Files::PromotionOrdered,
    Files::Empty,
    Files::Emptied,
    Files::IdAssigned,
    Files::DatabaseLost,
    Files::LogLost,
    Files::Removed,
    Files::Replaced,
    Files::LeftBehind,
    Files::Unusable,
];
const PEERS: [Peers; 13] = [
    Peers::MostNew,
    Peers::FewNew,
    Peers::Reserved,
    Peers::Unasked,
    Peers::New,
    Peers::Silent,
    Peers::Added,
    Peers::AddedAsVoter,
    Peers::KnownToQuorum,
    Peers::KnownWithoutQuorum,
    Peers::Unlisted,
    Peers::Unsure,
    Peers::OtherCluster,
];
const FIRST_START: Facts = Facts {
    mode: Data,
    first_start: Forms,
    is_alone: false,
    force: Force::No,
    files: Files::Empty,
    peers: Peers::New,
    recheck: Recheck::Stands,
    was_claimed: false,
    is_backup_empty: false,
};

fn all() -> impl Iterator<Item = Facts> {
    FILES
        .map(|files| Facts { files, ..FIRST_START })
        .into_iter()
        .flat_map(|it| PEERS.map(|peers| Facts { peers, ..it }))
        .flat_map(|it| [Off, Data, Full].map(|mode| Facts { mode, ..it }))
        .flat_map(|it| [Forms, Restores, Joins].map(|first_start| Facts { first_start, ..it }))
        .flat_map(|it| {
            [Force::No, Force::Ordered, Force::Repeated].map(|force| Facts { force, ..it })
        })
        .flat_map(|it| [false, true].map(|is_alone| Facts { is_alone, ..it }))
}

#[track_caller]
fn only_if(decision: Decision, condition: impl Fn(Facts) -> bool) {
    let cases: Vec<Facts> = all().filter(|facts| decide(*facts) == decision).collect();
    assert_ne!(cases, []);
    assert_eq!(cases.into_iter().find(|facts| !condition(*facts)), None);
}

#[test]
fn founding_needs_a_reason() {
    let is_new = |it: Facts| {
        it.peers == Peers::New || (it.peers == Peers::MostNew && (it.mode != Full || it.is_alone))
    };
    only_if(Decision::Bootstrap, |it| {
        it.files == Files::Empty && it.first_start == Forms && is_new(it)
    });
    only_if(Decision::Bootstrap, |it| it.force != Force::Ordered || it.is_alone);
    only_if(Decision::Restore, |it| it.files == Files::Empty && it.first_start == Restores);
    only_if(Decision::Restore, |it| {
        is_new(it) || (!it.is_alone && it.peers != Peers::KnownToQuorum)
    });
}

#[test]
fn a_claim_is_remembered_when_the_peers_fall_silent() {
    for facts in all().map(|it| Facts { was_claimed: true, ..it }) {
        let founds = matches!(decide(facts), Decision::Bootstrap | Decision::Restore)
            || (facts.files == Files::Restored && decide(facts) == Decision::Resume);
        assert!(!founds || (facts.peers == Peers::New && !facts.is_alone), "{facts:?}");
    }
}

#[test]
fn a_process_without_its_files_gives_its_supervisor_no_reason_for_a_restart() {
    for facts in
        all().filter(|it| matches!(it.files, Files::Vanished | Files::Exchanged | Files::Paused))
    {
        assert!(!matches!(decide(facts), Decision::Refuse(_) | Decision::LookUp), "{facts:?}");
    }
}

#[test]
fn only_an_operator_overrides_a_verdict() {
    only_if(Decision::Resume, |it| {
        matches!(it.files, Files::Unchecked | Files::IdAssigned | Files::Refilled)
            || (it.files == Files::Restored && matches!(it.peers, Peers::New | Peers::MostNew))
    });
    only_if(Decision::Force, |it| it.force == Force::Ordered);
    only_if(Decision::Force, |it| it.files != Files::Restored || it.is_alone);
    only_if(Decision::Force, |it| it.files != Files::Unchecked || it.peers != Peers::KnownToQuorum);
    for facts in all().filter(|it| matches!(it.files, Files::Unchecked | Files::Removed)) {
        assert_ne!(decide(Facts { peers: Peers::Forced, ..facts }), Decision::Force);
    }
    for facts in all().filter(|it| it.files == Files::LeftBehind && it.force != Force::Ordered) {
        assert_eq!(decide(facts), Decision::Refuse(Reason::LeftBehind));
    }
}

#[test]
fn a_repair_needs_its_mode_and_the_right_cluster() {
    only_if(Decision::Refill, |it| it.mode != Off && it.files == Files::DatabaseLost);
    only_if(Decision::Rejoin, |it| it.mode == Full && it.peers == Peers::KnownToQuorum);
    only_if(Decision::Join, |it| {
        let is_asked = it.peers == Peers::Added && it.first_start == Joins;
        (it.peers == Peers::Reserved || is_asked)
            && (it.mode == Full || it.files == Files::Replaced)
    });
    only_if(Decision::LookUp, |it| {
        it.first_start == Joins && matches!(it.files, Files::Empty | Files::Emptied)
    });
    only_if(Decision::Ask, |it| it.peers == Peers::Unasked);
}

#[test]
fn only_a_removal_by_an_operator_is_no_error() {
    only_if(Decision::Exit, |it| {
        matches!(
            it.files,
            Files::Removed | Files::Replaced | Files::Vanished | Files::VanishedAfterRemoval
        )
    });
    only_if(Decision::Exit, |it| {
        it.peers == Peers::Unlisted || it.mode != Full || it.files == Files::VanishedAfterRemoval
    });
}

#[test]
fn the_procedures_of_etcd_work_in_every_mode() {
    for facts in all() {
        let expected: &[Decision] = match (facts.files, facts.force, facts.first_start, facts.peers)
        {
            (Files::Unchecked, Force::No, _, _) => &[Decision::Resume],
            (Files::Unchecked, Force::Ordered, _, Peers::Silent | Peers::KnownWithoutQuorum) => {
                &[Decision::Force]
            }
            (Files::Restored, Force::Ordered, _, Peers::New) if facts.is_alone => {
                &[Decision::Force]
            }
            (Files::Empty | Files::Emptied, Force::No, Joins, Peers::Added) => {
                &[Decision::Join, Decision::LookUp]
            }
            (Files::Empty, Force::No, Forms, Peers::New) => &[Decision::Bootstrap],
            (Files::Empty, Force::No, Forms, Peers::MostNew) if facts.mode != Full => {
                &[Decision::Bootstrap]
            }
            _ => continue,
        };
        assert!(expected.contains(&decide(facts)), "{facts:?}");
    }
}
