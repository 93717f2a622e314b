//! The Maintenance service, except for the snapshot stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join;
use machine::membership::Version;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusResponse, alarm_request, downgrade_request,
};
use proto::membershippb::DowngradeInfoSetRequest;
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::pressure::Level;

use crate::ETCD_VERSION;
use crate::admission::Permit;
use crate::admission::access::administrator;
use crate::context::Context;
use crate::hashes::Hashes;
use crate::into_status::IntoStatus;
use crate::requests::log_request;
use crate::response::encode;
use crate::snapshot::{self, storage_version};
use crate::write::propose;

/// Lists alarms for any user; sets and clears them for administrators.
pub(crate) async fn alarm(
    context: &Context,
    permit: &Permit<'_>,
    request: AlarmRequest,
) -> Result<Payload, Status> {
    if request.action != i32::from(alarm_request::AlarmAction::Get) {
        administrator(context, permit)?;
    }
    Ok(encode::applied(
        context,
        propose(context, Some(permit), log_request!(alarm, request)).await?,
    ))
}

pub(crate) fn status(context: &Context) -> Payload {
    let status = context.status();
    let reader = context.reader();
    let cluster = context.cluster();
    let sizes = reader.sizes();
    let mut errors = Vec::new();
    if status.leader() == 0 {
        errors.push(errors::NO_LEADER.message.into_owned());
    }
    if let Some(reason) = status.health().impairment {
        errors.push(node::Failure::Shedding(reason).into_status().message.into_owned());
    }
    if !status.is_announced() {
        errors.push(errors::CATCHING_UP.message.into_owned());
    }
    errors.extend(context.check_memory(Level::Low).err().map(|low| low.message.into_owned()));
    errors.extend(reader.alarms().iter().map(alarm_text));
    Payload::of(&StatusResponse {
        header: Some(context.header(reader.revision())),
        version: ETCD_VERSION.to_owned(),
        db_size: sizes.total.cast_signed(),
        db_size_in_use: sizes.in_use.cast_signed(),
        db_size_quota: context.options.quota_bytes,
        leader: status.leader(),
        raft_index: status.commit_index(),
        raft_term: status.term(),
        raft_applied_index: status.applied_index(),
        errors,
        // The status follows the membership a moment later.
        is_learner: status.is_learner() || status.is_rejoining(&cluster),
        storage_version: storage_version(&cluster).map_or_else(String::new, |v| v.to_string()),
        downgrade_info: Some(DowngradeInfo {
            enabled: cluster.downgrade.is_enabled,
            target_version: cluster.downgrade.target_version.clone(),
        }),
    })
}

/// Gives unused space of the backend file back while reads and writes continue. The work continues if the caller goes away.
pub(crate) async fn defragment(context: &Context) -> Result<Payload, Status> {
    let started = context.now();
    tracing::info!("starting defragment");
    let done = {
        let _in_progress = InProgress::new(&context.stats.defragmenting);
        // As in etcd, the new file has all earlier writes: operators copy it next.
        let (done, durable) =
            join(context.node.defragment(), snapshot::wait_until_durable(context)).await;
        durable?;
        done
    };
    let took = context.since(started);
    context.stats.defragment.observe(took);
    if let Err(cause) = done.map_err(IntoStatus::into_status)? {
        let failed = errors::DEFRAGMENT_GIVEN_UP;
        return Err(Status::new(failed.code, format!("{}: {cause}", failed.message)));
    }
    tracing::info!(?took, "finished defragment");
    // etcd answers without a header.
    Ok(Payload::of(&DefragmentResponse::default()))
}

pub(crate) async fn hash(context: &Context, hashes: &Hashes) -> Result<Payload, Status> {
    // The hash is of the file: all that is applied has to be there.
    snapshot::wait_until_durable(context).await?;
    let (hash, revision) = hashes.for_clients.hash(context, &context.workers.hashes).await?;
    Ok(Payload::of(&HashResponse { header: Some(context.header(revision)), hash }))
}

pub(crate) async fn hash_kv(
    context: &Context,
    hashes: &Hashes,
    request: HashKvRequest,
) -> Result<Payload, Status> {
    let (hashes, workers) = (&hashes.for_clients, &context.workers.hashes);
    let (found, revision) = hashes.hash_kv(context, workers, request.revision).await?;
    Ok(Payload::of(&HashKvResponse {
        header: Some(context.header(revision)),
        hash: found.hash,
        compact_revision: found.compact_revision,
        hash_revision: found.revision,
    }))
}

/// Checks that this member could return after its replacement, if it is `member`.
pub(crate) async fn expect_replacement(
    context: &Context,
    member: u64,
    database_bytes: u64,
) -> Result<(), Status> {
    let status = Arc::clone(context.node.status());
    let urls = context.cluster().member(member).map_or_default(|it| it.peer_urls.clone());
    let checked = context.workers.short.run(move || {
        let split_watch = status.split_watch().filter(|_| status.member() == member);
        split_watch.map_or(Ok(()), |it| it.expect_replacement(urls, database_bytes))
    });
    checked.await?.map_err(|fault| Status::new(Code::FailedPrecondition, fault.to_string()))
}

/// Transfers leadership to another member. Only the leader accepts this.
pub(crate) async fn move_leader(
    context: &Context,
    request: MoveLeaderRequest,
) -> Result<Payload, Status> {
    if !context.status().is_leader() {
        return Err(errors::NOT_LEADER);
    }
    let cluster = context.cluster();
    let is_voter = cluster.member(request.target_id).is_some_and(|member| !member.is_learner);
    if !is_voter {
        return Err(errors::BAD_LEADER_TRANSFEREE);
    }
    context.node.move_leader(request.target_id).await.map_err(IntoStatus::into_status)?;
    Ok(Payload::of(&MoveLeaderResponse::default()))
}

pub(crate) async fn downgrade(
    context: &Context,
    request: DowngradeRequest,
) -> Result<Payload, Status> {
    use downgrade_request::DowngradeAction;
    let action =
        DowngradeAction::try_from(request.action).map_err(|_unknown| errors::UNKNOWN_METHOD)?;
    let version = match action {
        DowngradeAction::Validate => downgrade_validate(context, &request.version).await?.0,
        DowngradeAction::Enable => downgrade_enable(context, &request.version).await.inspect_err(
            |status| tracing::warn!(error = %status.message, "reject downgrade request"),
        )?,
        DowngradeAction::Cancel => {
            downgrade_cancel(context).await.inspect_err(
                |status| tracing::warn!(error = %status.message, "failed to cancel downgrade"),
            )?;
            cluster_version(context)?
        }
    };
    Ok(Payload::of(&DowngradeResponse {
        header: Some(context.header(context.reader().revision())),
        version: format!("{}.{}", version.major, version.minor),
    }))
}

/// Checks that the cluster may go to `text`; returns its version, and the target.
async fn downgrade_validate(context: &Context, text: &str) -> Result<(Version, Version), Status> {
    let target = parse_target(text).ok_or(errors::WRONG_DOWNGRADE_VERSION_FORMAT)?;
    cluster_version(context)?;
    // Makes sure that this member has applied what other clients have seen.
    context.read_index().await?;
    let version = cluster_version(context)?;
    if version.one_minor_below() != Some(target) {
        return Err(errors::INVALID_DOWNGRADE_TARGET_VERSION);
    }
    if context.cluster().downgrade.is_enabled {
        return Err(errors::DOWNGRADE_IN_PROCESS);
    }
    Ok((version, target))
}

/// Starts a downgrade; returns the version before it.
async fn downgrade_enable(context: &Context, text: &str) -> Result<Version, Status> {
    let (version, target) = downgrade_validate(context, text).await?;
    set_downgrade(context, true, target.to_string()).await?;
    Ok(version)
}

async fn downgrade_cancel(context: &Context) -> Result<(), Status> {
    context.read_index().await?;
    if !context.cluster().downgrade.is_enabled {
        return Ok(());
    }
    end_downgrade(context).await
}

/// Ends the downgrade job, whether it is complete or not.
pub(crate) async fn end_downgrade(context: &Context) -> Result<(), Status> {
    set_downgrade(context, false, String::new()).await
}

async fn set_downgrade(context: &Context, enabled: bool, ver: String) -> Result<(), Status> {
    let set = DowngradeInfoSetRequest { enabled, ver };
    let request = log_request!(downgrade_info_set, set);
    propose(context, None, request).await.map(drop)
}

fn cluster_version(context: &Context) -> Result<Version, Status> {
    context.cluster().cluster_version.ok_or(errors::CLUSTER_VERSION_UNAVAILABLE)
}

/// Counts something as in progress until it is dropped, which is also when its caller goes away.
struct InProgress<'a>(&'a AtomicU64);

impl<'a> InProgress<'a> {
    fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Writes an alarm as protobuf's text form has it: without fields that are zero.
fn alarm_text(alarm: &AlarmMember) -> String {
    let member = (alarm.member_id != 0).then(|| format!("memberID:{}", alarm.member_id));
    let kind = match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::None) => None,
        Ok(kind) => Some(format!("alarm:{}", kind.as_str_name())),
        Err(_unknown) => Some(format!("alarm:{}", alarm.alarm)),
    };
    member.into_iter().chain(kind).collect::<Vec<_>>().join(" ")
}

/// Parses `X.Y` or `X.Y.Z` and returns `X.Y.0`.
fn parse_target(text: &str) -> Option<Version> {
    let version = text.parse().or_else(|_short| format!("{text}.0").parse::<Version>()).ok()?;
    Some(Version { patch: 0, ..version })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_of_downgrades_have_two_or_three_numbers() {
        let target = Some(Version::new(3, 6, 0));
        for text in ["3.6", "3.6.0", "3.6.17", "3.6.0-rc.1"] {
            assert_eq!(parse_target(text), target, "{text}");
        }
        for text in ["", "3", "x", "3.x", "3.6.0.0", "v3.6", "-3.6", "3.6-rc"] {
            assert_eq!(parse_target(text), None, "{text}");
        }
    }

    #[test]
    fn an_alarm_is_written_without_what_is_zero() {
        let text = |member_id, alarm| alarm_text(&AlarmMember { member_id, alarm });
        assert_eq!(text(7, 1), "memberID:7 alarm:NOSPACE");
        assert_eq!(text(0, 2), "alarm:CORRUPT");
        assert_eq!(text(7, 0), "memberID:7");
        assert_eq!(text(0, 9), "alarm:9");
    }
}
