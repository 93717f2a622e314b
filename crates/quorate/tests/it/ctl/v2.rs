//! The commands of the v2 API.

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::Setup;

use super::{endpoints, member, while_frozen};

#[tokio::test]
async fn commands_avoid_a_frozen_member() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    for place in &mut cluster.places {
        place.flags.push("--enable-v2".to_owned());
    }
    cluster.run_all();
    let ctl = Ctl::at(&endpoints(&cluster, 0)).v2().with("--timeout=20s");
    ctl.ok("mk --in-order /queue first");
    let mut watch = ctl.start("watch -f -r --after-index 1 /queue");
    for number in 0..3 {
        while_frozen(member(&cluster, number), || {
            ctl.ok(&format!("mk --in-order /queue item{number}"));
            assert_eq!(ctl.ok("ls -q /queue").lines().count(), number + 2);
            assert_eq!(ctl.ok("member list").lines().count(), 3);
            watch.wait_for(&format!("item{number}"), 1);
            assert_eq!(ctl.ok("cluster-health").matches("is unhealthy").count(), 1);
        });
    }
    assert_eq!(watch.read("out").matches("item").count(), 3);
}

#[test]
fn timeouts_end_the_wait_for_a_frozen_member() {
    let server = Setup::new().flag("--enable-v2").start();
    let ctl = Ctl::at(server.url()).v2();
    while_frozen(&server, || {
        ctl.fails("--timeout 200ms ls", "no answer within --timeout");
        ctl.fails("--no-sync --total-timeout 200ms ls", "no answer within --total-timeout");
    });
}

#[test]
fn users_and_roles_are_managed() {
    let server = Setup::new().flag("--enable-v2").start();
    let ctl = Ctl::at(server.url()).v2();
    for (line, out) in [
        ("user add root:secret", "User root created\n"),
        ("user add ann:secret", "User ann created\n"),
        ("role add app", "Role app created\n"),
        ("role grant app --path /app/* --rw", "Role app updated\n"),
        ("role revoke app --path /app/* --write", "Role app updated\n"),
        ("role get app", "Role: app\nKV Read:\n\t/app/*\nKV Write:\n"),
        ("user grant ann --roles app", "User ann updated\n"),
        ("user get ann", "User: ann\nRoles: app\n"),
        ("user list", "ann\nroot\n"),
        ("auth enable", "Authentication Enabled\n"),
        ("-u root:secret user remove ann", "User ann removed\n"),
    ] {
        assert_eq!(ctl.ok(line), out, "{line}");
    }
    ctl.fails("auth disable", "Insufficient credentials");
}
