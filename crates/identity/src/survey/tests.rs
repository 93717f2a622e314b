//! What the search cannot vary: names, restores from a backup, approvals and drills.

use machine::membership::{Membership, self_promoting_id};

use super::*;
use crate::{Profile, Promotion};

const DERIVED: Identity = Identity { member: 11, cluster: 10 };

/// The survey of an empty m1.
struct Case {
    settings: Settings,
    stored: Stored,
    views: Vec<View>,
}

/// m2 answers for a working cluster of m1 to m3, which has another ID than m1 would derive.
fn peers(change: impl FnOnce(&mut Case, &mut Member)) -> Peers {
    let settings = Settings {
        name: "m1".into(),
        urls: urls(1),
        initial: vec![urls(1)],
        derived: DERIVED,
        mode: AutoRepair::Full,
        ..Settings::default()
    };
    let stored = Stored { files: Files::Empty, ..Stored::default() };
    let (mut case, mut entry) = (Case { settings, stored, views: vec![view(20)] }, member(1));
    change(&mut case, &mut entry);
    case.views[0].members = Membership::of([entry, member(2), member(3)]);
    let Case { settings, stored, views } = case;
    let answers = views.into_iter().map(|view| Some(Surveyed::Member(Box::new(view))));
    let answers = &(2..).flat_map(urls).zip(answers).collect();
    let (named, witnesses) = (&settings.initial[1..].concat(), &BTreeSet::new());
    Survey { settings: &settings, stored, named, claimants: &[], witnesses, answers }
        .evaluate()
        .peers
}

fn urls(number: u64) -> Vec<String> {
    vec![format!("http://m{number}:2380")]
}

fn member(id: u64) -> Member {
    let name = format!("m{id}");
    Member { id, name, peer_urls: urls(id), client_urls: urls(id), is_learner: false }
}

fn view(cluster: u64) -> View {
    let members = Membership::of((1..=3).map(member));
    View { cluster, members, is_confirmed: true, profile: Profile::default() }
}

fn unstarted(is_learner: bool) -> Member {
    Member { id: 9, peer_urls: urls(1), is_learner, ..Member::default() }
}

#[test]
fn another_name_is_another_machine_unless_the_cluster_id_matches() {
    assert_eq!(peers(|_, _| {}), Peers::KnownToQuorum);
    assert_eq!(peers(|case, _| case.views[0].is_confirmed = false), Peers::KnownWithoutQuorum);
    assert_eq!(peers(|_, entry| entry.name = "old".into()), Peers::New);
    let renamed =
        peers(|case, entry| (case.views[0].cluster, entry.name) = (DERIVED.cluster, "old".into()));
    assert_eq!(renamed, Peers::KnownToQuorum);
}

#[test]
fn a_token_is_not_new_to_an_etcd_that_may_have_lost_its_traces() {
    let with_token = |change: fn(&mut View, &mut Member)| {
        peers(|case, entry| {
            case.settings.token = "token".into();
            case.settings.initial = (1..=3).map(urls).collect();
            change(&mut case.views[0], entry);
        })
    };
    assert_eq!(peers(|case, _| case.settings.token = "alone".into()), Peers::KnownToQuorum);
    assert_eq!(with_token(|_, _| {}), Peers::Silent);
    assert_eq!(with_token(|_, entry| entry.id = self_promoting_id(7)), Peers::KnownToQuorum);
    let recorded = with_token(|view, entry| {
        (view.profile.marks, entry.id) = (Some(Marks::default()), self_promoting_id(7));
    });
    assert_eq!(recorded, Peers::Silent);
}

#[test]
fn a_replica_that_was_added_after_a_drill_does_not_return_to_the_drill() {
    let beside_drill = |in_production: Member| {
        peers(|case, entry| {
            case.settings.initial = (1..=3).map(urls).collect();
            *entry = in_production;
            case.views.push(view(30));
            case.views[1].profile.promotion = Some(Promotion { old_cluster: 20, revision_bump: 1 });
        })
    };
    assert_eq!(beside_drill(unstarted(true)), Peers::OtherCluster);
    assert_eq!(beside_drill(Member { is_learner: true, ..member(1) }), Peers::KnownToQuorum);
}

#[test]
fn an_unstarted_id_is_free_only_if_nothing_has_run_under_it() {
    let added = |change: fn(&mut Case)| {
        peers(|case, entry| {
            *entry = unstarted(false);
            change(case);
        })
    };
    assert_eq!(added(|_| {}), Peers::Added);
    assert_eq!(added(|case| case.stored.has_approval = true), Peers::Reserved);
    assert_eq!(added(|case| case.settings.is_replica = true), Peers::AddedAsVoter);
    assert_eq!(added(|case| case.views[0].profile.met_learners = vec![9]), Peers::KnownToQuorum);
    let vanished =
        added(|case| (case.stored.files, case.stored.member) = (Files::Vanished, Some(9)));
    assert_eq!(vanished, Peers::KnownToQuorum);
}

#[test]
fn an_approval_explains_a_removal() {
    for (has_approval, expected) in [(false, Peers::Unlisted), (true, Peers::KnownToQuorum)] {
        let found = peers(|case, entry| {
            let lineage = case.views[0].lineage();
            let files = Files::LogLost;
            case.stored = Stored { files, member: Some(1), lineage, has_approval, forcing: None };
            *entry = member(4);
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn a_restored_cluster_waits_only_for_members_that_restore_too() {
    for (first_start, expected) in
        [(FirstStart::Restores, Peers::New), (FirstStart::Forms, Peers::Reserved)]
    {
        let found = peers(|case, entry| {
            (case.settings.first_start, case.settings.initial) =
                (first_start, (1..=3).map(urls).collect());
            case.views[0].profile.history.origin = 7;
            entry.client_urls.clear();
        });
        assert_eq!(found, expected);
    }
}
