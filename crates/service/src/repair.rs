//! The part of the healthy members in a repair, and learners that promote themselves (`docs/decisions/0020-self-repair.md`).
//!
//! Any voter can help. It derives each step from the membership after a linearizable read, and proposes ordinary membership
//! changes, so either side may crash at any point, and the leader may be an etcd.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use machine::membership::{
    Member, Membership, Version, added_member_id, is_self_promoting, self_promoting_id,
};
use machine::schema;
use node::repair::{
    CopyOffer, CopyRequest, Joining, Place, PlaceRequest, REPAIRS_MAX, Refusal, Replacement,
    WINDOW_SECONDS,
};
use node::{Health, Identity, Lineage, Now};
use proto::etcdserverpb::{AlarmType, MemberAddRequest, MemberRemoveRequest};
use proto::raftpb::ConfChangeType;
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};

use crate::cluster::{self, change};
use crate::context::Context;
use crate::runtime::{MemberError, MemberRequest};
use crate::trail::repair_step;

/// The election timeouts for which a member has to be silent before it is replaced.
const SILENT_TIMEOUTS: u32 = 3;

/// A learner is ready when it has been at most [`LAG_MAX`] behind the leader for this long.
const READY_AFTER: Duration = Duration::from_secs(10);
const LAG_MAX: Duration = Duration::from_secs(1);
const READY_POLL: Duration = Duration::from_millis(250);

/// How often a step after the removal in a replacement is tried. The removal of a leader is followed by an election.
const ATTEMPTS_MAX: usize = 3;

/// Earlier releases of etcd allow one learner, whatever the other members do.
const HAS_LEARNER_LIMIT: Version = Version::new(3, 6, 0);

/// The replacements that this member has made, with the URLs. An empty disk does not remember its own.
#[derive(Debug, Default)]
pub(crate) struct Replaced(RefCell<Vec<(Now, Vec<String>)>>);

/// Checks whether this member gives a copy of its database. It needs no quorum: the one who asks may be part of it.
pub(crate) async fn offer_copy(
    context: &Context,
    request: &CopyRequest,
) -> Result<CopyOffer, Refusal> {
    let (status, membership) = (context.status(), context.cluster());
    if status
        .lineage()
        .contradicts(Lineage { cluster: request.identity.cluster, history: request.history })
    {
        return Err(Refusal::other_cluster());
    }
    if membership.is_removed(request.identity.member) {
        return Err(Refusal::NoMember);
    }
    let reason = if membership.member(request.identity.member).is_none() {
        "it does not know this member"
    } else if request.wants_follower && status.is_leader() {
        "it leads"
    } else if status.health().health == Health::Stalled {
        "its disk is stalled"
    } else if context
        .reader()
        .alarms()
        .iter()
        .any(|it| it.member_id == status.member() && it.alarm() == AlarmType::Corrupt)
    {
        "it has the alarm CORRUPT"
    } else if !context.reader().poll_durable(request.index_min) {
        "its database is older than this member's log"
    } else {
        let confirmation = context.within(context.options.election_timeout, context.read_index());
        let is_confirmed =
            request.wants_confirmation && confirmation.await.is_some_and(|read| read.is_ok());
        repair_step(context, "RefillOffer", request.identity.member, None);
        return Ok(CopyOffer { source: status.member(), bytes: 0, is_confirmed });
    };
    Err(Refusal::Later(reason.to_owned()))
}

/// Returns the membership after a linearizable read.
pub(crate) async fn confirmed_cluster(context: &Context) -> Result<Arc<Membership>, Refusal> {
    match context.within(2 * context.options.election_timeout, context.read_index()).await {
        Some(Ok(())) => Ok(context.cluster()),
        _ => Err(Refusal::Later("it has no quorum".to_owned())),
    }
}

/// Takes the next step that gives the member at the URLs of `request` a place.
pub(crate) async fn place(
    context: &Context,
    replaced: &Replaced,
    request: &PlaceRequest,
) -> Result<Place, Refusal> {
    let later = |status: Status| Refusal::Later(status.message.into_owned());
    let membership = confirmed_cluster(context).await?;
    if context.status().lineage().contradicts(request.lineage) {
        return Err(Refusal::other_cluster());
    }
    let approved = request.approved.as_ref();
    let replacement = match membership.member_at(&request.peer_urls) {
        // No learner votes before it has published itself.
        Some(holder)
            if !holder.has_started()
                && (!request.has_run || approved.is_some_and(|it| it.new == holder.id)) =>
        {
            return Ok(Place::Ready(joining(context, holder.id)));
        }
        Some(holder) => {
            replaced.check(context, holder)?;
            check_silent(context, holder)
                .and_then(|()| check_replaceable(context, &membership, holder))
                .map_err(Refusal::Later)?;
            let Some(approved) =
                approved.filter(|it| it.old == holder.id && it.peer_urls == holder.peer_urls)
            else {
                return Ok(Place::Approved(replacement(holder, request.random)));
            };
            let removed = remove(context, approved).await;
            repair_step(context, "RejoinRemove", approved.old, removed.as_ref().err());
            removed.map_err(later)?;
            replaced.0.borrow_mut().push((context.now(), holder.peer_urls.clone()));
            approved
        }
        None => {
            let is_half_done =
                |it: &&Replacement| membership.is_removed(it.old) && !membership.knows(it.new);
            approved.filter(is_half_done).ok_or(Refusal::NoMember)?
        }
    };
    let added = add_learner(context, replacement).await;
    repair_step(context, "RejoinAdd", replacement.new, added.as_ref().err());
    added.map_err(later)?;
    Ok(Place::Ready(joining(context, replacement.new)))
}

/// Replaces a member on an operator's order, whether it runs or not.
pub(crate) async fn replace(
    context: &Rc<Context>,
    request: MemberRemoveRequest,
) -> Result<Payload, Status> {
    context.read_index().await?;
    let membership = context.cluster();
    let old = membership.member(request.id).ok_or(errors::MEMBER_NOT_FOUND)?;
    let refusal = |reason| {
        Status::new(
            Code::FailedPrecondition,
            format!("quorate: the member cannot be replaced: {reason}"),
        )
    };
    check_replaceable(context, &membership, old).map_err(refusal)?;
    check_returns(context, old.id).await.map_err(refusal)?;
    // That may have taken a while.
    check_replaceable(context, &context.cluster(), old).map_err(refusal)?;
    let replacement = replacement(old, random_id(context, &old.peer_urls));
    // The addition has to follow the removal, also if the caller stops waiting.
    let ((sender, replaced), context) = (oneshot::channel(), Rc::clone(context));
    Rc::clone(&context.runtime).spawn(Box::pin(async move {
        drop(sender.send(carry_out(&context, &replacement).await));
    }));
    replaced.await.map_err(|_stopped| errors::STOPPED)?
}

/// Asks a member that runs whether it could return.
async fn check_returns(context: &Context, member: u64) -> Result<(), String> {
    if !context.peers.is_up(member) || context.status().is_stalled(member) {
        return Ok(());
    }
    let request =
        MemberRequest::ExpectReplacement { member, database_bytes: database_bytes(context) };
    let deadline = context.now() + 2 * context.options.election_timeout;
    match context.runtime.ask_member(member, request, deadline).await {
        Ok(_) => Ok(()),
        Err(MemberError::Refused(status)) => {
            Err(format!("it could not return: {}", status.message))
        }
        Err(error) => Err(format!(
            "it is connected, but does not say whether it could return ({error}); try again, or stop it first"
        )),
    }
}

/// Returns about the space that a copy of the database takes.
pub(crate) fn database_bytes(context: &Context) -> u64 {
    let sizes = context.reader().sizes();
    sizes.in_use.min(sizes.physical)
}

async fn carry_out(context: &Context, replacement: &Replacement) -> Result<Payload, Status> {
    let half_done = |status: Status| {
        let text = format!(
            "quorate: the member may have been removed without a successor: {}; see `member list`, \
             and use `member add --learner --promote` if it is missing",
            status.message
        );
        Status::new(status.code, text)
    };
    match remove(context, replacement).await {
        Ok(()) => {}
        // The removal may be committed all the same. For example, a leader removes itself and
        // stops, and this member hears of the commit only after a long election.
        Err(status) if matches!(status.code, Code::Unavailable | Code::Unknown) => {
            if !is_removed(context, replacement.old).await {
                return Err(half_done(status));
            }
        }
        Err(refusal) => return Err(refusal),
    }
    let added = add_learner(context, replacement).await.map_err(half_done)?;
    Ok(cluster::added_payload(context, &added))
}

/// Returns whether the cluster has removed `member`, as far as a leader can be found to tell.
async fn is_removed(context: &Context, member: u64) -> bool {
    for _ in 0..ATTEMPTS_MAX {
        if context.read_index().await.is_ok() {
            break;
        }
    }
    context.cluster().is_removed(member)
}

/// Adds a learner that promotes itself.
pub(crate) async fn add_promoting(
    context: &Context,
    request: MemberAddRequest,
) -> Result<Payload, Status> {
    let request = MemberAddRequest { is_learner: true, ..request };
    cluster::add_with_id(context, request, self_promoting_id).await
}

/// Promotes this member as soon as it is ready, if it is a learner that was added for that.
///
/// Only the learner knows what it has applied. It proposes the change itself, which any leader takes.
pub(crate) async fn promote_itself(context: &Rc<Context>) {
    let (status, mut ready_since) = (context.status(), context.now());
    let (id, mut was_late) = (status.member(), false);
    while is_self_promoting(id) && context.cluster().member(id).is_none_or(|own| own.is_learner) {
        context.sleep(READY_POLL).await;
        let is_well = status.is_announced() && status.health().health != Health::Stalled;
        let is_late = !is_well
            || !matches!(context.within(LAG_MAX, context.read_index()).await, Some(Ok(())));
        // One late read may be a lost message.
        if !is_well || (is_late && was_late) {
            ready_since = context.now();
        }
        was_late = is_late;
        if !is_late && context.since(ready_since) >= READY_AFTER {
            let promoted = schema::conf_change_context(&Member { id, ..Member::default() }, true);
            let result =
                change(context, ConfChangeType::ConfChangeAddNode, id, promoted, None).await;
            repair_step(context, "MemberPromote", id, result.as_ref().err());
            match result {
                Ok(()) => tracing::info!("this learner has caught up, and votes now"),
                Err(status) => {
                    tracing::warn!(%status, "this learner could not promote itself; it tries again");
                }
            }
        }
    }
}

impl Replaced {
    /// Returns one URL for each of the last day.
    pub(crate) fn recent(&self, context: &Context) -> Vec<String> {
        let mut replaced = self.0.borrow_mut();
        replaced.retain(|(at, _)| context.since(*at).as_secs() < WINDOW_SECONDS);
        replaced.iter().filter_map(|(_, urls)| urls.first().cloned()).collect()
    }

    fn check(&self, context: &Context, holder: &Member) -> Result<(), Refusal> {
        let count =
            self.recent(context).iter().filter(|url| holder.peer_urls.contains(url)).count();
        if count < REPAIRS_MAX { Ok(()) } else { Err(Refusal::too_often(holder.id)) }
    }
}

/// Protects a running member from a copy of its machine.
fn check_silent(context: &Context, holder: &Member) -> Result<(), String> {
    let is_silent = context.peers.silence(holder.id, context.now())
        >= SILENT_TIMEOUTS * context.options.election_timeout;
    if is_silent {
        Ok(())
    } else {
        Err(format!("member {:x} was connected a moment ago", holder.id))
    }
}

/// Checks that the cluster can do without `old`, and has room for a learner.
fn check_replaceable(
    context: &Context,
    membership: &Membership,
    old: &Member,
) -> Result<(), String> {
    let status = context.status();
    if old.id == status.member() {
        return Err("it cannot do that itself; ask another member".to_owned());
    }
    let voters: Vec<u64> =
        membership.members().filter(|it| !it.is_learner).map(|it| it.id).collect();
    let healthy = cluster::settled_without(context, membership, old.id);
    if healthy <= voters.len() / 2 {
        return Err(format!(
            "only {healthy} of {} voters are up and healthy without it",
            voters.len()
        ));
    }
    let learners: Vec<&Member> =
        membership.members().filter(|it| it.is_learner && it.id != old.id).collect();
    let has_limit = membership.cluster_version.is_some_and(|version| version >= HAS_LEARNER_LIMIT);
    if learners.len() >= if has_limit { context.options.learners_max } else { 1 } {
        return Err("the cluster has no room for another learner (--max-learners)".to_owned());
    }
    match learners.iter().find(|it| is_self_promoting(it.id) && context.peers.is_up(it.id)) {
        Some(learner) => Err(format!("learner {:x} is about to be promoted", learner.id)),
        None => Ok(()),
    }
}

/// A learner that ships backups must not begin to vote.
fn replacement(old: &Member, random: u64) -> Replacement {
    let votes = !old.is_learner || is_self_promoting(old.id);
    let new = if votes { self_promoting_id(random) } else { random.max(1) };
    Replacement { old: old.id, new, peer_urls: old.peer_urls.clone() }
}

fn random_id(context: &Context, peer_urls: &[String]) -> u64 {
    added_member_id(
        peer_urls,
        i64::try_from(context.runtime.unix_time().as_micros()).unwrap_or(i64::MAX),
    )
}

async fn remove(context: &Context, replacement: &Replacement) -> Result<(), Status> {
    let Replacement { old, new, peer_urls } = replacement;
    tracing::warn!(
        old = format!("{old:x}"),
        new = format!("{new:x}"),
        ?peer_urls,
        "replacing a member"
    );
    change(context, ConfChangeType::ConfChangeRemoveNode, *old, Bytes::new(), None).await
}

async fn add_learner(context: &Context, replacement: &Replacement) -> Result<Member, Status> {
    let (id, peer_urls) = (replacement.new, replacement.peer_urls.clone());
    let learner = Member { id, peer_urls, is_learner: true, ..Member::default() };
    // A proposal that goes to a removed leader is lost.
    let status = context.status();
    let succeeded = status.until(|| ![0, replacement.old].contains(&status.leader()));
    context.within(SILENT_TIMEOUTS * context.options.election_timeout, succeeded).await;
    let mut result = Ok(());
    for _ in 0..ATTEMPTS_MAX {
        let encoded = schema::conf_change_context(&learner, false);
        result = change(context, ConfChangeType::ConfChangeAddLearnerNode, id, encoded, None).await;
        // An earlier attempt may have taken effect, and its member may have run since.
        if context.cluster().member(id).is_some_and(|added| result.is_ok() || !added.has_started())
        {
            return Ok(learner);
        }
    }
    result.map(|()| learner)
}

fn joining(context: &Context, member: u64) -> Joining {
    let membership = context.cluster();
    let others =
        membership.members().filter(|it| it.id != member).map(|it| (it.id, it.peer_urls.clone()));
    Joining {
        identity: Identity { member, cluster: context.status().cluster() },
        others: others.collect(),
        history: context.status().history(),
    }
}
