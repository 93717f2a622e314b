//! Snapshots become new clusters, and data directories go to etcd's format and back; what would
//! lose something is refused. With real etcds: `interop/migration/restore`.

mod revisions;

use std::fs;
use std::io::{Cursor, Write as _};
use std::path::Path;

use lab::testing::client::Client;
use lab::testing::server::{Server, Setup, run_to_end};
use proto::etcdserverpb::{CompactionRequest, HashKvRequest};

/// Hash, compacted revision, last revision.
async fn state(client: &Client) -> (u32, i64, i64) {
    let hash = client.maintenance().hash_kv(HashKvRequest::default()).await.expect("a hash");
    let hash = hash.into_inner();
    (hash.hash, hash.compact_revision, hash.hash_revision)
}

async fn fill(client: &Client) {
    for number in 0..30 {
        client.put(format!("key {}", number % 7), format!("value {number}")).await.expect("kept");
    }
    let compaction = CompactionRequest { revision: 12, physical: true };
    client.kv().compact(compaction).await.expect("it is in the past");
}

fn save(server: &Server, path: &Path) {
    let endpoints = format!("--endpoints={}", server.url());
    let (code, log) =
        run_to_end(&["ctl", &endpoints, "snapshot", "save", path.to_str().expect("text")]);
    assert_eq!(code, Some(0), "{log}");
}

fn restore(snapshot: &Path, to: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let to = format!("--data-dir={}", to.display());
    let snapshot = snapshot.to_str().expect("text");
    run_to_end(&[&["utl", "snapshot", "restore", snapshot, &to], flags].concat())
}

#[tokio::test]
async fn a_snapshot_becomes_a_new_cluster_with_the_same_content() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshot, restored) = (dir.path().join("snapshot"), dir.path().join("restored"));
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    fill(&client).await;
    let expected = state(&client).await;
    save(&server, &snapshot);
    drop(server);
    let (code, log) = restore(&snapshot, &restored, &["--bump-revision=0"]);
    assert_eq!(code, Some(0), "{log}");
    let server = Setup::new().data_dir(&restored).start();
    assert_eq!(state(&Client::connect(&server).await).await, expected);
    drop(server);
    assert!(!restored.join("member/snap/db.etcd").exists(), "no etcd has ever served it");

    // Clients with later revisions get an error.
    let bumped = dir.path().join("bumped");
    let (code, log) = restore(&snapshot, &bumped, &["--bump-revision=1000", "--mark-compacted"]);
    assert_eq!(code, Some(0), "{log}");
    let server = Setup::new().data_dir(&bumped).start();
    let client = Client::connect(&server).await;
    let (_, compacted, last) = state(&client).await;
    assert_eq!((compacted, last), (expected.2 + 1000, expected.2 + 1000));
    assert_eq!(client.get("key 1").await.expect("readable").as_deref(), Some(&b"value 29"[..]));
}

#[tokio::test]
async fn a_packed_snapshot_is_read_or_named_for_what_it_is() {
    let dir = tempfile::tempdir().expect("a directory");
    let (plain, packed) = (dir.path().join("plain"), dir.path().join("packed"));
    let server = Setup::new().start();
    fill(&Client::connect(&server).await).await;
    save(&server, &plain);
    let snapshot = fs::read(&plain).unwrap();
    let gzip = |content: &[u8]| {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(content).unwrap();
        packed.finish().unwrap()
    };
    let zip = |files: &[&[u8]]| {
        let mut packed = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (number, content) in files.iter().enumerate() {
            packed
                .start_file(format!("backup/{number}"), zip::write::SimpleFileOptions::default())
                .unwrap();
            packed.write_all(content).unwrap();
        }
        packed.finish().unwrap().into_inner()
    };
    let whole = gzip(&snapshot);
    let mut flipped = snapshot.clone();
    flipped[9000] ^= 1;
    for (number, (content, refusal)) in [
        (whole.clone(), None),
        (zip(&[b"{}", &snapshot]), None),
        (whole[..whole.len() - 9].to_vec(), Some("cannot unpack")),
        (zip(&[&snapshot, &snapshot]), Some("it holds 2 snapshots")),
        (gzip(&whole), Some("packed with gzip and gzip")),
        (b"BZh9".to_vec(), Some("packed with bzip2")),
        (gzip(&flipped), Some("/packed is not the one at its end")),
    ]
    .into_iter()
    .enumerate()
    {
        fs::write(&packed, content).unwrap();
        let restored = dir.path().join(number.to_string());
        let (code, log) = restore(&packed, &restored, &[]);
        assert!(log.contains(refusal.unwrap_or("restored snapshot")), "{log}");
        assert_eq!(log.contains("added member"), refusal.is_none(), "{log}");
        assert_eq!(log.contains("Error: expected sha256"), log.contains("at its end"), "{log}");
        assert_eq!((code == Some(0), restored.exists()), (refusal.is_none(), refusal.is_none()));
    }
    let pipe = dir.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    for (name, content) in [("piped", &snapshot[..]), ("both", &whole), ("cut", &snapshot[..8192])]
    {
        let (written, content) = (pipe.clone(), content.to_vec());
        std::thread::spawn(move || fs::write(written, content).unwrap());
        let (code, log) = restore(&pipe, &dir.path().join(name), &[]);
        assert_eq!(code == Some(0), name != "cut", "{log}");
    }
    let server = Setup::new().data_dir(&dir.path().join("1")).start();
    assert_eq!(Client::connect(&server).await.get("key 1").await.unwrap().unwrap(), "value 29");
}

#[tokio::test]
async fn a_failed_restore_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshot, target) = (dir.path().join("snapshot"), dir.path().join("new"));
    let server = Setup::new().start();
    fill(&Client::connect(&server).await).await;
    save(&server, &snapshot);
    let content = fs::read(&snapshot).expect("saved");

    let refused = |content: &[u8], reason: &str| {
        fs::write(&snapshot, content).expect("room");
        let (code, log) = restore(&snapshot, &target, &[]);
        assert!(code == Some(1) && log.contains(reason), "{log}");
        assert!(!target.exists(), "{reason}");
    };
    let mut damaged = content.clone();
    damaged[5000] ^= 1;
    refused(&damaged, "damaged or incomplete");
    refused(&content[..content.len() - 32], "snapshot missing hash");
    refused(&content[..5000], "snapshot missing hash");
    refused(b"", "snapshot missing hash");

    // Without the check, too, nothing is left, and what was there stays.
    let (parent, log) = (dir.path().join("parent"), dir.path().join("log"));
    let mut cut_leaf = content.clone();
    cut_leaf[3 * 4096..4 * 4096].fill(0);
    for content in [&content[..5000], &cut_leaf, b"", &b"no database\n".repeat(1000)] {
        fs::write(&snapshot, content).expect("room");
        let flags = ["--skip-hash-check", &format!("--wal-dir={}", log.display())];
        let (code, text) = restore(&snapshot, &parent.join("new"), &flags);
        let path = snapshot.display().to_string();
        assert!(code == Some(1) && text.contains(&path), "{text}");
        assert!(text.contains("; use") || text.contains("; restore"), "no remedy: {text}");
        assert!(!parent.exists() && !log.exists(), "{text}");
    }

    fs::write(&snapshot, &content).expect("room");
    fs::create_dir(&target).expect("new");
    fs::write(target.join("precious"), b"data").expect("room");
    let (code, log) = restore(&snapshot, &target, &[]);
    assert!(code == Some(1) && log.contains("not empty"), "{log}");
    assert_eq!(fs::read(target.join("precious")).expect("there"), b"data");
    let (code, log) = restore(&snapshot, server.data_dir(), &["--skip-hash-check"]);
    assert!(code == Some(1) && log.contains("not empty"), "{log}");
}

#[tokio::test]
async fn a_data_directory_goes_to_the_format_of_etcd_and_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let setup = Setup::new().data_dir(dir.path());
    let mut server = setup.start();
    let client = Client::connect(&server).await;
    fill(&client).await;
    let expected = state(&client).await;
    let data_dir = format!("--data-dir={}", dir.path().display());
    let convert = ["utl", "convert", "--to=etcd", &data_dir];
    let (code, log) = run_to_end(&convert);
    assert!(code == Some(1) && log.contains("another process uses"), "{log}");
    server.kill();
    let (code, log) = run_to_end(&convert);
    assert_eq!(code, Some(0), "{log}");
    let database = dir.path().join("member/snap/db");
    assert_eq!(fs::read(&database).expect("there")[16..20], 0xED0C_DAED_u32.to_le_bytes());
    let server = setup.start();
    assert_eq!(state(&Client::connect(&server).await).await, expected);
    assert!(dir.path().join("member/snap/db.etcd").exists(), "until the first scrub");
}
