//! Restores, and members that return with old or damaged disks.
//!
//! These break what raft assumes, and a restore ends the one log that [`crate::world`] checks
//! against. So a quarter of the seeds runs a second, simpler cluster with the settings of the first.
//! It knows which history each disk really belongs to, which the members have to find out.

mod cluster;
pub(crate) mod rot;

use std::path::Path;
use std::sync::Arc;

use machine::{Database, Rewrite, schema};
use node::{Restore, StartError};
use storage::backend::Options;
use storage::mem::MemDisk;
use storage::{Disk, OpenMode};

pub(crate) use self::cluster::value_of;
use self::cluster::{Cluster, Keys, Ledger};
use crate::check::{Violation, check};
use crate::disk::SimDisk;
use crate::history::Trace;
use crate::rng::Rng;

/// What an operator does to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drill {
    /// Restores a majority; the others return with their old disks.
    RestoreMajority,
    /// Restores a minority while the others run.
    RestoreMinority,
    /// Restores all, and later a majority again from the same snapshot.
    RestoreTwice,
    /// Wipes a majority and forms the cluster again; the others return with their old disks.
    FormAgain,
    /// Puts a follower back to an older copy of its disk.
    PutBack,
    /// Starts a member that has a damaged page.
    Rot,
}

impl Drill {
    /// Returns the drill of a seed, if it has one.
    pub fn of(seed: u64) -> Option<Self> {
        let mut rng = Rng::new(seed).fork(5);
        let all = [
            Self::RestoreMajority,
            Self::RestoreMinority,
            Self::RestoreTwice,
            Self::FormAgain,
            Self::PutBack,
            Self::Rot,
        ];
        rng.chance(25).then(|| rng.pick(&all))
    }

    /// Runs it on a new cluster.
    pub fn run(self, seed: u64, trace: &mut Trace) -> Result<(), Violation> {
        let mut rng = Rng::new(seed).fork(6);
        let size = rng.pick(&[3, 3, 5]);
        let mut cluster = Cluster::new(seed, size, Ledger::new(size), trace);
        cluster.note(|| format!("{self:?} of {size} members"));
        let mut all: Vec<usize> = (0..size).collect();
        all.rotate_left(rng.index(size));
        let (majority, minority) = all.split_at(size / 2 + 1);
        cluster.serve(&all)?;
        if self == Self::PutBack {
            return put_back(&mut cluster, &all);
        }
        if self == Self::Rot {
            return rot::run(&mut cluster, &all);
        }
        let backup = Backup::take(&mut cluster, all[0], &mut rng)?;
        cluster.serve(&all)?;
        if self == Self::RestoreTwice {
            backup.restore(&mut cluster, &all)?;
            cluster.serve(&all)?;
        }
        if self == Self::RestoreMinority {
            backup.restore(&mut cluster, minority)?;
        } else {
            for member in &all {
                cluster.end(*member);
            }
            if self == Self::FormAgain {
                cluster.begin_history(majority, Keys::new());
            } else {
                backup.restore(&mut cluster, majority)?;
            }
            cluster.serve(majority)?;
        }
        for _ in 0..3 {
            minority.iter().try_for_each(|member| cluster.start(*member))?;
            cluster.serve(majority)?;
            cluster.check_excluded(minority)?;
            // An election in which the excluded members are up, and may have the longer logs.
            cluster.end(rng.pick(&all));
        }
        Ok(())
    }
}

/// A follower that has forgotten acknowledged entries has to stop, and must not start again.
fn put_back(cluster: &mut Cluster<'_>, all: &[usize]) -> Result<(), Violation> {
    let follower = cluster.follower(all)?;
    cluster.end(follower);
    let copy = copy(&cluster.members[follower].disk, &cluster.members[follower].config.data_dir)
        .map_err(|error| Violation(format!("a disk cannot be copied: {error}")))?;
    cluster.serve(all)?;
    let Some((leader, term)) = cluster.leader().filter(|(leader, _)| *leader != follower) else {
        return Ok(());
    };
    cluster.end(follower);
    cluster.members[follower].disk = copy;
    cluster.start(follower)?;
    let others: Vec<usize> = all.iter().copied().filter(|member| *member != follower).collect();
    cluster.serve(&others)?;
    // Only that leader knows what the member had acknowledged, and its snapshot gives that back.
    if cluster.leader() != Some((leader, term)) || cluster.have_snapshot.contains(&follower) {
        return Ok(());
    }
    check(cluster.members[follower].process.is_none(), || {
        "a member runs with an old disk".to_owned()
    })?;
    cluster.end(leader);
    let started = cluster.try_start(follower);
    check(matches!(started, Err(StartError::Refused { .. })), || {
        format!("a member that has lost entries starts again: {started:?}")
    })
}

/// Copies a data directory to a new disk.
fn copy(from: &SimDisk, root: &Path) -> std::io::Result<SimDisk> {
    let copy = SimDisk::default();
    let (from, to) = (from.mount(), copy.mount());
    for dir in ["member/snap", "member/wal"].map(|dir| root.join(dir)) {
        to.create_dir_all(&dir)?;
        for path in from.list(&dir)?.into_iter().map(|name| dir.join(name)) {
            let source = from.open(&path, OpenMode::Read)?;
            let mut content =
                vec![0; usize::try_from(source.len()?).map_err(std::io::Error::other)?];
            source.read_exact_at(0, &mut content)?;
            let target = to.open(&path, OpenMode::CreateNew)?;
            target.write_all_at(0, &content)?;
            target.sync_data()?;
        }
        dir.ancestors().try_for_each(|dir| to.sync_dir(dir))?;
    }
    Ok(copy)
}

/// A snapshot file, and how it is restored.
struct Backup {
    file: Database,
    keys: Keys,
    revision_bump: i64,
}

impl Backup {
    fn take(cluster: &mut Cluster<'_>, member: usize, rng: &mut Rng) -> Result<Self, Violation> {
        let (snapshot, keys) = cluster.snapshot(member)?;
        // A restore of a file without members gives the old ids again, as etcdutl does with any file.
        let file = Self::write(&snapshot, rng.chance(70));
        let file = file.map_err(|error| Violation(format!("no snapshot: {error}")))?;
        Ok(Self { file, keys, revision_bump: rng.pick(&[0, 1_000_000]) })
    }

    fn write(
        snapshot: &machine::Snapshot,
        keeps_ids: bool,
    ) -> Result<Database, Box<dyn std::error::Error>> {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let open = |path| Database::open(&disk, (path, path), OpenMode::Read, Options::default());
        let (saved, edited) = (Path::new("./saved"), Path::new("./edited"));
        snapshot.image()?.write_to(&*disk, saved, &mut |_, _| {})?;
        let mut rewrite = Rewrite::new(open(saved)?);
        if keeps_ids {
            rewrite.replace(schema::MEMBERS, []);
        }
        rewrite.write(&*disk, edited, &mut |_, _| {})?;
        Ok(open(edited)?)
    }

    fn restore(&self, cluster: &mut Cluster<'_>, members: &[usize]) -> Result<(), Violation> {
        cluster.begin_history(members, self.keys.clone());
        for member in members.iter().map(|member| &cluster.members[*member]) {
            let request = Restore {
                snapshot: &self.file,
                data_dir: &member.config.data_dir,
                wal_dir: None,
                name: &member.config.name,
                cluster: &member.config.bootstrap,
                revision_bump: self.revision_bump,
            };
            node::restore(&member.disk.mount(), &request, &mut |_, _| {})
                .map_err(|error| Violation(format!("a restore fails: {error}")))?;
        }
        Ok(())
    }
}
