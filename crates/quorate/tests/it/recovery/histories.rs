//! Members whose data is not, or no longer, that of their cluster: they stay out, and say why.

use std::path::Path;

use lab::testing::client::Client;
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::server::{Server, run_to_end};

use super::directory::{Directory, check, text, utl};

const OTHER_HISTORY: &str = "its data belongs to another timeline";
const READY: &str = "ready to serve";

fn server(cluster: &mut Cluster, member: usize) -> &mut Server {
    cluster.places[member].server.as_mut().expect("it was started")
}

fn errors(server: &Server) -> usize {
    let log = server.log();
    log.lines()
        .filter(|it| it.contains(r#""level":"error""#) || it.contains(r#""level":"fatal""#))
        .count()
}

/// Starts a cluster, saves a backup in which `key` is "saved", and changes the key.
pub(super) async fn with_backup(backup: &Path) -> Cluster {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    let client = cluster.client(0).await;
    client.put("key", "saved").await.expect("acknowledged");
    let (code, log) = run_to_end(&[
        "ctl",
        "--endpoints",
        &cluster.places[0].client,
        "snapshot",
        "save",
        text(backup),
    ]);
    assert_eq!(code, Some(0), "{log}");
    client.put("key", "later").await.expect("acknowledged");
    cluster.check_equal().await;
    cluster
}

/// Restores a member with the settings that the cluster was formed with.
pub(super) fn restore(cluster: &Cluster, member: usize, backup: &Path) {
    let (place, data, all) = (&cluster.places[member], cluster.data(member), cluster.list(3));
    std::fs::remove_dir_all(&data).expect("ours");
    let own = [
        "--name",
        &place.name,
        "--data-dir",
        text(&data),
        "--initial-advertise-peer-urls",
        &place.peer,
        "--bump-revision=1000",
        "--mark-compacted",
    ];
    utl(&[&["snapshot", "restore", text(backup), "--initial-cluster", &all], &own[..]].concat())
        .expect("restored");
}

async fn start_two(cluster: &mut Cluster) -> Client {
    let all = cluster.list(3);
    for member in [0, 1] {
        cluster.run(member, &all, "new");
    }
    assert!([0, 1].into_iter().all(|member| server(cluster, member).serves()));
    let client = cluster.client(0).await;
    for number in 0..20 {
        client.put(format!("new {number}"), "value").await.expect("acknowledged");
    }
    client
}

/// Starts the third member, and checks that it logs one error and does not serve.
fn assert_excluded(cluster: &mut Cluster) {
    cluster.run(2, &cluster.list(3), "new");
    let excluded = server(cluster, 2);
    excluded.wait_for_line(OTHER_HISTORY);
    excluded.wait_for_line("no leader: a majority");
    assert!(!excluded.log().contains(READY) && errors(excluded) == 1, "{}", excluded.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_from_before_a_restore_stays_out() {
    let backup = tempfile::tempdir().expect("a directory");
    let backup = backup.path().join("backup.db");
    let mut cluster = with_backup(&backup).await;
    (0..3).for_each(|member| cluster.kill(member));
    for member in [0, 1] {
        restore(&cluster, member, &backup);
    }
    assert_ne!(check(&cluster.data(0))["cluster"], check(&cluster.data(2))["cluster"]);
    let client = start_two(&mut cluster).await;
    assert_excluded(&mut cluster);
    assert_eq!(client.get("key").await.expect("it serves"), Some("saved".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_restored_alone_stays_out() {
    let backup = tempfile::tempdir().expect("a directory");
    let backup = backup.path().join("backup.db");
    let mut cluster = with_backup(&backup).await;
    cluster.stop(2);
    restore(&cluster, 2, &backup);
    cluster.run(2, &cluster.list(3), "new");
    let restored = server(&mut cluster, 2);
    restored.wait_for_line("too few members of that restore answer");
    assert!(!restored.log().contains(READY), "{}", restored.log());
    assert_eq!(cluster.client(0).await.get("key").await.expect("it serves"), Some("later".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_an_earlier_cluster_with_the_same_ids_stays_out() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    cluster.client(2).await.put("key", "old").await.expect("acknowledged");
    (0..3).for_each(|member| cluster.kill(member));
    for member in [0, 1] {
        std::fs::remove_dir_all(cluster.data(member)).expect("ours");
    }
    let client = start_two(&mut cluster).await;
    assert_eq!(check(&cluster.data(0))["cluster"], check(&cluster.data(2))["cluster"]);
    assert_excluded(&mut cluster);
    remove_label(&mut cluster, 2);
    assert_excluded(&mut cluster);
    assert_eq!(client.get("key").await.expect("it serves"), None);
}

/// Gives a member the data that etcd would have left.
fn remove_label(cluster: &mut Cluster, member: usize) {
    cluster.stop(member);
    utl(&["convert", "--to=etcd", "--data-dir", text(&cluster.data(member))]).expect("converted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_restored_cluster_are_taken_over_whatever_their_logs_begin_with() {
    let backup = tempfile::tempdir().expect("a directory");
    let backup = backup.path().join("backup.db");
    let mut cluster = with_backup(&backup).await;
    for member in 0..3 {
        cluster.kill(member);
        restore(&cluster, member, &backup);
    }
    // A new member then gets a later snapshot than that of the restore.
    for place in &mut cluster.places {
        place.flags =
            ["--snapshot-count=5", "--snapshot-catchup-entries=1", "--strict-reconfig-check=false"]
                .map(str::to_owned)
                .to_vec();
    }
    // Its log has no entry of a leader yet.
    utl(&["convert", "--to=etcd", "--data-dir", text(&cluster.data(0))]).expect("converted");
    let client = start_two(&mut cluster).await;
    let id = check(&cluster.data(2))["member"].as_str().map(|id| u64::from_str_radix(id, 16));
    let remove = proto::etcdserverpb::MemberRemoveRequest { id: id.expect("an id").expect("hex") };
    client.cluster().member_remove(remove).await.expect("removed");
    remove_label(&mut cluster, 1);
    cluster.rerun(1);
    let peer_urls = vec![cluster.places[2].peer.clone()];
    let add = proto::etcdserverpb::MemberAddRequest { peer_urls, is_learner: true };
    cluster.client(0).await.cluster().member_add(add).await.expect("added");
    std::fs::remove_dir_all(cluster.data(2)).expect("ours");
    cluster.run(2, &cluster.list(3), "existing");
    assert!(server(&mut cluster, 2).serves());
    remove_label(&mut cluster, 2);
    cluster.rerun(2);
    assert!(server(&mut cluster, 2).serves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_put_back_or_wiped_stops_and_says_why() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    let leader = cluster.wait_for_leader().await;
    let (follower, all) = ((leader + 1) % 3, cluster.list(3));
    cluster.stop(follower);
    let copy = Directory::read(&cluster.data(follower));
    cluster.rerun(follower);
    cluster.client(leader).await.put("key", "value").await.expect("acknowledged");
    cluster.check_equal().await;
    cluster.stop(follower);
    copy.write(&cluster.data(follower));
    for reason in ["put back to an older copy", "lacks entries which this member had acknowledged"]
    {
        cluster.run(follower, &all, "new");
        let ended = server(&mut cluster, follower);
        assert_eq!(ended.wait_code(), 1);
        let log = ended.log();
        assert!(
            log.contains(reason) && log.contains("add it again") && !log.contains(READY),
            "{log}"
        );
        assert_eq!(errors(ended), 1, "{log}");
    }
    assert!(
        check(&cluster.data(follower))["remedies"][0]["commands"]
            .to_string()
            .contains("member remove")
    );

    std::fs::remove_dir_all(cluster.data(follower)).expect("ours");
    for state in ["existing", "new"] {
        cluster.run(follower, &all, state);
        let ended = server(&mut cluster, follower);
        assert_eq!(ended.wait_code(), 1);
        assert!(ended.log().contains("add it again"), "{}", ended.log());
        assert!(!cluster.data(follower).join("member/wal").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_names_the_missing_ones() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    (0..3).for_each(|member| cluster.kill(member));
    cluster.run(0, &cluster.list(3), "new");
    let missing = [1, 2].map(|member| format!("(m{member}={})", cluster.places[member].peer));
    let alone = server(&mut cluster, 0);
    alone.wait_for_line("no leader: a majority");
    assert!(missing.iter().all(|member| alone.log().contains(member)), "{}", alone.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_cluster_goes_on_from_a_database_that_is_ahead_of_its_log() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    let early = Directory::read(&cluster.data(0));
    for number in 0..9 {
        cluster.client(0).await.put(format!("key {number}"), "value").await.expect("acknowledged");
    }
    (0..3).for_each(|member| cluster.stop(member));
    Directory::read(&cluster.data(0)).with_log_of(&early).write(&cluster.data(0));
    assert!(check(&cluster.data(0))["remedies"].to_string().contains("--force-new-cluster"));
    cluster.places[0].flags = vec!["--force-new-cluster".to_owned()];
    cluster.rerun(0);
    let client = cluster.client(0).await;
    let peer_urls = vec![cluster.places[1].peer.clone()];
    let add = proto::etcdserverpb::MemberAddRequest { peer_urls, is_learner: false };
    client.cluster().member_add(add).await.expect("added");
    std::fs::remove_dir_all(cluster.data(1)).expect("ours");
    cluster.run(1, &cluster.list(2), "existing");
    assert!(server(&mut cluster, 1).serves());
    assert_eq!(cluster.client(1).await.list("key").await.expect("it serves").kvs.len(), 9);
    cluster.places[2].server = None;
    cluster.check_equal().await;
}
