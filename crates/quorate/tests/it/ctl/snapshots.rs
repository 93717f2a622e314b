//! `snapshot save` at a member that may lack writes.

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::{eventually, free_port};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{member, without_quorum};

/// Gives a member another peer URL, of which a frozen member learns nothing.
fn update(cluster: &mut Cluster, number: usize, id: u64) {
    let url = format!("http://127.0.0.1:{}", free_port());
    let ctl = Ctl::at(member(cluster, 0).url());
    let line = format!("member update {id:x} --peer-urls={url} --command-timeout=2s");
    eventually("it is updated", || ctl.start(&line).wait().code == Some(0));
    // The other member has to apply that before it stops.
    Ctl::at(member(cluster, 1).url()).ok("get key");
    cluster.places[number].peer = url;
    (0..2).for_each(|number| cluster.kill(number));
    (0..2).for_each(|number| cluster.run(number, &cluster.list(3), "new"));
    assert!(member(cluster, 0).serves() && member(cluster, 1).serves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_cut_off_from_a_serving_cluster_is_saved_only_on_request() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    let ids = [cluster.id(0).await, cluster.id(1).await, cluster.id(2).await];
    member(&cluster, 2).signal(Signal::STOP);
    for number in [2, 1, 0] {
        update(&mut cluster, number, ids[number]);
    }
    member(&cluster, 2).signal(Signal::CONT);
    let ctl = Ctl::at(member(&cluster, 2).url());
    eventually("no leader", || ctl.ok("endpoint status").contains("no leader"));
    let directory = TempDir::new().expect("a temporary directory");
    let path = directory.path().join("saved.db");
    let save = format!("snapshot save {}", path.display());
    ctl.fails(&save, "is cut off from its cluster");
    assert!(!path.exists());
    ctl.ok(&format!("{save} --allow-stale"));
    Ctl::at(member(&cluster, 0).url()).ok(&save);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_can_be_saved() {
    let cluster = without_quorum().await;
    let directory = TempDir::new().expect("a temporary directory");
    let save = format!("snapshot save {}/saved.db", directory.path().display());
    Ctl::at(member(&cluster, 0).url()).ok(&save);
}
