//! Holders of locks and leaders of elections notice when they are none any more.

use std::path::Path;

use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};
use rustix::process::{Pid, Signal, kill_process};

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
        let mut holder = ctl.spawn(&["lock", "job", "--", "sh", "-c", script], b"");
        holder.wait_for("\n", 1);
        let guard = holder.read("out");
        kill_process(Pid::from_raw(guard.trim().parse().unwrap()).unwrap(), signal).unwrap();
        eventually("the job ends", || {
            holder.signal(signal);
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
