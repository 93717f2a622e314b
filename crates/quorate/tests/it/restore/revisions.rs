//! After a restore or a forced start, no revision is used twice, and no write in a log is dropped.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lab::testing::client::Client;
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::proxy::until;
use lab::testing::server::{Setup, run_to_end};
use lab::testing::watch::open_watch;
use proto::etcdserverpb::{MemberAddRequest, RangeRequest, WatchCreateRequest, WatchResponse};
use rustix::process::Signal;
use tempfile::TempDir;

const FORCE: &str = "--force-new-cluster";
/// Keeps all writes out of the database.
const LATE_COMMITS: &str = "--backend-batch-interval=1h";

/// Writes 20 keys, and returns the last revision.
async fn write(client: &Client, prefix: &str) -> i64 {
    let mut revision = 0;
    for number in 0..20 {
        revision = client.put(format!("{prefix}{number}"), "value").await.expect("acknowledged");
    }
    revision
}

async fn count(client: &Client, prefix: &str) -> i64 {
    client.list(prefix).await.expect("it serves").count
}

/// Checks that a client which has `seen` a revision cannot continue from it.
async fn check_above(client: &Client, seen: i64) {
    let request = RangeRequest { key: "key".into(), revision: seen + 1, ..Default::default() };
    let refusal = client.kv().range(request).await.expect_err("it is compacted");
    assert!(refusal.message().contains("has been compacted"), "{refusal}");
    assert!(client.put("after", "value").await.expect("acknowledged") > seen);
}

/// Restores `file` for a member of a cluster of `size`. Returns the error if that fails.
fn restore(cluster: &Cluster, (member, size): (usize, usize), file: &Path) -> Result<(), String> {
    let (place, data) = (&cluster.places[member], cluster.data(member));
    let flags = [
        file.display().to_string(),
        format!("--data-dir={}", data.display()),
        format!("--name={}", place.name),
        format!("--initial-cluster={}", cluster.list(size)),
        format!("--initial-advertise-peer-urls={}", place.peer),
    ];
    let command = ["utl", "snapshot", "restore", "--skip-hash-check"];
    let (code, log) = run_to_end(&[&command[..], &flags.each_ref().map(String::as_str)].concat());
    if code == Some(0) { Ok(()) } else { Err(log) }
}

fn lose(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    std::fs::remove_dir_all(cluster.data(member)).expect("its data");
}

/// Adds the empty `member` to the members before it, and compares all.
async fn join(cluster: &mut Cluster, member: usize) {
    let (client, peer) = (cluster.client(0).await, &cluster.places[member].peer);
    let add = MemberAddRequest { peer_urls: vec![peer.clone()], is_learner: false };
    until("it is added", async || client.cluster().member_add(add.clone()).await.is_ok()).await;
    cluster.run(member, &cluster.list(member + 1), "existing");
    assert!(cluster.places[member].server.as_ref().expect("it runs").serves());
    write(&client, "joined").await;
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_are_restored_separately_or_join_later_agree() {
    let (mut cluster, folder) = (Cluster::planned(3), TempDir::new().expect("a directory"));
    let (file, old) = (folder.path().join("saved"), Setup::new().start());
    let client = Client::connect(&old).await;
    write(&client, "saved").await;
    Ctl::at(old.url()).ok(&format!("snapshot save {}", file.display()));
    let seen = write(&client, "lost").await;
    for member in [0, 1] {
        restore(&cluster, (member, 2), &file).expect("restored");
        cluster.run(member, &cluster.list(2), "new");
    }
    assert!(cluster.places[0].server.as_ref().expect("it runs").serves());
    check_above(&cluster.client(0).await, seen).await;
    join(&mut cluster, 2).await;
    assert_eq!(count(&cluster.client(2).await, "saved").await, 20);
}

/// Returns the first response after the creation of a watcher of `key`, once `client` has put it.
async fn resumed(client: &Client, start_revision: i64) -> WatchResponse {
    let request = WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
    let mut watch = open_watch(client, request).await;
    for _ in 0..2 {
        client.put("key", "new").await.expect("acknowledged");
    }
    watch.message().await.expect("the stream stays").expect("a response")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_from_an_earlier_restore_for_several_members_lists_again() {
    let (mut cluster, folder) = (Cluster::planned(3), TempDir::new().expect("a directory"));
    let (file, old) = (folder.path().join("saved"), Setup::new().start());
    let client = Client::connect(&old).await;
    let next = write(&client, "saved").await + 1;
    assert_eq!(resumed(&client, next + 1).await.events.len(), 1, "it waits, as on etcd");
    Ctl::at(old.url()).ok(&format!("snapshot save {}", file.display()));
    let restore_all = |cluster: &mut Cluster| {
        (0..3).for_each(|member| restore(cluster, (member, 3), &file).expect("restored"));
        cluster.run_all();
    };
    restore_all(&mut cluster);
    let seen = write(&cluster.client(0).await, "lost").await;
    (0..3).for_each(|member| lose(&mut cluster, member));
    restore_all(&mut cluster);
    for member in 0..3 {
        assert!(resumed(&cluster.client(member).await, seen + 1).await.compact_revision > 0);
    }
    assert!(resumed(&client, seen + 1).await.compact_revision > 0, "far ahead of any store");

    // A member that only lags behind its client cancels nothing.
    let leader = cluster.wait_for_leader().await;
    let (writer, reader) = (cluster.client(leader).await, cluster.client((leader + 1) % 3).await);
    let follower = cluster.places[(leader + 1) % 3].server.as_ref().expect("it runs");
    for _ in 0..10 {
        follower.signal(Signal::STOP);
        let next = write(&writer, "later").await + 1;
        let resume = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            follower.signal(Signal::CONT);
        };
        let (response, ()) = tokio::join!(resumed(&reader, next), resume);
        assert_eq!(response.compact_revision, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_restore_of_one_snapshot_for_one_member_begins_above_the_last() {
    let (mut cluster, folder) = (Cluster::start(1).await, TempDir::new().expect("a directory"));
    let file = folder.path().join("saved");
    Ctl::at(&cluster.places[0].client).ok(&format!("snapshot save {}", file.display()));
    for _ in 0..3 {
        let seen = write(&cluster.client(0).await, "lost").await;
        lose(&mut cluster, 0);
        restore(&cluster, (0, 1), &file).expect("restored");
        cluster.rerun(0);
        check_above(&cluster.client(0).await, seen).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_that_was_behind_uses_no_revision_twice() {
    let mut cluster = Cluster::planned(3);
    cluster.places[0].flags.push(LATE_COMMITS.to_owned());
    cluster.run_all();
    write(&cluster.client(0).await, "kept").await;
    cluster.kill(0);
    let seen = write(&cluster.client(cluster.wait_for_leader().await).await, "lost").await;
    lose(&mut cluster, 1);
    lose(&mut cluster, 2);
    let (database, older) = (cluster.data(0).join("member/snap/db"), cluster.data(0).join("older"));
    std::fs::copy(&database, &older).expect("copied");

    cluster.places[0].flags = vec![FORCE.to_owned()];
    cluster.rerun(0);
    let client = cluster.client(0).await;
    assert_eq!((count(&client, "kept").await, count(&client, "lost").await), (20, 0));
    check_above(&client, seen).await;
    let revision = write(&client, "alone").await;
    cluster.kill(0);
    cluster.rerun(0);
    let next = cluster.client(0).await.put("next", "value").await.expect("acknowledged");
    assert_eq!(next, revision + 1, "a flag that is left in raises nothing");
    join(&mut cluster, 1).await;

    // The log would give the later writes other revisions.
    cluster.kill(0);
    std::fs::copy(&older, &database).expect("copied");
    let data_dir = format!("--data-dir={}", cluster.data(0).display());
    assert_eq!(run_to_end(&["utl", "check", &data_dir]).0, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_force_on_the_only_voter_keeps_its_history() {
    let mut cluster = Cluster::start(1).await;
    let revision = write(&cluster.client(0).await, "key").await;
    cluster.kill(0);
    cluster.places[0].flags.push(FORCE.to_owned());
    cluster.rerun(0);
    let next = cluster.client(0).await.put("next", "value").await.expect("acknowledged");
    assert_eq!(next, revision + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_beside_a_database_is_replayed_for_one_member_and_refused_for_several() {
    let mut old = Setup::new().flag(LATE_COMMITS).start();
    write(&Client::connect(&old).await, "key").await;
    let root = old.data_dir().to_owned();
    let check = async |file: &str| {
        let (mut cluster, file) = (Cluster::planned(2), root.join(file));
        let refusal = restore(&cluster, (0, 2), &file).expect_err("the members would differ");
        assert!(refusal.contains("quorate utl salvage") && !cluster.data(0).exists(), "{refusal}");
        restore(&cluster, (0, 1), &file).expect("restored");
        cluster.rerun(0);
        assert_eq!(count(&cluster.client(0).await, "key").await, 20);
    };
    check("member/snap/db").await;
    old.kill();
    check("member/snap/db").await;
    let copy = Command::new("cp").args(["-a", "member", "member.old"]).current_dir(&root).status();
    assert!(copy.expect("it runs").success());
    check("member.old/snap/db").await;

    let segment = root.join("member/wal/0000000000000000-0000000000000000.wal");
    let segment = std::fs::OpenOptions::new().write(true).open(segment).expect("there");
    std::os::unix::fs::FileExt::write_all_at(&segment, b"damage", 1000).expect("written");
    let refusal = restore(&Cluster::planned(1), (0, 1), &root.join("member/snap/db"));
    assert!(refusal.expect_err("writes may be missing").contains("quorate utl salvage"));
}
