//! Requests that etcd 3.7.1 answers wrongly, and others that ask for the same and that it answers rightly.
//!
//! The reference is sent the other one, so that the right answer is known, and compared as strictly as any. `docs/internals/differences.md` has
//! each of them:
//!
//! | request | what etcd does | what it is sent |
//! |---|---|---|
//! | a range with a sort target, without an order, with a limit | cuts before it sorts | the same, in ascending order |
//! | a range of keys only | leaves out leases, too | the same with values, which are taken out of the answer |
//! | a transaction that deletes from a key on | overlooks that it puts one of these keys, and loses it later | an end above all keys |

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};

use super::generate::Call;

const NO_ORDER: i32 = 0;
const ASCENDING: i32 = 1;
const BY_KEY: i32 = 0;
const BY_VALUE: i32 = 4;
/// Requests above this size are close to those that are refused for theirs, where a few bytes decide.
const LARGE_BYTES: usize = 1 << 20;
/// Above all keys that are ever written.
const ABOVE_ALL: &[u8] = &[0xff; 16];

/// Returns what the reference is sent.
pub(crate) fn for_reference(call: &Call) -> Bytes {
    let rephrased = match call.method.name {
        "Range" => rephrased(&call.message, |range| sorted(range) | whole(range)),
        "RangeStream" => rephrased(&call.message, whole),
        "Txn" => rephrased(&call.message, txn),
        _ => None,
    };
    rephrased.unwrap_or_else(|| call.message.clone())
}

/// Has both servers sent the same bytes if the call is large.
pub(crate) fn unify_large(call: &mut Call) {
    if call.message.len() > LARGE_BYTES {
        call.message = for_reference(call);
    }
}

/// Encodes a request again if `rephrase` changes it.
fn rephrased<M: prost::Message + Default>(
    message: &Bytes,
    rephrase: impl FnOnce(&mut M) -> bool,
) -> Option<Bytes> {
    let mut request = M::decode(message.clone()).ok()?;
    rephrase(&mut request).then(|| request.encode_to_vec().into())
}

fn sorted(range: &mut RangeRequest) -> bool {
    let is_cut_first = range.sort_order == NO_ORDER && range.sort_target != BY_KEY;
    if is_cut_first {
        range.sort_order = ASCENDING;
    }
    is_cut_first
}

fn whole(range: &mut RangeRequest) -> bool {
    // By value, etcd reads the records and keeps the leases.
    let loses_leases = range.keys_only && range.sort_target != BY_VALUE;
    range.keys_only &= !loses_leases;
    loses_leases
}

fn txn(txn: &mut TxnRequest) -> bool {
    let mut is_changed = false;
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        is_changed |= match &mut op.request {
            Some(Request::RequestRange(range)) => sorted(range) | whole(range),
            Some(Request::RequestDeleteRange(delete)) => bounded(delete),
            Some(Request::RequestTxn(nested)) => self::txn(nested),
            Some(Request::RequestPut(_)) | None => false,
        };
    }
    is_changed
}

fn bounded(delete: &mut DeleteRangeRequest) -> bool {
    let is_unbounded = *delete.range_end == *b"\0";
    if is_unbounded {
        delete.range_end = Bytes::from_static(ABOVE_ALL);
    }
    is_unbounded
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb::{PutRequest, RequestOp};

    use super::*;
    use crate::diff::method;

    #[test]
    fn only_what_etcd_answers_wrongly_is_asked_otherwise() {
        let range = |sort_order, sort_target, keys_only| RangeRequest {
            key: "a".into(),
            sort_order,
            sort_target,
            keys_only,
            ..RangeRequest::default()
        };
        for (asked, expected) in [
            (range(0, 0, false), range(0, 0, false)),
            (range(0, 2, false), range(1, 2, false)),
            (range(2, 2, true), range(2, 2, false)),
            (range(0, 4, true), range(1, 4, true)),
        ] {
            let sent = for_reference(&Call::of(&method::RANGE, &asked));
            assert_eq!(RangeRequest::decode(sent).unwrap(), expected);
            let op = |range| RequestOp { request: Some(Request::RequestRange(range)) };
            let nested = |range| TxnRequest {
                failure: vec![RequestOp {
                    request: Some(Request::RequestTxn(TxnRequest {
                        success: vec![op(range)],
                        ..TxnRequest::default()
                    })),
                }],
                ..TxnRequest::default()
            };
            let sent = for_reference(&Call::of(&method::TXN, &nested(asked)));
            assert_eq!(TxnRequest::decode(sent).unwrap(), nested(expected));
        }
    }

    #[test]
    fn large_requests_are_the_same_for_both() {
        for (length, is_unified) in [(100, false), (LARGE_BYTES, true)] {
            let (key, keys_only) = (vec![b'k'; length].into(), true);
            let range = RangeRequest { key, keys_only, ..RangeRequest::default() };
            let mut call = Call::of(&method::RANGE, &range);
            unify_large(&mut call);
            assert_eq!(for_reference(&call) == call.message, is_unified);
        }
    }

    #[test]
    fn writes_are_sent_as_they_are_but_for_deletions_without_an_end() {
        let put = PutRequest { key: "a".into(), ignore_value: true, ..PutRequest::default() };
        let delete = |range_end: &'static [u8]| DeleteRangeRequest {
            key: "a".into(),
            range_end: range_end.into(),
            prev_kv: true,
        };
        let txn = |range_end| {
            let ops =
                [Request::RequestPut(put.clone()), Request::RequestDeleteRange(delete(range_end))];
            let success = ops.map(|op| RequestOp { request: Some(op) }).into();
            TxnRequest { success, ..TxnRequest::default() }
        };
        for (asked, expected) in [(&b"b"[..], &b"b"[..]), (b"", b""), (b"\0", ABOVE_ALL)] {
            let sent = for_reference(&Call::of(&method::TXN, &txn(asked)));
            assert_eq!(TxnRequest::decode(sent).unwrap(), txn(expected));
        }
    }
}
