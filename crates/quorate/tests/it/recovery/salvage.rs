//! `utl salvage` on the directory of a single member.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use lab::testing::client::Client;
use lab::testing::server::{Setup, binary};
use tempfile::TempDir;

use super::directory::{check, stamp, text, utl};

/// Leaves 200 keys, of which `twice` has two revisions, and `last` is only in the log.
async fn write(root: &Path, has_snapshots: bool) {
    let count = if has_snapshots { 50 } else { 10_000 };
    let mut server = Setup::new().data_dir(root).flag(format!("--snapshot-count={count}")).start();
    let client = Client::connect(&server).await;
    client.put("twice", "the superseded value").await.expect("acknowledged");
    client.put("once", "the only value").await.expect("acknowledged");
    for number in 0..197 {
        client.put(format!("key {number}"), "x".repeat(200)).await.expect("acknowledged");
    }
    client.put("twice", "current").await.expect("acknowledged");
    if has_snapshots {
        server.wait_for_line("saved snapshot");
    }
    server.signal(rustix::process::Signal::TERM);
    server.wait();
    let mut server = Setup::new().data_dir(root).flag("--backend-batch-interval=1h").start();
    Client::connect(&server).await.put("last", "in the log").await.expect("acknowledged");
    server.kill();
}

fn damage(root: &Path, value: &str, change: fn(&mut [u8])) {
    let path = root.join("member/snap/db");
    let mut bytes = fs::read(&path).expect("readable");
    while let Some(at) = bytes.windows(value.len()).position(|part| part == value.as_bytes()) {
        change(&mut bytes[at..at + value.len()]);
    }
    fs::write(path, bytes).expect("written");
}

/// Salvages and restores; returns the exit code, the report, and the number of keys.
async fn salvage(root: &Path) -> (i32, String, usize) {
    let (scratch, before) = (TempDir::new().expect("a directory"), stamp(root));
    let (file, restored) = (scratch.path().join("salvaged.db"), scratch.path().join("restored"));
    let mut command = Command::new(binary());
    let output = command
        .args(["utl", "salvage", "--data-dir", text(root), "--output", text(&file)])
        .output()
        .expect("it runs");
    assert_eq!(stamp(root), before);
    assert_eq!(fs::read_dir(scratch.path()).expect("ours").count(), 1, "{output:?}");
    utl(&["snapshot", "restore", text(&file), "--data-dir", text(&restored)])
        .expect("a snapshot with its hash");
    let server = Setup::new().data_dir(&restored).start();
    let client = Client::connect(&server).await;
    assert_eq!(client.get("twice").await.expect("it serves").expect("there"), "current");
    let mut keys = client.list("key ").await.expect("it serves").kvs.len() + 1;
    for key in ["once", "last"] {
        keys += usize::from(client.get(key).await.expect("it serves").is_some());
    }
    (
        output.status.code().expect("it exits"),
        String::from_utf8_lossy(&output.stdout).into_owned(),
        keys,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_salvage_keeps_all_that_is_intact_and_names_the_keys_that_are_lost() {
    let directory = TempDir::new().expect("a directory");
    let root = &directory.path().join("data");
    write(root, true).await;
    damage(root, "the superseded value", |value| value[0] ^= 1);
    assert!(check(root)["remedies"].to_string().contains("utl salvage"));
    let (code, report, keys) = salvage(root).await;
    assert!((code, keys) == (0, 200) && report.contains("missing   nothing"), "{report}");

    damage(root, "superseded value", |value| value.fill(0));
    let (code, report, keys) = salvage(root).await;
    assert!(
        (code, keys) == (7, 200) && report.contains("some changes of the revisions 1 to"),
        "{report}"
    );
    assert!(!report.contains("of the key"), "{report}");

    damage(root, "the only value", |value| value.fill(0));
    let (code, report, keys) = salvage(root).await;
    assert!(
        (code, keys) == (7, 199)
            && report.contains("the last change of the key \"once\", at revision 3"),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_has_lost_its_end_does_not_replace_the_database() {
    let directory = TempDir::new().expect("a directory");
    let root = &directory.path().join("data");
    write(root, false).await;
    let (code, report, keys) = salvage(root).await;
    assert!((code, keys) == (0, 200), "{report}");

    let segment = root.join("member/wal/0000000000000000-0000000000000000.wal");
    fs::File::options().write(true).open(segment).and_then(|file| file.set_len(9001)).expect("cut");
    let (code, report, keys) = salvage(root).await;
    assert!((code, keys) == (7, 199) && report.contains("the log ends with entry"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_salvage_reports_losses_of_the_log_that_look_like_a_torn_write() {
    let directory = TempDir::new().expect("a directory");
    let root = &directory.path().join("data");
    write(root, true).await;
    let path = root.join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&path).expect("readable");
    let value = bytes.windows(10).position(|part| part == b"in the log").expect("there");
    // Each record has its length in the low bytes of a word before it, and is padded to whole words.
    let next = |at: &usize| {
        Some(
            at + 8
                + usize::from(u16::from_le_bytes([bytes[*at], bytes[at + 1]])).next_multiple_of(8),
        )
    };
    let record =
        std::iter::successors(Some(0), next).take_while(|at| *at < value).last().expect("there");
    let segment = fs::File::options().write(true).open(path).expect("there");

    segment.write_all_at(&vec![0; value - record], record as u64).expect("written");
    let (code, report, keys) = salvage(root).await;
    assert!((code, keys) == (7, 199) && report.contains("data follows the last"), "{report}");

    segment.set_len(record as u64).expect("cut");
    let (code, report, keys) = salvage(root).await;
    assert!((code, keys) == (7, 199) && report.contains("the file was cut"), "{report}");
}
