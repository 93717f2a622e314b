//! The gRPC proxy under many calls, long lists and streams that are not read.

use lab::testing::client::Client;
use lab::testing::proxy::{
    RELAYED, SHARED, expect_revisions, from, metric, next, proxy, until, waiting_calls,
};
use lab::testing::server::Setup;
use lab::testing::watch::open_watch;
use proto::etcdserverpb::{CompactionRequest, RangeRequest, WatchCreateRequest};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tonic::Code;

#[tokio::test]
async fn equal_gets_share_calls_and_are_never_stale() {
    let member = Setup::new().start();
    let (direct, (proxy, client)) =
        (Client::connect(&member).await, proxy(member.url(), &[]).await);
    for round in 0..10 {
        let value = vec![round; 1 << (2 * round).min(15)];
        direct.put("k", value.clone()).await.unwrap();
        let request = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        let gets = vec![(client.kv(), request); 200]
            .into_iter()
            .map(|(mut kv, request)| async move { kv.range(request).await });
        for response in gets.collect::<JoinSet<_>>().join_all().await {
            assert_eq!(response.unwrap().into_inner().kvs[0].value, value);
        }
    }
    assert!(metric(&proxy, "/metrics", "etcd_mvcc_range_total").await < 1000);
}

#[tokio::test]
async fn lists_larger_than_the_memory_for_responses_pass_unless_they_have_to_be_rewritten() {
    let member = Setup::new().start();
    let small = "--answer-memory-bytes=25165824";
    let (_plain, plain) = proxy(member.url(), &[small]).await;
    let (_inside, inside) = proxy(member.url(), &[small, "--namespace=n/"]).await;
    for number in 10..35 {
        inside.put(format!("k{number}"), vec![number; 1 << 20]).await.unwrap();
    }
    assert!(
        plain.list("n/k").await.unwrap()
            == Client::connect(&member).await.list("n/k").await.unwrap(),
        "the proxy's list differs"
    );
    assert_eq!(inside.list("k3").await.unwrap().kvs[4].key, "k34");
    assert!(inside.list("k").await.unwrap_err().message().contains("--answer-memory-bytes"));
    for (client, key) in [(&plain, "n/k"), (&inside, "k")] {
        let request =
            RangeRequest { key: key.into(), range_end: "\0".into(), ..Default::default() };
        let (mut parts, mut records) =
            (client.kv().range_stream(request).await.unwrap().into_inner(), Vec::new());
        while let Some(part) = parts.message().await.unwrap() {
            records.extend(part.range_response.unwrap().kvs);
        }
        assert_eq!((records.len(), &records[24].key), (25, &format!("{key}34").into()));
    }
    assert_eq!(plain.put("k", vec![0; 3 << 20]).await.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn ten_thousand_relayed_streams_end_at_once_without_harm_to_others() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[RELAYED, "--serving-threads=1"]).await;
    // Its end closes all streams without a reset from a client.
    let mut gateway = lab::testing::proxy::start("gateway", proxy.url(), &[]);
    let leaving = Client::connect(&gateway).await;
    let (mut staying, mut streams) = (Vec::new(), Vec::new());
    for _ in 0..20 {
        staying.push(open_watch(&client, from(0)).await);
        let opened = vec![leaving.clone(); 500]
            .into_iter()
            .map(|client| async move { open_watch(&client, from(0)).await });
        streams.extend(opened.collect::<JoinSet<_>>().join_all().await);
    }
    gateway.kill();
    until("the streams end", async || {
        metric(&proxy, "/metrics", "etcd_debugging_mvcc_watcher_total").await <= 20
    })
    .await;
    client.put("k", "v").await.unwrap();
    for watch in &mut staying {
        expect_revisions(watch, 2, 2).await;
    }
}

#[tokio::test]
async fn a_put_passes_the_waiting_puts_of_another_connection() {
    let member = Setup::new().start();
    let (proxy, noisy) = proxy(member.url(), &["--serving-threads=1"]).await;
    noisy.put("k", "v").await.unwrap();
    let waiting = async || waiting_calls(&proxy, "writes").await;
    member.signal(Signal::STOP);
    // Each takes four units.
    let puts = vec![noisy; 528]
        .into_iter()
        .map(|client| async move { client.put("k", vec![0; 12 << 10]).await });
    let _puts: JoinSet<_> = puts.collect();
    until("the flood waits", async || waiting().await == 400).await;
    let quiet = Client::connect(&proxy).await;
    let put = tokio::spawn(async move { quiet.put("k", "v").await });
    until("the put waits", async || waiting().await == 401).await;
    member.signal(Signal::CONT);
    assert!(put.await.unwrap().unwrap() < 300);
}

#[tokio::test]
async fn history_is_fetched_for_old_revisions_and_slow_clients() {
    let member = Setup::new().start();
    // It keeps 8 MiB of history.
    let (proxy, client) = proxy(member.url(), &[SHARED, "--memory-limit-bytes=268435456"]).await;
    let mut slow = open_watch(&Client::connect(&proxy).await, from(1)).await;
    for _ in 0..200 {
        client.put("k", vec![7; 100 << 10]).await.unwrap();
    }
    expect_revisions(&mut open_watch(&client, from(1)).await, 2, 201).await;
    expect_revisions(&mut slow, 2, 201).await;
    for (client_that_compacts, revision) in [(&Client::connect(&member).await, 10), (&client, 201)]
    {
        client_that_compacts
            .kv()
            .compact(CompactionRequest { revision, physical: false })
            .await
            .unwrap();
        assert_eq!(
            next(&mut open_watch(&client, from(revision - 1)).await)
                .await
                .unwrap()
                .compact_revision,
            revision
        );
    }
}

#[tokio::test]
async fn relayed_streams_that_send_and_never_read_harm_no_others() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[RELAYED, "--serving-threads=1"]).await;
    let mut other =
        open_watch(&client, WatchCreateRequest { key: "other".into(), ..Default::default() }).await;
    let mut stalled = Vec::new();
    for _ in 0..6 {
        stalled.push(open_watch(&Client::connect(&proxy).await, from(0)).await);
    }
    for _ in 0..8 {
        client.put("k", vec![7; 1 << 20]).await.unwrap();
    }
    for watch in &stalled {
        for _ in 0..900 {
            watch
                .create(WatchCreateRequest { key: vec![b'x'; 1000].into(), ..Default::default() })
                .await;
        }
    }
    for _ in 0..50 {
        other.create(from(0)).await;
        assert!(next(&mut other).await.unwrap().created);
    }
}
