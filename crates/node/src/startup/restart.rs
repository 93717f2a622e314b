//! What follows when a node has stopped by itself: a note for the next start, and a restart.

use identity::{AfterStop, StopCause, Stopped};
use machine::Reader;
use machine::membership::Membership;
use serde::{Deserialize, Serialize};
use storage::{Disk, Fault, remedy, wal};

use crate::repair::Cause;
use crate::repair::evidence::{MISSED_BY_LEADER, cause_of};
use crate::repair::journal::{Finding, Journal, Owner, Pending, Verdict};
use crate::split_watch::has_writes;
use crate::{Config, SharedStatus, Stop};

/// What a process remembers when it restarts itself. The journal cannot hold it, because an
/// operator may be deleting the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierRun {
    pub(super) owner: Owner,
    /// The URLs of the other members.
    pub(super) peers: Vec<String>,
    /// The URLs that the cluster lists for this member.
    pub(super) urls: Vec<String>,
    pub(super) has_writes: bool,
    /// The last entry in its database.
    pub(super) durable_index: u64,
    pub(super) ending: Ending,
}

/// How a run has ended, as far as the next start needs that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    Removed,
    Paused,
    /// The log was gone. Other files may be in its place by the time of the next start.
    Vanished,
    Other,
}

/// Notes why the node has stopped. Returns what to remember if the process is to restart itself,
/// because a start has more to do or to say.
pub fn after_stop(
    disk: &dyn Disk,
    config: &Config,
    stop: &Stop,
    status: &SharedStatus,
    reader: &Reader,
) -> Result<Option<EarlierRun>, Fault> {
    let successor = status.split_watch().and_then(|it| it.successor_urls.lock().clone());
    let Some(cause) = classify(stop, successor.is_some()) else { return Ok(None) };
    let (membership, member) = (reader.membership(), status.member());
    let others = membership.members().filter(|it| it.id != member);
    let has_log = || wal::exists(disk, config.directories().wal());
    // Another log may be in its place already.
    let had_log = !has_log_moved(stop) && has_log()?;
    let run = EarlierRun {
        owner: Owner { member, lineage: status.lineage() },
        peers: others.flat_map(|it| it.peer_urls.clone()).collect(),
        urls: membership.member(member).map_or_default(|it| it.peer_urls.clone()),
        has_writes: has_writes(reader),
        durable_index: reader.durable_index(),
        ending: match cause {
            StopCause::Removed => Ending::Removed,
            _ if !had_log => Ending::Vanished,
            StopCause::Paused => Ending::Paused,
            _ => Ending::Other,
        },
    };
    let is_alone = membership.is_last_voter(member);
    let stopped = Stopped { cause, mode: config.repair.mode, is_alone, has_log: had_log };
    match identity::after_stop(stopped) {
        AfterStop::Exit => return Ok(None),
        AfterStop::Restart => {}
        AfterStop::NoteAndRestart => {
            let noted = run.note(disk, config, &membership, Note::of(stop, successor, &run));
            // The directory may have been deleted just now.
            if has_log()? {
                noted?;
            }
        }
    }
    Ok(Some(run))
}

fn classify(stop: &Stop, has_successor: bool) -> Option<StopCause> {
    Some(match stop {
        Stop::Requested | Stop::Stalled(_) => return None,
        Stop::Removed if has_successor => StopCause::Replaced,
        Stop::Removed => StopCause::Removed,
        Stop::Promotion => StopCause::Promotion,
        Stop::LeftBehind(_) => StopCause::LeftBehind,
        Stop::Paused => StopCause::Paused,
        Stop::LostEntries(_) => StopCause::LostEntries,
        Stop::Fault(fault) if matches!(cause_of(fault), Some((Cause::Database, _))) => {
            StopCause::Damage
        }
        // A repair would copy the leader's data, and only a person knows which side is right.
        Stop::Fault(_) | Stop::Differs(_) => StopCause::Fault,
    })
}

fn has_log_moved(stop: &Stop) -> bool {
    let Stop::Fault(machine::Fault::Storage(fault)) = stop else { return false };
    fault.problem_and_remedy().is_some_and(|(_, remedy)| remedy == remedy::MOVED)
}

/// What the journal is to say about a stop.
pub(super) struct Note {
    cause: Cause,
    problem: String,
    finding: Option<Finding>,
}

impl Note {
    pub(super) fn of(stop: &Stop, successor: Option<Vec<String>>, run: &EarlierRun) -> Self {
        let note = |cause, problem: &str, finding| Self { cause, problem: problem.into(), finding };
        match stop {
            Stop::Removed => {
                let finding = successor.map_or(Finding::Removed, Finding::Replaced);
                note(Cause::Removal, "the member was removed", Some(finding))
            }
            Stop::LostEntries(_) => note(Cause::Log, MISSED_BY_LEADER, None),
            Stop::LeftBehind(other) => {
                let finding =
                    Finding::LeftBehind { other: other.clone(), has_writes: run.has_writes };
                note(Cause::Disk, "the member has served apart from its cluster", Some(finding))
            }
            Stop::Fault(fault) => {
                let problem = cause_of(fault).map_or_else(|| fault.to_string(), |(_, text)| text);
                // The next start verifies all pages, but finds no wrong content that has a right
                // checksum.
                let is_hidden = matches!(fault, machine::Fault::Backend { .. });
                note(
                    Cause::Database,
                    &problem,
                    is_hidden.then(|| Finding::Damaged(problem.clone())),
                )
            }
            Stop::Requested
            | Stop::Stalled(_)
            | Stop::Promotion
            | Stop::Paused
            | Stop::Differs(_) => {
                unreachable!("{stop:?} leaves no note")
            }
        }
    }
}

impl EarlierRun {
    pub(super) fn note(
        &self,
        disk: &dyn Disk,
        config: &Config,
        membership: &Membership,
        Note { cause, problem, finding }: Note,
    ) -> Result<(), Fault> {
        let members = membership.members().map(|it| it.id).chain(membership.removed()).collect();
        Journal::change(disk, &config.directories(), |journal| {
            // The removal may be the first half of a rejoin that the member has asked for before.
            let approved = journal.approved().filter(|it| it.old == self.owner.member).cloned();
            journal.close();
            journal.pending = Some(Pending {
                is_forced: cause != Cause::Disk,
                peers: self.peers.clone(),
                approved,
                ..Pending::new(cause, problem, config)
            });
            journal.verdict =
                finding.map(|finding| Verdict { owner: self.owner, members, finding });
        })
        .map(drop)
    }
}
