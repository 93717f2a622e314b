//! Tokens, passwords and rights over time, restarts and members.

use std::time::Duration;

use lab::testing::auth::{
    PASSWORD, Place, Token, assert_refused, authenticate, role, signed, token, user,
};
use lab::testing::client::{Client, in_time};
use lab::testing::cluster::Cluster;
use lab::testing::http1;
use lab::testing::server::Setup;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthStatusRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserRevokeRoleRequest, CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_ends_with_the_password_and_the_user() {
    let place = Place::start().await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a", "")]).await;
    let mut kv = place.client.kv();
    kv.put(signed(&user, put("a"))).await.expect("a user with the right");
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "other".into(),
        ..Default::default()
    };
    place.client.auth().user_change_password(signed(&place.root, change)).await.expect("root may");
    assert_refused(kv.range(signed(&user, get("a"))).await, "invalid auth token");
    assert_refused(authenticate(&place.client, "ann", PASSWORD).await, "authentication failed");
    assert_refused(authenticate(&place.client, "nobody", PASSWORD).await, "authentication failed");
    let user = authenticate(&place.client, "ann", "other").await.expect("the new password");
    kv.range(signed(&user, get("a"))).await.expect("a user with the right");
    let delete = AuthUserDeleteRequest { name: "ann".into() };
    place.client.auth().user_delete(signed(&place.root, delete)).await.expect("root may");
    assert_refused(kv.range(signed(&user, get("a"))).await, "invalid auth token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_has_72_bytes_at_most() {
    let place = Place::start().await;
    let with_password = |len| {
        let password = "x".repeat(len);
        proto::etcdserverpb::AuthUserAddRequest { password, ..user("ann") }
    };
    let mut auth = place.client.auth();
    let too_long = auth.user_add(signed(&place.root, with_password(73))).await;
    assert_refused(too_long, "bcrypt: password length exceeds 72 bytes");
    auth.user_add(signed(&place.root, with_password(72))).await.expect("it is short enough");
    authenticate(&place.client, "ann", &"x".repeat(72)).await.expect("the right password");
    assert_refused(authenticate(&place.client, "ann", &"x".repeat(71)).await, "authentication");
}

/// Unlike an etcd, which waits until the index in the token is applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_token_of_the_future_is_refused_at_once() {
    let place = Place::start().await;
    let forged = Token::from_static("abcdefghijklmnop.18446744073709551615");
    // A hundred waits for the index would outlast the timeout of a test.
    in_time("the refusals", async {
        for _ in 0..100 {
            let answer = place.client.kv().range(signed(&forged, get("a"))).await;
            assert_refused(answer, "invalid auth token");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_still_authenticates() {
    let data = tempfile::tempdir().expect("a directory");
    let setup = Setup::new().data_dir(data.path());
    let mut place = Place::enable(setup.start()).await;
    place.client.kv().put(signed(&place.root, put("a"))).await.expect("root may write");
    place.server.kill();
    let server = setup.start();
    let client = Client::connect(&server).await;
    assert_refused(client.get("a").await, "user name is empty");
    let root = token(&client, "root").await;
    client.kv().range(signed(&root, get("a"))).await.expect("root may read");
    // Health is checked with the rights of root, metrics need none.
    for path in ["/health", "/livez", "/readyz", "/metrics"] {
        assert_eq!(http1::get(server.address(), path).await.status, 200, "{path}");
    }
    let status = client.auth().auth_status(AuthStatusRequest {}).await.expect("anyone may ask");
    assert!(status.into_inner().enabled);
    client.auth().auth_disable(signed(&root, AuthDisableRequest {})).await.expect("root may");
    client.get("a").await.expect("no user is needed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_lease_ends_whatever_the_rights_to_its_keys() {
    let place = Place::start().await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a", "")]).await;
    in_time("a put before its lease expires", async {
        loop {
            let grant = signed(&user, LeaseGrantRequest { id: 0, ttl: 2 });
            let granted = place.client.lease().lease_grant(grant).await.expect("any user may");
            let held = PutRequest { lease: granted.into_inner().id, ..put("a") };
            match place.client.kv().put(signed(&user, held)).await {
                Ok(_) => break,
                late => assert_refused(late, "lease not found"),
            }
        }
    })
    .await;
    let revoke = AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    place.client.auth().user_revoke_role(signed(&place.root, revoke)).await.expect("root may");
    in_time("the end of the lease", async {
        let mut kv = place.client.kv();
        while kv.range(signed(&place.root, get("a"))).await.expect("root may").into_inner().count
            > 0
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_valid_at_all_members() {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        place.flags = vec!["--bcrypt-cost=4".to_owned()];
    }
    cluster.run_all();
    cluster.wait_for_leader().await;
    let clients = [cluster.client(0).await, cluster.client(1).await, cluster.client(2).await];
    let mut auth = clients[0].auth();
    auth.user_add(user("root")).await.expect("it is new");
    auth.user_grant_role(role("root", "root")).await.expect("no role is needed");
    auth.auth_enable(proto::etcdserverpb::AuthEnableRequest {}).await.expect("an administrator");
    for round in 0..20 {
        let token = token(&clients[round % 3], "root").await;
        // At once: the other members may not have applied its entry yet.
        for client in &clients {
            client.kv().put(signed(&token, put("a"))).await.expect("a valid token");
            client.kv().range(signed(&token, get("a"))).await.expect("a valid token");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_has_no_password_and_no_token() {
    let setup: Setup = Setup::new()
        .flag("--warning-unary-request-duration=1ns")
        .flag("--warning-apply-duration=1ns")
        .flag("--log-level=debug");
    let place = Place::enable(setup.start()).await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a", "")]).await;
    place.client.kv().put(signed(&user, put("a"))).await.expect("a user with the right");
    assert_refused(authenticate(&place.client, "ann", "wrong-secret").await, "authentication");
    let forged = Token::from_static("abcdefghijklmnop.7");
    assert_refused(place.client.kv().range(signed(&forged, get("a"))).await, "invalid auth token");
    place.server.wait_for_line("invalid auth token");
    let log = place.server.log();
    for secret in [PASSWORD, "abcdefghijklmnop", user.to_str().expect("letters"), "$2a$"] {
        assert!(!log.contains(secret), "{secret} in {log}");
    }
    assert!(log.contains("token-fingerprint"), "{log}");
}

const CHANGED: &str = "the permissions of this stream have changed";

/// Unlike in an etcd, where it continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_anonymous_watch_stream_ends_when_authentication_is_enabled() {
    let server = Setup::new().start();
    let mut anyone = Watch::start(&Client::connect(&server).await, None, &["a"]).await;
    let place = Place::enable(server).await;
    place.client.kv().put(signed(&place.root, put("a"))).await.expect("root may write");
    assert_refused(in_time("its end", anyone.answers.message()).await, CHANGED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_watcher_that_would_resume_below_a_compaction_gets_progress_before_the_end() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let mut watch = Watch::start(&client, None, &["quiet", "busy"]).await;
    for _ in 0..3 {
        client.put("busy", "").await.expect("acknowledged");
        in_time("an event", watch.answers.message()).await.expect("it is open");
    }
    let compaction = CompactionRequest { revision: 4, physical: true };
    client.kv().compact(compaction).await.expect("the current revision");
    let _place = Place::enable(server).await;
    let progress = in_time("progress", watch.answers.message()).await.unwrap().unwrap();
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (0, 4));
    assert_refused(in_time("its end", watch.answers.message()).await, CHANGED);
}

/// Unlike in an etcd, where it gets events all the time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_pauses_without_its_permission_and_resumes_only_with_the_same_password() {
    let place = Place::start().await;
    let (mut auth, root) = (place.client.auth(), &place.root);
    let reader = place.add_user("ann", &[(Type::Read, "b", "")]).await;
    place.add_role("more", &[(Type::Read, "a", "")]).await;
    auth.user_grant_role(signed(root, role("ann", "more"))).await.expect("root may");
    let mut watch = Watch::start(&place.client, Some(&reader), &["a", "b"]).await;
    let mut next = async || {
        let response = in_time("a response", watch.answers.message()).await?.expect("open");
        assert_eq!(response.events.len(), 1, "{response:?}");
        Ok::<_, tonic::Status>(response.watch_id)
    };
    let revoke_and_write = async || {
        let revoke = AuthUserRevokeRoleRequest { name: "ann".into(), role: "more".into() };
        place.client.auth().user_revoke_role(signed(root, revoke)).await.expect("root may");
        for key in ["a", "b"] {
            place.client.kv().put(signed(root, put(key))).await.expect("root may write");
        }
    };
    revoke_and_write().await;
    assert_eq!(next().await.expect("the other watcher continues"), 1);
    auth.user_grant_role(signed(root, role("ann", "more"))).await.expect("root may");
    assert_eq!(next().await.expect("the missed event"), 0);

    revoke_and_write().await;
    assert_eq!(next().await.expect("the other watcher continues"), 1);
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "other".into(),
        ..Default::default()
    };
    auth.user_change_password(signed(root, change)).await.expect("root may");
    auth.user_grant_role(signed(root, role("ann", "more"))).await.expect("root may");
    assert_refused(next().await, CHANGED);
}

/// A watch stream with one watcher for each key.
struct Watch {
    answers: tonic::Streaming<WatchResponse>,
    _requests: tokio::sync::mpsc::UnboundedSender<WatchRequest>,
}

impl Watch {
    async fn start(client: &Client, token: Option<&Token>, keys: &[&'static str]) -> Self {
        let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
        for &key in keys {
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            let create = watch_request::RequestUnion::CreateRequest(create);
            requests.send(WatchRequest { request_union: Some(create) }).expect("it is open");
        }
        let receiver = tokio_stream::wrappers::UnboundedReceiverStream::new(receiver);
        let request = match token {
            Some(token) => signed(token, receiver),
            None => tonic::Request::new(receiver),
        };
        let answers = in_time("a watch", client.watch().watch(request)).await.expect("it serves");
        let mut watch = Self { answers: answers.into_inner(), _requests: requests };
        for _ in keys {
            let answer = in_time("a watcher", watch.answers.message()).await.expect("it is open");
            assert!(answer.is_some_and(|answer| answer.created && !answer.canceled));
        }
        watch
    }
}

/// A lock acts with the rights of its caller, and leaves nothing behind that another one would have to remove.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_needs_the_rights_to_its_keys() {
    let place = Place::start().await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a/", "a0")]).await;
    let lock = |name: &'static str| LockRequest { name: name.into(), lease: 0 };
    let held = place.client.lock().lock(signed(&user, lock("a"))).await.expect("it is free");
    assert!(held.into_inner().key.starts_with(b"a/"));
    assert_refused(place.client.lock().lock(signed(&user, lock("b"))).await, "permission denied");
    assert_refused(place.client.lock().lock(lock("a")).await, "user name is empty");
}

/// Unlike in an etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wait_for_a_lock_ends_with_the_password() {
    let place = Place::start().await;
    let user = place.add_user("ann", &[(Type::Readwrite, "a/", "a0")]).await;
    let lock = |token| signed(token, LockRequest { name: "a".into(), lease: 0 });
    let key = place.client.lock().lock(lock(&place.root)).await.expect("free").into_inner().key;
    let (mut locks, request) = (place.client.lock(), lock(&user));
    let waiting = tokio::spawn(async move { locks.lock(request).await });
    let queue = || signed(&place.root, RangeRequest { range_end: "a0".into(), ..get("a/") });
    in_time("the second key", async {
        while place.client.kv().range(queue()).await.expect("root may").into_inner().count < 2 {}
    })
    .await;
    let change = AuthUserChangePasswordRequest { name: "ann".into(), ..Default::default() };
    place.client.auth().user_change_password(signed(&place.root, change)).await.expect("root may");
    place.client.lock().unlock(signed(&place.root, UnlockRequest { key })).await.expect("root may");
    assert_refused(in_time("the lock", waiting).await.expect("no panic"), "auth store is old");
}

/// Unlike in an etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_without_a_user_learns_of_no_leader_once_users_are_needed() {
    let server = Setup::new().start();
    let mut election = Client::connect(&server).await.election();
    let observed = tokio::spawn(async move {
        election.observe(LeaderRequest { name: "a".into() }).await?.into_inner().message().await
    });
    let place = Place::enable(server).await;
    let campaign = CampaignRequest { name: "a".into(), ..CampaignRequest::default() };
    place.client.election().campaign(signed(&place.root, campaign)).await.expect("root may");
    assert_refused(in_time("its end", observed).await.expect("no panic"), CHANGED);
}
