//! The states in which a killed etcd leaves its database and its log, although Quorate never does.
//!
//! * etcd applies committed entries while it is still writing them to its log. A follower that is
//!   killed while it catches up may have entry 14 in its database, and a log that ends with entry
//!   9. It has not acknowledged the missing entries, so the database counts as a leader's snapshot.
//! * etcd reads the applied index and its term one after the other. The stored term may therefore
//!   be that of an adjacent entry.

use machine::membership::Membership;
use machine::schema::ConfState;
use storage::datadir::DataDir;
use storage::{Disk, Fault, LogPosition};

use super::inspect::DatabaseFindings;
use super::log::Log;
use super::members;

const REMEDY: &str = "start etcd on it once more, wait until it has caught up, and stop it cleanly";

/// Why a log lacks the last entry that etcd's database has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// The log has the entry, under its true term.
    AdjacentTerm,
    /// The entry was applied before it was logged.
    DatabaseAhead,
}

/// Returns `None` if the log has the entry, or if no kill explains its absence.
pub(super) fn explain(
    found: &DatabaseFindings,
    members: &Membership,
    log: &Log,
) -> Option<Mismatch> {
    let has_run = !log.is_unused() && !log.is_just_restored() && !log.has_restored(found);
    if !found.is_etcds || !has_run || log.contains(found.applied) {
        return None;
    }
    let LogPosition { index, term } = found.applied;
    let is_committed = index <= log.recovered.hard_state.commit;
    let mut adjacent = [index.saturating_sub(1), index.saturating_add(1)].into_iter();
    let is_adjacent = adjacent.any(|it| log.term(it) == Some(term));
    if index <= log.last() && (is_adjacent || (is_committed && index == log.last())) {
        return Some(Mismatch::AdjacentTerm);
    }
    // From 3.6 on, a lone voter commits only what it has logged.
    let own = log.identity.member;
    let logs_first = found.storage_version.is_some() && members.is_last_voter(own);
    // The entries of a later term may be acknowledged, and must not be dropped.
    let is_log_older = term == 0 || log.term(log.last()) <= Some(term);
    (members.knows(own) && is_log_older && !is_committed && !logs_first)
        .then_some(Mismatch::DatabaseAhead)
}

/// Lets the log begin where the database ends, and returns the membership there.
pub(super) fn skip_missing_entries(
    disk: &dyn Disk,
    data_dir: &DataDir,
    found: &DatabaseFindings,
    stored: &Membership,
    log: &mut Log,
) -> Result<Membership, Fault> {
    // Before 3.6 only the log knows the members, and older releases store no term either.
    let membership = match found.storage_version {
        Some(_) => stored.clone(),
        None => members::checked(disk, data_dir, found, stored, log)?,
    };
    if found.applied.term == 0 || ConfState::of(&membership) != ConfState::of(stored) {
        let what = format!(
            "it ends with entry {}, but the database holds entries up to {}",
            log.last(),
            found.applied.index
        );
        return Err(Fault::unusable(data_dir.wal(), what, REMEDY));
    }
    log.skip_to(found.applied);
    Ok(membership)
}
