//! `quorate demo`.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;

use lab::testing::ctl::{Ctl, Running};
use lab::testing::server::{binary, eventually};
use rustix::process::Signal;

fn printed(demo: &mut Running, before: &str) -> String {
    demo.wait_for("Type a word", 1);
    let out = demo.read("out");
    out.lines().find_map(|line| line.strip_prefix(before)).expect("it is printed").to_owned()
}

fn order(demo: &mut Running, line: &str, reply: &str) {
    writeln!(demo.child.stdin.as_mut().expect("piped"), "{line}").expect("it reads");
    demo.wait_for(reply, 1);
}

fn wait_for_followers(demo: &Running, count: usize) {
    eventually("a leader and its followers", || {
        let out = demo.read("out");
        let last = out.lines().last().unwrap_or_default();
        last.contains(" leader")
            && !last.contains("without")
            && last.matches("follower").count() == count
    });
}

fn is_down(endpoints: &str) -> bool {
    endpoints.split(',').all(|url| TcpStream::connect(url.trim_start_matches("http://")).is_err())
}

#[test]
fn a_demo_heals_and_leaves_nothing_behind() {
    lab::testing::wait_for_turn();
    let mut demo = Ctl::tool("demo").open(&[]);
    let endpoints = printed(&mut demo, "export ETCDCTL_ENDPOINTS=");
    let directory = printed(&mut demo, "Data and logs: ").replace(", until the demo ends", "");
    order(&mut demo, "kill m1", "Killed m1");
    wait_for_followers(&demo, 1);
    order(&mut demo, "wipe m2", "Nothing was erased");
    order(&mut demo, "s", "");
    wait_for_followers(&demo, 2);
    order(&mut demo, "wipe m1", "m1 rejoining");
    wait_for_followers(&demo, 2);
    let wiped = Ctl::at(endpoints.split(',').next().unwrap());
    assert_eq!(wiped.ok("get /demo/config/log-level --print-value-only"), "info\n");
    assert!(Path::new(&directory).exists());
    order(&mut demo, "quit", "");
    assert_eq!(demo.wait().code, Some(0));
    assert!(is_down(&endpoints) && !Path::new(&directory).exists());
}

#[test]
fn a_killed_demo_leaves_no_member_and_its_directory_serves_the_next_one() {
    lab::testing::wait_for_turn();
    let parent = tempfile::tempdir().unwrap();
    let tool = Ctl::tool("demo").with(&format!("--dir={}/demo", parent.path().display()));
    let mut demo = tool.start("--members=1 --empty");
    let endpoints = printed(&mut demo, "export ETCDCTL_ENDPOINTS=");
    let ctl = Ctl::at(&endpoints);
    ctl.ok("put a kept");
    let member = ctl.ok("member list");
    let peer_url = member.split(", ").nth(3).unwrap();
    tool.fails("--empty", "another demo runs there");
    demo.signal(Signal::KILL);
    // A member that stops closes its peer port last.
    eventually("the member ends", || is_down(&endpoints) && is_down(peer_url));

    let script = "\"$1\" ctl get '' --prefix; exit 7";
    let ended =
        tool.spawn(&["--", "sh", "-s", binary().to_str().unwrap()], script.as_bytes()).wait();
    assert_eq!((ended.code, &*ended.out), (Some(7), "a\nkept\n"), "{ended:?}");
    tool.fails("--flag=--nonsense", "unknown flag --nonsense");
    Ctl::tool("demo").fails(&format!("--dir={}", parent.path().display()), "it has other files");
}

#[test]
fn a_demo_with_users_refuses_a_wipe_and_starts_again_with_a_majority() {
    lab::testing::wait_for_turn();
    let folder = tempfile::tempdir().unwrap();
    let tool = Ctl::tool("demo").with(&format!("--dir={}", folder.path().display()));
    let mut demo = tool.open(&["--empty"]);
    let ctl = Ctl::at(&printed(&mut demo, "export ETCDCTL_ENDPOINTS="));
    ctl.ok("put a kept");
    assert!(ctl.ok("history a").contains("a client at 127.0.0.1"));
    assert!(!ctl.start("doctor").wait().out.contains("Any web page"));
    let root = ctl.enable_auth();
    wait_for_followers(&demo, 2);
    order(&mut demo, "wipe m1", "Nothing was erased: with authentication");
    order(&mut demo, "quit", "");
    demo.wait();

    std::fs::remove_dir_all(folder.path().join("m1")).unwrap();
    let mut demo = tool.open(&["--empty"]);
    demo.wait_for("m1 down", 1);
    assert!(demo.read("err").contains("m1 has exited"));
    // The demo hashes passwords at the full cost, and a login has only the dial timeout.
    assert_eq!(root.ok("get a --dial-timeout=30s"), "a\nkept\n");
}
