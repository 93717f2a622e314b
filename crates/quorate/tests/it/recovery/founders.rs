//! Members that have never run on their directories, beside a cluster that has.

use std::time::Duration;

use lab::testing::cluster::{Cluster, Timers};
use rustix::process::Signal;

use super::histories::{restore, with_backup};
use super::mistakes::assert_refuses;
use super::repair::{FULL, change, filled, launch, server, wipe};

const READY: &str = "ready to serve";

async fn three(flags: &[&str]) -> Cluster {
    filled(Cluster::planned_with(3, Timers::Default), flags).await
}

async fn keys(cluster: &Cluster, number: usize) -> usize {
    cluster.client(number).await.list("key").await.expect("it serves").kvs.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_that_boots_first_does_not_vote() {
    let mut cluster = three(&[]).await;
    cluster.kill(2);
    cluster.wait_for_leader().await;
    cluster.client(0).await.put("key of two", "1").await.expect("acknowledged");
    cluster.kill(0);
    wipe(&mut cluster, 1);
    launch(&mut cluster, 1).wait_for_line("only when a majority of its members is up");
    launch(&mut cluster, 2);
    assert_refuses(&mut cluster, 1, "has already been bootstrapped");
    assert!(launch(&mut cluster, 0).serves());
    assert_eq!(keys(&cluster, 2).await, 51);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wider_list_founds_no_cluster_beside_a_member_that_it_names() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    cluster.rerun(0);
    for number in 1..3 {
        launch(&mut cluster, number);
    }
    for number in 1..3 {
        assert_refuses(&mut cluster, number, "member add");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_members_found_a_cluster_only_when_the_survivor_is_empty_too() {
    let mut cluster = three(&[]).await;
    (1..3).for_each(|number| wipe(&mut cluster, number));
    for number in 1..3 {
        launch(&mut cluster, number);
        assert_refuses(&mut cluster, number, "has already been bootstrapped");
    }
    cluster.kill(0);
    for number in 1..3 {
        launch(&mut cluster, number);
    }
    server(&cluster, 2).wait_for_line("it is empty, and has met a cluster");
    assert!((1..3).all(|number| !cluster.data(number).join("member/wal").exists()));

    std::fs::remove_dir_all(cluster.data(0)).expect("ours");
    assert!(launch(&mut cluster, 0).serves());
    assert_eq!(keys(&cluster, 0).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_founders_wait_for_a_member_that_was_added_later() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    let founders = cluster.list(2);
    (0..2).for_each(|number| cluster.run(number, &founders, "new"));
    assert!((0..2).all(|number| server(&cluster, number).serves()));
    let place = &cluster.places[2];
    change(&cluster, 0, &["member", "add", &place.name, "--peer-urls", &place.peer]);
    cluster.run(2, &cluster.list(3), "existing");
    assert!(server(&cluster, 2).serves());

    (0..2).for_each(|number| wipe(&mut cluster, number));
    for number in 0..2 {
        cluster.run(number, &founders, "new");
        assert_refuses(&mut cluster, number, "does not show that it is this member's");
    }
    cluster.kill(2);
    (0..2).for_each(|number| cluster.run(number, &founders, "new"));
    for number in 0..2 {
        server(&cluster, number).wait_for_line("it is empty, and has met a cluster");
        server(&cluster, number).wait_for_line("it is down, or lacks its data");
        assert!(!cluster.data(number).join("member/wal").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_flag_that_was_left_in_removes_nobody() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    cluster.rerun(0);
    for number in 1..3 {
        let place = &cluster.places[number];
        change(&cluster, 0, &["member", "add", &place.name, "--peer-urls", &place.peer]);
        cluster.run(number, &cluster.list(number + 1), "existing");
        assert!(server(&cluster, number).serves());
    }
    cluster.stop(0);
    cluster.wait_for_leader().await;
    cluster.client(1).await.put("key", "1").await.expect("acknowledged");
    (1..3).for_each(|number| cluster.kill(number));
    cluster.run(0, &cluster.list(1), "new");
    server(&cluster, 0).wait_for_line("ignoring --force-new-cluster");
    cluster.rerun(1);
    assert_eq!((keys(&cluster, 0).await, cluster.members(0).await.len()), (1, 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_member_leaves_an_added_id_to_its_operator() {
    let mut cluster = three(&[FULL]).await;
    (1..3).for_each(|number| wipe(&mut cluster, number));
    cluster.stop(0);
    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    cluster.rerun(0);
    let place = &cluster.places[1];
    change(&cluster, 0, &["member", "add", &place.name, "--peer-urls", &place.peer]);
    launch(&mut cluster, 1);
    assert_refuses(&mut cluster, 1, "--initial-cluster-state=existing");

    std::fs::remove_dir_all(cluster.data(1)).expect("ours");
    cluster.run(1, &cluster.list(2), "existing");
    assert!(server(&cluster, 1).serves());
    assert_eq!(keys(&cluster, 1).await, 50);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_restored_again_does_not_vote() {
    let directory = tempfile::tempdir().expect("a directory");
    let backup = directory.path().join("backup.db");
    let mut cluster = with_backup(&backup).await;
    for number in 0..3 {
        cluster.kill(number);
        restore(&cluster, number, &backup);
    }
    cluster.run_all();
    cluster.client(1).await.put("key", "after the restore").await.expect("acknowledged");
    cluster.check_equal().await;
    (0..3).for_each(|number| cluster.kill(number));

    restore(&cluster, 1, &backup);
    launch(&mut cluster, 1).wait_for_line("too few members of that restore answer");
    launch(&mut cluster, 2);
    server(&cluster, 1).wait_for_line("has run without this data");
    assert!(!server(&cluster, 2).log().contains(READY));
    assert!(launch(&mut cluster, 0).serves());
    let value = cluster.client(2).await.get("key").await.expect("it serves");
    assert_eq!(value.as_deref(), Some(&b"after the restore"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_forced_beside_a_majority_that_serves() {
    let mut cluster = three(&[]).await;
    cluster.stop(2);
    cluster.wait_for_leader().await;
    cluster.client(0).await.put("key of two", "1").await.expect("acknowledged");
    cluster.places[2].flags.push("--force-new-cluster".to_owned());
    launch(&mut cluster, 2);
    assert_refuses(&mut cluster, 2, "a majority of the cluster serves");
    assert_eq!(keys(&cluster, 0).await, 51);

    (0..2).for_each(|number| cluster.kill(number));
    assert!(launch(&mut cluster, 2).serves());
    assert_eq!(cluster.members(2).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_forced_beside_a_forced_one() {
    let mut cluster = three(&[]).await;
    (0..3).for_each(|number| cluster.kill(number));
    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    assert!(launch(&mut cluster, 0).serves());
    // Only this one has been told of its removal.
    launch(&mut cluster, 2).wait_for_line("permanently removed");
    cluster.kill(2);
    for number in 1..3 {
        cluster.places[number].flags.push("--force-new-cluster".to_owned());
        launch(&mut cluster, number);
        assert_refuses(&mut cluster, number, "another member was forced already");
    }

    cluster.kill(0);
    assert!(launch(&mut cluster, 2).serves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_members_that_are_forced_at_once_at_most_one_serves() {
    let mut cluster = three(&[]).await;
    // Like a machine that is off, it keeps each survey open for a second.
    server(&cluster, 2).signal(Signal::STOP);
    (0..2).for_each(|number| cluster.kill(number));
    for number in 0..2 {
        cluster.places[number].flags.push("--force-new-cluster".to_owned());
        launch(&mut cluster, number);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    let mut serving = 0;
    for number in 0..2 {
        let member = server(&cluster, number);
        member.wait_for_any_line(&[READY, "another member was forced already"]);
        serving += usize::from(member.log().contains(READY));
    }
    assert!(serving <= 1, "{serving} clusters");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_asks_the_members_that_the_settings_lack() {
    let mut cluster = three(&[]).await;
    (0..3).for_each(|number| cluster.kill(number));
    for number in [0, 2] {
        cluster.places[number].flags.push("--force-new-cluster".to_owned());
    }
    assert!(launch(&mut cluster, 2).serves());
    let mut founder = cluster.setup(0, &cluster.list(1), "new").spawn();
    founder.wait_for_line("another member was forced already");
    assert_eq!(founder.wait_code(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_flag_removes_no_member_of_a_restore() {
    let directory = tempfile::tempdir().expect("a directory");
    let backup = directory.path().join("backup.db");
    let mut cluster = with_backup(&backup).await;
    for number in 0..3 {
        cluster.kill(number);
        restore(&cluster, number, &backup);
    }
    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    launch(&mut cluster, 0).wait_for_line("too few members of that restore answer");
    assert!(launch(&mut cluster, 1).serves());
    assert_eq!(cluster.members(1).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_pauses_on_the_volume_of_an_unrelated_cluster() {
    let (mut cluster, mut other) = (three(&[]).await, Cluster::start(1).await);
    other.client(0).await.put("foreign", "1").await.expect("acknowledged");
    other.stop(0);
    cluster.stop(2);
    std::fs::remove_dir_all(cluster.data(2)).expect("ours");
    std::fs::rename(other.data(0), cluster.data(2)).expect("ours");
    launch(&mut cluster, 2).wait_for_line("restart it on its own volume");
    assert_eq!(keys(&cluster, 0).await, 50);
}
