//! What a transaction with a huge response costs the members.

use lab::testing::client::{fill, op, txn};
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::server::{MIB, Memory};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp};
use tonic::Code;

const KEYS: usize = 20_000;

fn put(key: &'static str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
}

/// Reads all keys of the store, `count` times.
fn ranges(count: usize) -> impl Iterator<Item = RequestOp> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    std::iter::repeat_n(op(Request::RequestRange(range)), count)
}

/// A few hundred bytes ask for gigabytes. Only the member pays for it whose client waits, a page at
/// a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_everything_costs_other_members_only_its_writes() {
    const GROWTH_MAX: u64 = 10 * MIB;
    let mut cluster = Cluster::planned_with(3, Timers::Default);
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
    client.put("large", vec![7; 1 << 20]).await.expect("it serves");
    cluster.check_equal().await;
    let before = memory();

    let small = txn([put("small")].into_iter().chain(ranges(2)));
    let answer = client.txn(small).await.expect("there is room");
    assert_eq!(answer.responses.len(), 3);

    let nested = |count| op(Request::RequestTxn(txn(ranges(count))));
    let flat = txn([put("flat")].into_iter().chain(ranges(100)));
    let square = txn([put("square")].into_iter().chain(std::iter::repeat_n(nested(60), 60)));
    for (key, request) in [("flat", flat), ("square", square)] {
        match client.txn(request).await {
            Ok(answer) => assert_eq!((key, answer.responses.len()), ("flat", 101)),
            // No message of gRPC has more than 2 GiB.
            Err(refused) => {
                assert_eq!((key, refused.code()), ("square", Code::ResourceExhausted), "{refused}");
                assert!(refused.message().starts_with("the request was applied"), "{refused}");
            }
        }
        assert!(client.get(key).await.expect("it serves").is_some(), "it was applied");
        cluster.check_equal().await;
        for (before, after) in std::iter::zip(&before, memory()) {
            let grown = after.highest.saturating_sub(before.resident);
            assert!(grown < GROWTH_MAX, "{key}: {} KiB more", grown >> 10);
        }
    }
}
