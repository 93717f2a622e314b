//! What one command prints or accepts, the others accept too.

use std::time::{Duration, SystemTime};

use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};

use super::{endpoints, while_frozen};

#[tokio::test]
async fn members_are_found_by_name_even_if_that_is_hexadecimal() {
    let mut cluster = Cluster::planned(2);
    cluster.places[0].name = "db1".to_owned();
    cluster.run_all();
    cluster.wait_for_leader().await;
    let ctl = Ctl::at(&endpoints(&cluster, 0));
    let id = format!("{:x}", cluster.id(0).await);
    assert!(
        ctl.ok(&format!("member update db1 --peer-urls {}", cluster.places[0].peer)).contains(&id)
    );
    assert!(ctl.ok("move-leader m1").ends_with(&format!("{:x}\n", cluster.id(1).await)));
    ctl.fails("member remove m7", "no member has the name or ID \"m7\"");
    ctl.etcdctl().fails("member remove m1", "expecting ID in Hex");
}

#[test]
fn every_short_command_obeys_a_given_timeout() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url()).etcdctl().with("--command-timeout=100ms");
    while_frozen(&server, || {
        for line in [
            "user list",
            "role add a",
            "lease list",
            "lease timetolive 1",
            "lease keep-alive --once 1",
        ] {
            ctl.fails(line, "deadline exceeded");
        }
        assert!(ctl.spawn(&["txn"], b"\nput a b\n\n\n").wait().err.contains("deadline exceeded"));
    });
}

#[test]
fn revert_takes_the_times_that_members_know() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    // A member that was paused does not tell the times of the changes meanwhile.
    eventually("the key is back", || {
        ctl.ok("put a old");
        std::thread::sleep(Duration::from_millis(1500));
        let then = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        ctl.ok("del a");
        ctl.start(&format!("revert a --to-time @{then:.3} --apply")).wait().code == Some(0)
    });
    assert_eq!(ctl.ok("get a"), "a\nold\n");
    ctl.fails("revert a --to-time 1h", "--to-revision, or --backup-url");
}

#[test]
fn nodes_of_v2_have_their_paths() {
    let server = Setup::new().flag("--enable-v2").start();
    let ctl = Ctl::at(server.url());
    ctl.clone().v2().ok("set /network/config 1");
    assert!(ctl.ok("history /network/config").contains("add --v2"));
    for line in ["history", "history /network/config --v2", "du /network/ --v2"] {
        let out = ctl.ok(line);
        assert!(out.contains("(v2) /network/config") && !out.contains("\\x00"), "{line}: {out}");
    }
}

#[test]
fn mistakes_lead_to_the_right_word() {
    let ctl = Ctl::tool("ctl");
    Ctl::tool("clt").fails("get", "did you mean 'quorate ctl'?");
    Ctl::tool("--check-settings").fails("--config c.yaml", "--config-file");
    ctl.fails("rm a", "did you mean 'quorate ctl del'?");
    ctl.fails("member delete a", "did you mean 'quorate ctl member remove'?");
    ctl.fails("lock l sh -c true", "put -- before");
}

#[test]
fn bash_completes_the_name_that_was_called() {
    let script = Ctl::tool("ctl").ok("completion bash")
        + "COMP_WORDS=(quorate ctl doc) COMP_CWORD=2; _quorate quorate doc ctl; echo $COMPREPLY";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), script).unwrap();
    assert_eq!(
        std::process::Command::new("bash").arg(file.path()).output().unwrap().stdout,
        b"doctor\n"
    );
    assert!(!Ctl::tool("ctl").ok("completion --help").contains("/quorate ctl"));
}

#[test]
fn endless_input_is_refused() {
    let server = Setup::new().start();
    for line in ["put key", "txn", "watch -i", "user add name --interactive=false"] {
        let mut command = std::process::Command::new(lab::testing::server::binary());
        command.args(["ctl", "--endpoints", server.url()]).args(line.split(' '));
        let zeros = std::fs::File::open("/dev/zero").expect("a device");
        let output = command.stdin(zeros).output().expect("the command runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("more than 256 MiB"), "{line}: {error}");
    }
}
