//! A member stays within the memory limit of a small container.

use std::pin::pin;
use std::time::Duration;

use lab::testing::client::{Client, fill, in_time};
use lab::testing::server::Setup;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, SnapshotRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use tokio::task::JoinSet;
use tonic::Code;

const LIMIT_KILOBYTES: u64 = 128 << 10;

#[tokio::test]
async fn a_member_whose_keys_fill_its_memory_refuses_more_and_can_be_emptied() {
    let server =
        Setup::new().flag(format!("--memory-limit-bytes={}", LIMIT_KILOBYTES << 10)).start();
    let client = Client::connect(&server).await;
    // The index holds every key, so long ones fill the memory soon.
    let key = |number: usize| format!("{number:08}{}", "k".repeat(8000));
    let mut written = 0;
    let refusal = loop {
        let puts = (written..written + 100)
            .map(|number| PutRequest { key: key(number).into(), ..PutRequest::default() });
        let success =
            puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
        match client.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await {
            Ok(_) => written += 100,
            Err(status) => break status,
        }
        assert!(server.kilobytes("RssAnon") < LIMIT_KILOBYTES, "after {written} keys");
    };
    assert!(
        refusal.code() == Code::ResourceExhausted && refusal.message().contains("short of memory"),
        "{refusal}"
    );
    server.wait_for_line("memory is low");
    let mut revision = 0;
    for first in (0..written).step_by(100) {
        let range = DeleteRangeRequest {
            key: key(first).into(),
            range_end: key(first + 100).into(),
            prev_kv: false,
        };
        let deleted = client.kv().delete_range(range).await.unwrap().into_inner();
        assert_eq!(deleted.deleted, 100);
        revision = deleted.header.unwrap().revision;
    }
    client.kv().compact(CompactionRequest { revision, physical: true }).await.unwrap();
    in_time("room for a key", async { while client.put("a", "b").await.is_err() {} }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_readers_of_large_values_stay_within_the_limit() {
    let server =
        Setup::new().flag(format!("--memory-limit-bytes={}", LIMIT_KILOBYTES << 10)).start();
    let client = Client::connect(&server).await;
    fill(&client, "large/", 200, 900_000).await;
    fill(&client, "list/", 300, 20_000).await;
    let mut readers = JoinSet::new();
    for _ in 0..150 {
        let client = Client::connect(&server).await;
        readers.spawn(async move {
            // It may be refused.
            drop(client.list("list/").await);
            let (key, range_end) = ("large/".into(), "large0".into());
            let create =
                WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut watch = client.watch().watch(tokio_stream::iter([create])).await.ok()?;
            let created = watch.get_mut().message().await.ok()??;
            assert!(!created.canceled, "no client repeats a refused creation: {created:?}");
            watch.get_mut().message().await.ok()?;
            Some(watch)
        });
    }
    readers.spawn(async move {
        let mut snapshot = client.maintenance().snapshot(SnapshotRequest {}).await.unwrap();
        while snapshot.get_mut().message().await.unwrap().is_some() {}
        None
    });
    let mut done = pin!(readers.join_all());
    let watches = loop {
        assert!(server.kilobytes("RssAnon") < LIMIT_KILOBYTES);
        if let Ok(watches) = tokio::time::timeout(Duration::from_millis(10), &mut done).await {
            break watches;
        }
    };
    assert!(watches.iter().any(Option::is_some));
}
