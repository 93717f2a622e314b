//! A command stays at the cluster and timeline that have answered first.

use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, free_port};

#[test]
fn a_watch_does_not_resume_at_another_cluster_at_its_address() {
    let setup = Setup::new().client_url(format!("http://127.0.0.1:{}", free_port()));
    let mut first = setup.start();
    let ctl = Ctl::at(first.url());
    ctl.ok("put key first");
    let mut watch = ctl.start("watch key --rev=1");
    watch.wait_for("first", 1);
    first.kill();
    let _second = setup.start();
    ctl.ok("put key second");
    ctl.ok("put key third");
    let ended = watch.wait();
    assert!(ended.err.contains("another cluster or timeline"), "{ended:?}");
    assert!(!ended.out.contains("third"), "{ended:?}");
}

#[test]
fn a_watch_does_not_resume_after_a_force() {
    let directory = tempfile::tempdir().unwrap();
    let setup = Setup::new().client_url(format!("http://127.0.0.1:{}", free_port()));
    let setup = setup.data_dir(&directory.path().join("data"));
    let mut first = setup.start();
    let ctl = Ctl::at(first.url());
    ctl.ok("put key first");
    let mut watch = ctl.start("watch key --rev=1");
    watch.wait_for("first", 1);
    first.kill();
    let _forced = setup.flag("--force-new-cluster").start();
    let ended = watch.wait();
    assert!(ended.err.contains("another cluster or timeline"), "{ended:?}");
}

#[test]
fn doctor_shows_each_side_and_the_status_asks_all_endpoints() {
    let servers = [(); 2].map(|()| Setup::new().start());
    let ctl = Ctl::at(&format!("{},{}", servers[0].url(), servers[1].url()));
    assert_eq!(ctl.ok("endpoint status").lines().count(), 2);
    let report = ctl.start("doctor").wait().out;
    let side = |word| report.lines().find(|line| line.starts_with(word)).unwrap_or_default();
    assert!(side("shown below").ends_with(servers[0].url()), "{report}");
    assert!(side("other").ends_with(servers[1].url()), "{report}");
    assert!(!report.contains("Is down"), "{report}");
}
