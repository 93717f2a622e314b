//! Creates the data directory of a member of a new cluster from a snapshot, like `etcdutl snapshot restore`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use machine::membership::{Member, Membership};
use machine::{Database, ImageError, Rewrite, schema};
use proto::etcdserverpb::Metadata;
use proto::raftpb;
use storage::backend::Backend;
use storage::bolt::UnfinishedImage;
use storage::datadir::DataDir;
use storage::wal::{self, Wal};
use storage::{Disk, LogPosition, OrFault as _};

use super::log::append_record;
use super::new_cluster::{BOOTSTRAP_TERM, NewCluster};
use crate::standby::plan::REVISION_BUMP;
use crate::{Bootstrap, StartError};

/// The beginning of 2026, from which [`raised_revision`] counts.
const CLOCK_EPOCH_MS: u64 = 1_767_225_600_000;
/// More than a cluster writes on average. Revisions keep to 14 digits, which Lua's clients print exactly, until 2057.
const REVISIONS_PER_MS: u64 = 100;

/// What is to be restored, and for which member.
#[derive(Debug)]
pub struct Restore<'a> {
    /// A snapshot, or the database of a member.
    pub snapshot: &'a Database,
    /// The new data directory.
    pub data_dir: &'a Path,
    /// The directory of the WAL, if not in the data directory.
    pub wal_dir: Option<&'a Path>,
    /// The member's name in `cluster`.
    pub name: &'a str,
    /// The new cluster. Each of its members restores the same snapshot.
    pub cluster: &'a Bootstrap,
    /// By how much the revision increases, so that no client sees it go back. If it does, all earlier revisions are
    /// marked as compacted.
    pub revision_bump: i64,
}

impl Restore<'_> {
    /// Returns the `revision_bump` after which no client of the old cluster sees the revision go back.
    ///
    /// Several members restore separately and have to agree, so their result depends on the snapshot alone.
    pub fn safe_bump(
        snapshot: &Database,
        cluster: &Bootstrap,
        unix_ms: u64,
    ) -> Result<i64, storage::Fault> {
        let from = snapshot.last_revision()?;
        let to = raised_revision(from, if cluster.members.len() == 1 { unix_ms } else { 0 });
        Ok(to.max(snapshot.restored_revision_min()?).saturating_sub(from))
    }
}

/// Returns a revision that is above those of a cluster which an earlier restore or force has made of the same data. The
/// data itself has no trace of that cluster, so the clock decides.
///
/// The result stays with the clock if it can. A billion more would be three hours ahead of the
/// clock, and a second attempt in that time would use the same revisions again.
pub(super) fn raised_revision(from: i64, unix_ms: u64) -> i64 {
    let revision = unix_ms.saturating_sub(CLOCK_EPOCH_MS).saturating_mul(REVISIONS_PER_MS);
    let by_clock = i64::try_from(revision).ok().filter(|by_clock| *by_clock > from);
    by_clock.unwrap_or_else(|| from.saturating_add(REVISION_BUMP))
}

/// Why a snapshot cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot is damaged, or the disk failed.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The member is not part of the cluster, or the disk failed.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl From<storage::Fault> for RestoreError {
    fn from(fault: storage::Fault) -> Self {
        Self::Start(fault.into())
    }
}

/// Creates the data directory. `progress` is called with the number of bytes written and their total.
pub fn restore(
    disk: &Arc<dyn Disk>,
    request: &Restore<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), RestoreError> {
    restore_database(disk, request, progress)?.finish()
}

/// A restored data directory that still lacks the end of its database, and its log. Servers and
/// tools refuse it.
#[derive(Debug)]
#[must_use = "the restore is incomplete"]
pub struct RestoredDatabase {
    disk: Arc<dyn Disk>,
    data_dir: DataDir,
    image: UnfinishedImage,
    new: NewCluster,
}

impl RestoredDatabase {
    /// Completes the data directory.
    pub fn finish(self) -> Result<(), RestoreError> {
        let Self { disk, data_dir, image, new } = self;
        image.finish(&*disk)?;
        disk.sync_dir(data_dir.snap()).or_fault("sync", data_dir.snap())?;
        for member in &new.members {
            tracing::info!(
                "cluster-id" = format!("{:x}", new.identity.cluster),
                "added-peer-id" = format!("{:x}", member.id),
                "added-peer-peer-urls" = member.peer_urls.join(","),
                "added member"
            );
        }
        write_log(&disk, &data_dir, new)
    }
}

/// The first and long part of [`restore`]. The caller may verify the snapshot meanwhile.
pub fn restore_database(
    disk: &Arc<dyn Disk>,
    request: &Restore<'_>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<RestoredDatabase, RestoreError> {
    let bump = request.revision_bump;
    let new = new_cluster(request.snapshot, request.name, request.cluster, bump)?;
    let applied = new.entries.len() as u64;

    let mut rewrite = Rewrite::new(request.snapshot.clone());
    let number = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let mut meta: BTreeMap<Bytes, Bytes> = rewrite.pairs(schema::META)?.into_iter().collect();
    meta.insert(schema::CONSISTENT_INDEX.into(), number(applied));
    meta.insert(schema::TERM.into(), number(BOOTSTRAP_TERM));
    if request.revision_bump > 0 {
        let revision = rewrite.bump_revision(request.revision_bump)?;
        tracing::info!(
            revision = revision.main,
            "all revisions up to this one are marked as compacted"
        );
        let revision = Bytes::copy_from_slice(&schema::revision_bytes(revision));
        meta.insert(schema::SCHEDULED_COMPACT.into(), revision);
    }
    rewrite.replace(schema::META, meta);
    let stored = |member: &Member| (schema::member_key(member.id), schema::member_value(member));
    rewrite.replace(schema::MEMBERS, new.members.iter().map(stored));
    rewrite.replace(schema::MEMBERS_REMOVED, []);
    // They are about members that are gone. A member that is over its quota raises its own.
    let alarms = rewrite.pairs(schema::ALARM)?.len();
    if alarms > 0 {
        tracing::warn!(alarms, "the alarms of the old members are not restored");
        rewrite.replace(schema::ALARM, []);
    }

    let data_dir = DataDir::open(&**disk, request.data_dir, request.wal_dir)?;
    let image = rewrite.write_unfinished(&**disk, &data_dir.database(), progress)?;
    Ok(RestoredDatabase { disk: Arc::clone(disk), data_dir, image, new })
}

/// Derives the new cluster as etcd does, unless that gives one of the ids in `source`: a member that returns with its old
/// data would then be taken for a new one. All members that restore the same data derive the same ids.
fn new_cluster(
    source: &Database,
    name: &str,
    cluster: &Bootstrap,
    revision_bump: i64,
) -> Result<NewCluster, StartError> {
    let (new, old) = (NewCluster::new(cluster, name)?, source.membership()?);
    if !new.members.iter().any(|member| old.knows(member.id)) {
        return Ok(new);
    }
    let cluster_token =
        format!("{}-{:08x}-{revision_bump}", cluster.cluster_token, source.origin()?);
    tracing::info!(
        "initial-cluster-token" = cluster_token,
        "the old cluster had the same token and peer URLs; using another token, so that its members cannot join"
    );
    NewCluster::new(&Bootstrap { cluster_token, ..cluster.clone() }, name)
}

/// Makes a member of a new cluster of `backend`, which holds keys and is the database of `data_dir`. The name is the member's in
/// `cluster`.
pub fn create_member(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    backend: &Backend,
    (name, cluster): (&str, &Bootstrap),
) -> Result<(), RestoreError> {
    let new = new_cluster(&Database::Ours(backend.clone()), name, cluster, 0)?;
    let applied = LogPosition { index: new.entries.len() as u64, term: BOOTSTRAP_TERM };
    machine::set_members(backend, &Membership::of(new.members.clone()), applied)?;
    backend.finish();
    write_log(disk, data_dir, new)
}

/// Writes a log with a snapshot record after the entries that create the cluster. Its only hard state comes last, so that
/// no part of it is a valid log.
fn write_log(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    new: NewCluster,
) -> Result<(), RestoreError> {
    let hard_state = raftpb::HardState { vote: new.members[0].id, ..new.hard_state() };
    let position = LogPosition { index: hard_state.commit, term: hard_state.term };
    let identity = Metadata { node_id: new.identity.member, cluster_id: new.identity.cluster };
    let options = wal::Options::default();
    let mut wal = Wal::create(Arc::clone(disk), data_dir.wal(), identity, options)?;
    wal.append(&new.entries, None)?;
    append_record(&**disk, data_dir, &mut wal, position, &Membership::of(new.members), hard_state)?;
    Ok(wal.sync()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raise_is_above_earlier_raises_of_any_data() {
        let now = CLOCK_EPOCH_MS + 1_000_000_000;
        let first = raised_revision(7, now);
        let second = raised_revision(first + 1, now + 1000);
        let again = raised_revision(first + 1, now + 2000);
        assert!(first + 1 < second && second < again);
        assert!(again < raised_revision(7, now + 3000));
        assert_eq!(raised_revision(again, now), again + REVISION_BUMP, "the clock is behind");
    }
}
