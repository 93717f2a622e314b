//! Planned steps give open writes their answer, because a client or a balancer would repeat them.

use std::time::Duration;

use lab::testing::authority::Authority;
use lab::testing::client::{Client, in_time};
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::http1;
use lab::testing::proxy::{grant, keep_alive, proxy, until};
use lab::testing::server::Setup;
use proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use rustix::process::Signal;
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_fails_at_a_removed_leader_is_not_applied() {
    remove_under_writes(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_fails_at_a_removed_follower_is_not_applied() {
    remove_under_writes(1).await;
}

async fn remove_under_writes(after_leader: usize) {
    let cluster = Cluster::start_with(3, Timers::Default).await;
    let removed = (cluster.wait_for_leader().await + after_leader) % 3;
    let (client, other) = (cluster.client(removed).await, cluster.client((removed + 1) % 3).await);
    let removal = MemberRemoveRequest { id: cluster.id(removed).await };
    let mut writers = JoinSet::new();
    for writer in 0..16 {
        let client = client.clone();
        writers.spawn(async move {
            let mut number = 0;
            while client.put(format!("{writer}"), format!("{number}")).await.is_ok() {
                number += 1;
            }
            (format!("{writer}"), format!("{number}"))
        });
    }
    until("writes", async || other.get("15").await.expect("a quorum").is_some()).await;
    // A cluster refuses removals in its first seconds.
    until("the removal", async || other.cluster().member_remove(removal).await.is_ok()).await;
    for (key, failed) in in_time("the failures", writers.join_all()).await {
        assert_ne!(other.get(key).await.expect("a quorum").expect("a value"), failed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_stops_answers_a_slow_write() {
    let member = Setup::new().start();
    let (mut proxy, client) = proxy(member.url(), &[]).await;
    client.put("k", "first").await.unwrap();
    member.signal(Signal::STOP);
    let put = tokio::spawn(async move { client.put("k", "second").await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    proxy.signal(Signal::TERM);
    tokio::time::sleep(Duration::from_secs(3)).await;
    member.signal(Signal::CONT);
    assert_eq!(in_time("the put", put).await.unwrap().unwrap(), 3);
    proxy.wait();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_client_gets_the_answers_to_its_writes_and_nothing_else() {
    let authority = Authority::new();
    authority.revoke(&[]);
    let list = format!("--client-crl-file={}", authority.path("revoked.crl").display());
    // Writes wait for 15 s, which outlasts the check of the certificates.
    let server = authority.setup(true).flag(list).flag("--election-timeout=5000").start();
    let pair = authority.sign_member("lost", &["localhost"], 7);
    let connect = async |protocol| {
        authority.connect(server.address(), Some(&pair), &[protocol]).await.unwrap()
    };
    let (client, http) = (Client::over_tls(connect("h2").await).await, connect("http/1.1").await);
    let (_requests, mut renewals) = keep_alive(&client, grant(&client, 600).await).await;
    // Without that voter, there is no quorum.
    let add = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: false };
    client.cluster().member_add(add).await.unwrap();

    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost";
    let json = tokio::spawn(http1::exchange(http, head, r#"{"key":"aw=="}"#));
    let put = tokio::spawn(async move { client.put("k", "v").await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    authority.revoke(&[7]);
    let ended = in_time("the end of the renewals", renewals.message()).await.unwrap_err();
    assert!(ended.message().contains("open a new stream") && !put.is_finished(), "{ended}");
    let failed = in_time("the put", put).await.unwrap().unwrap_err();
    assert!(failed.message().contains("request timed out"), "{failed}");
    assert!(in_time("the JSON put", json).await.unwrap().body.contains("request timed out"));
}
