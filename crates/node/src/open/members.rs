//! The membership of a database that no member of ours has made, checked against the log.
//!
//! From 3.6 on etcd trusts its bucket `members`. Earlier releases trust their v2 store, which is in the snapshot
//! file, and the log; their bucket may lack promotions and new URLs, and keeps the members from before a restore.

use machine::membership::{Member, Membership};
use machine::schema::ConfState;
use storage::datadir::DataDir;
use storage::{Disk, Fault, remedy, snap};

use super::inspect::DatabaseFindings;
use super::log::{Log, is_of_restore};
use crate::snapshot::v2_store::decode_membership;

const ETCD_REMEDY: &str = "start etcd on it again, update that to the newest patch release, and remove the members that \
                      do not exist; or make a new cluster of it with `quorate utl snapshot restore member/snap/db \
                      --skip-hash-check`";

/// Returns the membership as of the applied entry. The database has `stored` in its buckets.
pub(super) fn checked(
    disk: &dyn Disk,
    data_dir: &DataDir,
    found: &DatabaseFindings,
    stored: &Membership,
    log: &Log,
) -> Result<Membership, Fault> {
    let (start, is_complete) = at_start(disk, data_dir, log)?;
    let remedy = if found.is_etcds { ETCD_REMEDY } else { remedy::LOG };
    let refuse = |what| Err(Fault::unusable(&found.path, what, remedy));
    let at_start = ConfState::of(&start);
    if let Some(recorded) = log.record.conf_state.as_ref().map(ConfState::from)
        && log.record.index > 0
        && recorded != at_start
    {
        return refuse(format!("its snapshot file has {at_start}, but the log has {recorded}"));
    }
    // Only the limit on learners, or a peer URL that is not known here, can have prevented an addition.
    let was_added =
        |member: &Member| stored.knows(member.id) || (is_complete && !member.is_learner);
    let mut logged = replay(disk, data_dir, log, start, found.applied.index, was_added)?;
    let (in_database, in_log) = (ConfState::of(stored), ConfState::of(&logged));
    let is_related = stored.members().len() == 0
        || found.applied.index == 0
        || is_of_restore(&log.record)
        || logged.members().any(|member| stored.knows(member.id));
    let may_be_stale =
        (found.is_etcds && found.storage_version.is_none()) || log.has_restored(found);
    if may_be_stale && is_complete && is_related {
        logged.cluster_version = stored.cluster_version;
        logged.downgrade = stored.downgrade.clone();
        return Ok(logged);
    }
    if in_database != in_log {
        return refuse(format!("it has {in_database}, but the log has {in_log}"));
    }
    Ok(stored.clone())
}

/// Returns the membership by the log alone, for a report.
pub(crate) fn as_far_as_known(
    disk: &dyn Disk,
    data_dir: &DataDir,
    log: &Log,
) -> Result<Membership, Fault> {
    let (start, _) = at_start(disk, data_dir, log)?;
    replay(disk, data_dir, log, start, log.recovered.hard_state.commit, |_member| true)
}

/// Returns the membership at the beginning of the log, and whether its names and URLs are known, too.
fn at_start(disk: &dyn Disk, data_dir: &DataDir, log: &Log) -> Result<(Membership, bool), Fault> {
    let record = &log.record;
    if record.index == 0 {
        return Ok((Membership::default(), true));
    }
    let file = snap::load_if_intact(disk, &snap::path(data_dir.snap(), record.term, record.index))?;
    if let Some(membership) = file.and_then(|file| decode_membership(&file.data)) {
        return Ok((membership, true));
    }
    let ConfState { voters, learners } = record.conf_state.as_ref().map_or_default(ConfState::from);
    let member = |is_learner| move |id| Member { id, is_learner, ..Member::default() };
    let members =
        voters.into_iter().map(member(false)).chain(learners.into_iter().map(member(true)));
    Ok((Membership::of(members), false))
}

/// Applies the entries up to `last` to `membership`.
fn replay(
    disk: &dyn Disk,
    data_dir: &DataDir,
    log: &Log,
    mut membership: Membership,
    last: u64,
    was_added: impl Fn(&Member) -> bool,
) -> Result<Membership, Fault> {
    log.for_each(disk, data_dir.wal(), |entry| {
        if entry.index <= last {
            machine::replay_membership(&mut membership, entry, &was_added);
        }
    })?;
    Ok(membership)
}

/// Warns of peer URLs that work only as long as no member is an etcd.
pub(super) fn warn_of_invalid_urls(membership: &Membership) {
    for url in membership.members().flat_map(|member| &member.peer_urls) {
        if let Err(error) = proto::url::Url::parse_strict(url) {
            tracing::warn!(%error, "etcd cannot parse a peer URL; correct it with `member update`");
        }
    }
}
