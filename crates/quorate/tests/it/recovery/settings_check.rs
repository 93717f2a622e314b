//! `--check-settings` agrees with a start, and changes nothing.

use std::fs::{self, File};
use std::path::Path;

use lab::testing::authority::Authority;
use lab::testing::client::Client;
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, free_port};
use tempfile::TempDir;

use super::directory::{Directory, stamp};
use crate::releases::unpack_directory;

/// Asserts the exit code of the check, and a `text` among its errors and warnings.
#[track_caller]
fn check(setup: &Setup, code: i32, text: &str) {
    let mut process = setup.clone().flag("--check-settings").spawn();
    assert_eq!(process.wait_code(), code, "{setup:?}\n{}", process.log());
    assert!(process.log().contains(text), "{text}: {}", process.log());
}

#[test]
fn a_check_refuses_what_a_first_start_refuses() {
    let port = free_port();
    let twice = format!("--listen-client-urls=http://0.0.0.0:{port},http://127.0.0.1:{port}");
    for (flag, text) in [
        (twice.as_str(), "both have"),
        ("--listen-client-urls=http://192.0.2.1:2379", "cannot assign"),
        ("--listen-client-urls=unix:///no/such/directory", "does not exist"),
        ("--log-outputs=missing/", "it is a directory"),
        ("--initial-cluster-state=existing", "no other member to join"),
        ("--replica", "--replica is for a learner"),
        ("--name=other", "couldn't find local name"),
        ("--auth-token=jwt,sign-method=none", "quorate: "),
    ] {
        let root = TempDir::new().unwrap();
        let setup = Setup::new().data_dir(&root.path().join("data")).flag(flag);
        check(&setup, 1, text);
        assert!(stamp(root.path()).is_empty(), "{flag}");
        assert_eq!(setup.spawn().wait_code(), 1, "{flag}");
    }
}

#[test]
fn a_check_follows_the_link_to_an_audit_log() {
    let root = TempDir::new().unwrap();
    std::os::unix::fs::symlink("volume/audit.log", root.path().join("link")).unwrap();
    let setup = Setup::new().in_directory(root.path()).flag("--audit-log=link");
    check(&setup, 1, "does not exist");
    fs::create_dir(root.path().join("volume")).unwrap();
    check(&setup, 0, "");
}

#[test]
fn a_check_after_a_flag_without_its_value_starts_no_member() {
    check(&Setup::new().flag("--initial-cluster-token"), 2, "initial-cluster-token");
}

#[test]
fn a_check_of_a_founder_goes_on_without_its_peers() {
    let cluster = Cluster::planned(3);
    let setup = cluster.setup(0, &cluster.list(3), "new");
    check(&setup, 0, "");
    check(&setup.clone().flag("--auto-repair=full"), 0, "");
    check(&setup.clone().flag("--force-new-cluster"), 1, "--force-new-cluster");
    check(&setup.flag("--replica"), 1, "--replica is for a learner");
    check(&cluster.setup(0, &cluster.list(3), "existing").flag("--replica"), 0, "");
    assert!(!cluster.data(0).exists());
}

#[test]
fn a_check_creates_no_certificate_log_or_socket() {
    let root = TempDir::new().unwrap();
    let setup = Setup::new()
        .in_directory(root.path())
        .data_dir(Path::new("data"))
        .client_url("unixs://socket:0")
        .flag("--auto-tls")
        .flag("--peer-auto-tls")
        .flag("--log-outputs=stderr,log")
        .flag("--audit-log=audit/log");
    check(&setup, 0, "");
    assert!(stamp(root.path()).is_empty());
    setup.start();
}

#[test]
fn a_check_has_the_warnings_and_values_of_a_start() {
    let authority = Authority::new();
    let other = Authority::new();
    authority.sign_member("peer", &["127.0.0.1"], 1);
    let setup = Setup::new()
        .flag(format!("--listen-peer-urls=https://127.0.0.1:{}", free_port()))
        .flag(format!("--peer-cert-file={}", authority.path("peer.pem").display()))
        .flag(format!("--peer-key-file={}", authority.path("peer.key").display()))
        .flag(format!("--peer-trusted-ca-file={}", other.path("ca.pem").display()));
    check(&setup, 0, "own certificate will be refused");
    let open = Setup::new().flag(format!("--listen-peer-urls=http://0.0.0.0:{}", free_port()));
    check(&open, 0, "warning: the peer port has no TLS");
    let table = Ctl::tool("--check-settings").ok("--name=unused");
    let table = table.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(table.contains("compaction-batch-limit default 8192"), "{table}");
    assert!(!table.contains("backend-batch-interval default 0s"), "{table}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_works_beside_a_member_and_on_its_files() {
    let root = TempDir::new().unwrap();
    let data = root.path().join("data");
    let mut server = Setup::new().data_dir(&data).start();
    let setup = Setup::new().data_dir(&data).client_url(server.url());
    let new_log = format!("--wal-dir={}", root.path().join("log").display());
    check(&setup, 0, "");
    check(&setup.clone().flag(&new_log), 1, "there is no log");
    check(&Setup::new().client_url(server.url()), 0, "another process has this address");
    Client::connect(&server).await.put("key", "value").await.expect("it still serves");
    server.kill();

    let copy = TempDir::new().unwrap();
    Directory::read(&data).write(copy.path());
    let setup = setup.data_dir(copy.path());
    let before = stamp(copy.path());
    check(&setup, 0, "");
    check(&setup.clone().flag("--force-new-cluster"), 0, "removes no member");
    check(&setup.clone().flag(new_log), 1, "there is no log");
    assert_eq!(stamp(copy.path()), before);
    fs::write(copy.path().join("member/snap/db"), vec![7; 1 << 16]).unwrap();
    check(&setup, 1, "is damaged");
}

#[test]
fn a_check_reads_the_files_of_a_stopped_and_of_a_running_etcd() {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/etcd");
    for (name, code, text) in [("3.5.16-promoted", 0, ""), ("3.5.16-v2-killed", 1, "the v2 API")] {
        let data = unpack_directory(&recorded.join(name));
        let setup = Setup::new().data_dir(data.path());
        let before = stamp(data.path());
        check(&setup, code, text);
        let database = File::open(data.path().join("member/snap/db")).unwrap();
        database.lock().expect("the lock that etcd takes");
        check(&setup, code, text);
        assert_eq!(stamp(data.path()), before);
    }
}
