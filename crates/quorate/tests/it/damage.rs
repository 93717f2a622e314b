//! Damaged files: what can be repaired is, what cannot is refused, and nothing wrong is served.

use std::path::{Path, PathBuf};

use lab::testing::client::Client;
use lab::testing::server::{Server, Setup, run_to_end};
use rustix::process::Signal;

const KEYS: usize = 300;

fn value(number: usize) -> String {
    format!("value-{number:04}-{}", "x".repeat(200))
}

/// A data directory with [`KEYS`] keys, whose process was killed, so that the log is all there is.
async fn killed() -> Server {
    let mut server = Setup::new().start();
    fill(&server).await;
    server.kill();
    server
}

async fn fill(server: &Server) {
    let client = Client::connect(server).await;
    for number in 0..KEYS {
        client.put(format!("key-{number:04}"), value(number)).await.expect("acknowledged");
    }
}

fn segment(data_dir: &Path) -> PathBuf {
    let files = std::fs::read_dir(data_dir.join("member/wal")).expect("a log");
    let paths = files.map(|file| file.expect("readable").path());
    paths
        .filter(|path| path.extension().is_some_and(|name| name == "wal"))
        .max()
        .expect("a segment")
}

fn find(bytes: &[u8], text: &str) -> usize {
    find_all(bytes, text)[0]
}

fn find_all(bytes: &[u8], text: &str) -> Vec<usize> {
    let windows = bytes.windows(text.len()).enumerate();
    let found: Vec<_> = windows.filter(|(_, window)| *window == text.as_bytes()).collect();
    assert!(!found.is_empty(), "{text} is in the file");
    found.into_iter().map(|(position, _)| position).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_the_log_is_refused_by_file_offset_and_remedy() {
    let server = killed().await;
    let path = segment(server.data_dir());
    let mut bytes = std::fs::read(&path).expect("readable");
    let position = find(&bytes, &value(150));
    bytes[position] ^= 1;
    std::fs::write(&path, &bytes).expect("written");
    let mut refused = Setup::new().data_dir(server.data_dir()).spawn();
    assert_eq!(refused.wait_code(), 1);
    let log = refused.log();
    let line = log.lines().find(|line| line.contains("is damaged at offset")).expect("a reason");
    assert!(line.contains(&path.display().to_string()), "{line}");
    assert!(line.contains("restore") || line.contains("remove"), "no remedy: {line}");
    let offset: usize = line
        .split("is damaged at offset ")
        .nth(1)
        .expect("it is there")
        .split(':')
        .next()
        .expect("a number")
        .parse()
        .expect("a number");
    assert!(offset <= position && position - offset < 1000, "{offset} is not near {position}");
    // Refusing again and again changes nothing.
    assert_eq!(std::fs::read(&path).expect("readable"), bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_torn_tail_of_the_log_is_cut_off() {
    let server = killed().await;
    let path = segment(server.data_dir());
    let bytes = std::fs::read(&path).expect("readable");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("not empty") as u64 + 1;
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("writable");
    // A record of 1,024 bytes, of which only the beginning has reached the disk.
    let torn = [&1024_u64.to_le_bytes()[..], b"\x08\x02\x10\x01\x1a"].concat();
    std::os::unix::fs::FileExt::write_all_at(&file, &torn, end.next_multiple_of(8))
        .expect("written");
    drop(file);
    for _ in 0..2 {
        let server = Setup::new().data_dir(server.data_dir()).start();
        let client = Client::connect(&server).await;
        let kept = client.list("key-").await.expect("readable").kvs;
        assert_eq!(kept.len(), KEYS);
        assert!(path.with_added_extension("broken").exists());
        for (number, kv) in kept.iter().enumerate() {
            assert_eq!(kv.value, value(number));
        }
        client.put("after", "1").await.expect("acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backend_page_is_never_served() {
    let mut server = Setup::new().start();
    fill(&server).await;
    server.signal(Signal::TERM);
    server.wait_code();
    let path = server.data_dir().join("member/snap/db");
    let sound = std::fs::read(&path).expect("readable");
    let mut served = 0;
    for number in [10, 150, 290] {
        let mut bytes = sound.clone();
        // Pages that are no longer in use still hold records.
        for position in find_all(&bytes, &value(number)) {
            bytes[position + 30] ^= 0x10;
        }
        std::fs::write(&path, &bytes).expect("written");
        let mut damaged = Setup::new().data_dir(server.data_dir()).spawn();
        if damaged.serves() {
            served += 1;
            let client = Client::connect(&damaged).await;
            let got = client.get(format!("key-{number:04}")).await;
            let failure = got.expect_err("a damaged record is not an answer");
            assert!(!failure.message().is_empty(), "{failure:?}");
            // Others are as they were.
            let other = client.get("key-0000").await;
            assert!(other.is_err() || other.is_ok_and(|other| other == Some(value(0).into())));
            damaged.kill();
        } else {
            assert_eq!(damaged.wait_code(), 1, "{}", damaged.log());
            let log = damaged.log();
            assert!(log.contains("snap/db") && log.contains("damaged"), "{log}");
        }
    }
    eprintln!("{served} of 3 damaged backends were served around the damage");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_of_garbage_is_refused() {
    let server = killed().await;
    let path = server.data_dir().join("member/snap/db");
    for garbage in [vec![0; 1 << 16], vec![0xa5; 100_000], b"short".to_vec()] {
        std::fs::write(&path, &garbage).expect("written");
        let mut refused = Setup::new().data_dir(server.data_dir()).spawn();
        assert_eq!(refused.wait_code(), 1, "{}", refused.log());
        assert!(refused.log().contains(&path.display().to_string()), "{}", refused.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_database_starts_unread_after_a_crash_and_the_scrub_finds_its_damage() {
    let mut server = Setup::new().flag("--value-compression=false").start();
    fill(&server).await;
    let client = Client::connect(&server).await;
    for number in 0..90 {
        client.put(format!("large-{number}"), "l".repeat(1_000_000)).await.expect("acknowledged");
    }
    server.kill();
    let path = server.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("readable");
    for position in find_all(&bytes[..8 << 20], &value(150)) {
        bytes[position] ^= 1;
    }
    std::fs::write(&path, &bytes).expect("written");

    let setup = || Setup::new().data_dir(server.data_dir());
    let mut unaware = setup().flag("--scrub-interval=0").start();
    let client = Client::connect(&unaware).await;
    assert_eq!(client.get("key-0000").await.expect("intact"), Some(value(0).into()));
    unaware.kill();

    let mut scrubbing = setup().flag("--scrub-interval=1s").start();
    let client = Client::connect(&scrubbing).await;
    scrubbing.wait_for_line("the scrub found damage");
    let refusal = client.put("any", "").await.expect_err("the alarm is in the log before it");
    assert!(refusal.message().contains("corrupt cluster"), "{refusal}");
    // The alarm does not stop a snapshot, which reads the damaged page.
    let endpoints = format!("--endpoints={}", scrubbing.url());
    let file = server.data_dir().join("snapshot");
    let (code, _) = run_to_end(&["ctl", &endpoints, "snapshot", "save", &file.to_string_lossy()]);
    assert_ne!(code, Some(0));
    assert_eq!(scrubbing.wait_code(), 1);
    assert_eq!(setup().spawn().wait_code(), 1);
}
