//! What the v2 API takes in the store: history and leases. Its clients can clean up neither.

use std::net::SocketAddr;

use lab::testing::client::{Client, in_time};
use lab::testing::cluster::PAUSE;
use lab::testing::http1;
use lab::testing::server::Setup;
use lab::testing::v2::{V2, get, send, send_as};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest,
};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::users::{ROOT, USER, with_users};

/// Waits until a member has `count` leases.
async fn leases_become(address: SocketAddr, count: u64) {
    loop {
        let metrics = http1::get(address, "/metrics").await.body;
        let [granted, revoked] = ["granted", "revoked"].map(|what| -> u64 {
            let name = format!("etcd_debugging_lease_{what}_total ");
            let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
            value.expect("a known metric").parse().expect("a number")
        });
        if granted == revoked + count {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_deleted_and_refused_nodes_leave_no_leases_behind() {
    let server = Setup::new().flag(V2).start();
    for _ in 0..10 {
        send(server.address(), "PUT", "/file", "value=1&ttl=1000").await;
        send(server.address(), "PUT", "/directory", "dir=true&ttl=1000").await;
        send(server.address(), "PUT", "/directory", "prevExist=true&ttl=1000").await;
        send(server.address(), "PUT", "/deleted", "dir=true&ttl=1000").await;
        send(server.address(), "PUT", "/deleted/_hidden/file", "ttl=1000").await;
        send(server.address(), "DELETE", "/deleted?recursive=true", "").await;
    }
    let too_long = format!("ttl=1000&value={}", "x".repeat(1_600_000));
    assert_eq!(send(server.address(), "PUT", "/long", &too_long).await.0, 400);
    in_time("the end of all other leases", leases_become(server.address(), 2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_store_allows_deletions() {
    let server = Setup::new().flag(V2).flag("--quota-backend-bytes=1000000").start();
    let form = format!("value={}", "x".repeat(100_000));
    let mut last = (0, Value::Null);
    for number in 0..20 {
        last = send(server.address(), "PUT", &format!("/full/{number}"), &form).await;
    }
    assert_eq!((last.0, &last.1["errorCode"]), (500, &300.into()), "{}", last.1);
    let (status, deleted) = send(server.address(), "DELETE", "/full/0", "").await;
    assert_eq!((status, &deleted["action"]), (200, &"delete".into()), "{deleted}");
    assert_eq!(send(server.address(), "DELETE", "/full?recursive=true", "").await.0, 200);
    assert_eq!(send(server.address(), "GET", "/full", "").await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_writes_leave_no_leases_behind() {
    let server = Setup::new().flag(V2).start();
    for number in 0..200 {
        let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
        let request = b"PUT /v2/keys/a?value=1&ttl=86400 HTTP/1.1\r\nHost: x\r\n\r\n";
        stream.write_all(request).await.expect("room to send");
        std::thread::sleep(std::time::Duration::from_micros(number * 10));
    }
    assert!(send(server.address(), "PUT", "/a", "ttl=86400").await.0 < 300);
    in_time("the end of all other leases", leases_become(server.address(), 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_v3_cannot_use_the_leases_of_nodes() {
    let server = Setup::new().flag(V2).start();
    assert_eq!(send(server.address(), "PUT", "/a", "ttl=1000").await.0, 201);
    let client = Client::connect(&server).await;
    let id = client.list("\0v2n").await.expect("there are no users").kvs[0].lease;
    let mut leases = client.lease();
    let listed = leases.lease_leases(LeaseLeasesRequest {}).await.expect("allowed");
    assert_eq!(listed.into_inner().leases, []);
    let put = PutRequest { key: "own".into(), lease: id, ..Default::default() };
    for refused in [
        leases.lease_revoke(LeaseRevokeRequest { id }).await.map(drop),
        // Like that of a node that is about to be written, this one has no keys.
        leases.lease_revoke(LeaseRevokeRequest { id: id ^ 1 }).await.map(drop),
        leases.lease_grant(LeaseGrantRequest { id: id ^ 1, ttl: 60 }).await.map(drop),
        leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await.map(drop),
        client.kv().put(put).await.map(drop),
    ] {
        assert!(refused.expect_err("a lease of v2").message().contains("--enable-v2"));
    }
    let renewals = leases.lease_keep_alive(tokio_stream::once(LeaseKeepAliveRequest { id })).await;
    let renewed = renewals.expect("a stream").into_inner().message().await.expect("a response");
    assert_eq!(renewed.map(|renewed| renewed.ttl), Some(0));
    assert_eq!(send(server.address(), "GET", "/a", "").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chosen_retention_is_kept_and_the_default_one_clears_its_alarm() {
    let data = tempfile::tempdir().expect("a directory");
    let setup =
        || Setup::new().flag(V2).flag("--quota-backend-bytes=1000000").data_dir(data.path());
    let mut server = setup().flag("--auto-compaction-retention=0").start();
    let form = format!("value={}", "x".repeat(100_000));
    let mut last = 0;
    for _ in 0..12 {
        last = send(server.address(), "PUT", "/a", &form).await.0;
    }
    assert_eq!(last, 500);
    server.kill();
    assert_eq!(send(setup().start().address(), "PUT", "/a", &form).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_roles_can_be_deleted_from_a_full_store() {
    for path in ["/auth/users/u", "/auth/roles/r"] {
        let server = with_users(Setup::new().flag("--quota-backend-bytes=300000")).await;
        let (address, value) = (server.address(), "x".repeat(30_000));
        let put = async |number| {
            send_as(address, USER, "PUT", &format!("/keys/{number}?value={value}"), "").await.0
        };
        let mut last = 0;
        for number in 0..12 {
            last = put(number).await;
        }
        assert_eq!(last, 500);
        let waiting = tokio::spawn(send_as(address, USER, "GET", "/keys/quiet?wait=true", ""));
        in_time("the wait", async {
            while get(address, "/v2/stats/store").await.1["watchers"] != 1 {}
        })
        .await;
        assert_eq!(send_as(address, ROOT, "DELETE", path, "").await.0, 200);
        waiting.await.expect("it ends");
        assert_eq!(send_as(address, USER, "DELETE", "/keys/0", "").await.0, 401);
        for number in 0..5 {
            assert_eq!(
                send_as(address, ROOT, "DELETE", &format!("/keys/{number}"), "").await.0,
                200
            );
        }
        assert_eq!(
            send_as(address, ROOT, "PUT", "/keys/a", "").await.0,
            201,
            "deletions make room"
        );
    }
}
