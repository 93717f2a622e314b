//! Relayed and merged calls.

use std::time::{Duration, Instant};

use lab::testing::client::Client;
use lab::testing::proxy::{grant, keep_alive, metric, proxy, until, waiting_calls};
use lab::testing::server::Setup;
use proto::etcdserverpb::{AuthenticateRequest, LeaseKeepAliveRequest, PutRequest};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tonic::Code;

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
async fn few_logins_are_at_the_member_even_if_their_callers_go_away_and_the_others_wait() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[]).await;
    let log_in = |client: Client| async move {
        client.auth().authenticate(AuthenticateRequest::default()).await
    };
    assert_eq!(log_in(client.clone()).await.unwrap_err().code(), Code::FailedPrecondition);
    member.signal(Signal::STOP);
    let began = Instant::now();
    for _ in 0..5 {
        let logins: JoinSet<_> = vec![client.clone(); 50].into_iter().map(log_in).collect();
        until("they wait", async || waiting_calls(&proxy, "logins").await == 46).await;
        drop(logins);
        until("they are gone", async || waiting_calls(&proxy, "logins").await == 0).await;
    }
    // Each of the four slots is free again 300 ms after its login was sent.
    let abandoned_max = 4 * (1 + began.elapsed().as_millis() / 300);
    // Longer than calls wait in a member's queues.
    let login = tokio::spawn(log_in(client));
    tokio::time::sleep(Duration::from_secs(6)).await;
    member.signal(Signal::CONT);
    assert_eq!(login.await.unwrap().unwrap_err().code(), Code::FailedPrecondition);
    let series = "grpc_server_started_total{grpc_method=\"Authenticate\"";
    let abandoned = metric(&member, "/metrics", series).await - 2;
    assert!(abandoned as u128 <= abandoned_max, "{abandoned} > {abandoned_max}");
}
