//! Holders of locks and leaders of elections notice when they are none any more.

use std::path::Path;

use lab::testing::server::{Setup, eventually};

use super::Ctl;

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
        let status = Path::new("/proc").join(grandchild).join("status");
        eventually("the command's own child ends", || {
            !std::fs::read_to_string(&status).is_ok_and(|status| !status.contains("State:\tZ"))
        });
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
