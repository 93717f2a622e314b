//! Access ends when it is taken away, and only then. etcd fails these tests.

use std::time::Duration;

use lab::testing::auth::{Place, Token, assert_refused, authenticate, role, signed, token, user};
use lab::testing::authority::Authority;
use lab::testing::client::{Client, in_time, within};
use lab::testing::cluster::{Cluster, PAUSE};
use lab::testing::http1;
use lab::testing::server::{Setup, TIMEOUT};
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AlarmRequest, AuthEnableRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserListRequest, AuthUserRevokeRoleRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseLeasesRequest, MemberListRequest, PutRequest, SnapshotRequest, WatchCreateRequest,
    WatchRequest, watch_request,
};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Starts a member that signs its tokens.
async fn with_signed_tokens() -> (Place, TempDir) {
    let directory = tempfile::tempdir().expect("a directory");
    let key = directory.path().join("key");
    std::fs::write(&key, "0123456789abcdef0123456789abcdef").expect("written");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    (Place::enable(Setup::new().flag(flag).start()).await, directory)
}

fn new_password(name: &str) -> AuthUserChangePasswordRequest {
    let (name, password) = (name.to_owned(), "other".to_owned());
    AuthUserChangePasswordRequest { name, password, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_token_ends_with_its_user_and_its_password() {
    const OLD: &str = "revision of auth store is old";
    let (Place { client, root, server: _server }, _key) = with_signed_tokens().await;
    let mut auth = client.auth();
    // Scripts make several changes with one token.
    auth.user_add(signed(&root, user("ann"))).await.expect("root may");
    let ann = token(&client, "ann").await;
    auth.user_delete(signed(&root, AuthUserDeleteRequest { name: "ann".into() }))
        .await
        .expect("root may");
    let members = || signed(&ann, MemberListRequest::default());
    assert_refused(client.cluster().member_list(members()).await, OLD);
    auth.user_add(signed(&root, user("ann"))).await.expect("root may");
    assert_refused(client.cluster().member_list(members()).await, OLD);
    auth.user_change_password(signed(&root, new_password("root"))).await.expect("root may");
    assert_refused(auth.user_change_password(signed(&root, new_password("root"))).await, OLD);
    assert_refused(auth.user_list(signed(&root, AuthUserListRequest {})).await, OLD);
    assert_refused(client.maintenance().snapshot(signed(&root, SnapshotRequest {})).await, OLD);
    let grant = LeaseGrantRequest { id: 0, ttl: 60 };
    assert_refused(client.lease().lease_grant(signed(&root, grant)).await, OLD);
    let root = authenticate(&client, "root", "other").await.expect("the new password");
    auth.user_list(signed(&root, AuthUserListRequest {})).await.expect("a new token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_outlast_their_token_but_not_the_password() {
    let (Place { client, root, server: _server }, _key) = with_signed_tokens().await;
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    client.lease().lease_grant(signed(&root, grant)).await.expect("any user may");
    let (requests, stream) = mpsc::channel(1);
    let renew = async || requests.send(LeaseKeepAliveRequest { id: 7 }).await.expect("it is open");
    renew().await;
    let opened = client.lease().lease_keep_alive(signed(&root, ReceiverStream::new(stream))).await;
    let mut responses = opened.expect("a valid token").into_inner();
    responses.message().await.expect("a valid token");
    client.auth().user_add(signed(&root, user("ann"))).await.expect("root may");
    renew().await;
    assert_eq!(responses.message().await.expect("the same password").expect("a TTL").ttl, 600);
    let root = token(&client, "root").await;
    client.auth().user_change_password(signed(&root, new_password("root"))).await.expect("root");
    renew().await;
    assert_refused(responses.message().await, "revision of auth store is old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_takes_new_watches_after_its_token_but_not_after_the_password() {
    let place = Place::enable(Setup::new().flag("--auth-token-ttl=2").start()).await;
    let ann = place.add_user("ann", &[(Type::Read, "a", "")]).await;
    let (requests, stream) = mpsc::channel(1);
    let create = async || {
        let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
        requests.send(WatchRequest { request_union }).await.expect("it is open");
    };
    create().await;
    let opened = place.client.watch().watch(signed(&ann, ReceiverStream::new(stream))).await;
    let mut responses = opened.expect("a valid token").into_inner();
    let mut reason = async || responses.message().await.expect("open").expect("one").cancel_reason;
    assert_eq!(reason().await, "");
    wait_until_expired(&place.client, &ann).await;
    create().await;
    assert_eq!(reason().await, "");
    let root = token(&place.client, "root").await;
    let change = signed(&root, new_password("ann"));
    place.client.auth().user_change_password(change).await.expect("root may");
    assert_refused(in_time("its end", responses.message()).await, "open a new stream");
}

/// Waits for the end of a token with a TTL of 2 s. Each use renews it, so the pauses are longer.
async fn wait_until_expired(client: &Client, token: &Token) {
    in_time("the end of the token", async {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            let members = signed(token, MemberListRequest::default());
            if client.cluster().member_list(members).await.is_err() {
                return;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_a_deleted_user_is_no_user() {
    const DENIED: &str = "permission denied";
    let authority = Authority::new();
    let server = authority.setup(true).start();
    let connect = async |name| {
        let pair = authority.sign(name, ClientAuth);
        let stream = authority.connect(server.address(), Some(&pair), &["h2"]).await;
        Client::over_tls(stream.expect("a handshake")).await
    };
    let (mut auth, ann) = (connect("root").await.auth(), connect("ann").await);
    for name in ["root", "ann"] {
        auth.user_add(user(name)).await.expect("it is new");
    }
    auth.user_grant_role(role("root", "root")).await.expect("no role is needed");
    auth.auth_enable(AuthEnableRequest {}).await.expect("it has a root");
    let grant = LeaseGrantRequest { id: 0, ttl: 60 };
    ann.lease().lease_grant(grant).await.expect("any user may");
    auth.user_delete(AuthUserDeleteRequest { name: "ann".into() }).await.expect("root may");
    assert_refused(ann.lease().lease_grant(grant).await, DENIED);
    assert_refused(ann.lease().lease_leases(LeaseLeasesRequest {}).await, DENIED);
    assert_refused(ann.cluster().member_list(MemberListRequest::default()).await, DENIED);
    assert_refused(ann.maintenance().alarm(AlarmRequest::default()).await, DENIED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_locks_and_observers_end_with_the_role() {
    let place = Place::start().await;
    let ann = place.add_user("ann", &[(Type::Readwrite, "l", "m")]).await;
    let lock = LockRequest { name: "l".into(), lease: 0 };
    place.client.lock().lock(signed(&place.root, lock.clone())).await.expect("it is free");
    let observe = signed(&ann, LeaderRequest { name: "l".into() });
    let mut leaders = place.client.election().observe(observe).await.expect("ann may").into_inner();
    leaders.message().await.expect("the holder");
    let (mut locks, lock) = (place.client.lock(), signed(&ann, lock));
    let waiting = tokio::spawn(async move { locks.lock(lock).await });
    let queue_has = async |count| {
        let (key, range_end) = ("l".into(), "m".into());
        let queue = proto::etcdserverpb::RangeRequest { key, range_end, ..Default::default() };
        let found = async || place.client.kv().range(signed(&place.root, queue.clone())).await;
        while found().await.expect("root may").into_inner().count != count {
            tokio::time::sleep(PAUSE).await;
        }
    };
    in_time("the waiter", queue_has(2)).await;
    let revoke = AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    place.client.auth().user_revoke_role(signed(&place.root, revoke)).await.expect("root may");
    let locked = within(2 * TIMEOUT, "the lock", waiting).await.expect("no panic");
    assert_refused(locked, "permission denied");
    assert_refused(in_time("the observer", leaders.message()).await, "permission denied");
    in_time("the removal of the waiter's key", queue_has(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_anonymous_waiter_keeps_its_position_when_authentication_is_enabled() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    client.put("l/holder", "").await.expect("anyone may");
    client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("it is new");
    let observed = client.election().observe(LeaderRequest { name: "l".into() }).await;
    let mut leaders = observed.expect("anyone may").into_inner();
    let holder = leaders.message().await.expect("open").and_then(|it| it.kv).expect("the holder");
    let campaign = CampaignRequest { name: "l".into(), lease: 7, value: "v".into() };
    let (mut election, first) = (client.election(), campaign.clone());
    let waiting = tokio::spawn(async move { election.campaign(first).await });
    in_time("the waiter", async { while client.get("l/7").await.expect("open").is_none() {} })
        .await;

    let Place { root, server: _server, .. } = Place::enable(server).await;
    // Go's client logs in and repeats a call after this error.
    assert_refused(in_time("the call", waiting).await.expect("no panic"), "user name is empty");
    assert_refused(in_time("the observer", leaders.message()).await, "open a new stream");
    client.lock().unlock(signed(&root, UnlockRequest { key: holder.key })).await.expect("root may");
    let won = client.election().campaign(signed(&root, campaign)).await.expect("it is first");
    assert_eq!(won.into_inner().leader.expect("its key").rev, holder.create_revision + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_gets_no_event_from_after_the_revocation() {
    let place = Place::start().await;
    let ann = place.add_user("ann", &[(Type::Read, "a", "")]).await;
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
    let requests = signed(&ann, tokio_stream::once(WatchRequest { request_union }));
    let mut responses = place.client.watch().watch(requests).await.expect("ann may").into_inner();
    responses.message().await.expect("it is created");
    let revoke = AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    place.client.auth().user_revoke_role(signed(&place.root, revoke)).await.expect("root may");
    let put = PutRequest { key: "a".into(), ..PutRequest::default() };
    place.client.kv().put(signed(&place.root, put)).await.expect("root may");
    let ended = within(2 * TIMEOUT, "its end", responses.message()).await.expect_err("no event");
    assert_eq!(ended.code(), tonic::Code::Unavailable, "{ended}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_does_not_revive_tokens() {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        place.flags = vec!["--auth-token-ttl=2".to_owned()];
    }
    cluster.run_all();
    cluster.wait_for_leader().await;
    cluster.stop(2);
    cluster.wait_for_leader().await;
    let place = Place::enable(cluster.places[0].server.take().expect("it runs")).await;
    wait_until_expired(&place.client, &place.root).await;
    cluster.rerun(2);
    let list = signed(&place.root, AuthUserListRequest {});
    assert_refused(cluster.client(2).await.auth().user_list(list).await, "invalid auth token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_logins_are_logged_with_the_address() {
    let place = Place::start().await;
    for name in ["nobody", "root"] {
        assert_refused(authenticate(&place.client, name, "guess").await, "authentication failed");
        place.server.wait_for_line(&format!(
            r#"authentication was requested","user-name":"{name}","remote-addr":"127.0.0.1:"#
        ));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_in_a_browser_need_a_listed_origin_and_do_not_get_the_certificate() {
    let authority = Authority::new();
    let setup = authority.setup(true);
    let server = setup.flag("--cors=https://listed.example:8443").start();
    let root = authority.sign("root", ClientAuth);
    let connect = async |protocol| {
        authority.connect(server.address(), Some(&root), &[protocol]).await.expect("a handshake")
    };
    let put = async |headers: &str| {
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: localhost{headers}");
        http1::exchange(connect("http/1.1").await, &head, r#"{"key":"YQ=="}"#).await.status
    };
    let (listed, other) =
        ("\r\nOrigin: https://listed.example:8443", "\r\nOrigin: https://x.example");
    let client = Client::over_tls(connect("h2").await).await;
    assert_eq!(put(other).await, 403);
    assert_eq!(client.get("a").await.expect("anyone may"), None);
    assert_eq!(put(listed).await, 200);
    client.auth().user_add(user("root")).await.expect("it is new");
    client.auth().user_grant_role(role("root", "root")).await.expect("no role is needed");
    client.auth().auth_enable(AuthEnableRequest {}).await.expect("it has a root");
    assert_eq!((put("").await, put(listed).await), (200, 403));
    let token = token(&client, "root").await;
    let token = token.to_str().expect("text");
    assert_eq!(put(&format!("{listed}\r\nAuthorization: {token}")).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_with_its_login_even_if_the_user_is_back_at_once() {
    let place = Place::start().await;
    let (mut auth, root) = (place.client.auth(), &place.root);
    for (name, is_deleted) in [("ann", true), ("bob", false)] {
        let token = place.add_user(name, &[(Type::Read, "a", "")]).await;
        let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
        let requests = signed(&token, tokio_stream::once(WatchRequest { request_union }));
        let mut responses = place.client.watch().watch(requests).await.unwrap().into_inner();
        responses.message().await.expect("it is created");
        if is_deleted {
            let delete = AuthUserDeleteRequest { name: name.into() };
            auth.user_delete(signed(root, delete)).await.unwrap();
            auth.user_add(signed(root, user(name))).await.unwrap();
            auth.user_grant_role(signed(root, role(name, name))).await.unwrap();
        } else {
            auth.user_change_password(signed(root, new_password(name))).await.unwrap();
        }
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        place.client.kv().put(signed(root, put)).await.unwrap();
        assert_refused(in_time("its end", responses.message()).await, "open a new stream");
    }
}
