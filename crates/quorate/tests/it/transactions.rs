//! Transactions: what they cost members that do not answer them, and what they may answer.

use std::time::Duration;

use lab::testing::client::{Client, in_time};
use lab::testing::cluster::Cluster;
use lab::testing::server::{Memory, Setup};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use tonic::{Code, Status};

use crate::slow::{MIB, fill};

const KEYS: usize = 20_000;

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: &'static str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
}

/// Reads all keys of the store, `count` times.
fn ranges(count: usize) -> impl Iterator<Item = RequestOp> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    std::iter::repeat_n(op(Request::RequestRange(range)), count)
}

fn txn(success: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: success.into_iter().collect(), ..TxnRequest::default() }
}

async fn send(client: &Client, request: TxnRequest) -> Result<TxnResponse, Status> {
    let mut kv = client.kv();
    Ok(in_time("a transaction", kv.txn(request)).await?.into_inner())
}

/// A few hundred bytes ask for gigabytes. Only the member pays for it whose client waits, within its memory for answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_everything_costs_other_members_only_its_writes() {
    const GROWTH_MAX: u64 = 10 * MIB;
    lab::testing::heavy();
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        // Little, so that a leader that fills it goes on leading, also on a busy machine.
        place.flags = vec![format!("--answer-memory-bytes={}", 32 * MIB)];
    }
    cluster.run_all();
    cluster.wait_for_leader().await;
    let client = cluster.client(0).await;
    fill(&client, "k", KEYS, 1).await;
    cluster.check_equal().await;
    let memory = || -> Vec<Memory> {
        let servers = cluster.places[1..].iter().map(|place| place.server.as_ref());
        servers.map(|server| server.expect("it runs").memory()).collect()
    };
    let before = memory();

    let small = txn([put("small")].into_iter().chain(ranges(2)));
    let answer = send(&client, small).await.expect("there is room");
    assert_eq!(answer.responses.len(), 3);

    let nested = |count| op(Request::RequestTxn(txn(ranges(count))));
    let flat = txn([put("flat")].into_iter().chain(ranges(100)));
    let square = txn([put("square")].into_iter().chain(std::iter::repeat_n(nested(60), 60)));
    for (key, request) in [("flat", flat), ("square", square)] {
        let refused = send(&client, request).await.expect_err("gigabytes");
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        assert!(refused.message().starts_with("the request was applied"), "{refused}");
        assert!(client.get(key).await.expect("it serves").is_some(), "it was applied");
        cluster.check_equal().await;
        for (before, after) in std::iter::zip(&before, memory()) {
            let grown = after.highest.saturating_sub(before.resident);
            assert!(grown < GROWTH_MAX, "{key}: {} KiB more", grown >> 10);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_only_compares_is_not_answered_without_a_quorum() {
    let mut cluster = Cluster::start(2).await;
    cluster.kill(1);
    let client = cluster.client(0).await;
    let compare = vec![Compare { key: "k".into(), ..Compare::default() }];
    let request = TxnRequest { compare, ..TxnRequest::default() };
    // The other member may have been the leader, and others may have written since.
    let waits = send(&client, request.clone());
    if let Ok(Ok(answer)) = tokio::time::timeout(Duration::from_secs(1), waits).await {
        panic!("{answer:?}");
    }
    // Unless the client has asked for less.
    let range = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let success = vec![op(Request::RequestRange(range))];
    let answer = send(&client, TxnRequest { success, ..request }).await.expect("local state");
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
    let refused = send(&client, request).await.expect_err("a key twice");
    let text = "etcdserver: duplicate key given in txn request";
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, text));
    assert_eq!(client.get("k").await.expect("it serves").as_deref(), Some(&b"v"[..]));
}
