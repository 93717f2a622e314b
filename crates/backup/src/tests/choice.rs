//! Choice of chain and retention, for names of format 1, which have only times to go by.

use std::time::Duration;

use crate::catalog::Listing;
use crate::format::names::{BatchName, FileName, Kind};
use crate::restore::choice::Goal;
use crate::{Catalog, ChainName, Error, Scope, Target, Time};

/// Cluster, member, and files as `REVISION@SECOND`, with an `s` before snapshots. A chain is known by its position.
type Chains<'a> = &'a [(u64, u64, &'a str)];

fn catalog(chains: Chains<'_>) -> Catalog {
    let mut listing = Listing::default();
    for (random, &(cluster, member, files)) in (0..).zip(chains) {
        let (mut sequence, mut started) = (0, None);
        for file in files.split(' ') {
            let kind = if file.starts_with('s') { Kind::Snapshot } else { Kind::Changes };
            let (revision, second) = file.trim_start_matches('s').split_once('@').unwrap();
            let (revision, time) =
                (revision.parse().unwrap(), Time(1000 * second.parse::<i64>().unwrap()));
            let chain =
                ChainName { started: *started.get_or_insert(time), cluster, member, random };
            let name = FileName {
                batch: BatchName {
                    kind,
                    sequence,
                    revision,
                    time,
                    index: 0,
                    era: 0,
                    is_confirmed: false,
                },
                part: 0,
                is_last: true,
            };
            listing.add(&chain.path(&name), 1, time);
            sequence += u64::from(kind == Kind::Changes);
        }
    }
    listing.finish()
}

fn chosen(chains: Chains<'_>, target: Target) -> Result<Option<u64>, Error> {
    let catalog = catalog(chains);
    Ok(Goal::new(&catalog, Scope::All, target)?.plan(&catalog).map(|plan| plan.chain.name.random))
}

#[test]
fn a_member_that_was_cut_off_is_not_chosen_and_is_no_other_history() {
    let chains = [(1, 1, "s1@0 5@10 90@310"), (1, 2, "s1@1 5@11 40@100 60@200 80@300")];
    assert_eq!(chosen(&chains, Target::Time(Time(250_000))).unwrap(), Some(1));
    assert_eq!(chosen(&chains, Target::Revision(50)).unwrap(), Some(1));
    assert_eq!(chosen(&chains, Target::Latest).unwrap(), Some(0));
}

#[test]
fn the_latest_state_has_the_highest_revision_whatever_the_clocks_say() {
    assert_eq!(
        chosen(&[(1, 1, "s1@0 9@100"), (1, 2, "s1@30 8@125")], Target::Latest).unwrap(),
        Some(0)
    );
}

#[test]
fn a_chain_without_a_snapshot_is_passed_over_only_if_it_has_no_further_write() {
    assert_eq!(
        chosen(&[(1, 1, "s1@0 8@100"), (1, 2, "7@95 9@105")], Target::Latest).unwrap(),
        None
    );
    assert_eq!(
        chosen(&[(1, 1, "s1@0 8@100"), (1, 1, "8@105 9@110")], Target::Latest).unwrap(),
        None
    );
    assert_eq!(
        chosen(&[(1, 1, "s1@0 8@100"), (2, 2, "1008@105 1008@110")], Target::Latest).unwrap(),
        Some(0)
    );
}

#[test]
fn two_clusters_at_one_time_need_a_choice() {
    for other in [(2, 2, "s1@5 9@105"), (1, 1, "s1@5 9@105")] {
        for target in [Target::Latest, Target::Revision(4), Target::Time(Time(50_000))] {
            assert!(matches!(
                chosen(&[(1, 1, "s1@0 8@100"), other], target),
                Err(Error::Ambiguous(_))
            ));
        }
    }
}

#[test]
fn a_revision_that_a_restored_cluster_has_reached_again_needs_a_choice() {
    for again in [(1, 1, "s1@22 5@25"), (1, 2, "s1@500 5@510"), (2, 2, "s1@22 5@25")] {
        let chains = [(1, 1, "s1@0 5@10 8@20"), again];
        assert!(chosen(&chains, Target::Revision(4)).is_err());
        assert_eq!(chosen(&chains, Target::Revision(7)).unwrap(), Some(0));
        assert!(chosen(&chains, Target::Latest).is_err());
    }
    let bumped = [(1, 1, "s1@0 8@20"), (2, 2, "s1005@30"), (3, 3, "s2005@40 2006@50")];
    assert_eq!(chosen(&bumped, Target::Latest).unwrap(), Some(2));
    let restarted = [(1, 1, "s1@0 5@10 5@900"), (1, 1, "s5@1000 6@2000")];
    assert_eq!(chosen(&restarted, Target::Revision(5)).unwrap(), Some(1));
}

/// Returns what the last of `chains` deletes with a retention of 100 s.
fn deleted(chains: Chains<'_>) -> Vec<(u64, u64)> {
    let catalog = catalog(chains);
    let own = catalog.chains.iter().max_by_key(|chain| chain.name.random).unwrap();
    let expired = catalog.expired(own.history, own.written(), Duration::from_secs(100));
    expired.iter().map(|it| (it.chain.name.random, it.end)).collect()
}

#[test]
fn retention_keeps_the_newest_snapshot_before_its_period() {
    assert_eq!(deleted(&[(1, 1, "s1@0 2@40 s2@50 3@90 s3@100 4@199")]), [(0, 1)]);
}

#[test]
fn retention_keeps_a_chain_that_ends_with_the_snapshot_that_it_needs() {
    assert_eq!(deleted(&[(1, 1, "s1@0 2@10 s2@20"), (1, 1, "2@20 s2@900")]), [(0, 1)]);
}

#[test]
fn a_clock_that_is_ahead_at_a_start_deletes_nothing_early() {
    let before = (1, 1, "s1@0 2@10 s2@20 3@60");
    assert_eq!(deleted(&[before, (1, 1, "s3@9000 4@9050")]), []);
    assert_eq!(deleted(&[before, (1, 1, "s3@9000 4@9020"), (1, 1, "s4@9030 5@9060")]), []);
    assert_eq!(deleted(&[before, (1, 1, "s3@9000 4@9070")]), [(0, 1)]);
}

#[test]
fn retention_deletes_only_ended_chains_of_its_own_cluster() {
    let chains =
        [(1, 1, "s1@0 2@10"), (2, 9, "s1@0 2@10"), (1, 2, "s1@0 2@60"), (1, 1, "s2@50 3@200")];
    assert_eq!(deleted(&chains), [(0, u64::MAX)]);
}

#[test]
fn a_cluster_that_returns_empty_after_a_long_time_deletes_nothing() {
    assert_eq!(deleted(&[(1, 1, "s1@0 900@10"), (1, 1, "s1@9000 1@9999")]), []);
}
