//! Finds out what a member has lost, from what is left in its directory. Changes nothing.

use std::ops::ControlFlow;

use machine::History;
use machine::membership::Membership;
use machine::salvage::Remains;
use storage::backend::{Salvage, is_missing};
use storage::datadir::DataDir;
use storage::{Disk, Fault, OpenMode, bolt, remedy, snap, wal};

use super::journal::Cause;
use crate::Config;
use crate::start::inspect::newest_record;
use crate::start::log::Log;
use crate::start::{beginning, members};

/// Returns what `fault` shows to be lost, and its text without the remedy. `None` if no repair helps against it.
pub(super) fn cause_of(fault: &machine::Fault) -> Option<(Cause, String)> {
    let (problem, remedy) = match fault {
        machine::Fault::Storage(fault) => fault.problem_and_remedy()?,
        machine::Fault::Backend { bucket, what } => {
            (format!("backend bucket {bucket:?} is damaged: {what}"), remedy::DATABASE)
        }
        machine::Fault::Entry { .. } => return None,
    };
    match remedy {
        remedy::DATABASE | remedy::FILE => Some((Cause::Database, problem)),
        remedy::LOG | remedy::LOG_END | remedy::NO_LOG => Some((Cause::Log, problem)),
        _ => None,
    }
}

/// What is left.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The log if it has all that the member has promised, or else why it may not.
    pub(super) log: Result<Log, String>,
    /// Whether there is a log in which the member may have promised anything.
    pub(super) has_run: bool,
    /// Whether the database is still etcd's, so that the operator may want to go back.
    pub(super) is_etcds: bool,
    /// As far as it is known.
    pub(super) history: History,
    /// The members by the database, and by the log.
    memberships: [Membership; 2],
}

impl Evidence {
    pub(super) fn read(
        disk: &dyn Disk,
        data_dir: &DataDir,
        config: &Config,
    ) -> Result<Self, Fault> {
        let remains = remains(disk, data_dir);
        let is_etcds = bolt::is_database(disk, &data_dir.database()).unwrap_or(false);
        let log = match read_log(disk, data_dir, config) {
            Ok(log) => log.ok_or_else(|| "there is no log".to_owned()),
            Err(fault) => Err(fault.problem_and_remedy().ok_or(fault)?.0),
        };
        let has_run = log
            .as_ref()
            .map_or_else(|_| wal::exists(disk, data_dir.wal()), |log| Ok(!log.is_unused()))?;
        let logged =
            log.as_ref().ok().and_then(|log| members::as_far_as_known(disk, data_dir, log).ok());
        let memberships = [remains.membership.clone(), logged.unwrap_or_default()];
        // The database of another member says nothing about this log.
        let is_own = |log: &Log| {
            remains.label.is_some_and(|it| {
                (it.member, it.cluster) == (log.identity.member, log.identity.cluster)
            })
        };
        let remains = if log.as_ref().is_ok_and(is_own) { remains } else { Remains::default() };
        let history = remains.label.map(|label| label.history).unwrap_or_default();
        let history = history.or(beginning::label(disk, data_dir.wal(), 0).history);
        let log = log.and_then(|log| check_whole(&log, &remains).map(|()| log));
        Ok(Self { log, has_run, is_etcds, history, memberships })
    }

    /// Returns the URLs of the members that do not have `own` ones.
    pub(super) fn peers(&self, own: &[String]) -> impl Iterator<Item = &String> {
        let members = self.memberships.iter().flat_map(Membership::members);
        members
            .filter(|member| !member.peer_urls.iter().any(|url| own.contains(url)))
            .flat_map(|member| &member.peer_urls)
    }

    /// Returns whether this member is known to be the only voter.
    pub(super) fn is_alone(&self, own: &[String]) -> bool {
        let own_id = self.log.as_ref().ok().map(|log| log.identity.member);
        let newest = self.memberships.iter().rev().find(|it| it.members().len() > 0);
        newest.is_some_and(|it| {
            own_id.or_else(|| Some(it.member_at(own)?.id)).is_some_and(|id| it.is_last_voter(id))
        })
    }
}

/// Returns false if the directory has no data, or only what a first start creates before it uses its log.
pub(crate) fn may_have_run(disk: &dyn Disk, data_dir: &DataDir) -> Result<bool, Fault> {
    let until_used = |record| {
        if matches!(record, wal::Record::State(_)) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let is_unused = || wal::visit_first_segment(disk, data_dir.wal(), until_used).unwrap_or(false);
    if (wal::exists(disk, data_dir.wal())? && !is_unused()) || snap::exists(disk, data_dir.snap())?
    {
        return Ok(true);
    }
    let is_new = remains(disk, data_dir).applied.is_some_and(|applied| applied.index == 0);
    Ok(!is_new && !is_missing(disk, &data_dir.database())?)
}

fn remains(disk: &dyn Disk, data_dir: &DataDir) -> Remains {
    let file = Salvage::open(disk, &data_dir.database()).ok();
    file.and_then(|mut file| Remains::read(&mut file).ok()).unwrap_or_default()
}

/// Opens the log for writing, with its last entries in memory.
pub(super) fn read_log(
    disk: &dyn Disk,
    data_dir: &DataDir,
    config: &Config,
) -> Result<Option<Log>, Fault> {
    let Some(record) = newest_record(disk, data_dir.wal())? else { return Ok(None) };
    let applied =
        wal::AppliedEntries { index: u64::MAX, bytes_max: config.snapshots.log_bytes_max };
    let log = Log::read(disk, data_dir.wal(), record, applied, OpenMode::ReadWrite)?;
    log.segments.check_end(disk, config.wal.segment_bytes)?;
    Ok(Some(log))
}

/// Checks that the log has not lost its end. Only the database shows that, and a refill replaces it.
fn check_whole(log: &Log, remains: &Remains) -> Result<(), String> {
    if log.is_unused() {
        return Err("the log is empty".to_owned());
    }
    if remains.label.is_some_and(|label| label.has_lost_entries) {
        return Err("a leader has found that the log lacks acknowledged entries".to_owned());
    }
    match remains.applied {
        Some(applied) if applied.index >= log.recovered.start.index && !log.contains(applied) => {
            Err(format!("the log lacks entry {}, which the database has applied", applied.index))
        }
        None if log.repair.is_some() => Err(
            "the log ends with an incomplete record, and nothing shows that it was never synced"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}
