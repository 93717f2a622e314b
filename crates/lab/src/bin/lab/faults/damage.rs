//! Damage to the files of a member, which it has to repair with no command typed.

use std::fmt;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::api::Api;
use lab::cluster::own_id;
use tokio::time::sleep;

use super::lasting::Role;
use super::probe::Probe;
use super::table::Figures;
use super::{CALM, MEMBERS, Run};

/// The flags of members of this release. Most of the log is not needed for a start, so the database cannot be made of it.
/// Without compression, a key can be found in the file.
pub(super) const FLAGS: [&str; 4] = [
    "--auto-repair=full",
    "--snapshot-count=500",
    "--scrub-interval=2s",
    "--value-compression=false",
];

/// The store has so many values of this size.
const VALUES: usize = 1000;
const VALUE_BYTES: usize = 100_000;
const BLOCK_BYTES: usize = 4096;
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
/// Members replace one of them only after they have been connected for some seconds.
const SETTLED: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(50);

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// While the member runs. It is killed for all others.
    Page,
    DatabaseDeleted,
    DatabaseForeign,
    DatabaseOld,
    Checkpoints,
    TornRecord,
    Log,
    /// The whole directory is put back, so that the leader finds entries missing.
    DirectoryOld,
    Disk,
}

impl Damage {
    const ALL: [Self; 9] = [
        Self::Page,
        Self::DatabaseDeleted,
        Self::DatabaseForeign,
        Self::DatabaseOld,
        Self::Checkpoints,
        Self::TornRecord,
        Self::Log,
        Self::DirectoryOld,
        Self::Disk,
    ];

    /// Returns each kind with each role and a member. A wipe comes for each member. In a mixed cluster only the last two
    /// are of this release.
    pub(super) fn rounds(is_mixed: bool) -> Vec<(Self, Role, usize)> {
        let pairs = Self::ALL
            .into_iter()
            .flat_map(|damage| [(damage, Role::Leader), (damage, Role::Follower)]);
        // Only the leader that has counted the acknowledgments knows of them.
        let pairs = pairs
            .filter(|pair| *pair != (Self::DirectoryOld, Role::Leader))
            .chain([(Self::Disk, Role::Follower)]);
        let members = (usize::from(is_mixed)..MEMBERS).cycle();
        pairs.zip(members).map(|((damage, role), member)| (damage, role, member)).collect()
    }

    fn takes_new_id(self) -> bool {
        matches!(self, Self::Log | Self::DirectoryOld | Self::Disk)
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Page => "damaged page",
            Self::DatabaseDeleted => "missing database",
            Self::DatabaseForeign => "foreign database",
            Self::DatabaseOld => "old database",
            Self::Checkpoints => "damaged checkpoints",
            Self::TornRecord => "torn last record",
            Self::Log => "damaged log",
            Self::DirectoryOld => "old directory",
            Self::Disk => "empty disk",
        })
    }
}

impl Run {
    /// Runs a round in which `damage` strikes the member `victim`.
    pub(super) async fn damage_round(
        &mut self,
        damage: Damage,
        role: Role,
        victim: usize,
    ) -> Result<Figures> {
        let members = self.cluster.endpoints(&[]);
        let others = [1, 2].map(|step| members[(victim + step) % MEMBERS].clone());
        self.fill(&others[0]).await?;
        let (data, old) = (self.cluster.members[victim].data.clone(), self.directory.join("old"));
        let foreign = self.cluster.members[if victim == 1 { 2 } else { 1 }].data.clone();
        // All members lose their journal, or they would refuse a fourth repair within a day.
        for number in 0..MEMBERS {
            self.cluster.kill(number).await?;
            drop(fs::remove_file(self.cluster.members[number].data.join("member/repair")));
        }
        copy_directory(if damage == Damage::DatabaseForeign { &foreign } else { &data }, &old)?;
        (0..MEMBERS).try_for_each(|number| self.cluster.rerun(number))?;
        self.wait_until_healthy().await?;
        self.cluster.lead((victim + usize::from(role == Role::Follower)) % MEMBERS).await?;
        let load = self.start_load().await?;
        let probe = Probe::start(&others, self.rounds);
        sleep(SETTLED).await;
        let (id, began) = (own_id(&members[victim].status().await?), Instant::now());
        let mut harmed = began;
        if damage == Damage::Page {
            damage_value(&data.join("member/snap/db"))?;
            while members[victim].within(POLL * 10).status().await.is_ok() {
                ensure!(began.elapsed() < REPAIR_TIMEOUT, "the scrub finds no damage");
                harmed = Instant::now();
                sleep(POLL).await;
            }
        } else {
            self.cluster.kill(victim).await?;
            // Copying a directory takes long, and the clients run on this thread.
            tokio::task::spawn_blocking(move || strike(damage, &data, &old)).await??;
            self.cluster.rerun(victim)?;
            harmed = Instant::now();
        }
        let new_id = self.wait_for_voter(&members[victim], harmed).await?;
        let took = harmed.elapsed();
        ensure!((new_id != id) == damage.takes_new_id(), "the member {id:x} is now {new_id:x}");
        let failures = probe.failures();
        ensure!(
            failures == 0 || role == Role::Leader,
            "{failures} puts have failed at the other members"
        );
        let longest = probe.stop(began);
        sleep(CALM).await;
        self.check_load(load, false).await?;
        Ok(vec![
            ("voting again", Some(took)),
            ("longest pause of puts at the other members", Some(longest)),
        ])
    }

    /// Writes values that no client reads, unless they are there.
    async fn fill(&mut self, api: &Api) -> Result<()> {
        if api.get("cold/0").await?.count > 0 {
            return Ok(());
        }
        for number in (0..VALUES).rev() {
            let character = |_| char::from(b' ' + u8::try_from(self.random.below(95)).unwrap_or(0));
            let value: String = (0..VALUE_BYTES).map(character).collect();
            api.put(&format!("cold/{number}"), &value).await?;
        }
        Ok(())
    }

    /// Waits until `member` serves as a voter, and returns its id.
    async fn wait_for_voter(&mut self, member: &Api, began: Instant) -> Result<u64> {
        let member = member.within(Duration::from_secs(1));
        loop {
            self.cluster.check_processes()?;
            // A repaired member serves before it votes.
            if member.get("any").await.is_ok()
                && let Ok(status) = member.status().await
                && !status.is_learner
            {
                return Ok(own_id(&status));
            }
            ensure!(
                began.elapsed() < REPAIR_TIMEOUT,
                "the member is not back after {REPAIR_TIMEOUT:?}"
            );
            sleep(POLL).await;
        }
    }
}

/// Damages the directory `data` of a stopped member. `old` is an earlier copy, or that of another member.
fn strike(damage: Damage, data: &Path, old: &Path) -> Result<()> {
    let database = data.join("member/snap/db");
    match damage {
        Damage::Page => damage_value(&database)?,
        Damage::DatabaseDeleted => fs::remove_file(database)?,
        Damage::DatabaseForeign | Damage::DatabaseOld => {
            fs::rename(old.join("member/snap/db"), database)?
        }
        Damage::Checkpoints => {
            for path in ["sums", "index"]
                .map(|it| database.with_extension(it))
                .iter()
                .filter(|it| it.exists())
            {
                overwrite(path, 30, b"damage")?;
            }
        }
        Damage::TornRecord => {
            let (path, end) = end_of_log(data)?;
            // The beginning of a record of 1,024 bytes.
            overwrite(&path, end.next_multiple_of(8), b"\0\x04\0\0\0\0\0\0\x08\x02\x10\x01\x1a")?;
        }
        Damage::Log => {
            let (path, end) = end_of_log(data)?;
            overwrite(&path, end.saturating_sub(300), b"damage")?;
        }
        Damage::DirectoryOld => {
            fs::remove_dir_all(data)?;
            fs::rename(old, data)?;
        }
        Damage::Disk => fs::remove_dir_all(data)?,
    }
    Ok(())
}

/// Damages the first of the values that no client reads, which a scrub finds soon.
fn damage_value(database: &Path) -> Result<()> {
    let (file, name) = (fs::File::open(database)?, format!("cold/{}", VALUES - 1));
    let (mut block, mut found) = ([0; 400], 0);
    for offset in (0..file.metadata()?.len()).step_by(BLOCK_BYTES) {
        // The key is at the beginning of its page.
        file.read_exact_at(&mut block, offset)?;
        if block.windows(name.len()).any(|part| part == name.as_bytes()) {
            overwrite(database, offset + 1000, b"damage")?;
            found += 1;
        }
    }
    ensure!(found > 0, "{name} is not in {}", database.display());
    Ok(())
}

/// Returns the last segment, and the end of its records.
fn end_of_log(data: &Path) -> Result<(PathBuf, u64)> {
    let paths = fs::read_dir(data.join("member/wal"))?.flatten().map(|entry| entry.path());
    let path = paths
        .filter(|path| path.extension().is_some_and(|it| it == "wal"))
        .max()
        .context("no segment")?;
    let end = fs::read(&path)?.iter().rposition(|byte| *byte != 0).context("an empty segment")?;
    Ok((path, end as u64 + 1))
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
    Ok(fs::File::options().write(true).open(path)?.write_all_at(bytes, offset)?)
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir(to)?;
    lab::workspace::output(
        std::process::Command::new("cp").arg("-a").arg(from.join("member")).arg(to),
    )
    .map(drop)
}
