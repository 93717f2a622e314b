//! Offline tools and starts in the places and states in which operators have data directories.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use lab::testing::client::Client;
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::server::{Server, Setup, binary};
use proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request};
use rustix::process::Signal;
use tempfile::TempDir;

use super::directory::{Directory, check, stamp, text, utl};

async fn fill(server: &Server) {
    let client = Client::connect(server).await;
    for number in 0..20 {
        client.put(format!("key {number}"), format!("value {number}")).await.expect("acknowledged");
    }
}

async fn count(server: &Server) -> usize {
    Client::connect(server).await.list("key").await.expect("it serves").kvs.len()
}

/// Returns a stopped member with 20 keys.
async fn stopped(setup: &Setup) -> Server {
    let mut server = setup.start();
    fill(&server).await;
    server.signal(Signal::TERM);
    server.wait();
    server
}

async fn raise_no_space(server: &Server, member_id: u64) {
    let (action, alarm) = (alarm_request::AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let request = AlarmRequest { action, member_id, alarm };
    Client::connect(server).await.maintenance().alarm(request).await.expect("raised");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_files_of_a_running_member_are_left_alone() {
    let server = Setup::new().flag("--backend-batch-interval=1h").start();
    fill(&server).await;
    let (root, output) = (server.data_dir(), TempDir::new().expect("a directory"));
    let database = root.join("member/snap/db");
    // A defragmentation commits all writes, regardless of the interval.
    Ctl::at(server.url()).ok("defrag");
    let restore = ["snapshot", "restore", "--skip-hash-check", "--data-dir", text(output.path())];
    utl(&[&restore[..], &[text(&database)]].concat()).expect("a restore needs no lock");
    assert_eq!(count(&Setup::new().data_dir(output.path()).start()).await, 20);
    for command in [&["hashkv"][..], &["snapshot", "status"]] {
        let refusal = utl(&[command, &[text(&database), "--timeout=100ms"]].concat())
            .expect_err("it is in use");
        assert!(refusal.contains("a running member uses it"), "{refusal}");
    }
    let report = check(root);
    assert_eq!((&report["start"], &report["format"]), (&"inUse".into(), &"quorate".into()));
    assert!(report["log"]["lastIndex"].as_u64() > Some(20), "{report}");
    assert_eq!(count(&server).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_the_log_of_a_running_member_is_reported() {
    let server = Setup::new().start();
    fill(&server).await;
    let log = server.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&log).expect("readable");
    let at = bytes.windows(8).position(|window| window == b"value 10").expect("it is logged");
    let file = fs::File::options().write(true).open(log).expect("writable");
    file.write_all_at(b"V", at as u64).expect("writable");
    let mut check =
        Ctl::tool("utl").start(&format!("check --data-dir {}", text(server.data_dir())));
    let ended = check.wait();
    assert!(ended.code == Some(1) && ended.out.contains("\ndamage "), "{}", ended.out);
}

fn run_first_remedy(report: &str) {
    let first = report.split("\n\n").nth(1).expect("a remedy");
    let commands: Vec<&str> = first.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    let script = format!("quorate() {{ \"$QUORATE\" \"$@\"; }}\n{}", commands.join("\n"));
    let output = Command::new("sh")
        .args(["-c", &script])
        .env("QUORATE", binary())
        .output()
        .expect("a shell");
    assert!(output.status.success(), "{script}\n{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_that_check_prints_lead_from_a_damaged_database_to_all_keys() {
    let server = stopped(&Setup::new()).await;
    let root = server.data_dir();
    fs::write(root.join("member/snap/db"), "damage").expect("written");
    run_first_remedy(&utl(&["check", "--data-dir", text(root)]).expect_err("damaged"));
    assert_eq!(count(&Setup::new().data_dir(root).start()).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_that_check_prints_lead_from_a_damaged_log_to_all_keys() {
    let parent = TempDir::new().expect("a directory");
    let (root, log) = (parent.path().join("it's data"), parent.path().join("the log"));
    let setup = Setup::new().data_dir(&root).flag(format!("--wal-dir={}", log.display()));
    stopped(&setup).await;
    assert!(
        check(&root)["remedies"][0]["commands"][0].as_str().expect("text").contains("--wal-dir")
    );
    let segment = log.join("0000000000000000-0000000000000000.wal");
    let file = fs::OpenOptions::new().write(true).open(&segment).expect("there");
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 1000).expect("written");

    let report =
        utl(&["check", "--data-dir", text(&root), "--wal-dir", text(&log)]).expect_err("damaged");
    assert!(
        report.contains(&format!("damage    {} is damaged at offset", segment.display())),
        "{report}"
    );
    fs::create_dir(root.join("member.old")).expect("new");
    fs::write(root.join("member.old/earlier"), "repair").expect("written");
    run_first_remedy(
        &utl(&["check", "--data-dir", text(&root), "--wal-dir", text(&log)]).expect_err("damaged"),
    );
    assert_eq!(fs::read_dir(root.join("member.old")).expect("there").count(), 1);
    assert_eq!(count(&setup.start()).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_take_over_leaves_the_directory_to_etcd() {
    let server = stopped(&Setup::new()).await;
    let root = server.data_dir();
    utl(&["convert", "--to=etcd", "--data-dir", text(root)]).expect("converted");
    let mut files = Directory::read(root);
    files.0.retain(|path, _| !path.starts_with("member/wal") && !path.ends_with("lock"));
    files.write(root);
    let before = stamp(root);
    let mut refused = Setup::new().data_dir(root).spawn();
    assert_eq!(refused.wait_code(), 1);
    assert!(refused.log().contains("--wal-dir"), "{}", refused.log());
    assert_eq!(stamp(root), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_goes_into_a_new_volume_without_the_alarms_and_needs_its_database() {
    let mut server = Setup::new().start();
    fill(&server).await;
    raise_no_space(&server, 7).await;
    server.signal(Signal::TERM);
    server.wait();
    let volume = TempDir::new().expect("a directory");
    fs::create_dir(volume.path().join("lost+found")).expect("new");
    let database = server.data_dir().join("member/snap/db");
    utl(&[
        "snapshot",
        "restore",
        text(&database),
        "--skip-hash-check",
        "--data-dir",
        text(volume.path()),
    ])
    .expect("restored");
    let setup = Setup::new().data_dir(volume.path());
    let mut server = setup.start();
    Client::connect(&server).await.put("key new", "value").await.expect("there is no alarm");
    assert_eq!(count(&server).await, 21);
    server.kill();

    fs::remove_file(volume.path().join("member/snap/db")).expect("there");
    let mut refused = setup.spawn();
    assert_eq!(refused.wait_code(), 1);
    assert!(
        refused.log().contains("it is missing or empty, but the log begins at 1"),
        "{}",
        refused.log()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_excludes_the_alarms_of_all_members() {
    let server = Setup::new().start();
    for member in [1, 2] {
        raise_no_space(&server, member).await;
    }
    assert_eq!(http1::get(server.address(), "/health").await.status, 503);
    assert_eq!(http1::get(server.address(), "/health?exclude=NOSPACE").await.status, 200);
}

#[test]
fn a_member_whose_files_are_removed_stops() {
    for part in ["member", "member/wal", "member/snap"] {
        let mut server = Setup::new().start();
        fs::remove_dir_all(server.data_dir().join(part)).expect("there");
        if part == "member/snap" {
            assert_eq!(server.wait_code(), 1);
        } else {
            // Without a log, a supervisor's restart could begin an empty store.
            server.wait_for_line("so it serves nothing");
        }
        let log = server.log();
        assert!(log.contains("it was removed while the member was running"), "{log}");
    }
}

/// Makes permissions apply to root, too.
const WITHOUT_PRIVILEGES: &str = r#"[ "$(id -u)" != 0 ] ||
    set -- setpriv --inh-caps -all --bounding-set -dac_override,-dac_read_search "$@""#;

#[test]
fn an_audit_log_that_cannot_be_rotated_is_refused() {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("audit.log");
    fs::write(&path, "").expect("ours");
    let set_mode = |mode| fs::set_permissions(&folder, fs::Permissions::from_mode(mode));
    set_mode(0o500).expect("ours");
    let setup = Setup::new().flag(format!("--audit-log={}", path.display()));
    let mut refused = setup.after_shell(WITHOUT_PRIVILEGES).spawn();
    assert_eq!(refused.wait_code(), 1);
    set_mode(0o700).expect("ours");
    assert!(refused.log().contains("cannot rotate --audit-log"), "{}", refused.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_cannot_be_written_is_refused_before_any_change() {
    let server = stopped(&Setup::new()).await;
    let (root, log) = (server.data_dir(), server.data_dir().join("member/wal"));
    let set_mode =
        |mode| fs::set_permissions(&log, fs::Permissions::from_mode(mode)).expect("ours");
    set_mode(0o500);
    let before = stamp(root);
    let mut refused = Setup::new().data_dir(root).after_shell(WITHOUT_PRIVILEGES).spawn();
    assert_eq!((refused.wait_code(), stamp(root)), (1, before));
    set_mode(0o700);
    assert!(refused.log().contains("chown"), "{}", refused.log());

    fs::remove_dir_all(root.join("member")).expect("ours");
    std::os::unix::fs::symlink("not mounted", root.join("member")).expect("new");
    assert!(check(root)["reason"].to_string().contains("mount the target"));
}

#[test]
fn a_member_starts_below_a_directory_that_it_cannot_list() {
    let parent = TempDir::new().expect("a directory");
    let root = parent.path().join("data");
    fs::create_dir(&root).expect("new");
    let set_mode =
        |mode| fs::set_permissions(parent.path(), fs::Permissions::from_mode(mode)).expect("ours");
    set_mode(0o111);
    let serves = Setup::new().data_dir(&root).after_shell(WITHOUT_PRIVILEGES).spawn().serves();
    set_mode(0o700);
    assert!(serves);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_leaves_the_files_to_the_user_of_the_member() {
    const USER: u32 = 4711;
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: only root can give files to another user");
    }
    let server = stopped(&Setup::new()).await;
    let root: &Path = server.data_dir();
    assert!(
        Command::new("chown")
            .args(["-R", &USER.to_string(), text(root)])
            .status()
            .expect("it runs")
            .success()
    );
    for tool in [&["defrag"][..], &["migrate", "--target-version=3.6"], &["convert", "--to=etcd"]] {
        utl(&[tool, &["--data-dir", text(root)]].concat()).expect("done");
        for path in stamp(root).keys() {
            assert_eq!(
                fs::metadata(path).expect("there").uid(),
                USER,
                "{tool:?}: {}",
                path.display()
            );
        }
    }
}
