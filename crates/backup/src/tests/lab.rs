//! A machine that is backed up, and what it held at each revision.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use machine::{Machine, Slice, schema};
use prost::Message as _;
use proto::etcdserverpb as pb;
use storage::backend::{self, Backend};
use storage::bolt::Bolt;
use storage::mem::MemDisk;
use storage::{Disk, LogPosition, OsDisk};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::ship::{Confirmation, Feed, Settings, Shipper, Source, Stats, WallClock};
use crate::{Backup, Environment, Error, Expectation, Keys, Store, Target, Time};

pub(super) const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
pub(super) const OTHER_KEY: &str = "BBECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// Revision, records, leases with their TTLs, and the auth revision.
pub(super) type Held = (i64, Vec<Bytes>, Vec<Option<i64>>, u64);

pub(super) fn paused<T>(test: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    tokio::task::LocalSet::new().block_on(&runtime.unwrap(), test)
}

pub(super) fn clock() -> Time {
    // It begins at the real time, which the files of a directory have.
    thread_local!(static START: (Time, Instant) = (Time::now(), Instant::now()));
    START.with(|(time, instant)| time.after(instant.elapsed()))
}

pub(super) fn keys(text: &str) -> Keys {
    Keys::parse(text.as_bytes()).unwrap_or_default()
}

fn store(root: &Path) -> Store {
    Store::open(&root.to_str().unwrap().parse().unwrap(), &Environment::new()).unwrap()
}

pub(super) struct Lab {
    pub(super) machine: Machine,
    pub(super) root: PathBuf,
    pub(super) keys: Keys,
    pub(super) feed: Feed,
    pub(super) stats: Arc<Stats>,
    pub(super) history: BTreeMap<i64, Held>,
    pub(super) shipper: tokio::task::JoinHandle<()>,
    _directory: TempDir,
}

impl Lab {
    /// Begins a chain. A file ends at 4 KiB.
    pub(super) async fn new(key: &str, snapshot_seconds: u64) -> Self {
        let mut lab = Self::without_chain(key, snapshot_seconds);
        lab.intervals(1).await;
        lab
    }

    pub(super) fn without_chain(key: &str, snapshot_seconds: u64) -> Self {
        let directory = TempDir::new().unwrap();
        let root = directory.path().join("store");
        std::fs::create_dir(&root).unwrap();
        let backend = Backend::open(
            Arc::new(MemDisk::new()),
            Path::new("db"),
            schema::TABLES,
            backend::Options::default(),
        );
        // A revision with two deletions is long.
        let options =
            machine::Options { compaction_batch: 3, revision_bytes_max: 300, ..Default::default() };
        let mut machine = Machine::recover(backend.unwrap(), options).unwrap();
        machine.commit().unwrap();
        let (keys, stats) = (keys(key), Arc::<Stats>::default());
        let settings = Settings {
            store: store(&root),
            keys: keys.clone(),
            interval: Duration::from_secs(10),
            snapshot_interval: Duration::from_secs(snapshot_seconds),
            retention: None,
            buffer_bytes: 64 << 10,
            token: String::new(),
            record: None,
        };
        let source = Source {
            reader: machine.reader(),
            cluster: 0xc1,
            member: 0xa1,
            clock: WallClock(Arc::new(clock)),
        };
        let (shipper, feed) = Shipper::new(settings, source, Arc::clone(&stats));
        let (history, shipper) =
            (BTreeMap::from([(1, held(&machine))]), tokio::task::spawn_local(shipper.run()));
        Self { machine, root, keys, feed, stats, history, shipper, _directory: directory }
    }

    pub(super) fn apply(&mut self, request: &pb::InternalRaftRequest) {
        let at = LogPosition { index: self.machine.applied().index + 1, term: 1 };
        let header = Some(pb::RequestHeader { id: at.index, ..Default::default() });
        let data = pb::InternalRaftRequest { header, ..request.clone() }.encode_to_vec();
        self.machine.apply(at, &data.into(), &mut Slice::new(usize::MAX)).unwrap();
        self.history.insert(self.revision(), held(&self.machine));
    }

    pub(super) fn revision(&self) -> i64 {
        self.machine.reader().revision()
    }

    /// Puts a value that does not compress.
    pub(super) fn put(&mut self, key: &str, bytes: usize) {
        let mut value = vec![0; bytes];
        aws_lc_rs::rand::fill(&mut value).unwrap();
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        };
        self.apply(&pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    pub(super) fn commit(&mut self) {
        let Some(job) = self.machine.take_commit() else { return };
        let done = job.run_and_pass(&mut |committed| self.feed.commit(committed, Instant::now()));
        self.machine.backend_done(done).unwrap();
    }

    /// Commits, confirms, and lets 10 s pass, `count` times.
    pub(super) async fn intervals(&mut self, count: usize) {
        for _ in 0..count {
            self.commit();
            self.feed.tick(Some(Confirmation {
                index: self.machine.applied().index,
                asked: Instant::now(),
            }));
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
    }

    pub(super) fn set_store_up(&self, is_up: bool) {
        let away = self.root.with_extension("away");
        let (from, to) = if is_up { (&away, &self.root) } else { (&self.root, &away) };
        std::fs::rename(from, to).unwrap();
    }

    pub(super) async fn open(&self) -> Backup {
        open(&self.root, self.keys.clone()).await
    }

    /// Returns the paths of the files in the directories `kind`.
    pub(super) async fn files(&self, kind: &str) -> Vec<String> {
        let backup = self.open().await;
        let paths = backup
            .catalog()
            .chains
            .iter()
            .flat_map(|chain| chain.files.iter().map(|file| chain.name.path(&file.name)));
        paths.filter(|path| path.contains(kind)).collect()
    }

    pub(super) async fn check(&self, target: Target, revision: i64) {
        let restored = restore(self.open().await, target).await.unwrap();
        assert_eq!(held(&restored), self.history[&revision], "{target}");
    }

    pub(super) async fn refusal(&self, target: Target) -> String {
        restore(self.open().await, target).await.map(drop).unwrap_err().to_string()
    }

    pub(super) async fn problems(&self) -> String {
        let expected = (clock(), Expectation::default());
        let verdict = self
            .open()
            .await
            .verify(expected, &std::env::temp_dir(), &mut |_, _, _| ())
            .await
            .unwrap();
        let problems = verdict
            .chains
            .iter()
            .flat_map(|result| &result.problems)
            .chain(verdict.window.as_ref().err());
        let findings = verdict.window.iter().flat_map(|window| &window.findings);
        problems.map(Error::to_string).chain(findings.map(ToString::to_string)).collect()
    }
}

pub(super) async fn open(root: &Path, keys: Keys) -> Backup {
    Backup::open(store(root), keys).await.unwrap()
}

/// Returns a machine that has started on the snapshot of `target`.
pub(super) async fn restore(mut backup: Backup, target: Target) -> Result<Machine, Error> {
    let scratch = TempDir::new().unwrap();
    let (path, progress) = (scratch.path().join("restored.db"), &mut |_, _, _| ());
    backup
        .rebuild(target, &|_| true, scratch.path(), progress)
        .await?
        .write_snapshot(&path, progress)?;
    let (disk, image): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), Bolt::open(&OsDisk, &path)?);
    let imported = machine::import(
        &disk,
        &image,
        Path::new("new"),
        Path::new("db"),
        backend::Options::default(),
        machine::sequential,
    );
    Ok(imported.unwrap().recover(machine::Options::default()).unwrap())
}

pub(super) fn held(machine: &Machine) -> Held {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let (revision, reply) = machine.reader().range(&all).unwrap();
    let leases = (1..4).map(|id| machine.lessor().stored(id).map(|lease| lease.ttl)).collect();
    (revision, reply.kvs, leases, machine.auth_revision())
}
