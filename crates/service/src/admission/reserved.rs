//! Keeps clients of v3 from the keys, leases and users of the v2 API.
//!
//! No client of v3 changes these keys or uses these leases. While authentication of v2 is enabled, only an administrator sees the
//! keys, or calls what would get around it: one of v3 if that has authentication, otherwise one of v2.

use std::borrow::Cow;
use std::ops::Range;

use machine::Reader;
use proto::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest, request_op,
};
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::status::Status;

use super::access::administrator;
use super::identity::author;
use super::{Permit, Route};
use crate::context::Context;
use crate::v2_users::login::is_root;
use crate::v2_users::store::Store;

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
pub(crate) use crate::v2_users::store::is_guarded;

/// All keys of the v2 API begin with this.
pub(crate) const RESERVED: &[u8] = rpc::api::V2_PREFIX;
/// The first key after them.
const AFTER: &[u8] = b"\0v3";
/// What a wide deletion may have to spare: the keys of rules, and those of the v2 API.
static SPARED: [Range<&[u8]>; 2] = [machine::rules::KEYS, RESERVED..AFTER];
pub(crate) static KEYS: &[Range<&[u8]>] = SPARED.split_at(1).1;

/// The bits in which the leases of the v2 API differ. One in 16 million random IDs of clients has the others.
const LEASE_BITS: u32 = 40;
/// The upper bits of their IDs. IDs that members generate for clients are positive.
const LEASE_PREFIX: i64 = -0x76_3200;

/// Returns a lease ID for the v2 API. It may be in use, though rarely.
pub fn lease_id(request_id: u64) -> i64 {
    // Fibonacci hashing: consecutive IDs of one member get different results.
    let hash = request_id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - LEASE_BITS);
    LEASE_PREFIX << LEASE_BITS | hash.cast_signed()
}

/// Returns whether a lease belongs to the v2 API.
pub(crate) fn is_lease(context: &Context, id: i64) -> bool {
    has_lease_prefix(id) && is_guarded(context)
}

/// Returns whether a lease ID is among those of the v2 API.
pub fn has_lease_prefix(id: i64) -> bool {
    id >> LEASE_BITS == LEASE_PREFIX
}

/// Refuses a client's request that could change the nodes of the v2 API, or use their leases.
pub(crate) fn check(request: &InternalRaftRequest) -> Result<(), Status> {
    request.lease_grant.iter().try_for_each(|grant| check_lease(grant.id))?;
    request.lease_revoke.iter().try_for_each(|revoke| check_lease(revoke.id))?;
    request.put.iter().try_for_each(check_put)?;
    request.delete_range.iter().try_for_each(check_delete)?;
    request.txn.iter().try_for_each(check_txn)
}

fn check_txn(txn: &TxnRequest) -> Result<(), Status> {
    operations(txn).try_for_each(|op| match op {
        request_op::Request::RequestPut(put) => check_put(put),
        request_op::Request::RequestDeleteRange(delete) => check_delete(delete),
        request_op::Request::RequestTxn(txn) => check_txn(txn),
        request_op::Request::RequestRange(_) => Ok(()),
    })
}

fn check_put(put: &PutRequest) -> Result<(), Status> {
    if put.key.starts_with(RESERVED) { Err(errors::RESERVED_KEY) } else { check_lease(put.lease) }
}

fn check_delete(delete: &DeleteRangeRequest) -> Result<(), Status> {
    if overlaps(&delete.key, &delete.range_end) { Err(errors::RESERVED_KEY) } else { Ok(()) }
}

fn check_lease(id: i64) -> Result<(), Status> {
    if has_lease_prefix(id) { Err(errors::RESERVED_LEASE) } else { Ok(()) }
}

pub(super) fn operations(txn: &TxnRequest) -> impl Iterator<Item = &request_op::Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}

/// Returns whether a range includes keys of the v2 API.
pub(crate) fn overlaps(key: &[u8], range_end: &[u8]) -> bool {
    intersects(&KEYS[0], key, range_end)
}

/// Returns whether the range of a request includes some of `keys`.
pub(crate) fn intersects(keys: &Range<&[u8]>, key: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        b"" => keys.contains(&key),
        b"\0" => key < keys.end,
        _ => key < keys.end && range_end > keys.start && key < range_end,
    }
}

/// Returns whether a transaction compares such keys, on any level.
pub(crate) fn is_compared_by(txn: &TxnRequest) -> bool {
    txn.compare.iter().any(|compare| overlaps(&compare.key, &compare.range_end))
        || operations(txn)
            .any(|op| matches!(op, request_op::Request::RequestTxn(txn) if is_compared_by(txn)))
}

/// Returns whether a transaction has ranges with such keys, on any level.
pub(crate) fn is_read_by(txn: &TxnRequest) -> bool {
    operations(txn).any(|op| match op {
        request_op::Request::RequestRange(range) => overlaps(&range.key, &range.range_end),
        request_op::Request::RequestTxn(txn) => is_read_by(txn),
        request_op::Request::RequestPut(_) | request_op::Request::RequestDeleteRange(_) => false,
    })
}

/// Returns whether the keys of the v2 API are hidden from a client of v3 now.
pub(crate) async fn is_hidden(context: &Context, permit: &Permit<'_>) -> Result<bool, Status> {
    let store = Store::current(context).await?;
    if !store.is_enabled {
        return Ok(false);
    }
    let auth = context.reader().auth();
    if auth.is_enabled() {
        return Ok(!author(context, Some(permit)).is_ok_and(|it| auth.check_admin(&it).is_ok()));
    }
    Ok(!is_root(&store, permit.applicant()).await?)
}

/// Returns the reader for a client of v3 whose request includes keys of the v2 API.
pub(crate) async fn reader<'a>(
    context: &'a Context,
    permit: &Permit<'_>,
) -> Result<Cow<'a, Reader>, Status> {
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::VisibleNodes) {
        return Ok(Cow::Borrowed(context.reader()));
    }
    let (all, is_hidden) = (context.reader(), is_hidden(context, permit).await?);
    Ok(if is_hidden { Cow::Owned(all.hiding(KEYS)) } else { Cow::Borrowed(all) })
}

/// Returns whether a method could reveal nodes, or take the cluster from the administrators of v2. Checksums reveal short values.
pub(super) fn bypasses_v2_auth(method: Method) -> bool {
    method.is_about_users()
        || method.is_inspection()
        || matches!(
            method,
            Method::Snapshot
                | Method::Hash
                | Method::HashKv
                | Method::MemberAdd
                | Method::MemberRemove
                | Method::MemberUpdate
                | Method::MemberPromote
                | Method::MemberAddPromoting
                | Method::MemberReplace
                | Method::Downgrade
        )
}

/// Refuses such a method to all but administrators.
pub(super) async fn authorize(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    if !context.reader().auth().is_enabled() {
        let is_refused = is_hidden(context, permit).await?;
        return if is_refused { Err(errors::NEEDS_ROOT_OF_V2) } else { Ok(()) };
    }
    match permit.route {
        // The machine would let the change pass if authentication of v3 is disabled before it is applied.
        Route::Rpc(method) if method.changes_cluster() => administrator(context, permit),
        Route::Rpc(_) | Route::V2 => Ok(()),
    }
}

/// Returns the keys that a wide deletion has to spare now, in ascending order.
pub(crate) fn spared(context: &Context) -> &'static [Range<&'static [u8]>] {
    let has_rules = context.reader().rules_version() != 0;
    let (start, end) = (usize::from(!has_rules), 1 + usize::from(is_guarded(context)));
    &SPARED[start..end]
}

/// Returns whether a deletion begins before keys that it may have to spare, and includes some.
pub(crate) fn is_wide(delete: &DeleteRangeRequest) -> bool {
    SPARED.iter().any(|keys| goes_through(delete, keys))
}

fn goes_through(delete: &DeleteRangeRequest, keys: &Range<&[u8]>) -> bool {
    delete.key < keys.start && intersects(keys, &delete.key, &delete.range_end)
}

/// Splits a deletion into the parts around `spared`.
pub(crate) fn split_delete(
    delete: &DeleteRangeRequest,
    spared: &[Range<&'static [u8]>],
) -> Vec<DeleteRangeRequest> {
    let (mut parts, mut rest) = (Vec::new(), delete.clone());
    for keys in spared {
        if goes_through(&rest, keys) {
            parts.push(DeleteRangeRequest { range_end: keys.start.into(), ..rest.clone() });
            rest.key = keys.end.into();
        }
    }
    parts.push(rest);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(key: &'static [u8], range_end: &'static [u8]) -> DeleteRangeRequest {
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true }
    }

    #[test]
    fn a_deletion_of_everything_goes_around_the_reserved_keys() {
        for range_end in [&b"\0"[..], b"\0v2n\0a", b"b"] {
            let parts = split_delete(&delete(b"\0", range_end), KEYS);
            let [before, after] = &parts[..] else { panic!("{parts:?}") };
            assert_eq!((&before.key[..], &before.range_end[..]), (&b"\0"[..], &b"\0v2"[..]));
            assert_eq!((&after.key[..], &after.range_end[..]), (&b"\0v3"[..], range_end));
        }
        for (key, range_end) in
            [(&b"a"[..], &b"\0"[..]), (b"\0", b""), (b"\0", b"\0v2"), (b"\0v2x", b"\0")]
        {
            assert_eq!(split_delete(&delete(key, range_end), KEYS).len(), 1, "{key:?}");
        }
        let parts = split_delete(&delete(b"\0", b"\0"), &SPARED);
        let bounds =
            [delete(b"\0", b"\0quorate/"), delete(b"\0quorate0", RESERVED), delete(AFTER, b"\0")];
        assert_eq!(parts, bounds);
    }

    #[test]
    fn leases_of_nodes_are_in_their_range_and_differ() {
        let ids: std::collections::BTreeSet<i64> = (0..10_000).map(lease_id).collect();
        assert_eq!(ids.len(), 10_000);
        assert!(ids.into_iter().all(has_lease_prefix));
        assert!(![0, 1, -1, i64::MAX, i64::MIN].into_iter().any(has_lease_prefix));
    }

    #[test]
    fn only_reserved_keys_are_refused() {
        let refuses = |key, range_end| {
            let delete_range = Some(delete(key, range_end));
            check(&InternalRaftRequest { delete_range, ..InternalRaftRequest::default() }).is_err()
        };
        assert!(refuses(b"\0v2n\0a", b"") && refuses(b"\0v2n\0a", b"\0") && refuses(b"\0", b"x"));
        assert!(!refuses(b"\0v3", b"\0") && !refuses(b"a", b"") && !refuses(b"\0", b"\0v1"));
    }
}
