//! The shipper when the store, the quorum or the member fails.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::lab::{KEY, Lab, clock, paused};
use crate::format::names::ENCRYPTED;
use crate::ship::Confirmation;
use crate::{LogQuery, Target, Time};

const DAY: u64 = 86_400;

fn chains(lab: &Lab) -> [u64; 4] {
    lab.stats.chains.each_ref().map(|count| count.load(Relaxed))
}

#[test]
fn an_outage_that_fits_into_the_buffer_loses_nothing() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        let confirmed = lab.stats.confirmed_ms.load(Relaxed);
        lab.set_store_up(false);
        for _ in 0..20 {
            lab.put("key", 100);
            lab.intervals(1).await;
        }
        assert_eq!(lab.stats.confirmed_ms.load(Relaxed), confirmed);
        assert!(lab.stats.failures[0].load(Relaxed) > 20);
        lab.set_store_up(true);
        lab.intervals(1).await;
        assert!(lab.stats.confirmed_ms.load(Relaxed) > confirmed);
        assert_eq!((chains(&lab), lab.stats.buffered_bytes.load(Relaxed)), ([1, 0, 0, 0], 0));
        lab.check(Target::Revision(9), 9).await;
        lab.check(Target::Latest, 21).await;
    });
}

#[test]
fn a_long_revision_leaves_in_parts_and_is_restored_whole() {
    use proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest};
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        for number in 0..300 {
            lab.put(&format!("key{number}"), 1);
            if number % 20 == 0 {
                lab.intervals(1).await;
            }
        }
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        lab.apply(&InternalRaftRequest { delete_range: Some(all), ..Default::default() });
        lab.commit();
        lab.put("after", 1);
        lab.intervals(2).await;
        for revision in 301..=303 {
            lab.check(Target::Revision(revision), revision).await;
        }
        assert_eq!((chains(&lab), lab.problems().await), ([1, 0, 0, 0], String::new()));
    });
}

#[test]
fn a_member_without_the_key_uploads_nothing_to_an_encrypted_backup() {
    paused(async {
        let with_key = Lab::without_chain(KEY, DAY);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(with_key.files("").await.is_empty(), "it has no quorum yet");

        let mut lab = Lab::without_chain("", DAY);
        std::fs::copy(with_key.root.join(ENCRYPTED), lab.root.join(ENCRYPTED)).unwrap();
        lab.put("secret", 100);
        lab.intervals(12).await;
        // A store that is down does not lift the refusal.
        lab.set_store_up(false);
        lab.intervals(30).await;
        lab.set_store_up(true);
        lab.intervals(12).await;
        assert_eq!(lab.files("").await, Vec::<String>::new());
        assert!(lab.stats.is_failing.load(Relaxed));

        std::fs::remove_file(lab.root.join(ENCRYPTED)).unwrap();
        lab.intervals(20).await;
        lab.check(Target::Latest, 2).await;
    });
}

#[test]
fn a_running_member_without_the_key_stops_uploading_when_the_backup_is_marked() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        lab.put("public", 100);
        lab.intervals(3).await;
        let before = lab.files("").await;

        std::fs::write(lab.root.join(ENCRYPTED), "").unwrap();
        lab.put("secret", 100);
        lab.intervals(12).await;
        assert_eq!(lab.files("").await, before);
        assert!(lab.stats.is_failing.load(Relaxed));

        std::fs::remove_file(lab.root.join(ENCRYPTED)).unwrap();
        lab.intervals(12).await;
        lab.check(Target::Latest, 3).await;
    });
}

#[test]
fn nothing_is_stored_in_a_bare_mount_point() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        let confirmed = lab.stats.confirmed_ms.load(Relaxed);
        lab.set_store_up(false);
        std::fs::create_dir(&lab.root).unwrap();
        // Long enough for a listing.
        for _ in 0..40 {
            lab.put("key", 100);
            lab.intervals(1).await;
        }
        assert_eq!(lab.stats.confirmed_ms.load(Relaxed), confirmed);
        assert!(lab.stats.is_failing.load(Relaxed));
        std::fs::remove_dir(&lab.root).expect("it is empty");
        lab.set_store_up(true);
        lab.intervals(1).await;
        assert_eq!((chains(&lab), lab.problems().await), ([1, 0, 0, 0], String::new()));
        lab.check(Target::Revision(9), 9).await;
        lab.check(Target::Latest, 41).await;
    });
}

#[test]
fn an_upload_counts_only_while_the_chain_before_it_exists() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        lab.intervals(6).await;
        let confirmed = lab.stats.confirmed_ms.load(Relaxed);
        let chain = lab.open().await.catalog().chains[0].name;
        std::fs::remove_dir_all(lab.root.join(chain.to_string())).unwrap();
        lab.put("key", 100);
        lab.intervals(1).await;
        assert_eq!(lab.stats.confirmed_ms.load(Relaxed), confirmed);
        lab.intervals(2).await;
        assert_eq!((chains(&lab), lab.open().await.catalog().chains.len()), ([1, 0, 0, 1], 1));
        lab.check(Target::Latest, 2).await;
    });
}

#[test]
fn a_full_buffer_keeps_its_changes_and_leaves_a_gap() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        lab.set_store_up(false);
        for _ in 0..20 {
            lab.put("key", 10_000);
            lab.intervals(1).await;
            assert!(lab.stats.buffered_bytes.load(Relaxed) < 80_000);
        }
        assert_eq!(chains(&lab), [1, 0, 0, 0], "no chain begins while the store is down");
        lab.set_store_up(true);
        lab.intervals(2).await;
        assert_eq!(chains(&lab), [1, 1, 0, 0]);
        lab.check(Target::Revision(8), 8).await;
        lab.check(Target::Latest, 21).await;
        let refusal = lab.refusal(Target::Revision(15)).await;
        assert!(
            refusal.contains("before it is revision 8 ")
                && refusal.contains("after it is revision 21 "),
            "{refusal}"
        );
        assert_eq!(lab.open().await.catalog().gaps().len(), 1);
    });
}

#[test]
fn a_skipped_index_begins_one_chain_a_minute() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        for _ in 0..12 {
            lab.put("from a leader's snapshot", 10);
            lab.machine.commit().unwrap();
            lab.intervals(1).await;
        }
        assert_eq!(chains(&lab), [1, 0, 2, 0]);
        lab.check(Target::Latest, 13).await;
    });
}

#[test]
fn a_snapshot_for_a_store_that_is_down_closes_its_view_and_is_repeated() {
    paused(async {
        let mut lab = Lab::new("", 20).await;
        (0..9).for_each(|_| lab.put("key", 3000));
        lab.intervals(1).await;
        let views = lab.machine.reader().stats().open_views;
        lab.set_store_up(false);
        lab.intervals(1).await;
        lab.put("key", 1);
        lab.intervals(1).await;
        assert_eq!(lab.machine.reader().stats().open_views, views);
        lab.set_store_up(true);
        lab.intervals(2).await;
        assert_eq!(lab.open().await.catalog().chains[0].restorable()[0].snapshots(), 2);
        assert_eq!(lab.problems().await, "");
    });
}

#[test]
fn a_snapshot_waits_for_the_commits_that_it_contains() {
    paused(async {
        let mut lab = Lab::new("", 10).await;
        lab.feed.tick(Some(Confirmation { index: 0, asked: tokio::time::Instant::now() }));
        lab.put("before the shipper runs", 1);
        lab.intervals(1).await;
        assert!(lab.files("snapshots").await[1].contains("-0000000000000000002-"));
        assert_eq!(lab.problems().await, "");
    });
}

#[test]
fn a_missing_file_or_a_cut_snapshot_begins_a_new_chain() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        lab.put("key", 10);
        lab.intervals(40).await;
        assert_eq!(chains(&lab), [1, 0, 0, 0]);
        let files = lab.files("changes").await;
        assert_eq!(files.len(), 9, "an idle member writes one file a minute");
        std::fs::remove_file(lab.root.join(&files[0])).unwrap();
        lab.intervals(360).await;
        assert_eq!(chains(&lab), [1, 0, 0, 1]);
        std::fs::write(lab.root.join(&lab.files("snapshots").await[1]), "").unwrap();
        lab.intervals(60).await;
        assert_eq!(chains(&lab), [1, 0, 0, 2]);
        lab.check(Target::Latest, 2).await;
    });
}

#[test]
fn a_time_gives_the_commits_up_to_it_once_it_is_confirmed() {
    paused(async {
        let (mut lab, mut times) = (Lab::new("", DAY).await, Vec::new());
        for key in ["a/1", "b", "a/2"] {
            let index = lab.machine.applied().index;
            lab.feed.confirm(Confirmation { index, asked: tokio::time::Instant::now() });
            lab.put(key, 10);
            lab.commit();
            times.push(clock());
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        lab.feed.tick(None);
        tokio::time::sleep(Duration::from_secs(1)).await;
        lab.check(Target::Latest, 4).await;
        assert!(lab.refusal(Target::Time(clock())).await.contains("last good point"));
        lab.intervals(1).await;
        lab.check(Target::Time(times[1]), 3).await;
        lab.check(Target::Time(Time(times[1].0 - 1)), 2).await;
        assert!(lab.refusal(Target::Time(Time(0))).await.contains("first good point"));

        let (query, mut listed) =
            (LogQuery { prefix: "a/".into(), period: times[1]..=clock() }, Vec::new());
        let visit = &mut |entry: crate::LogEntry| {
            listed.push((entry.revision, entry.time, entry.put));
            ControlFlow::Continue(())
        };
        lab.open().await.log(&query, visit).await.unwrap();
        assert_eq!(listed, [(4, times[2], 1)]);
    });
}

#[test]
fn a_stop_uploads_the_rest_even_of_a_commit_above_the_buffer() {
    paused(async {
        let mut lab = Lab::new("", DAY).await;
        (0..30).for_each(|number| lab.put(&format!("{number}"), 3000));
        lab.commit();
        lab.feed.stop();
        (&mut lab.shipper).await.unwrap();
        lab.check(Target::Latest, 31).await;
        // What a crash during the upload leaves is no damage.
        for file in lab.files("changes").await.iter().rev().take(2) {
            std::fs::remove_file(lab.root.join(file)).unwrap();
        }
        lab.check(Target::Latest, 1).await;
        assert_eq!(lab.problems().await, "");
    });
}

#[test]
fn a_stop_in_the_first_interval_uploads_the_writes_of_a_confirmed_member() {
    paused(async {
        for is_confirmed in [true, false] {
            let mut lab = Lab::without_chain("", DAY);
            if is_confirmed {
                lab.feed.confirm(Confirmation { index: 0, asked: tokio::time::Instant::now() });
            }
            lab.put("key", 100);
            lab.commit();
            lab.feed.stop();
            (&mut lab.shipper).await.unwrap();
            if is_confirmed {
                lab.check(Target::Latest, 2).await;
            } else {
                assert!(lab.refusal(Target::Latest).await.contains("has no backup"));
            }
        }
    });
}
