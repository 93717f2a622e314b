//! Commands that continue after an interruption.

use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};
use rustix::process::Signal;

use super::member;

#[test]
fn a_resumed_mirror_keeps_the_prefix() {
    let servers = [Setup::new().start(), Setup::new().start()];
    let source = Ctl::at(servers[0].url());
    let destination = Ctl::at(servers[1].url());
    destination.ok("put config theirs");
    source.ok("put app/config copied");
    let _mirror = source.start(&format!("make-mirror --prefix=app/ --rev=2 {}", servers[1].url()));
    eventually("a copy", || destination.ok("get a z").contains("copied"));
    assert_eq!(destination.ok("get a z"), "app/config\ncopied\nconfig\ntheirs\n");
}

#[tokio::test]
async fn an_observer_continues_after_a_compaction() {
    let mut cluster = Cluster::start(1).await;
    let ctl = Ctl::at(member(&cluster, 0).url());
    ctl.ok("put chief/1 first");
    let mut observer = ctl.start("elect --listen chief");
    observer.wait_for("first", 1);
    observer.signal(Signal::STOP);
    cluster.kill(0);
    cluster.rerun(0);
    for line in ["del chief/1", "put chief/2 missed", "put chief/2 second", "compact 5"] {
        ctl.ok(line);
    }
    observer.signal(Signal::CONT);
    observer.wait_for("second", 1);
    assert_eq!(observer.read("out"), "chief/1\nfirst\nchief/2\nsecond\n");
}
