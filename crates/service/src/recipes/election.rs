//! The Election service: the leader is the first session in the queue of its election ([`crate::recipes`]).

use std::rc::Rc;

use bytes::Bytes;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, range_request, request_op,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, ResponseStream};
use rpc::future::unless;

use super::Recipes;
use crate::admission::Permit;
use crate::admission::subscriber::Subscriber;
use crate::context::Context;
use crate::recipes::{Session, acquire, first_of, if_created_at, subscriber_of};
use crate::requests::{prefix_end, prefix_of};
use crate::watch::{self, Watches};

pub(crate) async fn campaign(
    context: &Rc<Context>,
    recipes: &Recipes,
    permit: &Permit<'_>,
    request: CampaignRequest,
) -> Result<Payload, Status> {
    let CampaignRequest { name, lease, value } = request;
    let session = Session { context, recipes, permit, name: &name, lease };
    let held = acquire(session, Some(value), errors::ELECTION_NOT_LEADER).await?;
    let leader = LeaderKey { name, key: held.key, rev: held.create_revision, lease: held.lease };
    let header = Some(context.header(held.entered_at));
    Ok(Payload::of(&CampaignResponse { header, leader: Some(leader) }))
}

pub(crate) async fn proclaim(
    context: &Context,
    permit: &Permit<'_>,
    request: ProclaimRequest,
) -> Result<Payload, Status> {
    let leader = request.leader.ok_or(errors::ELECTION_LEADER_MISSING)?;
    // A key that does not exist compares as created at 0, so the put would make a leader without a campaign.
    if leader.rev == 0 && !leader.key.is_empty() {
        return Err(errors::ELECTION_NOT_LEADER);
    }
    let revision = put_as_leader(context, permit, &leader, request.value).await?;
    Ok(Payload::of(&ProclaimResponse { header: Some(context.header(revision)) }))
}

pub(crate) async fn leader(
    context: &Context,
    permit: &Permit<'_>,
    request: LeaderRequest,
) -> Result<Payload, Status> {
    let (revision, leader) = current_leader(context, Some(permit), &request.name).await?;
    let kv = Some(leader.ok_or(errors::ELECTION_NO_LEADER)?);
    Ok(Payload::of(&LeaderResponse { header: Some(context.header(revision)), kv }))
}

pub(crate) async fn resign(
    context: &Context,
    permit: &Permit<'_>,
    request: ResignRequest,
) -> Result<Payload, Status> {
    let leader = request.leader.ok_or(errors::ELECTION_LEADER_MISSING)?;
    let delete = DeleteRangeRequest { key: leader.key.clone(), ..DeleteRangeRequest::default() };
    let delete = request_op::Request::RequestDeleteRange(delete);
    let (revision, _was_leader) =
        if_created_at(context, permit, &leader.key, leader.rev, delete).await?;
    Ok(Payload::of(&ResignResponse { header: Some(context.header(revision)) }))
}

/// Sends the current leader, then every change of it, then the next leader, until the client is gone or its user loses the right.
pub(crate) async fn observe(
    context: &Rc<Context>,
    recipes: &Recipes,
    permit: &Permit<'_>,
    request: LeaderRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let subscriber = subscriber_of(context, permit, &request.name)?;
    let current = current_leader(context, Some(permit), &request.name).await?;
    // The stream may last for days.
    permit.trail.end(None);
    let leaders = send_leaders(context, &recipes.watches, &subscriber, &request.name, current, out);
    match unless(leaders, subscriber.lost(context)).await.unwrap_or_else(Err) {
        // Authentication was enabled, and a client with a password can log in now.
        Err(status) if status == errors::USER_EMPTY => Err(errors::OPEN_NEW_STREAM),
        ended => ended,
    }
}

async fn send_leaders(
    context: &Rc<Context>,
    watches: &Rc<Watches>,
    subscriber: &Subscriber,
    name: &Bytes,
    mut current: (i64, Option<KeyValue>),
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    loop {
        let (revision, leader) = match current {
            (revision, Some(leader)) => (revision, leader),
            (revision, None) => first_leader(watches, name, revision + 1, out).await?,
        };
        let key = leader.key.clone();
        subscriber.permitted(context).await?;
        send_leader(context, revision, leader, out).await?;
        observe_until_deleted(context, watches, subscriber, key, revision + 1, out).await?;
        current = current_leader(context, None, name).await?;
    }
}

/// Waits for the first key of an election that has none.
async fn first_leader(
    watches: &Rc<Watches>,
    name: &Bytes,
    from: i64,
    out: &mut impl ResponseStream,
) -> Result<(i64, KeyValue), Status> {
    let prefix = prefix_of(name);
    let mut subscription = watch::subscribe(watches, prefix.clone(), prefix_end(&prefix), from);
    loop {
        let events = unless(subscription.next(), out.gone()).await;
        let events = events.map_err(|()| errors::CANCELED)?.ok_or(errors::LOST_WATCHER)?;
        for (kind, kv) in events {
            if kind == EventType::Put {
                return Ok((kv.mod_revision, kv));
            }
        }
    }
}

async fn observe_until_deleted(
    context: &Rc<Context>,
    watches: &Rc<Watches>,
    subscriber: &Subscriber,
    key: Bytes,
    from: i64,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let mut subscription = watch::subscribe(watches, key, Bytes::new(), from);
    loop {
        let events = unless(subscription.next(), out.gone()).await;
        let events = events.map_err(|()| errors::CANCELED)?.ok_or(errors::LOST_WATCHER)?;
        for (kind, kv) in events {
            subscriber.permitted(context).await?;
            match kind {
                EventType::Put => send_leader(context, kv.mod_revision, kv, out).await?,
                EventType::Delete => return Ok(()),
            }
        }
    }
}

async fn send_leader(
    context: &Context,
    revision: i64,
    kv: KeyValue,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let response = LeaderResponse { header: Some(context.header(revision)), kv: Some(kv) };
    out.send(Payload::of(&response)).await.map_err(|Disconnected| errors::CANCELED)
}

async fn current_leader(
    context: &Context,
    permit: Option<&Permit<'_>>,
    name: &Bytes,
) -> Result<(i64, Option<KeyValue>), Status> {
    let prefix = prefix_of(name);
    first_of(
        context,
        permit,
        RangeRequest {
            range_end: prefix_end(&prefix),
            key: prefix,
            sort_order: range_request::SortOrder::Ascend.into(),
            sort_target: range_request::SortTarget::Create.into(),
            limit: 1,
            ..RangeRequest::default()
        },
    )
    .await
}

async fn put_as_leader(
    context: &Context,
    permit: &Permit<'_>,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<i64, Status> {
    let put =
        PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..PutRequest::default() };
    let put = request_op::Request::RequestPut(put);
    match if_created_at(context, permit, &leader.key, leader.rev, put).await? {
        (revision, true) => Ok(revision),
        (_, false) => Err(errors::ELECTION_NOT_LEADER),
    }
}
