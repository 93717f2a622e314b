//! Raft snapshots: those that this member records, those on their way to followers, and one from the leader that
//! replaces the state.

pub(crate) mod incoming;
pub(crate) mod install;
pub(crate) mod prepare;
pub(crate) mod send;
pub(crate) mod trigger;
pub(crate) mod v2_store;

use machine::Machine;
use proto::raftpb;

use self::install::SnapshotInstall;
use self::send::OutgoingSnapshots;
use self::trigger::{SnapshotRecord, SnapshotTrigger};
use self::v2_store::membership_document;
use crate::consensus::Consensus;
use crate::{Now, WalJob};

/// The snapshots of a member.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The number of entries between this member's own records.
    count: u64,
    pub(crate) trigger: SnapshotTrigger,
    pub(crate) outgoing: OutgoingSnapshots,
    pub(crate) install: SnapshotInstall,
}

impl Snapshots {
    /// Starts with the newest durable record at `last`, and further ones every `count` entries.
    pub(crate) fn new(count: u64, last: u64) -> Self {
        Self {
            count,
            trigger: SnapshotTrigger::new(count, last),
            outgoing: OutgoingSnapshots::default(),
            install: SnapshotInstall::default(),
        }
    }

    /// Records the snapshots among `messages` that are sent now; returns whether there are any.
    pub(crate) fn record_sent(&mut self, messages: &[raftpb::Message]) -> bool {
        let mut has_snapshot = false;
        for message in messages {
            if let Some(snapshot) = &message.snapshot {
                let (to, index) = (format!("{:x}", message.to), snapshot.metadata.index);
                tracing::info!(to, index, "sending database snapshot");
                self.outgoing.begin(message.to, index);
                has_snapshot = true;
            }
        }
        has_snapshot
    }

    /// Captures a snapshot if one is due; returns whether the backend has to be committed for it.
    pub(crate) fn capture(&mut self, machine: &Machine, consensus: &Consensus) -> bool {
        let position = machine.applied();
        let is_due = self.trigger.is_due(position.index);
        if is_due {
            self.outgoing.add(self.trigger.bytes());
            self.trigger.capture(SnapshotRecord {
                position,
                conf_state: consensus.conf_state(),
                data: membership_document(machine.membership()),
            });
        }
        is_due
    }

    /// Returns the WAL job that writes the captured snapshot, with its index, if the backend is `durable` up to there.
    pub(crate) fn write(
        &mut self,
        durable: u64,
        consensus: &mut Consensus,
        now: Now,
    ) -> Option<(u64, WalJob)> {
        let record = self.trigger.ready(durable)?;
        let index = record.position.index;
        // A record is valid only if the hard state in the WAL has committed its index.
        let hard_state = consensus.take_lazy_commit().or_else(|| consensus.hard_state());
        let job = WalJob {
            hard_state,
            snapshot: Some(record.into_files()),
            must_sync: true,
            release_to: Some(index),
            held: self.outgoing.held_in_wal(now),
            ..WalJob::default()
        };
        Some((index, job))
    }

    /// Starts again after the snapshot at `index` was installed.
    pub(crate) fn installed(&mut self, index: u64) {
        self.trigger = SnapshotTrigger::new(self.count, index);
    }
}
