//! Commands succeed through the other endpoints when one cannot serve them.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};
use rustix::process::Signal;

use super::{endpoints, member, while_frozen, without_quorum};
use crate::leaderless::with_learner;

/// Runs a command of each kind, and checks that each write is applied once.
fn all_kinds_succeed(ctl: &Ctl) {
    assert_eq!(ctl.ok("put once 1"), "OK\n");
    let txn = ctl.spawn(&["txn"], b"\nput once 2\n\n\n").wait();
    assert_eq!(txn.out, "SUCCESS\n\nOK\n", "{txn:?}");
    assert!(ctl.ok("get once -w fields").contains("\"Version\" : 2\n"));
    assert_eq!(ctl.ok("get once --stream"), "once\n2\n");
    ctl.ok("get once --consistency=s");
    ctl.start("watch once --rev=1").wait_for("PUT", 2);
    let granted = ctl.ok("lease grant 60");
    let lease = granted.split(' ').nth(1).expect("its id");
    ctl.ok(&format!("lease keep-alive --once {lease}"));
    ctl.start(&format!("lease keep-alive {lease}")).wait_for("keepalived", 1);
    assert!(ctl.ok("lease list").starts_with("found 1 leases"));
    assert_eq!(ctl.ok("lock job echo mine"), "mine\n");
    ctl.start("elect chief me").wait_for("me\n", 1);
    ctl.start("elect --listen chief").wait_for("me\n", 1);
    for line in ["member list", "member list --consistency=s", "alarm list", "role add reader"] {
        ctl.ok(line);
    }
}

/// Its followers still name it as their leader when the first command comes.
#[tokio::test]
async fn commands_avoid_a_frozen_leader() {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    let root = Ctl::at(&endpoints(&cluster, 0)).enable_auth().with("--command-timeout=20s");
    // Three logins at once can take longer than the default on a busy machine.
    let leaders = root.ok("endpoint status --dial-timeout=20s");
    let leader = leaders.lines().position(|line| line.split(", ").nth(8) == Some("true"));
    let leader = leader.expect("there is one");
    let ctl = Ctl::at(&endpoints(&cluster, leader)).with("--command-timeout=20s");
    member(&cluster, leader).signal(Signal::STOP);
    let ctl = ctl.with("--user=root:secret");
    all_kinds_succeed(&ctl);
    let destination = Setup::new().start();
    let _mirror = ctl.start(&format!("make-mirror --prefix=once {}", destination.url()));
    eventually("a copy", || Ctl::at(destination.url()).ok("get once") == "once\n2\n");
}

#[tokio::test]
async fn commands_avoid_a_member_without_a_leader() {
    let (sick, healthy) = (without_quorum().await, Setup::new().start());
    all_kinds_succeed(&Ctl::at(&format!("{},{}", member(&sick, 0).url(), healthy.url())));
}

#[tokio::test]
async fn commands_avoid_a_learner() {
    let (cluster, _) = with_learner().await;
    all_kinds_succeed(&Ctl::at(&endpoints(&cluster, 1)));
}

#[tokio::test]
async fn streams_leave_a_member_that_freezes() {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    let ctl = Ctl::at(&endpoints(&cluster, 0)).with("--command-timeout=20s");
    let granted = ctl.ok("lease grant 9");
    let lease = granted.split(' ').nth(1).expect("its id");
    let mut renewals = ctl.start(&format!("lease keep-alive {lease}"));
    let mut watch = ctl.start("watch k --rev=1");
    ctl.ok("put k first");
    watch.wait_for("first", 1);
    renewals.wait_for("keepalived", 1);
    // Whichever members the streams have, each has its turn.
    for number in 0..3 {
        while_frozen(member(&cluster, number), || {
            ctl.ok(&format!("put k {number}"));
            let before = renewals.read("out").lines().count();
            watch.wait_for("PUT", number + 2);
            renewals.wait_for("keepalived", before + 1);
        });
    }
    assert_eq!(watch.read("out"), "PUT\nk\nfirst\nPUT\nk\n0\nPUT\nk\n1\nPUT\nk\n2\n");
}

/// Returns two endpoints for `server`. The first connection that carries `marker` passes it on and then falls silent.
fn falling_silent(server: SocketAddr, marker: &'static str) -> String {
    let has_happened = Arc::new(AtomicBool::new(false));
    let urls = [Arc::clone(&has_happened), has_happened].map(|has_happened| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        std::thread::spawn(move || {
            let (client, _) = listener.accept().expect("a client");
            let server = TcpStream::connect(server).expect("it listens");
            let is_silent = AtomicBool::new(false);
            let inspect = |bytes: &[u8]| {
                if String::from_utf8_lossy(bytes).contains(marker)
                    && !has_happened.swap(true, Ordering::SeqCst)
                {
                    is_silent.store(true, Ordering::SeqCst);
                }
                true
            };
            std::thread::scope(|scope| {
                scope.spawn(|| relay(&client, &server, inspect));
                relay(&server, &client, |_| !is_silent.load(Ordering::SeqCst));
            });
        });
        url
    });
    urls.join(",")
}

/// Copies the pieces that `passes` accepts.
fn relay(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if passes(&buffer[..length]) && to.write_all(&buffer[..length]).is_err() {
            return;
        }
    }
}

#[test]
fn without_a_response_a_read_is_sent_again_and_a_write_is_not() {
    let server = Setup::new().start();
    let ctl = || Ctl::at(&falling_silent(server.address(), "marked"));
    ctl().fails("put marked v --command-timeout=3s", "was sent, and may still take effect");
    let out = ctl().ok("get marked -w fields --command-timeout=20s");
    assert!(out.contains("\"Version\" : 1\n"), "{out}");
}

#[tokio::test]
async fn local_reads_need_no_quorum() {
    let sick = without_quorum().await;
    let ctl = Ctl::at(&endpoints(&sick, 1));
    assert_eq!(ctl.ok("get k --consistency=s"), "");
    assert_eq!(ctl.ok("member list --consistency=s").lines().count(), 2);
}
