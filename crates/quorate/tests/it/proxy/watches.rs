//! Shared watches behave like those of a member.

use lab::testing::client::Client;
use lab::testing::proxy::{
    RELAYED, SHARED, expect_revisions, from, metric, next, proxy, shared_streams,
};
use lab::testing::server::Setup;
use lab::testing::watch::open_watch;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tonic::Code;

async fn delete_all(client: &Client) {
    let request = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    client.kv().delete_range(request).await.expect("it serves");
}

#[tokio::test]
async fn streams_beyond_the_threshold_cost_the_member_nothing() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[]).await;
    let mut watches = Vec::new();
    for _ in 0..400 {
        watches.push(open_watch(&client, from(0)).await);
    }
    client.put("k", "v").await.unwrap();
    for watch in &mut watches {
        expect_revisions(watch, 2, 2).await;
    }
    assert_eq!(shared_streams(&proxy).await, 400 - 256);
    assert_eq!(metric(&proxy, "/metrics", "etcd_debugging_mvcc_watcher_total").await, 256 + 2);
}

#[tokio::test]
async fn progress_ids_and_fragments_are_those_of_a_member() {
    let member = Setup::new().flag("--watch-progress-notify-interval=200ms").start();
    let direct = Client::connect(&member).await;
    for mode in [SHARED, RELAYED] {
        let (_proxy, client) = proxy(member.url(), &[mode, "--namespace=n/"]).await;
        for key in ["k1", "k2", "k3"] {
            client.put(key, vec![7; 900 << 10]).await.unwrap();
        }
        let mut watch = open_watch(
            &client,
            WatchCreateRequest { watch_id: 7, prev_kv: true, fragment: true, ..from(0) },
        )
        .await;
        delete_all(&client).await;
        for (fragment, events, key) in [(true, 2, "k1"), (false, 1, "k3")] {
            let part = next(&mut watch).await.unwrap();
            assert_eq!((part.watch_id, part.fragment, part.events.len()), (7, fragment, events));
            assert_eq!(part.events[0].prev_kv.as_ref().unwrap().key, key);
        }
        let revision = direct.put("k, outside", "v").await.unwrap();
        watch
            .send(WatchRequest {
                request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            })
            .await;
        let mut periodic =
            open_watch(&client, WatchCreateRequest { progress_notify: true, ..from(0) }).await;
        for (watch, id) in [(&mut watch, -1), (&mut periodic, 0)] {
            let progress = next(watch).await.unwrap();
            let header = progress.header.unwrap();
            assert_eq!(
                (progress.watch_id, header.revision, progress.events.len()),
                (id, revision, 0)
            );
            assert_ne!(header.cluster_id, 0);
        }
    }
}

#[tokio::test]
async fn a_revision_that_is_too_large_to_share_is_relayed() {
    let member = Setup::new().start();
    let (proxy, client) = proxy(member.url(), &[SHARED, "--memory-limit-bytes=134217728"]).await;
    for number in 0..24 {
        client.put(format!("k{number}"), vec![7; 1 << 20]).await.unwrap();
    }
    let mut watch = open_watch(&client, from(0)).await;
    delete_all(&client).await;
    assert_eq!(next(&mut watch).await.unwrap_err().code(), Code::Unavailable);
    let mut watch = open_watch(&client, from(26)).await;
    assert_eq!(
        (next(&mut watch).await.unwrap().events.len(), shared_streams(&proxy).await),
        (24, 0)
    );

    // In history, it concerns only those who need it.
    let (_later, client) =
        lab::testing::proxy::proxy(member.url(), &[SHARED, "--memory-limit-bytes=134217728"]).await;
    let mut other = open_watch(&client, from(0)).await;
    assert_eq!(
        next(&mut open_watch(&client, from(26)).await).await.unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(next(&mut open_watch(&client, from(26)).await).await.unwrap().events.len(), 24);
    expect_revisions(&mut other, 27, client.put("k", "v").await.unwrap()).await;
}
