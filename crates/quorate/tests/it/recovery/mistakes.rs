//! An operator's mistakes with real processes. The simulator's operator has their combinations.

use std::fs;

use lab::testing::cluster::{Cluster, Timers};
use rustix::process::Signal;

use super::directory::check;
use super::repair::{
    FULL, OPEN_PORT, change, enable_authentication, filled, launch, new_voter, page, server, wipe,
};

/// Grows a cluster from its first member, as kubeadm does.
async fn grown() -> Cluster {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    cluster.rerun(0);
    for number in 1..3 {
        let place = &cluster.places[number];
        change(&cluster, 0, &["member", "add", &place.name, "--peer-urls", &place.peer]);
        cluster.run(number, &cluster.list(number + 1), "existing");
        assert!(server(&cluster, number).serves());
    }
    cluster.client(0).await.put("key", "value").await.expect("acknowledged");
    cluster.check_equal().await;
    cluster
}

#[track_caller]
pub(super) fn assert_refuses(cluster: &mut Cluster, number: usize, text: &str) {
    let server = cluster.places[number].server.as_mut().expect("it was started");
    assert_eq!(server.wait_code(), 1, "{}", server.log());
    assert!(server.log().contains(text), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_first_member_stops_when_its_cluster_calls_and_returns_with_its_volume() {
    let mut cluster = grown().await;
    let (member, volume) =
        (cluster.data(0).join("member"), cluster.data(0).with_extension("volume"));
    cluster.stop(0);
    fs::rename(&member, &volume).expect("ours");
    let signal_others =
        |cluster: &Cluster, signal| (1..3).for_each(|it| server(cluster, it).signal(signal));
    signal_others(&cluster, Signal::STOP);
    cluster.rerun(0);
    cluster.client(0).await.put("stray", "1").await.expect("it cannot know better");
    signal_others(&cluster, Signal::CONT);
    assert_refuses(&mut cluster, 0, "has acknowledged writes that are not in");
    assert_eq!(check(&cluster.data(0))["decision"]["full"], "refuse");

    signal_others(&cluster, Signal::STOP);
    cluster.places[0].flags.push(FULL.to_owned());
    cluster.run(0, &cluster.list(1), "new");
    assert_refuses(&mut cluster, 0, "Nothing was deleted");
    signal_others(&cluster, Signal::CONT);

    fs::remove_dir_all(&member).expect("ours");
    fs::rename(&volume, &member).expect("ours");
    cluster.rerun(0);
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_not_ready_before_it_votes_and_returns_when_its_volume_comes_late() {
    let mut cluster = filled(Cluster::planned_with(3, Timers::Default), &[FULL]).await;
    let (first, volume) = (cluster.id(2).await, cluster.data(2).with_extension("volume"));
    cluster.stop(2);
    fs::rename(cluster.data(2), &volume).expect("ours");
    assert!(launch(&mut cluster, 2).serves());
    for (path, code) in
        [("/health", "503"), ("/readyz", "503"), ("/health?serializable=true", "200")]
    {
        assert!(page(server(&cluster, 2), path).await.starts_with(code), "{path}");
    }
    assert!(!server(&cluster, 2).log().contains("notifying init daemon"));
    let second = new_voter(&cluster, 2, first).await;
    server(&cluster, 2).wait_for_line("notifying init daemon");
    wipe(&mut cluster, 2);
    fs::rename(&volume, cluster.data(2)).expect("ours");
    assert!(launch(&mut cluster, 2).serves());
    assert_ne!(new_voter(&cluster, 2, second).await, first);
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_whose_files_are_moved_away_found_nothing_and_resume_when_they_are_back() {
    let cluster = filled(Cluster::planned_with(3, Timers::Default), &[OPEN_PORT]).await;
    let paths = [0, 1, 2]
        .map(|it| (cluster.data(it).join("member"), cluster.data(it).with_extension("moved")));
    for (number, (member, moved)) in paths.iter().enumerate() {
        server(&cluster, number).signal(Signal::STOP);
        fs::rename(member, moved).expect("ours");
    }
    (0..3).for_each(|number| server(&cluster, number).signal(Signal::CONT));
    for number in 0..3 {
        server(&cluster, number).wait_for_line("so it serves nothing");
        assert!(page(server(&cluster, number), "/readyz").await.starts_with("503"));
        assert_eq!(fs::read_dir(cluster.data(number)).expect("ours").count(), 0);
    }
    for (member, moved) in &paths {
        fs::rename(moved, member).expect("ours");
    }
    lab::testing::server::eventually("the second start", || {
        server(&cluster, 0).log().matches("ready to serve").count() == 2
    });
    assert_eq!(cluster.client(0).await.list("key").await.expect("it serves").kvs.len(), 50);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_member_returns_without_repairs_and_with_authentication() {
    let cluster = filled(Cluster::planned_with(3, Timers::Default), &["--auto-repair=off"]).await;
    enable_authentication(&cluster.client(0).await).await;
    change(
        &cluster,
        0,
        &[
            "--user=root:secret",
            "--command-timeout=20s",
            "member",
            "replace",
            &cluster.places[2].name,
        ],
    );
    server(&cluster, 2).wait_for_line("votes now");
    assert!(cluster.data(2).join("member/member.damaged/snap/db").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_first_member_remembers_that_it_was_called() {
    let mut cluster = grown().await;
    wipe(&mut cluster, 0);
    cluster.kill(2);
    cluster.places[0].flags.push(FULL.to_owned());
    cluster.run(0, &cluster.list(1), "new");
    server(&cluster, 0).wait_for_line("it has no quorum");
    (0..2).for_each(|number| cluster.kill(number));
    cluster.places[0].flags.pop();
    cluster.run(0, &cluster.list(1), "new");
    assert_refuses(&mut cluster, 0, "so it refuses to bootstrap a new cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_returns_at_a_url_that_its_settings_do_not_advertise() {
    let mut cluster = grown().await;
    let (id, url) =
        (cluster.id(0).await, format!("http://127.0.0.1:{}", lab::testing::server::free_port()));
    change(&cluster, 1, &["member", "update", &format!("{id:x}"), "--peer-urls", &url]);
    wipe(&mut cluster, 0);
    cluster.places[0].flags.extend([FULL.to_owned(), format!("--listen-peer-urls={url}")]);
    cluster.run(0, &cluster.list(1), "new");
    let id = new_voter(&cluster, 0, id).await;
    change(&cluster, 1, &["--command-timeout=20s", "member", "replace", &format!("{id:x}")]);
    new_voter(&cluster, 0, id).await;
    cluster.check_equal().await;
}

#[test]
fn a_new_cluster_is_not_forced_on_an_empty_directory() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    launch(&mut cluster, 0);
    assert_refuses(&mut cluster, 0, "has no data. Remove the flag");
    assert!(!cluster.data(0).exists());
}
