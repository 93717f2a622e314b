//! Members that repair themselves, and those that must not. `cargo xtask faults --only damage` has every kind of damage
//! under load.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use lab::testing::authority::Authority;
use lab::testing::client::Client;
use lab::testing::cluster::{Cluster, PAUSE, Timers};
use lab::testing::http1;
use lab::testing::server::{Server, binary};
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, StatusRequest,
};
use rustix::process::Signal;

use super::directory::stamp;

pub(super) const FULL: &str = "--auto-repair=full";
pub(super) const OPEN_PORT: &str = "--repair-client-port=open";
const COLD: &str = "a value that no client reads";

/// Starts `cluster` with `flags`, and writes so much that its log does not begin with the first entry.
pub(super) async fn filled(mut cluster: Cluster, flags: &[&str]) -> Cluster {
    for place in &mut cluster.places {
        place
            .flags
            .extend(flags.iter().chain(&["--snapshot-count=20"]).map(|flag| (*flag).to_owned()));
    }
    cluster.run_all();
    let client = cluster.client(0).await;
    client.put("cold", COLD).await.expect("acknowledged");
    for number in 0..50 {
        client.put(format!("key {number}"), "x".repeat(200)).await.expect("acknowledged");
    }
    cluster.check_equal().await;
    for number in 0..cluster.places.len() {
        server(&cluster, number).wait_for_line("saved snapshot");
    }
    cluster
}

pub(super) fn server(cluster: &Cluster, number: usize) -> &Server {
    cluster.places[number].server.as_ref().expect("it runs")
}

pub(super) fn launch(cluster: &mut Cluster, number: usize) -> &mut Server {
    cluster.run(number, &cluster.list(cluster.places.len()), "new");
    cluster.places[number].server.as_mut().expect("it runs")
}

fn damage_database(cluster: &Cluster, number: usize) {
    let path = cluster.data(number).join("member/snap/db");
    let (bytes, file) = (
        fs::read(&path).expect("readable"),
        fs::File::options().write(true).open(&path).expect("writable"),
    );
    for (at, _) in (0..).zip(bytes.windows(COLD.len())).filter(|(_, part)| *part == COLD.as_bytes())
    {
        std::os::unix::fs::FileExt::write_all_at(&file, b"damage", at).expect("written");
    }
}

pub(super) fn wipe(cluster: &mut Cluster, number: usize) {
    cluster.kill(number);
    fs::remove_dir_all(cluster.data(number)).expect("ours");
}

/// Waits until a member votes under another id than `former`, and returns that.
pub(super) async fn new_voter(cluster: &Cluster, number: usize, former: u64) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        if let Ok(client) = Client::try_connect(&cluster.places[number].client).await
            && let Ok(status) = client.maintenance().status(StatusRequest {}).await
            && let Some(header) = status
                .get_ref()
                .header
                .filter(|it| it.member_id != former && !status.get_ref().is_learner)
        {
            return header.member_id;
        }
        assert!(Instant::now() < deadline, "{}", server(cluster, number).log());
        tokio::time::sleep(PAUSE).await;
    }
}

pub(super) async fn page(server: &Server, path: &str) -> String {
    let response = http1::get(server.address(), path).await;
    format!("{} {}", response.status, response.body)
}

fn ctl(cluster: &Cluster, number: usize, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(binary());
    let output = command
        .args(["ctl", "--endpoints", &cluster.places[number].client])
        .args(arguments)
        .env_clear()
        .envs(lab::testing::server::portable())
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Repeats a change of the membership until the members have been connected for long enough.
pub(super) fn change(cluster: &Cluster, number: usize, arguments: &[&str]) -> String {
    let mut result = Err(String::new());
    lab::testing::server::eventually("the change", || {
        result = ctl(cluster, number, arguments);
        result.as_ref().err().is_none_or(|error| !error.contains("healthy"))
    });
    result.expect("it is accepted")
}

pub(super) async fn enable_authentication(client: &Client) {
    let add =
        AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    client.auth().user_add(add).await.expect("added");
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.auth().user_grant_role(grant).await.expect("granted");
    client.auth().auth_enable(AuthEnableRequest {}).await.expect("enabled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_the_scrub_finds_at_the_leader_stays_local_and_is_repaired() {
    let cluster = filled(Cluster::planned_with(3, Timers::Default), &["--scrub-interval=1s"]).await;
    let leader = cluster.wait_for_leader().await;
    let id = cluster.id(leader).await;
    damage_database(&cluster, leader);
    server(&cluster, leader).wait_for_line("replaced the database by a copy");
    assert_eq!(new_voter(&cluster, leader, 0).await, id);
    let client = cluster.client(leader).await;
    assert_eq!(client.get("cold").await.expect("it serves").expect("there"), COLD);
    client.put("after", "1").await.expect("there is no alarm");
    cluster.check_equal().await;
    assert!(cluster.data(leader).join("member/member.damaged/snap/db").exists());
    let metrics = page(server(&cluster, leader), "/metrics").await;
    assert!(
        metrics.contains(r#"quorate_repair_timestamp_seconds{age="0",cause="database""#),
        "{metrics}"
    );
    let report = ctl(&cluster, leader, &["doctor"]).unwrap_or_else(|report| report);
    assert!(report.contains("has repaired itself"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_waits_for_the_other_without_changing_a_file_and_refills_without_a_quorum()
 {
    let mut cluster = filled(Cluster::planned_with(2, Timers::Default), &[OPEN_PORT]).await;
    (0..2).for_each(|number| cluster.stop(number));
    damage_database(&cluster, 0);
    let before = stamp(&cluster.data(0));
    launch(&mut cluster, 0).wait_for_line("this member does not serve yet");
    assert!(page(server(&cluster, 0), "/livez").await.starts_with("200"));
    let ready = page(server(&cluster, 0), "/readyz").await;
    assert!(
        ready.starts_with("503") && ready.contains("is damaged") && ready.contains("waiting"),
        "{ready}"
    );
    let refusal = cluster.client(0).await.put("key", "1").await.expect_err("it has no data");
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
    assert_eq!(stamp(&cluster.data(0)), before);
    assert!(launch(&mut cluster, 1).serves() && server(&cluster, 0).serves());
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fourth_repair_within_a_day_is_refused() {
    let mut cluster = filled(Cluster::planned_with(3, Timers::Default), &[]).await;
    for repair in 1..=4 {
        cluster.stop(2);
        fs::remove_file(cluster.data(2).join("member/snap/db")).expect("ours");
        assert_eq!(launch(&mut cluster, 2).serves(), repair < 4, "{}", server(&cluster, 2).log());
    }
    server(&cluster, 2).wait_for_line("its disk is probably bad");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_log_never_keeps_its_id() {
    let mut cluster = filled(Cluster::planned_with(3, Timers::Default), &[]).await;
    let former = cluster.id(2).await;
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2).join("member/wal")).expect("ours");
    assert_eq!(launch(&mut cluster, 2).wait_code(), 1, "only with --auto-repair=full");
    cluster.places[2].flags.push(FULL.to_owned());
    assert!(launch(&mut cluster, 2).serves());
    cluster.client(2).await.put("key", "1").await.expect("it serves before it votes");
    new_voter(&cluster, 2, former).await;
    assert!(
        cluster.members(0).await.iter().all(|member| member.id != former && !member.is_learner)
    );
    assert!(cluster.data(2).join("member/member.damaged/snap/db").exists());
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_empty_disks_form_no_cluster_beside_a_silent_member() {
    let mut cluster = filled(Cluster::planned_with(3, Timers::Default), &[FULL]).await;
    server(&cluster, 2).signal(Signal::STOP);
    (0..2).for_each(|number| wipe(&mut cluster, number));
    launch(&mut cluster, 0);
    launch(&mut cluster, 1).wait_for_line("a cluster forms only when all its members are up");
    server(&cluster, 2).signal(Signal::CONT);
    server(&cluster, 0).wait_for_line("it has no quorum");
    assert!((0..2).all(|number| !cluster.data(number).join("member/wal").exists()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_by_learners_that_promote_themselves_and_its_first_member_finds_it_again() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    cluster.places.iter_mut().for_each(|place| place.flags.push(FULL.to_owned()));
    cluster.rerun(0);
    cluster.client(0).await.put("key", "value").await.expect("acknowledged");
    for number in 1..3 {
        let (name, peer) =
            (cluster.places[number].name.clone(), cluster.places[number].peer.clone());
        change(
            &cluster,
            0,
            &["member", "add", &name, "--peer-urls", &peer, "--learner", "--promote"],
        );
        cluster.run(number, &cluster.list(number + 1), "existing");
        new_voter(&cluster, number, 0).await;
    }
    let former = cluster.id(0).await;
    wipe(&mut cluster, 0);
    cluster.run(0, &cluster.list(1), "new");
    new_voter(&cluster, 0, former).await;
    assert_eq!(
        cluster.client(0).await.get("key").await.expect("it serves").expect("there"),
        "value"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_replaces_the_running_leader_and_a_removed_member_stays_out() {
    let mut cluster = filled(Cluster::planned_with(3, Timers::Default), &[FULL]).await;
    let leader = cluster.wait_for_leader().await;
    let (former, name) = (cluster.id(leader).await, cluster.places[leader].name.clone());
    assert!(ctl(&cluster, leader, &["member", "replace", "nobody"]).is_err());
    change(&cluster, leader, &["member", "replace", &name]);
    let id = new_voter(&cluster, leader, former).await;
    cluster.check_equal().await;
    change(&cluster, (leader + 1) % 3, &["member", "remove", &format!("{id:x}")]);
    assert_eq!(cluster.places[leader].server.as_mut().expect("it runs").wait_code(), 0);
    assert_eq!(cluster.members((leader + 1) % 3).await.len(), 2);
    assert!(cluster.data(leader).join("member/snap/db").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_goes_on_when_its_caller_stops_waiting() {
    let cluster = filled(Cluster::planned_with(3, Timers::Default), &[FULL]).await;
    let leader = cluster.wait_for_leader().await;
    let (former, other) = (cluster.id(leader).await, (leader + 1) % 3);
    let (id, began) = (format!("{former:x}"), Instant::now());
    // The election after the removal takes longer than this timeout. A busy machine needs a far longer one to get that far.
    for milliseconds in std::iter::successors(Some(30), |last| Some(last + last / 10)) {
        let timeout = format!("--command-timeout={milliseconds}ms");
        drop(ctl(&cluster, other, &["member", "replace", &id, &timeout]));
        if ctl(&cluster, other, &["member", "list"]).is_ok_and(|list| !list.contains(&id)) {
            break;
        }
        assert!(began.elapsed() < Duration::from_mins(1), "the member is never removed");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    new_voter(&cluster, leader, former).await;
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_member_does_not_take_its_place() {
    let cluster = filled(Cluster::planned_with(3, Timers::Default), &[FULL]).await;
    let (before, original) = (cluster.members(0).await, &cluster.places[2]);
    let copy = lab::testing::server::Setup::new()
        .flag(FULL)
        .flag("--name=m2")
        .flag(format!("--initial-cluster={}", cluster.list(3)));
    let mut copy = copy.flag(format!("--initial-advertise-peer-urls={}", original.peer)).spawn();
    assert_eq!(copy.wait_code(), 1);
    assert!(copy.log().contains("another process answers at"), "{}", copy.log());
    assert_eq!(cluster.members(0).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_authentication_only_a_peer_with_a_certificate_gets_the_data() {
    let authority = Authority::new();
    for (cluster, is_repaired) in [
        (Cluster::planned_with(3, Timers::Default), false),
        (crate::peer_tls::planned(&authority), true),
    ] {
        let mut cluster = filled(cluster, &[]).await;
        enable_authentication(&cluster.client(0).await).await;
        cluster.stop(2);
        damage_database(&cluster, 2);
        assert_eq!(launch(&mut cluster, 2).serves(), is_repaired, "{}", server(&cluster, 2).log());
        if is_repaired {
            assert!(ctl(&cluster, 2, &["get", "cold"]).is_err());
            assert!(
                ctl(&cluster, 2, &["--user=root:secret", "get", "cold"])
                    .expect("root may")
                    .contains(COLD)
            );
        } else {
            server(&cluster, 2).wait_for_line("its peer port asks for no certificates");
        }
    }
}
