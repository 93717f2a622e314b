//! `utl audit verify`, and the revisions whose line is not that of an ordinary call.

use flate2::Compression;
use flate2::write::GzEncoder;
use lab::testing::client::Client;
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::Setup;
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rustix::process::Signal;
use serde_json::json;
use tempfile::NamedTempFile;

use super::{VALUE, assert_complete, expect, flag, put, read, stop, verify};

/// Returns the lines of a run that begins at `hour`: `Start`, a put each minute, and `Stop`.
fn run(member: &str, hour: u8, revisions: &[u64]) -> Vec<String> {
    let mut calls = vec![json!({"method": "Start"})];
    for revision in revisions {
        calls.push(json!({"method": "Put", "revision": revision, "changed": true}));
    }
    calls.push(json!({"method": "Stop"}));
    let mut lines = Vec::new();
    for (minute, mut line) in calls.into_iter().enumerate() {
        line["time"] = format!("2020-01-01T{hour:02}:{minute:02}:00Z").into();
        line["member"] = member.into();
        line["run"] = hour.to_string().into();
        line["sequence"] = (minute + 1).into();
        lines.push(line.to_string());
    }
    lines
}

#[track_caller]
fn assert_verdict(parts: &[&[String]], flags: &[&str], code: i32, text: &str) {
    let ended = verify(parts.concat().join("\n"), flags);
    let is_said = ended.out.contains(text) || ended.err.contains(text);
    assert!(ended.code == Some(code) && is_said, "{ended:?}");
}

#[test]
fn each_kind_of_loss_is_named_within_the_chosen_time() {
    let first = run("a", 1, &[62, 63, 66]);
    let other = run("b", 1, &[64, 65]);
    let next = run("a", 3, &[67]);
    let restored = run("a", 3, &[63, 64, 65]);
    let since = ["--since=2020-01-01T03:00:30Z"];
    assert_verdict(&[&next, &other, &first], &[], 0, "revisions 62 to 67 and 12 lines of a, b");
    assert_verdict(&[&first[2..], &other, &first], &[], 0, "skipped 3 repeated lines");
    assert_verdict(&[&first], &[], 1, "no line for revisions 64 to 65");
    assert_verdict(&[&first], &["-wjson"], 1, r#""kind":"missing-revision""#);
    assert_verdict(&[&first[2..], &other], &[], 1, "a lacks lines 1 to 2, before");
    assert_verdict(&[&first[2..], &other], &["--since=2020-01-01T01:02:30Z"], 0, "no gap");
    assert_verdict(&[&first[..4], &other, &next], &[], 1, "a has no Stop between");
    assert_verdict(&[&first[..4], &other, &next], &since, 0, "revision 67 ");
    assert_verdict(&[&first[..3], &other], &[], 0, "a has no Stop yet");
    assert_verdict(&[&first[..3], &other], &["--revision=66"], 1, "no line for revision 66");
    let both: [&[String]; 3] = [&first, &other, &restored];
    assert_verdict(&both, &[], 1, "more than one line for revisions 63 to 65");
    assert_verdict(&both, &since, 0, "revisions 63 to 65");
    assert_verdict(&both, &["--until=2020-01-01T02:00:00Z"], 0, "revisions 62 to 66");
    assert_verdict(&[&first], &since, 1, "found no line");
    assert_verdict(&[&next], &["--since=2020-01-01T02:00:00Z"], 0, "a has no line before");
    assert_verdict(&[&["{".repeat(9 << 20)]], &[], 1, "has no audit line");
    assert_verdict(&[&run("a", 1, &[2, 1 << 62, u64::MAX])], &[], 1, "revisions 3 to 46");
    Ctl::tool("utl").fails("audit verify missing.log", "cannot read missing.log");
}

#[test]
fn logs_are_read_as_other_programs_save_them() {
    let lines = run("größe", 1, &[2, 3]);
    let each = |wrap: fn(&String) -> String| {
        lines.iter().rev().map(wrap).collect::<Vec<_>>().join("\n").into_bytes()
    };
    let windows = format!("\u{feff}{}\r\n", lines.join("\r\n"));
    for saved in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into_bytes(),
        each(|line| format!("Jan 01 01:00:00 host quorate[7]: {line}\n{{\"level\":\"info\"}}")),
    ] {
        let ended = verify(saved, &[]);
        assert!(ended.out.contains("2 to 3 and 4 lines of größe: found no gap"), "{ended:?}");
    }
    let wrapped = verify(each(|line| json!({"log": line}).to_string()), &[]);
    assert!(wrapped.err.contains("unwrap the lines"), "{wrapped:?}");
}

#[test]
fn the_empty_files_that_logrotate_leaves_are_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = "audit verify".to_owned();
    for (name, content) in [
        ("audit.log", Vec::new()),
        ("audit.log.1", run("a", 1, &[2]).join("\n").into_bytes()),
        ("audit.log.2.gz", GzEncoder::new(Vec::new(), Compression::default()).finish().unwrap()),
    ] {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        command = format!("{command} {}", path.display());
    }
    assert!(Ctl::tool("utl").ok(&command).contains("found no gap"));
}

#[test]
fn lines_without_sequence_numbers_are_checked_by_their_revisions() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/audit/0.10.0.jsonl");
    let log = std::fs::read_to_string(path).unwrap();
    let lines: Vec<_> = log.lines().map(str::to_owned).collect();
    assert_verdict(&[&lines], &[], 0, "has lines without sequence numbers");
    assert_verdict(&[&lines[..2], &lines[3..]], &[], 1, "no line for revision 3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_the_line_of_its_revision_while_it_waits() {
    let file = NamedTempFile::new().unwrap();
    let server = Setup::new().flag(flag(file.path())).start();
    let client = Client::connect(&server).await;
    let request = LockRequest { name: "a".into(), lease: 0 };
    let key = client.lock().lock(request.clone()).await.unwrap().into_inner().key;
    let mut second = client.lock();
    let waiter = tokio::spawn(async move { second.lock(request).await });
    expect(file.path(), &json!({"outcome": "waiting", "revision": 3, "changed": true}));
    client.lock().unlock(UnlockRequest { key }).await.unwrap();
    waiter.await.unwrap().unwrap();
    expect(file.path(), &json!({"method": "Lock", "outcome": "ok", "changed": null}));
    stop(server);
    expect(file.path(), &json!({"method": "Stop", "revision": 4}));
    assert_complete(file.path());
}

#[tokio::test]
async fn a_write_that_is_applied_after_its_timeout_gets_a_line() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::planned_with(2, Timers::Default);
    for place in &mut cluster.places {
        place.flags = vec![flag(&folder.path().join(&place.name))];
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client(leader).await;
    client.put("a", VALUE).await.unwrap();
    let follower = cluster.places[1 - leader].server.as_ref().unwrap();
    let file = folder.path().join(&cluster.places[leader].name);
    follower.signal(Signal::STOP);
    client.kv().put(put("late")).await.unwrap_err();
    expect(&file, &json!({"method": "Put", "outcome": "unknown"}));
    follower.signal(Signal::CONT);
    let unknown = read(&file).into_iter().find(|line| line["outcome"] == "unknown").unwrap();
    let request = unknown["request"].as_str().unwrap();
    expect(&file, &json!({"method": "LateWrite", "request": request, "revision": 3}));
    assert!(assert_complete(folder.path()).contains("revisions 2 to 3"));
}

/// Two puts have to pass the check before the log while neither is applied. A frozen follower would
/// force that, but on a busy machine the leader steps down before the follower is resumed.
#[tokio::test]
async fn the_write_that_exceeds_the_quota_fails_and_has_made_its_revision() {
    for _ in 0..20 {
        let file = NamedTempFile::new().unwrap();
        let quota = "--quota-backend-bytes=3000";
        let server = Setup::new().flag(flag(file.path())).flag(quota).start();
        let client = Client::connect(&server).await;
        let large = |key: &'static str| client.put(key, vec![0_u8; 2000]);
        let _results = tokio::join!(large("k1"), large("k2"));
        if client.list("k").await.unwrap().count == 2 {
            let line =
                json!({"method": "Put", "outcome": "failed", "revision": 3, "changed": true});
            expect(file.path(), &line);
            return;
        }
    }
    panic!("the puts have never overlapped");
}
