//! Data directories that are put back to copies of different moments, or exchanged under a member.

use std::fs;

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::server::Server;

use super::directory::{Directory, check};

const READY: &str = "ready to serve";

fn server(cluster: &mut Cluster, member: usize) -> &mut Server {
    cluster.places[member].server.as_mut().expect("it was started")
}

/// Starts the first two members, and writes `count` keys.
async fn write_without_third(cluster: &mut Cluster, prefix: &str, count: usize) {
    let all = cluster.list(3);
    for member in [0, 1] {
        cluster.run(member, &all, "new");
    }
    assert!([0, 1].into_iter().all(|member| server(cluster, member).serves()));
    let client = cluster.client(0).await;
    for number in 0..count {
        client.put(format!("{prefix}{number}"), "value").await.expect("acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_copy_stops_and_keeps_its_writes() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    cluster.client(0).await.put("old", "value").await.expect("acknowledged");
    cluster.check_equal().await;
    (0..3).for_each(|member| cluster.kill(member));
    let older = [0, 1].map(|member| Directory::read(&cluster.data(member)));
    cluster.run_all();
    let client = cluster.client(2).await;
    for number in 0..10 {
        client.put(format!("between{number}"), "value").await.expect("acknowledged");
    }
    cluster.stop(2);
    for member in [0, 1] {
        cluster.kill(member);
        older[member].write(&cluster.data(member));
    }
    // Then the logs have other entries with the same indexes, and mostly the same term.
    write_without_third(&mut cluster, "after", 30).await;

    cluster.places[2].flags.push("--auto-repair=full".to_owned());
    for _start in 0..2 {
        cluster.run(2, &cluster.list(3), "new");
        let newest = server(&mut cluster, 2);
        assert_eq!(newest.wait_code(), 1);
        let log = newest.log();
        assert!(log.contains("nothing was deleted") && !log.contains(READY), "{log}");
    }
    assert_eq!(check(&cluster.data(2))["start"], "refused");
    cluster.client(0).await.put("more", "value").await.expect("the majority goes on");

    (0..2).for_each(|member| cluster.kill(member));
    cluster.places[2].flags = vec!["--force-new-cluster".to_owned()];
    cluster.rerun(2);
    cluster.stop(2);
    cluster.places[2].flags.clear();
    cluster.rerun(2);
    assert_eq!(cluster.client(2).await.list("between").await.expect("it serves").count, 10);
}

#[tokio::test]
async fn no_write_is_acknowledged_to_a_directory_that_was_exchanged() {
    let mut cluster = Cluster::start(1).await;
    let data = cluster.data(0);
    cluster.stop(0);
    let (copy, aside) = (data.with_extension("copy"), data.with_extension("aside"));
    Directory::read(&data).write(&copy);
    cluster.rerun(0);
    let client = cluster.client(0).await;
    client.put("replaced", "value").await.expect("acknowledged");
    fs::rename(&data, &aside).and_then(|()| fs::rename(&copy, &data)).expect("ours");
    client.put("lost", "value").await.expect_err("a restart would not find it");

    // It starts again by itself, on the files that are there now.
    let member = server(&mut cluster, 0);
    member.wait_for_line("or exchanged for another file");
    lab::testing::server::eventually("it serves again", || member.log().matches(READY).count() > 1);
    cluster.client(0).await.put("kept", "value").await.expect("acknowledged");
    cluster.kill(0);
    cluster.rerun(0);
    let client = cluster.client(0).await;
    assert_eq!(client.get("kept").await.expect("it serves"), Some("value".into()));
    assert_eq!(client.get("replaced").await.expect("it serves"), None);
}

#[tokio::test]
async fn a_member_whose_database_is_exchanged_stops() {
    let mut cluster = Cluster::start(1).await;
    let database = cluster.data(0).join("member/snap/db");
    let copy = database.with_extension("copy");
    fs::copy(&database, &copy).and_then(|_bytes| fs::rename(&copy, &database)).expect("ours");
    let member = server(&mut cluster, 0);
    assert_eq!(member.wait_code(), 1);
    member.wait_for_line("or exchanged for another file");
}
