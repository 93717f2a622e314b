//! Holders of locks and leaders of elections notice when they are none any more.

use std::path::Path;

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, binary, eventually};
use rustix::process::{Pid, Signal, kill_process};

use super::{endpoints, member, while_frozen};

fn runs(pid: &str) -> bool {
    let status = std::fs::read_to_string(Path::new("/proc").join(pid).join("status"));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

#[test]
fn a_command_is_stopped_when_its_lock_is_lost() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for is_revoked in [true, false] {
        let script = "sleep 60 & echo $ETCD_LOCK_KEY $!; wait; echo went on";
        let mut holder = ctl.spawn(&["lock", "job", "--ttl=600", "--", "sh", "-c", script], b"");
        holder.wait_for("\n", 1);
        let out = holder.read("out");
        let (key, grandchild) = out.trim().split_once(' ').expect("two words");
        let lease = key.trim_start_matches("job/");
        ctl.ok(&if is_revoked { format!("lease revoke {lease}") } else { format!("del {key}") });
        let ended = holder.wait();
        assert_eq!((ended.code, &ended.out), (Some(1), &out), "{ended:?}");
        assert!(ended.err.contains("lock \"job\" was lost while the command ran"), "{ended:?}");
        assert!(!runs(grandchild));
    }
}

#[test]
fn a_command_gives_its_status_below_a_parent_that_ignores_sigchld() {
    let server = Setup::new().start();
    let script = r#"trap '' CHLD; exec "$0" ctl --endpoints="$1" lock job -- sh -c 'exit 7'"#;
    let mut shell = std::process::Command::new("bash");
    let ended = shell.args(["-c", script]).arg(binary()).arg(server.url()).output().unwrap();
    assert_eq!(ended.status.code(), Some(7), "{ended:?}");
}

#[test]
fn a_watch_runs_each_command_below_a_parent_that_ignores_sigchld() {
    let server = Setup::new().start();
    for value in ["first", "last"] {
        Ctl::at(server.url()).ok(&format!("put key {value}"));
    }
    let script = r#"trap '' CHLD; exec "$0" ctl --endpoints="$1" watch key --rev 1 -- \
        sh -c 'echo ran; echo "$ETCD_WATCH_VALUE" | grep -q first'"#;
    let mut shell = std::process::Command::new("bash");
    let ended = shell.args(["-c", script]).arg(binary()).arg(server.url()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&ended.stdout).matches("ran").count(), 2, "{ended:?}");
}

#[test]
fn holders_and_leaders_end_when_their_keys_are_deleted() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for line in ["lock job", "elect job me"] {
        let mut holder = ctl.start(line);
        holder.wait_for("job/", 1);
        ctl.ok("del job/ --prefix");
        let ended = holder.wait();
        assert!(ended.code == Some(1) && ended.err.contains("session expired"), "{ended:?}");
    }
}

#[test]
fn a_worker_that_ignores_sigterm_outlives_neither_the_lock_nor_its_holder() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let script = "setsid sh -c 'trap \"\" TERM; echo $$; exec sleep 100' & wait";
    let [(mut loser, first), (killed, second)] = ["a", "b"].map(|name| {
        let mut holder = ctl.spawn(&["lock", name, "--", "sh", "-c", script], b"");
        holder.wait_for("\n", 1);
        let worker = holder.read("out");
        (holder, worker)
    });
    ctl.ok("del a/ --prefix");
    killed.signal(Signal::KILL);
    assert!(loser.wait().err.contains("the command was stopped") && !runs(first.trim()));
    eventually("the worker of a killed holder ends", || !runs(second.trim()));
}

#[test]
fn an_interrupted_holder_keeps_the_lock_until_its_whole_job_has_ended() {
    let server = Setup::new().start();
    let (ctl, folder) = (Ctl::at(server.url()), tempfile::tempdir().unwrap());
    let done = folder.path().join("done");
    let script = "(trap 'echo finishing' TERM; echo working; until [ -e \"$0\" ]; do sleep 0.1; done) & wait";
    let mut holder =
        ctl.spawn(&["lock", "job", "--", "sh", "-c", script, done.to_str().unwrap()], b"");
    holder.wait_for("working", 1);
    holder.signal(Signal::TERM);
    holder.wait_for("finishing", 1);
    assert_ne!(ctl.ok("get job/ --prefix"), "");
    std::fs::write(done, "").unwrap();
    assert_eq!(holder.wait().code, Some(255));
    assert_eq!(ctl.ok("get job/ --prefix"), "");
}

#[test]
fn a_command_that_succeeds_may_leave_a_service_running() {
    let server = Setup::new().start();
    let words = ["lock", "job", "--", "sh", "-c", "sleep 30 & echo $!"];
    let ended = Ctl::at(server.url()).spawn(&words, b"").wait();
    assert!(ended.code == Some(0) && runs(ended.out.trim()), "{ended:?}");
    kill_process(Pid::from_raw(ended.out.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[test]
fn a_signal_to_the_group_reaches_workers_that_have_left_it_or_ignore_it() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for (signal, script) in [
        (Signal::TERM, "setsid sh -c \"echo $PPID; exec sleep 600\" & wait"),
        (Signal::INT, "trap '' INT; echo $PPID; sleep 600"),
    ] {
        let mut holder = ctl.in_group(&["lock", "job", "--", "sh", "-c", script]);
        holder.wait_for("\n", 1);
        let guard = holder.read("out");
        holder.signal_group(signal);
        eventually("the job ends", || {
            if signal == Signal::INT {
                holder.signal_group(signal);
            }
            !runs(guard.trim())
        });
    }
}

#[test]
fn the_job_of_a_killed_holder_ends_before_a_short_lease_expires() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let script = "trap '' TERM; echo $$; exec sleep 600";
    let mut holder = ctl.spawn(&["lock", "job", "--ttl=4", "--", "sh", "-c", script], b"");
    holder.wait_for("\n", 1);
    holder.signal(Signal::KILL);
    ctl.ok("lock job true");
    assert!(!runs(holder.read("out").trim()));
}

/// Prints its ID, and reports SIGTERM without obeying.
const STUBBORN: &str = "trap 'echo term >&2' TERM; echo $$; while :; do sleep 0.1; done";

/// Reads `/proc`, because the `getsid` of rustix panics at the session ID 0, which a process may
/// inherit from init or from an outer PID namespace.
fn parent_leads_a_session(pid: &str) -> bool {
    let field = |pid: &str, name: &str| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let mut words = status.split_whitespace().skip_while(|word| *word != name);
        words.nth(1).expect("the field has a value").to_owned()
    };
    let parent = field(pid.trim(), "PPid:");
    field(&parent, "NSsid:") == parent
}

/// Takes the lock, and fails if the process `former` exists at that moment.
fn succeed(ctl: &Ctl, former: &str) {
    ctl.ok(&format!("lock job -- test ! -e /proc/{}/exe", former.trim()));
}

#[test]
fn the_job_of_a_holder_that_is_cut_off_ends_before_the_next_one_begins() {
    let server = Setup::new().start();
    let address = format!("127.0.0.1:{}", lab::testing::server::free_port());
    let line = format!("start --endpoints={} --listen-addr={address}", server.address());
    let gateway = Ctl::tool("gateway").start(&line);
    eventually("the gateway listens", || std::net::TcpStream::connect(&address).is_ok());
    let mut holder = Ctl::at(&address).open(&["lock", "job", "--", "sh", "-c", STUBBORN]);
    holder.wait_for("\n", 1);
    gateway.signal(Signal::STOP);
    succeed(&Ctl::at(server.url()), &holder.read("out"));
    let ended = holder.wait();
    assert_eq!((ended.code, ended.err.matches("term\n").count()), (Some(1), 1), "{ended:?}");
    assert!(ended.err.contains("A larger --ttl"), "{ended:?}");
}

#[test]
fn a_job_outside_of_a_killed_or_suspended_group_ends_before_the_next_one_begins() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for signal in [Signal::KILL, Signal::STOP] {
        let mut holder = ctl.in_group(&["lock", "job", "--", "setsid", "sh", "-c", STUBBORN]);
        holder.wait_for("\n", 1);
        eventually("the guard has left the group", || parent_leads_a_session(&holder.read("out")));
        holder.signal_group(signal);
        succeed(&ctl, &holder.read("out"));
        holder.signal_group(Signal::CONT);
        assert_ne!(holder.wait().code, Some(0));
    }
}

#[test]
fn sigterm_to_all_processes_of_the_binary_reaches_the_job() {
    let server = Setup::new().start();
    let words = ["lock", "job", "--", "sh", "-c", "echo $PPID; exec sleep 600"];
    let mut holder = Ctl::at(server.url()).open(&words);
    holder.wait_for("\n", 1);
    let guard = Pid::from_raw(holder.read("out").trim().parse().unwrap()).unwrap();
    kill_process(guard, Signal::TERM).unwrap();
    holder.signal(Signal::TERM);
    assert!(holder.wait().err.contains("signal: 15"));
}

#[test]
fn a_worker_cleans_up_under_the_lock_after_a_signal_has_ended_its_parent() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    // A second signal would end the clean-up.
    let worker = "trap 'trap - INT TERM; sleep 1 && echo clean; exit' INT TERM; echo working; \
                  while :; do sleep 0.1; done";
    for signal in [Signal::INT, Signal::TERM] {
        let mut holder = ctl.in_group(&["lock", "job", "--", "xargs", "sh", "-c", worker]);
        drop(holder.child.stdin.take());
        holder.wait_for("working", 1);
        if lab::testing::server::portable().is_some() {
            // Without adoption, the guard learns of the worker from its next list of processes.
            std::thread::sleep(std::time::Duration::from_secs(3));
        }
        holder.signal_group(signal);
        assert_eq!(holder.wait().out, "working\nclean\n", "{signal:?}");
    }
}

#[tokio::test]
async fn jobs_with_the_default_ttl_survive_the_failure_of_the_leader() {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    let leader = cluster.wait_for_leader().await;
    let follower = Ctl::at(member(&cluster, (leader + 1) % 3).url());
    let all = Ctl::at(&endpoints(&cluster, leader));
    // The jobs outlast the lease that they have at the failure.
    let script = "echo began; sleep 14";
    let mut holders = [(all, "all"), (follower, "one")]
        .map(|(ctl, name)| ctl.open(&["lock", name, "--", "sh", "-c", script]));
    for holder in &mut holders {
        holder.wait_for("began", 1);
    }
    while_frozen(member(&cluster, leader), || {
        for holder in &mut holders {
            let ended = holder.wait();
            assert_eq!(ended.code, Some(0), "{ended:?}");
        }
    });
}

#[test]
fn a_wait_for_an_ordinary_key_is_explained() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    ctl.ok("put /app/level info");
    let mut waiter = ctl.start("lock /app true");
    eventually("a note", || waiter.read("err").contains("\"/app/level\", which has no lease"));
    ctl.ok("del /app/level");
    assert_eq!(waiter.wait().code, Some(0));
}

#[test]
fn a_command_gets_the_standard_input() {
    let server = Setup::new().start();
    let ended = Ctl::at(server.url()).spawn(&["lock", "job", "--", "cat"], b"piped").wait();
    assert_eq!((ended.code, &*ended.out), (Some(0), "piped"));
}
