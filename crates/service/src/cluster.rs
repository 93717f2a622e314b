//! The Cluster service: who belongs to the cluster, and changes of that.
//!
//! A change is checked twice: here whether it would endanger the quorum, if `--strict-reconfig-check` is on, and when it is
//! applied, equally on all members, against the membership as of its position in the log.

use bytes::Bytes;
use machine::membership::{self, Membership, added_member_id};
use machine::{Outcome, schema};
use prost::Message as _;
use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use proto::raftpb::{self, ConfChangeType};
use proto::url::Url;
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;

use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::leader_request::ask_leader;
use crate::runtime::{MemberRequest, MemberResponse};

pub(crate) async fn list(context: &Context, request: MemberListRequest) -> Result<Payload, Status> {
    if request.linearizable {
        context.read_index().await?;
    }
    Ok(members_payload(context))
}

pub(crate) async fn add(context: &Context, request: MemberAddRequest) -> Result<Payload, Status> {
    add_with_id(context, request, std::convert::identity).await
}

/// Adds a member. `mark` turns the id that etcd would give it into its own.
pub(crate) async fn add_with_id(
    context: &Context,
    request: MemberAddRequest,
    mark: fn(u64) -> u64,
) -> Result<Payload, Status> {
    let MemberAddRequest { peer_urls, is_learner } = request;
    let mut peer_urls = parse_peer_urls(&peer_urls)?;
    peer_urls.sort_unstable();
    check_addition(context, is_learner)?;
    // A refused entry would stay in the log, and an etcd with a higher limit would apply it.
    if is_learner && exceeds_learners(context, &peer_urls) {
        context.read_index().await?;
        if exceeds_learners(context, &peer_urls) {
            return Err(errors::TOO_MANY_LEARNERS);
        }
    }
    let now = context.runtime.unix_time().as_secs();
    let id = mark(added_member_id(&peer_urls, i64::try_from(now).unwrap_or(i64::MAX)));
    let added = membership::Member { id, peer_urls, is_learner, ..membership::Member::default() };
    let kind = if is_learner {
        ConfChangeType::ConfChangeAddLearnerNode
    } else {
        ConfChangeType::ConfChangeAddNode
    };
    change(context, kind, id, schema::conf_change_context(&added, false), None).await?;
    Ok(added_payload(context, &added))
}

/// Refuses URLs that would crash the etcd members, and normalizes the others.
fn parse_peer_urls(texts: &[String]) -> Result<Vec<String>, Status> {
    if texts.is_empty() {
        return Err(errors::MEMBER_BAD_URLS);
    }
    let urls = texts.iter().map(|text| Url::parse_strict(text).map(|url| url.to_string()));
    urls.collect::<Result<_, _>>().map_err(|_invalid| errors::MEMBER_BAD_URLS)
}

/// Returns whether only `--max-learners` is against a learner at `peer_urls`.
fn exceeds_learners(context: &Context, peer_urls: &[String]) -> bool {
    let cluster = context.cluster();
    let learners = cluster.members().filter(|member| member.is_learner).count();
    learners >= context.options.learners_max && cluster.member_at(peer_urls).is_none()
}

pub(crate) fn added_payload(context: &Context, added: &membership::Member) -> Payload {
    Payload::of(&MemberAddResponse {
        header: Some(context.header(0)),
        member: Some(member(added)),
        members: members(context),
    })
}

pub(crate) async fn remove(
    context: &Context,
    request: MemberRemoveRequest,
) -> Result<Payload, Status> {
    check_removal(context, request.id)?;
    change(context, ConfChangeType::ConfChangeRemoveNode, request.id, Bytes::new(), None).await?;
    Ok(members_payload(context))
}

pub(crate) async fn update(
    context: &Context,
    request: MemberUpdateRequest,
) -> Result<Payload, Status> {
    let MemberUpdateRequest { id, peer_urls } = request;
    // As in etcd, an update stores the texts as they are given.
    parse_peer_urls(&peer_urls)?;
    let updated = membership::Member { id, peer_urls, ..membership::Member::default() };
    let updated = schema::conf_change_context(&updated, false);
    change(context, ConfChangeType::ConfChangeUpdateNode, id, updated, None).await?;
    Ok(members_payload(context))
}

pub(crate) async fn promote(
    context: &Context,
    request: MemberPromoteRequest,
) -> Result<Payload, Status> {
    // Checked here, because the leader may be an etcd. As a voter, the member would refuse its next start.
    let is_learner = context.cluster().member(request.id).is_some_and(|it| it.is_learner);
    let is_replica =
        context.status().site(request.id).is_some_and(|it| it.role == node::MemberRole::Replica);
    if is_learner && is_replica && !membership::is_self_promoting(request.id) {
        return Err(errors::REPLICA_PROMOTED);
    }
    let member = request.id;
    let here = || promote_learner(context, member);
    ask_leader(context, None, MemberRequest::Promote { member }, here).await?;
    Ok(members_payload(context))
}

/// Gives a learner a vote, if this member leads.
pub(crate) async fn promote_learner(context: &Context, id: u64) -> Result<MemberResponse, Status> {
    let promoted = promote_uncounted(context, id).await;
    let promotions = &context.stats.promotions;
    match &promoted {
        Ok(()) => promotions.succeeded(),
        // The leader counts it.
        Err(status) if *status == errors::NOT_LEADER => {}
        Err(status) if *status == errors::MEMBER_NOT_FOUND => {
            promotions.failed("membership: ID not found");
        }
        Err(status) if *status == errors::MEMBER_NOT_LEARNER => {
            promotions.failed("membership: can only promote a learner member");
        }
        Err(status) => promotions.failed(&status.message),
    }
    promoted.map(|()| MemberResponse::Promote)
}

async fn promote_uncounted(context: &Context, id: u64) -> Result<(), Status> {
    let cluster = context.cluster();
    if context.status().is_stalled(id) {
        tracing::warn!("rejecting member promote request; the disk of the learner is stalled");
        return Err(errors::LEARNER_NOT_READY);
    }
    // The learner counts as one that has started and votes.
    let (voters, started) = counted(&cluster, |_| true);
    if context.options.strict_reconfig_check && started + 1 < quorum(voters + 1) {
        return Err(errors::MEMBER_NOT_ENOUGH_STARTED);
    }
    let promoted = membership::Member { id, ..membership::Member::default() };
    let promoted = schema::conf_change_context(&promoted, true);
    change(context, ConfChangeType::ConfChangeAddNode, id, promoted, Some(id)).await
}

/// Encodes the response to a list, and to all changes but an addition: they have the same fields. None of this service has a revision.
fn members_payload(context: &Context) -> Payload {
    Payload::of(&MemberListResponse { header: Some(context.header(0)), members: members(context) })
}

/// Returns the members as they are known here, by ID.
pub(crate) fn members(context: &Context) -> Vec<Member> {
    context.cluster().members().map(member).collect()
}

/// Changes the membership; `promotes` is the learner that gets a vote by it, if one does.
pub(crate) async fn change(
    context: &Context,
    kind: ConfChangeType,
    node_id: u64,
    member: Bytes,
    promotes: Option<u64>,
) -> Result<(), Status> {
    let member = if kind == ConfChangeType::ConfChangeAddLearnerNode {
        // All members decide by this limit, whatever their own is.
        schema::with_learners_max(&member, context.options.learners_max)
    } else {
        member
    };
    let id = context.node.request_id();
    let change = raftpb::ConfChange { id, r#type: kind.into(), node_id, context: member };
    let data = change.encode_to_vec().into();
    let Outcome { result, .. } = context
        .node
        .propose_conf_change(id, data, promotes)
        .await
        .map_err(IntoStatus::into_status)?;
    result.map(|_reply| ()).map_err(IntoStatus::into_status)
}

/// Refuses a further member if the quorum would not be up with it.
fn check_addition(context: &Context, is_learner: bool) -> Result<(), Status> {
    if !context.options.strict_reconfig_check {
        return Ok(());
    }
    let cluster = context.cluster();
    let (voters, started) = counted(&cluster, |_| true);
    let answer = may_grow(is_learner, voters, started, || settled(context, &cluster));
    if let Err(refusal) = &answer {
        let why = if *refusal == errors::UNHEALTHY {
            "local member has not been connected to enough peers"
        } else {
            "not enough healthy members"
        };
        tracing::warn!("rejecting member add request; {why}");
    }
    answer
}

/// Refuses to remove a voter if the quorum would not be up without it.
fn check_removal(context: &Context, id: u64) -> Result<(), Status> {
    let cluster = context.cluster();
    if cluster.is_last_voter(id) {
        tracing::warn!("rejecting member remove request; it is the last voting member");
        return Err(errors::MEMBER_NOT_ENOUGH_STARTED);
    }
    let is_learner = cluster.member(id).is_some_and(|member| member.is_learner);
    if !context.options.strict_reconfig_check || is_learner {
        return Ok(());
    }
    let (voters, started) = counted(&cluster, |other| other != id);
    if started < quorum(voters) {
        tracing::warn!("rejecting member remove request; not enough healthy members");
        return Err(errors::MEMBER_NOT_ENOUGH_STARTED);
    }
    // A member that is down or stalled is no part of the quorum that is up.
    let is_up = context.peers.is_up(id) && !context.status().is_stalled(id);
    if id != context.status().member() && !is_up {
        return Ok(());
    }
    let (all, _) = counted(&cluster, |_| true);
    if settled(context, &cluster).saturating_sub(1) < 1 + all.saturating_sub(1) / 2 {
        tracing::warn!(
            "rejecting member remove request; local member has not been connected to all peers"
        );
        return Err(errors::UNHEALTHY);
    }
    Ok(())
}

/// Counts the voters that have been connected for a while, and are not stalled; this member counts.
fn settled(context: &Context, cluster: &Membership) -> usize {
    settled_without(context, cluster, 0)
}

/// The same without the member `absent`.
pub(crate) fn settled_without(context: &Context, cluster: &Membership, absent: u64) -> usize {
    let own = context.status().member();
    let voters = cluster.members().filter(|member| !member.is_learner).map(|member| member.id);
    let voters = voters.filter(|id| *id != absent && !context.status().is_stalled(*id));
    let (own, others): (Vec<u64>, Vec<u64>) = voters.partition(|id| *id == own);
    own.len() + context.peers.settled(others, context.now())
}

/// Checks whether a cluster with so many voters, of which so many have `started`, may get another member: the new one counts as
/// down, and the others have to be enough without it. Not all of them have to be up.
fn may_grow(
    is_learner: bool,
    voters: usize,
    started: usize,
    settled: impl FnOnce() -> usize,
) -> Result<(), Status> {
    let is_second = started == 1 && voters == 1;
    if !is_learner && !is_second && started < quorum(voters + 1) {
        return Err(errors::MEMBER_NOT_ENOUGH_STARTED);
    }
    if voters > 1 && settled() < quorum(voters + 1) {
        return Err(errors::UNHEALTHY);
    }
    Ok(())
}

/// Counts voters, and those among them that have started.
fn counted(cluster: &Membership, is_counted: impl Fn(u64) -> bool) -> (usize, usize) {
    let voters = cluster.members().filter(|member| !member.is_learner && is_counted(member.id));
    voters.fold((0, 0), |(voters, started), member| {
        (voters + 1, started + usize::from(!member.name.is_empty()))
    })
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn member(member: &membership::Member) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd refused every further member while one was down.
    #[test]
    fn a_cluster_grows_while_those_who_are_there_are_enough_for_the_larger_one() {
        let answer = |is_learner, voters, started, settled| {
            may_grow(is_learner, voters, started, || settled).map_err(|status| status.message)
        };
        let unhealthy = Err(errors::UNHEALTHY.message);
        let too_few = Err(errors::MEMBER_NOT_ENOUGH_STARTED.message);
        for is_learner in [true, false] {
            assert_eq!(answer(is_learner, 1, 1, 1), Ok(()), "the second one");
            assert_eq!(answer(is_learner, 4, 4, 3), Ok(()), "one of four is down");
            assert_eq!(answer(is_learner, 5, 5, 4), Ok(()), "one of five is down");
            assert_eq!(answer(is_learner, 5, 5, 3), unhealthy, "two of five are down");
            assert_eq!(answer(is_learner, 3, 3, 2), unhealthy, "four need three");
            assert_eq!(answer(is_learner, 2, 2, 2), Ok(()));
        }
        assert_eq!(answer(false, 2, 1, 2), too_few, "the last one has not begun yet");
        assert_eq!(answer(true, 2, 1, 2), Ok(()), "a learner needs no majority");
    }
}
