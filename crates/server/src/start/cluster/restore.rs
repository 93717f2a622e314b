//! What a backup means for a member that has neither log nor database: it can forbid an empty start, and
//! `--restore-from-backup` fills the data directory from it.
//!
//! The result of a restore is a member of a new cluster. Its token contains the SHA-256 of the restored data, so members that restore
//! different data cannot join each other.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{BUMP_STEP, Backup, Catalog, Chain, Keys, Parent, Scope, Store, Target, Time};
use machine::Database;
use node::{Bootstrap, Purpose, Restore};
use process::logging::PROGRESS;
use storage::bolt::Bolt;
use storage::datadir::DataDir;
use storage::{Disk, OrFault as _};

use super::{block_on, join};
use crate::config::{self, Config, Environment};

type Error = Box<dyn std::error::Error>;

/// Time for an upload, and for what two clocks may differ by.
const UPLOAD_SLACK: Duration = Duration::from_secs(5);
/// A restore must not wait for a long `--backup-interval`.
const SILENCE_MAX: Duration = Duration::from_mins(3);
const SILENCE_POLL: Duration = Duration::from_secs(5);

/// The locations that a member without data reads.
#[derive(Debug)]
pub(crate) struct Stores {
    /// `--backup-url`. It also has the revisions of earlier restores.
    own: Option<Store>,
    /// `--restore-from-url`.
    other: Option<Store>,
    keys: Keys,
    /// The token in the names of chains. A discovery does not change it.
    token: String,
}

impl Stores {
    /// Checks the settings, and contacts no store. Returns `None` if they name none.
    pub(crate) fn open(
        config: &Config,
        environment: &Environment,
    ) -> Result<Option<Self>, backup::Error> {
        let (backup, restore) = (config.backup.as_ref(), config.restore.as_ref());
        let open = |location| Store::open(location, environment);
        let stores = Self {
            own: backup.map(|it| open(&it.location)).transpose()?,
            other: restore.filter(|it| !it.is_own).map(|it| open(&it.location)).transpose()?,
            keys: Keys::read(restore.and_then(|it| it.key_file.as_deref()))?,
            token: config.cluster.token.clone(),
        };
        Ok((backup.is_some() || restore.is_some()).then_some(stores))
    }

    fn list(&self, store: &Store) -> Result<Backup, Error> {
        Ok(block_on(Backup::open(store.clone(), self.keys.clone()))??)
    }

    /// Fails if the backup shows that the member `name` of `cluster` has had data, or cannot be listed.
    pub(crate) fn check_bootstrap(&self, cluster: &Bootstrap, name: &str) -> Result<(), Error> {
        let Some(store) = &self.own else { return Ok(()) };
        tracing::info!("checking that the backup has no data of this cluster");
        let backup = self.list(store).map_err(|error| {
            format!(
                "{error}. This member has no data, and begins a new cluster only if its backup has \
                 none either. Repair the backup storage, or start once without --backup-url"
            )
        })?;
        let (own, urls) = (cluster.identity(name)?, peer_urls(cluster, name));
        let is_claim = |chain: &&Chain| {
            if chain.name.cluster == own.cluster {
                // The other founders may have begun without this one.
                chain.name.member == own.member || chain.is_from(urls)
            } else {
                // A restore, or other initial members, have given the cluster another ID.
                chain.name.has_token(&self.token)
            }
        };
        let Some(chain) = backup.catalog().chains().rfind(is_claim) else { return Ok(()) };
        Err(format!(
            "this member has no data, but its backup has data of its cluster, in the chain {}. \
             Check --data-dir, and that its volume is mounted. If the data is lost, join the other \
             members, or restore with --restore-from-backup. To begin an empty cluster on purpose, \
             set a new --initial-cluster-token",
            chain.name
        )
        .into())
    }

    /// Fails if this member has run on the same restore before: the setting was left in, and would drop the writes since.
    fn check_not_repeated(&self, source: Option<Parent>, urls: &[String]) -> Result<(), Error> {
        let Some(store) = &self.own else { return Ok(()) };
        let backup = self.list(store)?;
        let catalog = backup.catalog();
        let histories =
            catalog.histories.iter().filter(|it| source.is_none() || it.parent == source);
        let mut chains = histories.flat_map(|history| catalog.chains_of(history.id));
        let is_own = |chain: &&Chain| chain.name.has_token(&self.token) && chain.is_from(urls);
        let Some(chain) = chains.rfind(is_own) else { return Ok(()) };
        Err(format!(
            "--restore-from-backup would drop what this member has backed up in the chain {}. \
             Check that the data directory is mounted. If other members have their data, remove \
             the setting, and join them. To restore on purpose, give all members a new \
             --initial-cluster-token",
            chain.name
        )
        .into())
    }

    /// Fails if a cluster at other peer URLs still writes to the member's backup, which a restore would fork. Waits until that
    /// is clear.
    fn check_no_writer(&self, cluster: &Bootstrap) -> Result<(), Error> {
        let Some(store) = &self.own else { return Ok(()) };
        let before = self.list(store)?;
        let left = |chain: &Chain| {
            let silence = chain.pause_max().saturating_add(UPLOAD_SLACK).min(SILENCE_MAX);
            let left = chain.written().after(silence).0.saturating_sub(Time::now().0);
            Duration::from_millis(left.try_into().unwrap_or(0)).min(silence)
        };
        let wait = foreign_chains(before.catalog(), cluster)
            .into_iter()
            .map(left)
            .max()
            .unwrap_or_default();
        let written = |backup: &Backup| {
            foreign_chains(backup.catalog(), cluster).iter().map(|it| (it.written(), it.name)).max()
        };
        let end = Instant::now() + wait;
        if !wait.is_zero() {
            let seconds = wait.as_secs();
            tracing::warn!(seconds, "waiting to see whether another cluster still uses the backup");
        }
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            std::thread::sleep(left.min(SILENCE_POLL));
            if let Some((_, chain)) =
                written(&self.list(store)?).filter(|it| Some(*it) > written(&before))
            {
                return Err(format!(
                    "another cluster still writes to --backup-url, in the chain {chain}. For a \
                     drill, use --restore-from-url instead. Otherwise stop that cluster first"
                )
                .into());
            }
        }
        Ok(())
    }
}

/// Returns the chains of the current histories, unless one of them has a peer URL of `cluster`.
/// Then the backup is that cluster's own, also if a drill has forked it.
fn foreign_chains<'a>(catalog: &'a Catalog, cluster: &Bootstrap) -> Vec<&'a Chain> {
    let is_ours = |chain: &&Chain| cluster.members.iter().any(|it| chain.is_from(&it.peer_urls));
    let histories = catalog.current().into_iter();
    let chains: Vec<_> = histories.flat_map(|history| catalog.chains_of(history.id)).collect();
    if chains.iter().any(is_ours) { Vec::new() } else { chains }
}

fn peer_urls<'a>(cluster: &'a Bootstrap, name: &str) -> &'a [String] {
    cluster.members.iter().find(|it| it.name == name).map_or(&[], |it| &it.peer_urls)
}

/// Holds temporary files. While it exists, the member has never run on the files beside it.
fn scratch(config: &Config) -> PathBuf {
    config.data_dir.join("member/restore.tmp")
}

/// Removes what an interrupted restore has left.
pub(crate) fn clean_up(config: &Config, disk: &Arc<dyn Disk>) -> Result<(), Error> {
    let (scratch, wal_dir) = (scratch(config), config.wal_dir.as_deref());
    if !scratch.exists() {
        return Ok(());
    }
    let plan = node::inspect(disk, &config.data_dir, wal_dir, Purpose::Check).plan;
    let is_complete = plan.is_ok_and(|plan| plan.database.is_some() && plan.log.is_some());
    if !is_complete && config.restore.is_none() {
        let root = config.data_dir.display();
        return Err(format!(
            "a restore into {root} has not finished; start with --restore-from-backup again, or \
             empty the directory"
        )
        .into());
    }
    let data_dir = DataDir::open(&**disk, &config.data_dir, wal_dir)?;
    if !is_complete {
        tracing::warn!("the last restore from the backup has not finished; restoring again");
        for directory in [data_dir.wal(), data_dir.snap()] {
            let files =
                fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
            for file in files.filter(|path| path.is_file()) {
                fs::remove_file(&file).or_fault("remove", &file)?;
            }
        }
    }
    Ok(remove(&**disk, &scratch)?)
}

/// Restores `wanted` as the first state of `cluster`. Returns false if there is no backup yet. The peers list the ids
/// `started` as members that have run.
pub(crate) fn restore(
    config: &Config,
    started: &[u64],
    disk: &Arc<dyn Disk>,
    stores: &Stores,
    wanted: &config::Restore,
    mut cluster: Bootstrap,
) -> Result<bool, Error> {
    if wanted.point.is_none() && cluster.members.len() > 1 {
        return Err("--restore-from-backup=latest needs a cluster of one member: several members could restore different data. \
            Give them all the same CHAIN@REVISION, which `quorate utl backup list` shows".into());
    }
    let source = stores.other.as_ref().or(stores.own.as_ref()).expect("a restore has a URL");
    let mut backup = stores.list(source)?;
    if let (Err(error @ backup::Error::Unreachable(_)), None, true) =
        (backup.check_exists(), wanted.point, wanted.is_own)
    {
        block_on(source.check_marked())?
            .map_err(|error| format!("there is nothing to restore, and no proof of it: {error}"))?;
        tracing::warn!(%error, "there is nothing to restore; the member starts empty");
        return Ok(false);
    }
    let target = select(&mut backup, wanted, &cluster)?;
    let urls = peer_urls(&cluster, &config.name);
    match (wanted.is_own, wanted.point.zip(backup.catalog().chains().next())) {
        // The latest state of its own backup has all that the member has backed up.
        (true, None) => {}
        (true, Some(((_, revision), chain))) => {
            stores.check_not_repeated(Some(Parent { history: chain.history, revision }), urls)?;
        }
        (false, _) => stores.check_not_repeated(None, urls)?,
    }
    stores.check_no_writer(&cluster)?;
    if cluster.members.len() == 1 {
        // No other member has to derive the same ids, so two restores of one point can differ.
        cluster.cluster_token += &Time::now().to_string();
    }
    tracing::info!("restoring {target} from the backup");
    let (scratch, wal_dir) = (scratch(config), config.wal_dir.as_deref());
    let locked = DataDir::open(&**disk, &config.data_dir, wal_dir)?;
    disk.create_dir_all(&scratch).or_fault("create", &scratch)?;
    sync_parent(&**disk, &scratch)?;
    let path = scratch.join("snapshot.db");
    let mut prepare = || -> Result<_, Error> {
        let rebuilt = block_on(backup.rebuild(target, &|_| true, &scratch, &mut progress))??;
        let (chain, revision, confirmed) = (rebuilt.chain, rebuilt.revision(), rebuilt.confirmed);
        let sha256 = rebuilt.write_snapshot(&path, &mut progress)?;
        cluster.cluster_token = format!("{}-{sha256}", cluster.cluster_token);
        let bump = choose_bump(config, started, stores, &mut cluster, revision)?;
        Ok((chain, revision, confirmed, bump))
    };
    // The first error is the one to report.
    let (chain, revision, confirmed, revision_bump) =
        prepare().inspect_err(|_error| drop(remove(&**disk, &scratch)))?;
    // The restore takes the lock itself.
    drop(locked);
    let request = Restore {
        snapshot: &Database::Etcd(Bolt::open(&**disk, &path)?),
        data_dir: &config.data_dir,
        wal_dir,
        name: &config.name,
        cluster: &cluster,
        revision_bump,
    };
    node::restore(disk, &request, &mut |done, total| progress("installing", done, total))?;
    remove(&**disk, &scratch)?;
    tracing::info!(%chain, revision, revision_bump, %confirmed, "restored the member from the backup");
    Ok(true)
}

/// Narrows `backup` to the chains that have the `wanted` state.
fn select(
    backup: &mut Backup,
    wanted: &config::Restore,
    cluster: &Bootstrap,
) -> Result<Target, Error> {
    if let Some((chain, revision)) = wanted.point {
        backup.narrow(Scope::Chain(chain))?;
        return Ok(Target::Revision(revision));
    }
    backup.check_exists()?;
    let catalog = backup.catalog();
    let head =
        if wanted.is_own { catalog.head_of(&cluster.members[0].peer_urls) } else { catalog.head() };
    let head = head.map_err(|error| format!("{error}\nGive --restore-from-backup the CHAIN@REVISION to restore, which `quorate utl backup list` shows"))?;
    backup.narrow(Scope::History(head.id))?;
    Ok(Target::Latest)
}

/// Returns what to add to `revision`, and makes that a part of the token. Fails if a running cluster has had this member.
///
/// A member that restores late finds the chains of its own new cluster, and takes the bump that this has. If it has a chain
/// there itself, that cluster was an earlier attempt.
fn choose_bump(
    config: &Config,
    started: &[u64],
    stores: &Stores,
    cluster: &mut Bootstrap,
    revision: i64,
) -> Result<i64, Error> {
    let (mut needed, mut chains) = (BUMP_STEP, Vec::new());
    for store in stores.own.iter().chain(&stores.other) {
        let backup = stores.list(store)?;
        needed = needed.max(backup.catalog().revision_bump(revision));
        // Also of a chain that has only its notes so far.
        chains.extend(backup.catalog().names());
    }
    let token = cluster.cluster_token.clone();
    for bump in [needed - BUMP_STEP, needed] {
        cluster.cluster_token = format!("{token}-{bump}");
        let own = cluster.identity(&config.name)?;
        if bump == needed || chains.iter().any(|chain| chain.cluster == own.cluster) {
            if started.contains(&own.member) {
                return Err(join::JoinError::Bootstrapped(format!("{:x}", own.member)).into());
            }
            if chains.iter().all(|chain| chain.member != own.member) {
                return Ok(bump);
            }
        }
    }
    Ok(needed)
}

fn progress(step: &'static str, done: u64, total: u64) {
    tracing::info!(target: PROGRESS, step, percent = done * 100 / total.max(1), "restoring from the backup");
}

fn remove(disk: &dyn Disk, scratch: &Path) -> Result<(), storage::Fault> {
    fs::remove_dir_all(scratch).or_fault("remove", scratch)?;
    sync_parent(disk, scratch)
}

fn sync_parent(disk: &dyn Disk, scratch: &Path) -> Result<(), storage::Fault> {
    let member = scratch.parent().expect("it is below the data directory");
    disk.sync_dir(member).or_fault("sync", member)
}
