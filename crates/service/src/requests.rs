//! Builds the requests and key ranges that the member composes itself.

use bytes::Bytes;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest, compare,
    request_op,
};

/// Wraps a request in an `InternalRaftRequest`: `log_request!(put, request)`.
macro_rules! log_request {
    ($field:ident, $request:expr) => {
        proto::etcdserverpb::InternalRaftRequest {
            $field: Some($request),
            ..proto::etcdserverpb::InternalRaftRequest::default()
        }
    };
}
pub(crate) use log_request;

/// A transaction as a log entry.
pub(crate) fn request_of(txn: TxnRequest) -> InternalRaftRequest {
    log_request!(txn, txn)
}

/// Compares the creation or the last change of a key.
pub(crate) fn compare_revision(key: &Bytes, equal_to: compare::TargetUnion) -> Compare {
    let target = match equal_to {
        compare::TargetUnion::ModRevision(_) => compare::CompareTarget::Mod,
        _ => compare::CompareTarget::Create,
    };
    Compare {
        result: compare::CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(equal_to),
        range_end: Bytes::new(),
    }
}

/// An operation of a transaction.
pub(crate) fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Writes a key whose value is a protobuf message.
pub(crate) fn put(key: Bytes, value: &impl prost::Message, lease: i64, prev_kv: bool) -> RequestOp {
    let value = value.encode_to_vec().into();
    let put = PutRequest { key, value, lease, prev_kv, ..PutRequest::default() };
    op(request_op::Request::RequestPut(put))
}

/// Deletes a key or a range.
pub(crate) fn delete(key: Bytes, range_end: Bytes, prev_kv: bool) -> RequestOp {
    let delete = DeleteRangeRequest { key, range_end, prev_kv };
    op(request_op::Request::RequestDeleteRange(delete))
}

/// The end of the range of all keys that begin with `prefix`.
pub(crate) fn prefix_end(prefix: &Bytes) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// What the keys of the lock or election `name` begin with.
pub(crate) fn prefix_of(name: &Bytes) -> Bytes {
    [name, &b"/"[..]].concat().into()
}
