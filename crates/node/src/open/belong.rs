//! Decides whether a database and a log belong together: the database holds the effect of the log's entries up to
//! its applied index, and the log has lost none of those that follow.

use std::path::Path;

use machine::membership::Membership;
use machine::{Database, EntrySum};
use proto::raftpb::EntryType;
use proto::walpb;
use storage::datadir::DataDir;
use storage::{Disk, Fault, LogPosition, remedy, snap, wal};

use super::inspect::DatabaseFindings;
use super::log::{Log, is_of_restore};

/// An open database, and what it says of itself.
type Opened<'a> = (&'a Database, &'a DatabaseFindings);

/// Checks that a directory without a log is that of a new member. A first start creates the database before the log.
pub(super) fn check_new(
    disk: &dyn Disk,
    data_dir: &DataDir,
    database: Option<Opened<'_>>,
) -> Result<(), machine::Fault> {
    let is_used = match database {
        Some((database, found)) => {
            found.applied.index > 0 || found.label.is_some() || database.has_records()?
        }
        None => false,
    };
    if is_used || snap::exists(disk, data_dir.snap())? {
        let what = format!(
            "there is no log, but {} holds the data of a member",
            data_dir.snap().display()
        );
        return Err(Fault::unusable(data_dir.wal(), what, remedy::NO_LOG).into());
    }
    Ok(())
}

/// Checks that a missing database can be made again, which needs a log that holds the whole history.
pub(super) fn check_rebuild(data_dir: &DataDir, log: &Log) -> Result<(), Fault> {
    if log.record.index == 0 {
        return Ok(());
    }
    let what = format!("it is missing or empty, but the log begins at {}", log.record.index);
    Err(Fault::unusable(&data_dir.database(), what, remedy::DATABASE))
}

/// Returns the record from which entries may lead a database that is at `applied` to the newest record.
///
/// They do if that one belongs to a leader's snapshot whose installation a crash has prevented, so that the member
/// went on with the entries of the log. They never lead to the data of a restore.
pub(super) fn older_record(
    disk: &dyn Disk,
    dir: &Path,
    applied: u64,
) -> Result<Option<walpb::Snapshot>, Fault> {
    let records = match wal::snapshot_records(disk, dir) {
        Err(Fault::Damaged { .. }) => return Ok(None),
        records => records?,
    };
    let (mut older, newer): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|record| record.index <= applied);
    Ok(older.pop().filter(|_| !newer.iter().any(is_of_restore)))
}

/// Checks that the database was made from this log, and is not older than its beginning.
pub(super) fn check_pair(
    disk: &dyn Disk,
    data_dir: &DataDir,
    (database, found): Opened<'_>,
    log: &Log,
) -> Result<(), Fault> {
    let refuse = |what| Err(Fault::unusable(&found.path, what, remedy::DATABASE));
    let (applied, start, own) = (found.applied.index, log.record.index, log.identity);
    if let Some(label) =
        found.label.filter(|it| (it.member, it.cluster) != (own.member, own.cluster))
    {
        return refuse(format!(
            "it belongs to member {:x} of cluster {:x}, but the log to member {:x} of cluster {:x}",
            label.member, label.cluster, own.member, own.cluster
        ));
    }
    if applied < start {
        return refuse(format!("it holds entries up to {applied}, but the log begins at {start}"));
    }
    if applied == 0 && database.has_records()? {
        return refuse("it holds keys, but does not say up to which entry of the log".to_owned());
    }
    let Some(applied) = found.label.and_then(|label| label.last_request) else { return Ok(()) };
    let entry = match log.entry(disk, data_dir.wal(), applied.index) {
        // A segment before the log's beginning is not needed for anything else.
        Err(fault) if fault.is_about_content() && applied.index <= start => None,
        entry => entry?,
    };
    // An entry of another term was replaced by a leader.
    let at = LogPosition { index: applied.index, term: applied.term };
    if entry.is_some_and(|entry| entry.term == at.term && EntrySum::of(at, &entry.data) != applied)
    {
        let what = format!(
            "it has applied another entry {} than the log holds: one of the two is from before the \
             cluster was restored or bootstrapped again",
            at.index
        );
        return Err(Fault::unusable(&found.path, what, remedy::HISTORY));
    }
    Ok(())
}

/// Checks that no leader has missed entries in the log.
pub(super) fn check_acknowledged(
    data_dir: &DataDir,
    found: &DatabaseFindings,
) -> Result<(), Fault> {
    if found.label.is_some_and(|label| label.has_lost_entries) {
        let what = "a leader has found that it lacks entries which this member had acknowledged";
        return Err(Fault::unusable(data_dir.wal(), what, remedy::LOG_END));
    }
    Ok(())
}

/// Checks that the member has not stopped because its data differs from that of the majority.
pub(super) fn check_not_different(found: &DatabaseFindings) -> Result<(), Fault> {
    if found.label.is_some_and(|label| label.differs) {
        let what = "this member has stopped because its data differs from that of the majority, and \
                    it may have writes that the others lack";
        return Err(Fault::unusable(&found.path, what, remedy::DIFFERENT));
    }
    Ok(())
}

/// Checks that what looks like a torn tail hides no acknowledged entries of the only voter. With
/// more voters, the files cannot show that, and the leader misses the entries instead.
pub(super) fn check_no_hole(
    found: &DatabaseFindings,
    membership: &Membership,
    log: &Log,
) -> Result<(), Fault> {
    let mut unapplied = log.recovered.entries.iter().filter(|it| it.index > found.applied.index);
    let is_alone = membership.is_last_voter(log.identity.member)
        && unapplied.all(|entry| entry.r#type() == EntryType::EntryNormal);
    // The label shows that etcd has not written the tail. etcd 3.5 commits before it syncs.
    if is_alone && found.label.is_some() {
        log.segments.check_no_hole(log.identity.member)?;
    }
    Ok(())
}

/// Checks that the log has not lost entries at its end, as far as the directory shows that.
pub(super) fn check_complete(
    disk: &dyn Disk,
    data_dir: &DataDir,
    found: &DatabaseFindings,
    log: &Log,
    segment_bytes: u64,
) -> Result<(), Fault> {
    let refuse = |what| Err(Fault::unusable(data_dir.wal(), what, remedy::LOG_END));
    if found.label.is_some() {
        // The label is written after the log was resumed, so no repair of etcd has shortened it.
        log.segments.check_end(disk, segment_bytes)?;
    }
    let LogPosition { index, term } = found.applied;
    let last = if log.is_unused() { 0 } else { log.last() };
    if index > last {
        return refuse(format!(
            "it ends with entry {last}, but the database holds entries up to {index}"
        ));
    }
    if !log.contains(found.applied) && !log.has_restored(found) {
        return refuse(format!(
            "its entry {index} is not the one of term {term} that the database has applied"
        ));
    }
    Ok(())
}
