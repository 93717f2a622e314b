//! Relayed and merged calls.

use lab::testing::client::Client;
use lab::testing::server::Setup;
use proto::etcdserverpb::{AuthenticateRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tonic::Code;

use super::{
    RELAYED, expect_revisions, from, grant, keep_alive, metric, proxy, until, waiting_calls,
};
use crate::watch::open_watch;

#[tokio::test]
async fn equal_gets_share_calls_and_are_never_stale() {
    lab::testing::heavy();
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
    lab::testing::heavy();
    let member = Setup::new().start();
    let small = "--answer-memory-bytes=25165824";
    let (_plain, plain) = proxy(member.url(), &[small]).await;
    let (_inside, inside) = proxy(member.url(), &[small, "--namespace=n/"]).await;
    for number in 10..35 {
        inside.put(format!("k{number}"), vec![number; 1 << 20]).await.unwrap();
    }
    assert!(
        plain.list("n/k").await.unwrap()
            == Client::connect(&member).await.list("n/k").await.unwrap()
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
async fn renewals_share_streams_and_end_with_the_last_request_of_a_client() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[]).await;
    let mut streams = Vec::new();
    for _ in 0..100 {
        streams.push(keep_alive(&client, grant(&client, 600).await).await);
    }
    assert!(
        metric(&proxy, "/metrics", "grpc_server_started_total{grpc_method=\"LeaseKeepAlive\"")
            .await
            <= 64
    );
    drop(streams);
    let id = grant(&client, 3).await;
    client.kv().put(PutRequest { key: "k".into(), lease: id, ..Default::default() }).await.unwrap();
    let (requests, mut responses) = keep_alive(&client, id).await;
    until("the lease expires", async || client.get("k").await.unwrap().is_none()).await;
    requests.send(LeaseKeepAliveRequest { id }).await.unwrap();
    drop(requests);
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 0);
    assert_eq!(responses.message().await.unwrap(), None);
}

#[tokio::test]
async fn ten_thousand_relayed_streams_end_at_once_without_harm_to_others() {
    lab::testing::heavy();
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[RELAYED, "--serving-threads=1"]).await;
    // Its end closes all streams without a reset from a client.
    let mut gateway = super::start("gateway", proxy.url(), &[]);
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
    lab::testing::heavy();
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
async fn few_logins_are_at_the_member_even_if_their_callers_go_away_and_the_others_wait() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[]).await;
    let log_in = |client: Client| async move {
        client.auth().authenticate(AuthenticateRequest::default()).await
    };
    assert_eq!(log_in(client.clone()).await.unwrap_err().code(), Code::FailedPrecondition);
    member.signal(Signal::STOP);
    for waiting in [46, 50] {
        let logins: JoinSet<_> = vec![client.clone(); 50].into_iter().map(log_in).collect();
        until("they wait", async || waiting_calls(&proxy, "logins").await == waiting).await;
        drop(logins);
        until("they are gone", async || waiting_calls(&proxy, "logins").await == 0).await;
    }
    // Longer than other calls wait.
    let login = tokio::spawn(log_in(client));
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
    member.signal(Signal::CONT);
    assert_eq!(login.await.unwrap().unwrap_err().code(), Code::FailedPrecondition);
}
