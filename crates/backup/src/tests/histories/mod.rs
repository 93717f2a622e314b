//! Seeded histories of writes, clock steps, pauses, restarts, restores, forks, outages of the store and damaged files. Every
//! answer of the backup has to equal the model or be a refusal.
//!
//! `QUORATE_BACKUP_SEEDS=0..5000` runs more of them. A failure prints its seed and its steps.

mod checks;
mod cluster;

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use machine::membership::{Member, Membership};
use machine::{Database, Rewrite, schema};
use parking_lot::Mutex;
use storage::OsDisk;
use storage::bolt::Bolt;
use storage::mem::MemDisk;

use super::lab::{clock, paused};
use crate::ship::Settings;
use crate::store::memory::{Files, Memory};
use crate::{Backup, Keys, Rebuilt, Scope, Store, Target};
use cluster::{Cluster, Entry, Origin, State};

const STEPS: usize = 32;
/// The first two are too small to differ from the store's clock.
const CLOCK_OFFSETS_MS: [i64; 10] =
    [-700, 700, 0, 0, 0, -20_000, 20_000, -3_600_000, 86_400_000, -86_400_000];

struct World {
    random: u64,
    files: Arc<Mutex<Files>>,
    clusters: Vec<Cluster>,
    retention: Option<Duration>,
    /// How far a clock that counts as right has been off.
    clock_error: Duration,
    /// Without one, nothing may be refused.
    has_had_fault: bool,
    has_lost_files: bool,
    story: Vec<String>,
    /// By question: how often it was refused, and answered.
    answers: BTreeMap<&'static str, [u64; 2]>,
}

#[test]
fn every_answer_equals_the_model_or_is_a_refusal() {
    let is_full = std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full");
    let usual = if is_full { "0..100" } else { "0..20" };
    let seeds = std::env::var("QUORATE_BACKUP_SEEDS").unwrap_or_else(|_| usual.to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let (mut all, mut failed) = (BTreeMap::<&str, [u64; 2]>::new(), Vec::new());
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        // The clock of a thread belongs to one runtime.
        let Ok(answers) = std::thread::spawn(move || paused(run(seed))).join() else {
            failed.push(seed);
            continue;
        };
        for (question, counts) in answers {
            all.entry(question)
                .or_default()
                .iter_mut()
                .zip(counts)
                .for_each(|(sum, count)| *sum += count);
        }
    }
    println!("refused and answered: {all:?}");
    assert_eq!(failed, [0; 0], "these seeds fail");
    assert!(
        all.values().all(|[refused, answered]| refused < &(4 * answered + 20)),
        "it refuses nearly everything"
    );
}

async fn run(seed: u64) -> BTreeMap<&'static str, [u64; 2]> {
    let (files, clusters, clock_error, has_had_fault, has_lost_files, answers) = Default::default();
    let retention = seed.is_multiple_of(2).then_some(Duration::from_mins(5));
    let story = vec![format!("seed {seed}")];
    let mut world = World {
        random: seed,
        files,
        clusters,
        retention,
        clock_error,
        has_had_fault,
        has_lost_files,
        story,
        answers,
    };
    let origin = world.origin(None, State { revision: 1, ..State::default() });
    world.start(origin);
    // Each history has some kinds of fault, so that one kind's refusals do not hide the others.
    let kinds: Vec<usize> = (0..8).filter(|_| world.below(5) < 2).collect();
    world.pass(10_000).await;
    for step in 1..=STEPS {
        match world.below(10) {
            0..3 if !kinds.is_empty() => {
                let kind = world.pick(&kinds);
                world.fault(kind).await;
            }
            0..8 => world.write(),
            _ => world.heal(),
        }
        let pause = world.pick(&[25, 55, 300, 300, 3_000, 10_000, 10_000, 70_000, 200_000]);
        world.pass(pause).await;
        if step % (STEPS / 2) == 0 {
            world.check().await;
        }
    }
    std::mem::take(&mut world.answers)
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % bound
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn unique(&mut self) -> u32 {
        u32::try_from(self.below(1 << 30)).unwrap() + 2
    }

    fn tell(&mut self, what: &str) {
        self.story.push(format!("{} {what}", clock()));
    }

    fn store(&self, writer: usize) -> Store {
        Memory { files: Arc::clone(&self.files), writer, clock }.store()
    }

    async fn open(&self, scope: Scope) -> Option<Backup> {
        let mut backup = Backup::open(self.store(usize::MAX), Keys::default()).await.ok()?;
        backup.narrow(scope).ok().map(|()| backup)
    }

    /// Returns a cluster that still exists, and one of its members.
    fn somebody(&mut self) -> (usize, usize) {
        let living: Vec<usize> =
            (0..self.clusters.len()).filter(|it| !self.clusters[*it].is_lost).collect();
        let cluster = self.pick(&living);
        (cluster, self.below(self.clusters[cluster].members.len()))
    }

    async fn pass(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        self.clusters
            .iter()
            .flat_map(|cluster| &cluster.members)
            .for_each(|member| member.confirm(ms >= 10_000));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    fn write(&mut self) {
        let ((cluster, _), choice, unique) = (self.somebody(), self.below(21), self.unique());
        self.clusters[cluster].write(choice, unique.into());
        let written = &self.clusters[cluster];
        self.tell(&format!(
            "{cluster} writes index {}, revision {}",
            written.origin.log.len(),
            written.state().revision
        ));
    }

    fn heal(&mut self) {
        let (cluster, member) = self.somebody();
        self.tell(&format!("the store works, and {cluster}.{member} runs"));
        self.clusters[cluster].start_member(member);
        self.repair_store();
    }

    fn repair_store(&self) {
        let mut files = self.files.lock();
        (files.is_down, files.is_full) = (false, false);
    }

    async fn fault(&mut self, kind: usize) {
        let ((cluster, position), coin, offset) =
            (self.somebody(), self.below(2) == 0, self.pick(&CLOCK_OFFSETS_MS));
        let names = ["clock", "pause", "stop", "crash", "outage", "damage", "restore", "fork"];
        self.tell(&format!("{} at {cluster}.{position} ({coin}, {offset})", names[kind]));
        self.has_had_fault = true;
        let member = &mut self.clusters[cluster].members[position];
        match names[kind] {
            "clock" => {
                member.clock_offset_ms.store(offset, Relaxed);
                self.clock_error =
                    self.clock_error.max(Duration::from_millis(offset.unsigned_abs() % 1000));
            }
            "pause" => member.is_paused = true,
            "stop" => member.stop().await,
            "crash" => member.crash(),
            "outage" if coin => self.files.lock().is_down = true,
            "outage" => self.files.lock().is_full = true,
            "damage" => self.damage(coin),
            "restore" => self.restore(cluster).await,
            _ => self.fork(cluster, position).await,
        }
        if coin && matches!(names[kind], "stop" | "crash") {
            self.clusters[cluster].start_member(position);
        }
    }

    /// Cuts a file short, or deletes it. Nothing can show that the newest file of a chain is gone.
    fn damage(&mut self, deletes: bool) {
        let uploads = self.files.lock().uploads.clone();
        let position = self.below(uploads.len());
        let path = &uploads[position].1;
        let changes = format!("{}/changes/", path.split_once('/').unwrap().0);
        self.tell(path);
        let stored = &mut self.files.lock().stored;
        if deletes
            && uploads[position + 1..].iter().any(|(_, later, _)| later.starts_with(&changes))
        {
            stored.remove(path);
            self.has_lost_files = true;
        } else if let Some((bytes, _)) = stored.get_mut(path) {
            bytes.truncate(bytes.len() / 2);
        }
    }

    /// Restores some point as a new cluster. The `former` one is lost, or goes on beside it, or the new one is a drill.
    async fn restore(&mut self, former: usize) {
        let ending = self.below(4);
        let revision = self.pick(&self.clusters[former].origin.log.clone()).state.revision;
        let target = self.pick(&[Target::Latest, Target::Revision(revision)]);
        let Some((rebuilt, mut state, bump)) = self.ask(Scope::All, target).await else { return };
        // As in etcd, the bump counts from the last record, and revision 1 has none.
        state.revision += bump - i64::from(state.revision == 1);
        self.check_bump(state.revision);
        let mut origin = self.origin(Some(image(rebuilt, bump)), state);
        if self.below(3) == 0 {
            // etcd's tools restore a cluster with its old ids.
            let old = self.clusters[former].origin.clone();
            (origin.id, origin.membership) = (old.id, old.membership);
        }
        self.tell(&format!("restored {target}, ending {ending}"));
        if ending < 2 {
            self.clusters[former].lose();
        }
        self.start(origin);
        if ending == 3 {
            self.pass(3_000).await;
            self.clusters.last_mut().unwrap().lose();
        }
    }

    /// The cluster comes back empty, or from older copies of its disks, or one member goes on alone.
    async fn fork(&mut self, cluster: usize, position: usize) {
        let mut origin = Origin { is_deliberate: false, ..self.clusters[cluster].origin.clone() };
        let kind = match self.pick(&["empty", "older", "forced", "forced beside the others"]) {
            "forced" | "forced beside the others" if origin.membership.members().len() == 1 => {
                "older"
            }
            kind => kind,
        };
        self.tell(kind);
        match kind {
            "empty" => {
                let empty = self.origin(None, State { revision: 1, ..State::default() });
                origin = Origin { id: origin.id, membership: origin.membership, ..empty };
            }
            "older" => origin.log.truncate(1 + self.below(origin.log.len())),
            _ => {
                let member = &self.clusters[cluster].members[position];
                let (own, others): (Vec<_>, Vec<_>) =
                    origin.membership.members().cloned().partition(|it| it.id == member.id);
                origin.membership = Membership::of(own).with_removed(others.iter().map(|it| it.id));
                origin.log.truncate(member.applied());
                origin.is_deliberate = true;
            }
        }
        let former = &mut self.clusters[cluster];
        if kind == "forced beside the others" && former.members.len() > 1 {
            former.members.remove(position).crash();
        } else {
            former.lose();
        }
        self.start(origin);
        // Older copies show only until the cluster has overtaken its backup, so the store has to answer by then.
        if kind == "older" {
            self.repair_store();
            self.pass(200).await;
            self.pass(200).await;
        }
    }

    fn origin(&mut self, image: Option<MemDisk>, state: State) -> Origin {
        let (id, size) = (self.unique(), self.pick(&[1, 3, 3]));
        let label =
            machine::History { origin: if image.is_some() { id } else { 1 }, first_request: id };
        let member =
            |id: u64| Member { id, peer_urls: vec![format!("http://{id}")], ..Member::default() };
        let membership = Membership::of((u64::from(id)..).take(size).map(member));
        let log = vec![Entry { request: Bytes::new(), acknowledged: clock(), state }];
        Origin {
            id: id.into(),
            label,
            membership,
            is_deliberate: image.is_some(),
            image: image.map(Rc::new),
            log,
        }
    }

    fn start(&mut self, origin: Origin) {
        let settings = Settings {
            store: self.store(self.clusters.len()),
            keys: Keys::default(),
            interval: Duration::from_secs(10),
            snapshot_interval: Duration::from_mins(4),
            retention: self.retention,
            buffer_bytes: self.pick(&[2 << 10, 1 << 20, 1 << 20]),
            token: String::new(),
            record: None,
        };
        self.has_had_fault |= settings.buffer_bytes < 1 << 20;
        // A cluster keeps its settings.
        let backers = 1 + usize::from(origin.id % 2 == 1);
        self.tell(&format!(
            "{} starts as {:x} at index {}",
            self.clusters.len(),
            origin.id,
            origin.log.len()
        ));
        self.clusters.push(Cluster::start(origin, backers, settings));
    }
}

/// Returns a disk with what `snapshot restore --bump-revision` makes of `rebuilt`.
fn image(rebuilt: Rebuilt, bump: i64) -> MemDisk {
    let (directory, disk) = (tempfile::tempdir().unwrap(), MemDisk::new());
    let path = directory.path().join("snapshot");
    rebuilt.write_snapshot(&path, &mut |_, _, _| ()).unwrap();
    let mut rewrite = Rewrite::new(Database::Etcd(Bolt::open(&OsDisk, &path).unwrap()));
    let mut meta: BTreeMap<Bytes, Bytes> =
        rewrite.pairs(schema::META).unwrap().into_iter().collect();
    let bumped = schema::record_key(rewrite.bump_revision(bump).unwrap(), false);
    meta.insert(schema::SCHEDULED_COMPACT.into(), bumped);
    rewrite.replace(schema::META, meta);
    rewrite.write(&disk, Path::new("restored"), &mut |_, _| ()).unwrap();
    disk
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let paths: Vec<String> = self.files.lock().stored.keys().cloned().collect();
            println!("{}\n{}", self.story.join("\n"), paths.join("\n"));
        }
    }
}
