//! Smoke seeds, and regression tests of failures that seeds have found.

use std::path::Path;

use sim::disk::{DiskFault, Loss, SimDisk};
use sim::history::Trace;
use sim::lasting::{Lasting, Plan};
use sim::runner;
use storage::backend::{Backend, DefragmentFault, Op, Options, TableId, WriteBatch};

/// Returns whether the loops run enough seeds to check what those reach. An unoptimized seed takes seconds.
#[expect(clippy::disallowed_methods, reason = "the number of seeds changes no seed")]
fn is_full_size() -> bool {
    std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full")
}

fn seed_count(full: usize) -> usize {
    if is_full_size() { full } else { 3 }
}

#[test]
fn smoke_seeds_are_good_and_equal_twice() {
    runner::smoke(0..seed_count(12) as u64).unwrap_or_else(|violation| panic!("{violation}"));
}

/// An empty member has the approval for its rejoin, and then meets its cluster without a quorum.
#[test]
fn a_rejoin_goes_on_after_a_lost_quorum() {
    if let Err(violation) = runner::run_seed(20168, false).result {
        panic!("{violation}; {}", runner::replay(20168));
    }
}

#[test]
fn the_cluster_gets_over_each_lasting_fault_of_its_leader() {
    for fault in Lasting::ALL.into_iter().step_by(if is_full_size() { 1 } else { 6 }) {
        let is_it = |plan: Plan| plan.fault == fault && plan.strikes_leader;
        let seed = (0..10_000).find(|seed| Plan::of(*seed).is_some_and(is_it)).unwrap();
        if let Err(violation) = runner::run_seed(seed, false).result {
            panic!("{violation}; {}", runner::replay(seed));
        }
    }
}

#[test]
fn the_cluster_survives_a_site_and_its_standby_the_region() {
    let mut counts = sim::sites::Counts::default();
    for seed in (0..).filter(|seed| sim::sites::is_in(*seed)).take(seed_count(10)) {
        let summary = runner::run_seed(seed, false).result;
        counts.add(
            summary
                .unwrap_or_else(|violation| panic!("{violation}; {}", runner::replay(seed)))
                .sites,
        );
    }
    assert_eq!(counts.promotions, seed_count(10) as u64);
    if is_full_size() {
        assert!(counts.interrupted > 5 && counts.late_writes > 20, "{counts:?}");
    }
}

#[test]
fn members_repair_themselves() {
    let mut counts = sim::repair::Counts::default();
    for seed in (0..).filter(|seed| sim::repair::is_in(*seed)).take(seed_count(20)) {
        let summary = runner::run_seed(seed, false).result;
        counts.add(
            summary
                .unwrap_or_else(|violation| panic!("{violation}; {}", runner::replay(seed)))
                .repairs,
        );
    }
    if is_full_size() {
        assert!(counts.refills > 3 && counts.rejoins > 3 && counts.interrupted > 3, "{counts:?}");
    }
}

#[test]
fn an_operator_who_makes_mistakes_keeps_one_cluster() {
    let mut done = sim::operator::Counts::new();
    for seed in (0..).filter(|seed| sim::operator::is_in(*seed)).take(seed_count(25)) {
        let run = runner::run_seed(seed, false);
        run.result.unwrap_or_else(|violation| panic!("{violation}; {}", runner::replay(seed)));
        done.extend(run.operator);
    }
    if is_full_size() {
        assert!(done.len() >= 12, "{done:?}");
    }
}

#[test]
fn a_member_that_loses_its_disk_again_while_it_is_replaced_returns_or_stays_out() {
    for seed in 0..seed_count(10) as u64 {
        sim::repair::lose_approval(seed, &mut Trace::new(false))
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

/// Found by seed 194 of the first 300: the engine refuses a file that a crash left half created, so
/// the member could never start again.
#[test]
fn a_crash_while_the_backend_is_created_leaves_nothing_in_the_way() {
    for after in 0..14 {
        for seed in 0..20 {
            let disk = SimDisk::default();
            disk.arm(DiskFault::CutAtSync(after));
            let created = Backend::open(disk.mount(), Path::new("/db"), &["t"], Options::default());
            if !disk.is_cut() {
                created.expect("no fault has struck");
                continue;
            }
            // Only the optional checksums may be left to write after the power is gone.
            if let Ok(backend) = created {
                assert!(backend.commit(&put("a", "1")).is_err(), "power was gone");
            }
            disk.crash(Loss { lost_percent: 50, torn_percent: 30, seed });
            Backend::open(disk.mount(), Path::new("/db"), &["t"], Options::default())
                .unwrap_or_else(|fault| panic!("after {after} syncs, seed {seed}: {fault}"));
        }
    }
}

fn put(key: &'static str, value: &'static str) -> WriteBatch {
    WriteBatch::new(vec![(TableId(0), Op::Put(key.into(), value.into()))])
}

/// After a failed sync of a directory it is unknown which names a crash will leave, so no commit
/// may be acknowledged any more. As long as the old file is certainly in place, the backend
/// continues.
#[test]
fn a_failed_defragmentation_leaves_a_backend_that_goes_on_or_one_that_refuses() {
    let open = |disk: &SimDisk| {
        Backend::open(disk.mount(), Path::new("/db"), &["t"], Options::default()).unwrap()
    };
    let (mut given_up, mut unknown) = (0, 0);
    for after in 0.. {
        let disk = SimDisk::default();
        let backend = open(&disk);
        backend.commit(&put("a", "1")).unwrap();
        disk.arm(DiskFault::FailSync(after));
        let result = backend.defragment();
        let has_struck = disk.faults_struck() > 0;
        disk.disarm();
        let committed = backend.commit(&put("b", "2"));
        match result {
            Ok(()) => {}
            Err(DefragmentFault::Abandoned(_)) => {
                committed.as_ref().expect("the old file is the one in use");
                given_up += 1;
            }
            Err(DefragmentFault::Unknown(_)) => {
                committed.as_ref().expect_err("it may be lost");
                backend.defragment().expect_err("which file should it be?");
                unknown += 1;
            }
        }
        disk.crash(Loss { lost_percent: 100, torn_percent: 0, seed: u64::from(after) });
        drop(backend);
        let reader = open(&disk).reader().unwrap();
        let get = |key: &[u8]| reader.get(TableId(0), key).unwrap();
        assert_eq!(get(b"a").unwrap(), "1");
        assert_eq!(get(b"b").is_some(), committed.is_ok(), "after {after} syncs");
        if !has_struck {
            break;
        }
    }
    assert!(given_up > 3 && unknown == 1, "{given_up} given up, {unknown} unknown");
}

#[cfg(feature = "planted-faults")]
#[test]
fn planted_faults_are_found() {
    for fault in sim::fault_injection::all() {
        assert!(sim::fault_injection::find(fault, 1000).is_some(), "{fault:?}");
    }
}
