//! etcd's advisories about permissions, each as a test.

use lab::testing::auth::{Place, Token, assert_refused, signed};
use lab::testing::client::in_time;
use proto::authpb::permission::Type;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, watch_request,
};
use tonic::Status;

const DENIED: &str = "permission denied";

fn get(key: &'static str) -> Op {
    Op::RequestRange(RangeRequest { key: key.into(), ..RangeRequest::default() })
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn delete(key: &'static str, prev_kv: bool) -> Op {
    Op::RequestDeleteRange(DeleteRangeRequest { key: key.into(), prev_kv, ..Default::default() })
}

/// Wraps an operation in transactions, on the branch that is taken or on the other one.
fn nested(op: Op, levels: usize, is_taken: bool) -> TxnRequest {
    let mut ops = vec![RequestOp { request: Some(op) }];
    for _ in 1..levels {
        let inner = TxnRequest { success: ops, ..TxnRequest::default() };
        ops = vec![RequestOp { request: Some(Op::RequestTxn(inner)) }];
    }
    if is_taken {
        TxnRequest { success: ops, ..TxnRequest::default() }
    } else {
        TxnRequest { failure: ops, ..TxnRequest::default() }
    }
}

async fn txn(place: &Place, token: &Token, txn: TxnRequest) -> Result<TxnResponse, Status> {
    Ok(in_time("a transaction", place.client.kv().txn(signed(token, txn))).await?.into_inner())
}

/// Expects that each operation is refused, or that it is not, at each level and on both branches.
async fn check_nested(place: &Place, token: &Token, ops: &[Op], is_denied: bool) {
    for op in ops {
        for (levels, is_taken) in [1, 2, 50].into_iter().flat_map(|n| [(n, true), (n, false)]) {
            let answer = txn(place, token, nested(op.clone(), levels, is_taken)).await;
            let refused = answer.as_ref().err().map(Status::message);
            let is_expected = refused.is_some_and(|text| text.contains(DENIED)) == is_denied;
            assert!(is_expected, "{op:?} at level {levels}, taken {is_taken}: {refused:?}");
        }
    }
}

/// CVE-2026-33343 (GHSA-rfx7-8w68-q57q): nested transactions were not checked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_are_checked_in_nested_transactions() {
    let place = Place::start().await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a", "")]).await;
    place.client.kv().put(signed(&place.root, put("b"))).await.expect("root may write");
    let both = |key| [get(key), Op::RequestPut(put(key)), delete(key, false)];
    check_nested(&place, &user, &both("a"), false).await;
    check_nested(&place, &user, &both("b"), true).await;
    let compared = TxnRequest {
        compare: vec![Compare { key: "b".into(), ..Compare::default() }],
        ..TxnRequest::default()
    };
    assert_refused(txn(&place, &user, compared.clone()).await, DENIED);
    assert_refused(txn(&place, &user, nested(Op::RequestTxn(compared), 3, false)).await, DENIED);
}

/// CVE-2026-44283 (GHSA-x35m-3gp4-4fh5): puts in transactions returned former values, and joined leases of others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_may_only_write_reads_no_former_value_and_joins_no_lease_of_others() {
    let place = Place::start().await;
    let writer = place.add_user("ann", &[(Type::Write, "a", "")]).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 6000 };
    place.client.lease().lease_grant(signed(&place.root, grant)).await.expect("it is new");
    let theirs = PutRequest { lease: 7, ..put("b") };
    place.client.kv().put(signed(&place.root, theirs)).await.expect("root may write");
    let with_former = PutRequest { prev_kv: true, ..put("a") };
    let with_lease = PutRequest { lease: 7, ..put("a") };
    for request in [&with_former, &with_lease] {
        assert_refused(place.client.kv().put(signed(&writer, request.clone())).await, DENIED);
    }
    check_nested(&place, &writer, &[Op::RequestPut(put("a")), delete("a", false)], false).await;
    let refused = [Op::RequestPut(with_former), Op::RequestPut(with_lease), delete("a", true)];
    check_nested(&place, &writer, &refused, true).await;
    // The lease's end would delete the key of the other user.
    let revoke = LeaseRevokeRequest { id: 7 };
    assert_refused(place.client.lease().lease_revoke(signed(&writer, revoke)).await, DENIED);
}

/// GHSA-xg4h-6gfc-h4m8: the right to read one key was enough to watch all keys from it on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_needs_the_right_to_its_whole_range() {
    let place = Place::start().await;
    let reader = place.add_user("ann", &[(Type::Read, "a", "")]).await;
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    let receiver = tokio_stream::wrappers::UnboundedReceiverStream::new(receiver);
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let ranges = [
        ("a", "", ""),
        ("a", "a\0", ""),
        ("a", "\0", denied),
        ("", "", denied),
        ("", "\0", denied),
        ("a", "b", denied),
        ("b", "", denied),
    ];
    for (key, range_end, _) in ranges {
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..WatchCreateRequest::default()
        };
        let create = watch_request::RequestUnion::CreateRequest(create);
        requests.send(WatchRequest { request_union: Some(create) }).expect("it is open");
    }
    let watch = in_time("a watch", place.client.watch().watch(signed(&reader, receiver))).await;
    let mut answers = watch.expect("a user may open a stream").into_inner();
    for (key, range_end, reason) in ranges {
        let answer = in_time("an answer", answers.message()).await.expect("open").expect("open");
        assert_eq!(answer.cancel_reason, reason, "{key:?} to {range_end:?}");
        assert_eq!((answer.created, answer.canceled), (true, !reason.is_empty()));
        assert_eq!(answer.watch_id == -1, !reason.is_empty());
    }
}
