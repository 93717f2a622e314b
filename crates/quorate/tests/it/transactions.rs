//! Transactions that a member may not answer.

use std::time::Duration;

use lab::testing::client::{Client, op, txn};
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_only_compares_is_not_answered_without_a_quorum() {
    let mut cluster = Cluster::start(2).await;
    cluster.kill(1);
    let client = cluster.client(0).await;
    let compare = vec![Compare { key: "k".into(), ..Compare::default() }];
    let request = TxnRequest { compare, ..TxnRequest::default() };
    // The other member may have been the leader, and others may have written since.
    let waits = client.txn(request.clone());
    if let Ok(Ok(answer)) = tokio::time::timeout(Duration::from_secs(1), waits).await {
        panic!("{answer:?}");
    }
    // Unless the client has asked for less.
    let range = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let success = vec![op(Request::RequestRange(range))];
    let answer = client.txn(TxnRequest { success, ..request }).await.expect("local state");
    assert!(answer.succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_may_not_put_a_key_that_it_deletes() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    client.put("k", "v").await.expect("it serves");
    let (key, range_end) = ("a".into(), "\0".into());
    let from = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    let keep = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    let request = txn([op(Request::RequestDeleteRange(from)), op(Request::RequestPut(keep))]);
    let refused = client.txn(request).await.expect_err("a key twice");
    let text = "etcdserver: duplicate key given in txn request";
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, text));
    assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(&b"v"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_copies_a_revision_that_puts_and_deletes_one_key() {
    let source = Setup::new().start();
    let destination = Setup::new().start();
    let put = |key| Request::RequestPut(PutRequest { key, ..Default::default() });
    let delete = DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let changes = [put("a".into()), Request::RequestDeleteRange(delete), put("b".into())];
    let nested = changes.map(|change| op(Request::RequestTxn(txn([op(change)]))));
    Client::connect(&source).await.txn(txn(nested)).await.expect("accepted, as by etcd");
    let _mirror =
        Ctl::at(source.url()).start(&format!("make-mirror --rev=2 {}", destination.url()));
    let copy = Ctl::at(destination.url());
    eventually("the copy", || !copy.ok("get b").is_empty());
    assert_eq!(copy.ok("get a"), "");
}
