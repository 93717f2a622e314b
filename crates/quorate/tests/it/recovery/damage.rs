//! Data directories with a file deleted, emptied, cut, bit-flipped, or replaced by an older one or another member's.
//! The start and every `utl` command either refuse, with a remedy and without writing, or give exactly the right data.
//!
//! `QUORATE_DAMAGE_SEEDS=0..2000` runs other seeds. The directories are made by real members, so that their bytes differ
//! from run to run; a failure prints the damage.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lab::random::Random;
use lab::testing::client::Client;
use lab::testing::cluster::Cluster;
use lab::testing::server::Setup;
use proto::etcdserverpb::{CompactionRequest, HashKvRequest, MemberAddRequest};
use tempfile::TempDir;

use super::directory::{Directory, check, stamp, text, utl};

const DATABASE: &str = "member/snap/db";

/// Words of which a refusal has one.
const REMEDIES: [&str; 5] =
    ["; remove ", "; use ", "; if the log ", "; start ", "--skip-hash-check"];

/// Revision and hash of all keys.
type State = (i64, u32);

/// A directory, with the states that its database and its log end with.
#[derive(Debug, Clone)]
struct Sample {
    name: String,
    files: Directory,
    in_database: State,
    in_log: State,
}

/// The directories that one cluster leaves in its life.
#[derive(Debug)]
struct Life {
    older: Sample,
    learner: Sample,
    /// Of its voter: stopped, killed, and copied while it ran.
    subjects: Vec<Sample>,
}

async fn state(client: &Client) -> State {
    let hash = client.maintenance().hash_kv(HashKvRequest::default()).await.expect("a hash");
    (hash.get_ref().hash_revision, hash.get_ref().hash)
}

/// Writes values that no other life has. Returns the state after that.
async fn write(cluster: &Cluster, name: &str) -> State {
    let client = cluster.client(0).await;
    for number in 0..40 {
        let value = format!("{name} {number} ").repeat(number);
        client.put(format!("key {}", number % 25), value).await.expect("acknowledged");
    }
    state(&client).await
}

/// Runs a voter and a learner with `flags`, on the voter's present directory.
async fn live(cluster: &mut Cluster, name: &str, flags: &[&str]) -> Life {
    let sample = |what: &str, files, (in_database, in_log)| Sample {
        name: format!("{name}, {what}"),
        files,
        in_database,
        in_log,
    };
    for place in &mut cluster.places {
        place.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }
    cluster.rerun(0);
    let client = cluster.client(0).await;
    let add =
        MemberAddRequest { peer_urls: vec![cluster.places[1].peer.clone()], is_learner: true };
    client.cluster().member_add(add).await.expect("added");
    let (revision, _) = write(cluster, name).await;
    client
        .kv()
        .compact(CompactionRequest { revision: revision - 10, physical: true })
        .await
        .expect("compacted");
    let first = state(&client).await;
    cluster.stop(0);
    let older = sample("older", Directory::read(&cluster.data(0)), (first, first));

    cluster.rerun(0);
    let second = write(cluster, name).await;
    cluster.run(1, &cluster.list(2), "existing");
    assert!(cluster.places[1].server.as_ref().expect("it runs").serves());
    for member in [1, 0] {
        cluster.stop(member);
    }
    let learner = sample("learner", Directory::read(&cluster.data(1)), (second, second));
    let stopped = sample("stopped", Directory::read(&cluster.data(0)), (second, second));

    // From now on the database stays behind the log.
    cluster.places[0].flags = vec!["--backend-batch-interval=1h".to_owned()];
    cluster.rerun(0);
    let early = Directory::read(&cluster.data(0));
    let third = write(cluster, name).await;
    cluster.kill(0);
    let killed = sample("killed", Directory::read(&cluster.data(0)), (second, third));
    cluster.rerun(0);
    cluster.stop(0);
    let late = Directory::read(&cluster.data(0));
    let database_first = sample("database copied first", early.with_log_of(&late), (second, third));
    let log_first = sample("log copied first", late.with_log_of(&early), (third, second));
    for member in [0, 1] {
        std::fs::remove_dir_all(cluster.data(member)).expect("ours");
    }
    Life { older, learner, subjects: vec![stopped, killed, database_first, log_first] }
}

/// Returns two clusters with equal ids, indexes and terms, one of them with snapshot records, and one that was restored.
async fn lives() -> Vec<Life> {
    let mut cluster = Cluster::planned(2);
    let plain = live(&mut cluster, "plain", &[]).await;
    let with_records = live(&mut cluster, "records", &["--snapshot-count=25"]).await;
    let source = TempDir::new().expect("a directory");
    plain.older.files.write(source.path());
    let (peer, data) = (cluster.places[0].peer.clone(), cluster.data(0));
    let flags = [
        "--name=m0",
        "--initial-cluster",
        &cluster.list(1),
        "--initial-advertise-peer-urls",
        &peer,
    ];
    restore(&source.path().join(DATABASE), &data, &flags).expect("restored");
    vec![plain, with_records, live(&mut cluster, "restored", &[]).await]
}

fn restore(file: &Path, to: &Path, flags: &[&str]) -> Result<String, String> {
    let exact = ["--skip-hash-check", "--bump-revision=0"];
    utl(&[&["snapshot", "restore", text(file), "--data-dir", text(to)], &exact[..], flags].concat())
}

/// Returns a damaged directory. Its `in_database` is that of the file which it has now.
fn damaged(lives: &[Life], seed: u64) -> Sample {
    let mut random = Random::new(seed);
    let mut pick = |len: usize| random.below(len);
    let own = pick(lives.len());
    let mut sample = lives[own].subjects[pick(4)].clone();
    // The two files that matter are hit more often than the others.
    let matters = |path: &&PathBuf| path.ends_with("db") || path.starts_with("member/wal");
    let paths = sample.files.0.keys();
    let paths: Vec<&PathBuf> =
        paths.clone().chain(paths.filter(matters).cycle().take(10)).collect();
    let path = paths[pick(paths.len())].clone();
    let mut file = sample.files.0.remove(&path).expect("listed");
    let used = file.bytes.len();
    let (how, file) = match pick(9) {
        0 => ("deleted".to_owned(), None),
        kind @ 1..=3 => {
            let len = [0, pick(used + 1), pick(used + 1) / 512 * 512][kind - 1];
            file.bytes.truncate(len);
            file.len = len as u64;
            (format!("cut to {len}"), Some(file))
        }
        kind @ 4..=6 if used > 0 => {
            // Headers and the last records have code of their own.
            let at = [pick(used), pick(used.min(320)), used - 1 - pick(used.min(300))][kind - 4];
            let bit = pick(8);
            file.bytes[at] ^= 1 << bit;
            (format!("bit {bit} flipped at {at}"), Some(file))
        }
        _ => {
            let other = &lives[(own + 1 + pick(2)) % lives.len()].subjects[pick(2)];
            let source = [&lives[own].older, &lives[own].learner, other][pick(3)];
            if path.ends_with("db") {
                sample.in_database = source.in_database;
            }
            let same_kind =
                source.files.0.iter().rev().find(|(it, _)| {
                    it.extension() == path.extension() && it.parent() == path.parent()
                });
            (format!("replaced from {}", source.name), same_kind.map(|(_, file)| file.clone()))
        }
    };
    sample.name = format!("seed {seed} ({}): {} {how}", sample.name, path.display());
    sample.files.0.extend(file.map(|file| (path, file)));
    sample
}

/// One damaged directory, and the place where it is tried.
struct Trial {
    sample: Sample,
    root: PathBuf,
    scratch: TempDir,
}

impl Trial {
    /// Runs `command`, and checks that it changes nothing if it refuses, or if it `only_reads`.
    async fn run<T>(
        &self,
        only_reads: bool,
        command: impl AsyncFnOnce() -> Result<T, String>,
    ) -> Option<T> {
        let (name, before) = (&self.sample.name, stamp(&self.root));
        let outcome = command().await;
        if let Err(refusal) = &outcome {
            // For a file that is not there, the text is etcdutl's.
            let has_remedy =
                REMEDIES.iter().chain(&["db: no such file"]).any(|it| refusal.contains(it));
            assert!(has_remedy && !refusal.contains("panicked"), "{name}: {refusal}");
        }
        if only_reads || outcome.is_err() {
            assert_eq!(stamp(&self.root), before, "{name}: {:?}", outcome.as_ref().err());
        }
        outcome.ok()
    }

    /// Starts a member; returns whether it serves.
    async fn starts(&self) -> bool {
        let start = async || loop {
            // With the learner's log, a repair would wait for the voter.
            let mut server = Setup::new().flag("--auto-repair=off").data_dir(&self.root).spawn();
            if server.serves() {
                return Ok(state(&Client::connect(&server).await).await);
            }
            assert_eq!(server.wait_code(), 1, "{}: {}", self.sample.name, server.log());
            if !server.log().contains("address already in use") {
                assert!(
                    server.log().contains("quorate utl check"),
                    "{}: {}",
                    self.sample.name,
                    server.log()
                );
                return Err(server.log());
            }
        };
        let found = self.run(false, start).await;
        assert!(
            found.is_none_or(|found| found == self.sample.in_log),
            "{}: {found:?}",
            self.sample.name
        );
        found.is_some()
    }

    async fn read(&self) {
        let Sample { name, in_database: (revision, hash), .. } = &self.sample;
        let (database, output) = (self.root.join(DATABASE), self.scratch.path().join("output"));
        let restored = async || {
            restore(&database, &output, &[])?;
            Ok(utl(&["hashkv", text(&output.join(DATABASE))]).expect("it was just written"))
        };
        // A restore also replays the log, unless that is gone.
        let has_log = self.sample.files.0.keys().any(|it| it.extension() == Some("wal".as_ref()));
        let replayed = if has_log { self.sample.in_log } else { (*revision, *hash) };
        for (found, (revision, hash)) in [
            (self.run(true, async || utl(&["hashkv", text(&database)])).await, (*revision, *hash)),
            (self.run(true, restored).await, replayed),
        ] {
            assert!(
                found.as_ref().is_none_or(|it| it.starts_with(&format!("{hash}, {revision}, "))),
                "{name}: {found:?}"
            );
        }
        let status = self.run(true, async || utl(&["snapshot", "status", text(&database)])).await;
        assert!(
            status.as_ref().is_none_or(|it| it.contains(&format!(", {revision}, 25, "))),
            "{name}: {status:?}"
        );
        let output = self.scratch.path().join("from-v2");
        let from_v2 =
            ["convert", "--from=v2", "--data-dir", text(&self.root), "--output-dir", text(&output)];
        assert_eq!(
            self.run(true, async || utl(&from_v2)).await,
            None,
            "{name}: it is no directory of etcd"
        );
    }

    /// Returns whether the member starts.
    async fn all(&self) -> bool {
        let Sample { name, files, .. } = &self.sample;
        files.write(&self.root);
        let report = self.run(true, async || Ok(check(&self.root))).await.expect("a report");
        self.read().await;
        let starts = self.starts().await;
        assert_eq!(
            report["start"],
            if starts { "succeeds" } else { "refused" },
            "{name}: {report}"
        );
        assert_eq!(starts, report["remedies"] == serde_json::json!([]), "{name}: {report}");
        for tool in
            [&["defrag"][..], &["migrate", "--target-version=3.6"], &["convert", "--to=etcd"]]
        {
            files.write(&self.root);
            let tool = [tool, &["--data-dir", text(&self.root)]].concat();
            if self.run(false, async || utl(&tool)).await.is_some() {
                assert_eq!(self.starts().await, starts, "{name}: after {tool:?}");
            }
        }
        starts
    }
}

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("QUORATE_DAMAGE_SEEDS") else {
        return if lab::testing::is_full_size() { 0..100 } else { 0..12 };
    };
    let (start, end) = range.split_once("..").expect("a range like 0..2000");
    start.parse().expect("a number")..end.parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_damaged_directory_is_refused_unchanged_or_gives_the_right_data() {
    let lives = Arc::new(lives().await);
    // Starting and waiting block, so each half has a thread.
    let halves = [0, 1].map(|half| {
        let (lives, runtime) = (Arc::clone(&lives), tokio::runtime::Handle::current());
        tokio::task::spawn_blocking(move || {
            let starts = |seed: &u64| {
                let scratch = TempDir::new().expect("a directory");
                let trial = Trial {
                    sample: damaged(&lives, *seed),
                    root: scratch.path().join("data"),
                    scratch,
                };
                runtime.block_on(trial.all())
            };
            seeds().filter(|seed| seed % 2 == half).filter(starts).count()
        })
    });
    let mut served = 0;
    for half in halves {
        served += half.await.expect("no violation");
    }
    let refused = seeds().count() - served;
    println!("{served} damaged directories were served, {refused} refused");
    assert!(seeds().count() < 100 || served.min(refused) > 10, "the damage is one-sided");
}
