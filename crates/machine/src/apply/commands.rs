//! Compactions, leases, alarms and authentication.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use storage::backend::Op;

use super::{Applier, Step, Work};
use crate::command::AuthRequest;
use crate::fault::Fault;
use crate::membership::Version;
use crate::mvcc::compact::encode_revision;
use crate::mvcc::store::{Changes, DeletionCursor, checked};
use crate::outcome::{Refusal, Reply};
use crate::schema;
use crate::slice::Slice;

/// From this cluster version on, checkpoints of leases are always stored.
pub(super) const STORES_CHECKPOINTS: Version = Version::new(3, 6, 0);

/// Refuses reads below `revision` from now on, and schedules the removal of older records.
pub(super) fn compact(applier: &mut Applier, index: u64, revision: i64) -> Result<Reply, Refusal> {
    let shared = &applier.store.shared;
    let previous = shared.compacted();
    if revision <= previous {
        return Err(Refusal::Compacted);
    }
    if revision > shared.current() {
        return Err(Refusal::FutureRevision);
    }
    shared.set_compacted(revision);
    let is_full = shared.live_bytes() <= applier.options.full_compaction_bytes_max;
    applier.compactions.schedule(revision, previous, index, is_full);
    let key = Bytes::from_static(schema::SCHEDULED_COMPACT);
    applier.pending.push((schema::META, Op::Put(key, encode_revision(revision))));
    Ok(Reply::Compaction)
}

pub(super) fn grant_lease(applier: &mut Applier, id: i64, ttl: i64) -> Result<Reply, Refusal> {
    let ttl = applier.lessor.grant(id, ttl)?;
    store_lease(applier, id);
    Ok(Reply::LeaseGrant { id, ttl })
}

fn store_lease(applier: &mut Applier, id: i64) {
    if let Some(lease) = applier.lessor.stored(id) {
        let value = schema::message_value(&lease);
        applier.pending.push((schema::LEASE, Op::Put(schema::lease_key(id), value)));
    }
}

/// The revocation of a lease: deletes its keys, in ascending order and all in one revision.
#[derive(Debug)]
pub(crate) struct Revocation {
    id: i64,
    cursor: DeletionCursor,
    /// `None` before the first slice.
    changes: Option<Changes>,
}

impl Revocation {
    pub(super) fn new(id: i64) -> Self {
        Self { id, cursor: DeletionCursor { from: Vec::new(), deleted: 0 }, changes: None }
    }

    pub(super) fn run(mut self, applier: &mut Applier, slice: &mut Slice) -> Result<Step, Fault> {
        if !applier.lessor.contains(self.id) {
            return Ok(Step::Done(applier.unchanged(Err(Refusal::LeaseNotFound))));
        }
        let mut writer = applier.store.write(&mut applier.lessor, self.changes);
        if !writer.delete_leased(self.id, &mut self.cursor, slice).map_err(checked)? {
            self.changes = Some(writer.changes);
            return Ok(Step::Unfinished(Work::LeaseRevoke(Box::new(self))));
        }
        let deleted = self.cursor.deleted;
        writer.changes.done.deletes = deleted.cast_unsigned();
        writer.changes.done.leased_deletes = deleted.cast_unsigned();
        let revision = writer.end();
        applier.lessor.revoke(self.id);
        applier.pending.push((schema::LEASE, Op::Delete(schema::lease_key(self.id))));
        Ok(Step::Done((revision, Ok(Reply::LeaseRevoke { deleted }))))
    }
}

pub(super) fn checkpoint_leases(applier: &mut Applier, checkpoints: &[pb::LeaseCheckpoint]) {
    let stores =
        applier.options.lease.checkpoints || applier.membership.is_at_least(STORES_CHECKPOINTS);
    for checkpoint in checkpoints {
        let stored = applier.lessor.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
        if stores && stored.is_some() {
            store_lease(applier, checkpoint.id);
        }
    }
}

/// Lists, sets or clears alarms; returns those listed or affected.
pub(super) fn change_alarm(applier: &mut Applier, request: &pb::AlarmRequest) -> Vec<AlarmMember> {
    let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let is_none = request.alarm == i32::from(AlarmType::None);
    let mut alarms = applier.store.shared.alarms.write();
    match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => alarms.of_kind(request.alarm),
        Ok(AlarmAction::Activate) if is_none => vec![],
        Ok(AlarmAction::Activate) => {
            if alarms.activate(&alarm) {
                log_alarm("alarm raised", alarm);
                let key = schema::message_value(&alarm);
                applier.pending.push((schema::ALARM, Op::Put(key, Bytes::new())));
            }
            vec![alarm]
        }
        Ok(AlarmAction::Deactivate) if alarms.deactivate(&alarm) => {
            log_alarm("alarm disarmed", alarm);
            applier.pending.push((schema::ALARM, Op::Delete(schema::message_value(&alarm))));
            vec![alarm]
        }
        Ok(AlarmAction::Deactivate) | Err(_) => vec![],
    }
}

fn log_alarm(message: &str, alarm: AlarmMember) {
    let from = format!("{:x}", alarm.member_id);
    tracing::warn!(alarm = alarm.alarm().as_str_name(), from, "{message}");
}

pub(super) fn change_auth(
    applier: &mut Applier,
    index: u64,
    request: AuthRequest,
) -> Result<Reply, Refusal> {
    let was_enabled = applier.auth.is_enabled();
    let before = applier.pending.len();
    let result = applier.auth.apply(index, request, &mut applier.pending);
    for (_, op) in &applier.pending[before..] {
        applier.pending_auth_bytes += op.bytes();
    }
    let is_enabled = applier.auth.is_enabled();
    if is_enabled != was_enabled {
        let change = if is_enabled { "enabled" } else { "disabled" };
        tracing::info!("{change} authentication");
    }
    result.map_err(Refusal::Auth)
}
