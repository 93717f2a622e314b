//! The Lease service.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::{Bytes, BytesMut};
use machine::{Access, empty_revocation, quota};
use node::{Answer, LeaseRequestKind};
use prost::Message as _;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use rpc::api::payload::{NextPiece, PIECE_BYTES, Payload, Pieces, put_frame};
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::budget::Reservation;
use rpc::fair_queue::Cost;
use rpc::future::unless;

use crate::admission::Permit;
use crate::admission::access::ReadRight;
use crate::admission::counted::{Counted, counted};
use crate::admission::identity::author;
use crate::admission::reserved::{self, RESERVED};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::leader_request::ask_leader;
use crate::recording::count::{Measured, count};
use crate::recording::noted;
use crate::requests::log_request;
use crate::response::encode;
use crate::runtime::{MemberRequest, MemberResponse};
use crate::write::{Entry, check_space, propose};

/// The keys in the response to `LeaseTimeToLive`.
const KEYS_FIELD: u32 = 5;
/// Above this size, a follower lists a lease's keys from its own state. Asking the leader would
/// take a copy of the list on both members.
const FORWARDED_KEYS_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn grant(
    context: &Context,
    permit: &Permit<'_>,
    request: LeaseGrantRequest,
) -> Result<Payload, Status> {
    check_space(context, Some(permit), quota::LEASE_COST).await?;
    // The response has this member's minimum, which may be above the leader's.
    let ttl = request.ttl.max(context.reader().ttl_min());
    loop {
        let id = if request.id == 0 { generate_id(context) } else { request.id };
        let grant = LeaseGrantRequest { ttl, id };
        match propose(context, Some(permit), log_request!(lease_grant, grant)).await {
            Err(status) if request.id == 0 && status == errors::LEASE_EXISTS => {}
            applied => return Ok(encode::applied(context, applied?)),
        }
    }
}

/// Returns a positive ID for a lease. A client may have chosen the same, and the log then refuses the grant.
pub(crate) fn generate_id(context: &Context) -> i64 {
    (context.node.request_id() & !(1 << 63)).cast_signed().max(1)
}

pub(crate) async fn revoke(
    context: &Context,
    permit: &Permit<'_>,
    request: LeaseRevokeRequest,
) -> Result<Payload, Status> {
    // Nodes that an earlier release has written have leases with ordinary IDs.
    if reserved::is_guarded(context) {
        context.read_index().await?;
        let keys = keys(context, request.id).await?;
        if keys.iter().any(|key| key.starts_with(RESERVED)) {
            return Err(errors::RESERVED_KEY);
        }
    }
    let logged = || log_request!(lease_revoke, request);
    let (revision, reply) = propose(context, Some(permit), logged()).await?;
    noted::applied(context, permit, revision, &reply, logged);
    Ok(encode::applied(context, (revision, reply)))
}

/// Revokes a lease unless a key has it. Only the leader can know that, when it appends the entry.
pub(crate) async fn revoke_empty(
    context: &Context,
    permit: &Permit<'_>,
    request: LeaseRevokeRequest,
) -> Result<Payload, Status> {
    if !context.status().is_leader() {
        return Err(errors::NOT_LEADER);
    }
    let id = context.node.request_id();
    let entry = Entry::with_id(context, Some(permit), id, empty_revocation(id, request.id))?;
    Ok(encode::applied(context, entry.apply(context, Some(permit)).await?))
}

pub(crate) async fn time_to_live(
    context: &Context,
    permit: &Permit<'_>,
    request: LeaseTimeToLiveRequest,
) -> Result<Payload, Status> {
    if reserved::is_lease(context, request.id) {
        return Err(errors::RESERVED_LEASE);
    }
    let read = async || {
        let times = times_for_client(context, permit, request).await?;
        // A list above the connection's share reserves only that share, and so is not refused.
        let bytes = size_of_val(&times.keys[..]) + keys_len(&times.keys).min(PIECE_BYTES);
        Ok::<_, Status>((times, bytes.min(permit.responses().share_max())))
    };
    let Counted { value: mut times, held } = counted(permit, read).await?;
    if times.keys.iter().any(|key| key.starts_with(RESERVED)) && reserved::is_guarded(context) {
        return Err(errors::RESERVED_LEASE);
    }
    permit.trail.listed(&times.keys);
    ReadRight::to_access(context, permit, Access::Read, &times.keys)?.confirm(context)?;
    times.header = Some(context.header(context.reader().revision()));
    let len = times.encoded_len();
    if len <= PIECE_BYTES {
        return Ok(Payload::of(&times).holding(held));
    }
    let keys = std::mem::take(&mut times.keys).into_iter();
    let mut head = BytesMut::new();
    put_frame(&mut head, len);
    times.encode_raw(&mut head);
    Ok(Payload::pieces(len, Box::new(KeyPieces { head, keys, _held: held })))
}

/// Asks the leader for a lease's times, and for its keys unless these are many.
async fn times_for_client(
    context: &Context,
    permit: &Permit<'_>,
    LeaseTimeToLiveRequest { id, keys: wants_keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let mut own_keys = None;
    if wants_keys
        && !context.status().is_leader()
        && keys_len(&keys(context, id).await?) > FORWARDED_KEYS_BYTES_MAX
    {
        // Before the times, which then tell whether the lease has ended meanwhile.
        context.read_index().await?;
        own_keys = Some(keys(context, id).await?);
    }
    let mut times = times_at_leader(context, permit, id, wants_keys && own_keys.is_none()).await?;
    if let Some(keys) = own_keys.filter(|_| times.granted_ttl > 0) {
        times.keys = keys;
    }
    Ok(times)
}

fn keys_len(keys: &[Bytes]) -> usize {
    keys.iter().map(Bytes::len).sum()
}

/// The response to `LeaseTimeToLive`, whose last field is encoded as the client reads it.
#[derive(Debug)]
struct KeyPieces {
    /// The frame and the other fields, until they are sent.
    head: BytesMut,
    keys: std::vec::IntoIter<Bytes>,
    _held: Option<Reservation>,
}

impl Pieces for KeyPieces {
    fn next(&mut self) -> NextPiece<'_> {
        let mut piece = std::mem::take(&mut self.head);
        while piece.len() < PIECE_BYTES
            && let Some(key) = self.keys.next()
        {
            prost::encoding::bytes::encode(KEYS_FIELD, &key, &mut piece);
        }
        Box::pin(std::future::ready(Ok((!piece.is_empty()).then(|| piece.freeze()))))
    }
}

/// Returns a lease's times without a header. Only the leader knows them.
pub(crate) async fn times(
    context: &Context,
    id: i64,
    keys: bool,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let answer = context
        .node
        .lease(LeaseRequestKind::TimeToLive { id, keys })
        .await
        .map_err(IntoStatus::into_status)?;
    let Answer::TimeToLive { ttl, granted_ttl, keys } = answer else {
        unreachable!("a time-to-live is answered by one, not {answer:?}")
    };
    Ok(LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl, keys })
}

pub(crate) async fn leases(context: &Context, permit: &Permit<'_>) -> Result<Payload, Status> {
    let answer =
        context.node.lease(LeaseRequestKind::Leases).await.map_err(IntoStatus::into_status)?;
    let Answer::Leases(ids) = answer else {
        unreachable!("a list of leases is answered by one, not {answer:?}")
    };
    let ids = ids.iter().copied().filter(|id| !reserved::is_lease(context, *id));
    if needs_rights(context, permit)? {
        for id in ids.clone() {
            ReadRight::to_access(context, permit, Access::Read, &keys(context, id).await?)
                .map(drop)?;
        }
    }
    Ok(Payload::of(&LeaseLeasesResponse {
        header: Some(context.header(context.reader().revision())),
        leases: ids.map(|id| LeaseStatus { id }).collect(),
    }))
}

/// Returns whether access to leases depends on their keys: unless authentication is disabled, or the caller an administrator.
fn needs_rights(context: &Context, permit: &Permit<'_>) -> Result<bool, Status> {
    let author = author(context, Some(permit))?;
    Ok(context.reader().auth().check_admin(&author).is_err())
}

/// Refuses a caller who may not write all keys of a lease. Returns the keys.
async fn check_renewal(
    context: &Context,
    permit: &Permit<'_>,
    lease: i64,
) -> Result<Vec<Bytes>, Status> {
    let keys = keys_for_renewal(context, lease).await?;
    ReadRight::to_access(context, permit, Access::Write, &keys).map(drop)?;
    Ok(keys)
}

/// Refuses a forwarded keep-alive if its member has `checked` other keys than the lease has here.
async fn confirm_keys(context: &Context, lease: i64, checked: Option<u64>) -> Result<(), Status> {
    match checked {
        Some(checked) if checked != hash(&keys_for_renewal(context, lease).await?) => {
            Err(errors::LEASE_KEYS_CHANGED)
        }
        _ => Ok(()),
    }
}

/// Hashes keys in any order. If two releases hash differently, that costs only further requests.
fn hash(keys: &[Bytes]) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    keys.iter().map(|key| hasher.hash_one(key)).fold(0, u64::wrapping_add)
}

/// Returns the keys of a lease, as it is applied here.
pub(crate) async fn keys(context: &Context, id: i64) -> Result<Vec<Bytes>, Status> {
    ask_for_keys(context, LeaseRequestKind::Keys { id }).await
}

async fn keys_for_renewal(context: &Context, id: i64) -> Result<Vec<Bytes>, Status> {
    ask_for_keys(context, LeaseRequestKind::KeysForRenewal { id }).await
}

async fn ask_for_keys(context: &Context, kind: LeaseRequestKind) -> Result<Vec<Bytes>, Status> {
    let answer = context.node.lease(kind).await.map_err(IntoStatus::into_status)?;
    let Answer::LeaseKeys(keys) = answer else {
        unreachable!("a list of keys is answered by one, not {answer:?}")
    };
    Ok(keys)
}

/// Answers each keep-alive in order until the client has finished or is gone.
pub(crate) async fn keep_alive_stream(
    context: &Context,
    permit: &Permit<'_>,
    mut requests: impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    loop {
        let message = unless(requests.message(), out.gone()).await;
        let message = message.map_err(|()| errors::CANCELED)?;
        let message =
            message.inspect_err(|status| context.thread_stats().keep_alive_broken(status))?;
        let Some(message) = message else { return Ok(()) };
        let measured = Measured { request_bytes: message.len(), ..Measured::default() };
        count(context, permit.caller(), "LeaseKeepAlive", measured, Default::default);
        let payload = keep_alive(context, permit, message).await?;
        if out.send(payload).await == Err(Disconnected) {
            return Err(errors::CANCELED);
        }
    }
}

async fn keep_alive(
    context: &Context,
    permit: &Permit<'_>,
    message: Bytes,
) -> Result<Payload, Status> {
    let LeaseKeepAliveRequest { id } =
        decode(message).inspect_err(|status| context.thread_stats().keep_alive_broken(status))?;
    permit.take(context, &context.queues.keep_alives, Cost::call(0)).await?;
    let checked = if needs_rights(context, permit)? {
        Some(hash(&Box::pin(check_renewal(context, permit, id)).await?))
    } else {
        None
    };
    let mut revision = context.reader().revision();
    let renewed = if reserved::is_lease(context, id) {
        // Like an unknown lease: an error would end the stream for the client's other leases, too.
        Ok((0, revision))
    } else if context.status().is_leader() {
        renew(context, id).await
    } else {
        Err(errors::NOT_PRIMARY_LESSOR)
    };
    let ttl = match renewed {
        // Boxed: streams are many, and few of them ever get here.
        Err(status) if status == errors::NOT_PRIMARY_LESSOR => {
            Box::pin(renew_at_leader(context, permit, id, checked)).await?
        }
        renewed => {
            let (ttl, renewed_at) = renewed?;
            revision = renewed_at;
            ttl
        }
    };
    let header = Some(context.header(revision));
    Ok(Payload::of(&LeaseKeepAliveResponse { header, id, ttl }))
}

/// This member may lag. It asks for the leader's keys only if they are not the `checked` ones, and does not wait for its own
/// disk: either would slow down all renewals.
async fn renew_at_leader(
    context: &Context,
    permit: &Permit<'_>,
    lease: i64,
    checked: Option<u64>,
) -> Result<i64, Status> {
    let renew = |checked| {
        let here = move || renew_here(context, lease, checked);
        ask_leader(context, Some(permit), MemberRequest::KeepAlive { lease, checked }, here)
    };
    let mut renewed = renew(checked).await;
    if renewed == Err(errors::LEASE_KEYS_CHANGED) {
        let times = times_at_leader(context, permit, lease, true).await?;
        let check = || ReadRight::to_access(context, permit, Access::Write, &times.keys).map(drop);
        if check().is_err() {
            // The permission may be as new as the key.
            context.read_index().await?;
            check()?;
        }
        renewed = renew(None).await;
    }
    match renewed? {
        MemberResponse::KeepAlive { ttl } => Ok(ttl),
        other => unreachable!("a keep-alive is answered by one, not {other:?}"),
    }
}

/// Renews a lease, if this member leads. Returns its time to live, 0 if there is no such lease, and the revision before.
async fn renew(context: &Context, id: i64) -> Result<(i64, i64), Status> {
    if let Some(delay) = gofail::delay("beforeCheckpointInLeaseRenew") {
        Box::pin(context.sleep(delay)).await;
    }
    let answer = context
        .node
        .lease(LeaseRequestKind::KeepAlive { id })
        .await
        .map_err(IntoStatus::into_status)?;
    let Answer::KeptAlive { ttl, revision } = answer else {
        unreachable!("a keep-alive is answered by one, not {answer:?}")
    };
    Ok((ttl, revision))
}

/// Renews a lease for any member, if this one leads.
pub(crate) async fn renew_here(
    context: &Context,
    lease: i64,
    checked: Option<u64>,
) -> Result<MemberResponse, Status> {
    confirm_keys(context, lease, checked).await?;
    let (ttl, _revision) = renew(context, lease).await?;
    Ok(MemberResponse::KeepAlive { ttl })
}

async fn times_at_leader(
    context: &Context,
    permit: &Permit<'_>,
    lease: i64,
    keys: bool,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let here = || async move { times(context, lease, keys).await.map(MemberResponse::TimeToLive) };
    match ask_leader(context, Some(permit), MemberRequest::TimeToLive { lease, keys }, here).await?
    {
        MemberResponse::TimeToLive(times) => Ok(times),
        other => unreachable!("a time-to-live is answered by one, not {other:?}"),
    }
}
