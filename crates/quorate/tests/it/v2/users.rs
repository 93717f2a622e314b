//! The users of the v2 API, and clients of v3 that try to get around them.

use lab::testing::client::{Client, in_time};
use lab::testing::http1;
use lab::testing::server::{Server, Setup};
use lab::testing::v2::{V2, get, send, send_as};
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, Compare,
    HashKvRequest, MemberAddRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    TxnRequest, WatchCreateRequest, WatchRequest, range_request, request_op, response_op,
    watch_request,
};
use serde_json::{Value, json};
use tonic::Request;

/// `root:p` and `u:q`.
pub(super) const ROOT: &str = "cm9vdDpw";
pub(super) const USER: &str = "dTpx";

/// Starts a member whose nodes only `root` and `u` may use.
pub(super) async fn with_users(setup: Setup) -> Server {
    let server = setup.flag(V2).start();
    for (method, path, body) in [
        ("PUT", "/auth/users/root", r#"{"user":"root","password":"p"}"#),
        (
            "PUT",
            "/auth/roles/r",
            r#"{"Role":"r","Permissions":{"KV":{"Read":["/*"],"Write":["/*"]}},"grant":null}"#,
        ),
        ("PUT", "/auth/users/u", r#"{"user":"u","password":"q","roles":["r"]}"#),
        ("PUT", "/auth/enable", ""),
        ("DELETE", "/auth/roles/guest", ""),
        ("PUT", "/keys/secret?value=1", ""),
    ] {
        let (status, answer) = send_as(server.address(), ROOT, method, path, body).await;
        assert!(status < 300, "{method} {path}: {status} {answer}");
    }
    assert_eq!(send_as(server.address(), USER, "GET", "/keys/secret", "").await.0, 200);
    server
}

/// Adds a token to a request, unless it is empty.
fn signed<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("text"));
    }
    request
}

async fn login(client: &Client, name: &str, password: &str) -> Option<String> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Some(client.auth().authenticate(request).await.ok()?.into_inner().token)
}

/// Enables authentication of v3, whose `root` has the password `v3`.
async fn enable_v3(client: &Client, token: &str) {
    let (name, role) = ("root".to_owned(), "root".to_owned());
    let add = AuthUserAddRequest { name, password: "v3".to_owned(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: add.name.clone(), role };
    client.auth().user_add(signed(token, add)).await.expect("it is new");
    client.auth().user_grant_role(signed(token, grant)).await.expect("it exists");
    client.auth().auth_enable(signed(token, AuthEnableRequest {})).await.expect("there is a root");
}

fn all() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_caller_is_served_while_only_v3_has_authentication() {
    let server = Setup::new().flag(V2).start();
    let address = server.address();
    assert_eq!(http1::get(address, "/v2/members").await.status, 200);
    enable_v3(&Client::connect(&server).await, "").await;
    for path in [
        "/v2/keys/",
        "/v2/keys/?wait=true",
        "/v2/members",
        "/v2/stats/store",
        "/v2/machines",
        "/v2/auth/enable",
    ] {
        assert_eq!(http1::get(address, path).await.status, 401, "{path}");
    }
    assert_eq!(send(address, "PUT", "/a", "value=1").await.0, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_of_the_v2_api_need_roles() {
    let server = Setup::new().flag(V2).start();
    let address = server.address();
    assert_eq!(send(address, "PUT", "/a/b", "value=1").await.0, 201);
    let waiting_guest = tokio::spawn(send(address, "GET", "/a/b?wait=true", ""));
    in_time("the wait", async {
        while get(address, "/v2/stats/store").await.1["watchers"] != 1 {}
    })
    .await;
    for (path, body, status) in [
        ("/auth/enable", "", 409),
        ("/auth/users/root", r#"{"user":"root","password":"p"}"#, 201),
        ("/auth/users/u", r#"{"user":"u","password":"q"}"#, 201),
        ("/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/a*"]}}}"#, 201),
        ("/auth/enable", "", 200),
        ("/auth/users/u", r#"{"user":"u","grant":["r"]}"#, 200),
        (
            "/auth/roles/guest",
            r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#,
            200,
        ),
    ] {
        let (given, answer) = send_as(address, ROOT, "PUT", path, body).await;
        assert_eq!(given, status, "{path} {body}: {answer}");
    }
    let (status, refused) = send(address, "GET", "/a/b", "").await;
    assert_eq!((status, &refused["errorCode"]), (401, &110.into()));
    for (user, method, path, status) in [
        (USER, "GET", "/keys/a/b?recursive=true", 200),
        (USER, "GET", "/keys/", 401),
        (USER, "GET", "/keys/b?wait=true", 401),
        (USER, "PUT", "/keys/a/b?value=2", 401),
        (USER, "GET", "/auth/users", 401),
        (USER, "DELETE", "/members/1", 401),
        (ROOT, "DELETE", "/members/1", 404),
        (ROOT, "PUT", "/keys/a/b?value=2", 200),
        ("cm9vdDpx", "GET", "/keys/a/b", 401),
    ] {
        let (given, answer) = send_as(address, user, method, path, "").await;
        assert_eq!(given, status, "{method} {path}: {answer}");
    }
    assert_eq!(
        waiting_guest.await.expect("no panic"),
        (200, Value::Null),
        "no event without the right"
    );
    assert_eq!(send_as(address, ROOT, "DELETE", "/auth/enable", "").await.0, 200);
    assert_eq!(send(address, "PUT", "/a/b", "value=3").await.0, 200);
    let client = Client::connect(&server).await;
    let hash = client.put("\0v2uroot", "{}").await.expect_err("a key of the v2 API");
    assert!(hash.message().contains("--enable-v2"), "{hash}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_v3_see_no_nodes_and_no_users() {
    let server = with_users(Setup::new()).await;
    let client = Client::connect(&server).await;
    let own = ["\0a", "\0v3", "z"];
    for key in own {
        client.put(key, "1").await.expect("an ordinary key");
    }
    let descending = range_request::SortOrder::Descend.into();
    let node = RangeRequest { key: "\0v2n\0secret".into(), ..Default::default() };
    for (request, expected, count) in [
        (all(), &own[..], 3),
        (RangeRequest { limit: 2, ..all() }, &own[..2], 3),
        (RangeRequest { sort_order: descending, ..all() }, &["z", "\0v3", "\0a"], 3),
        (RangeRequest { count_only: true, ..all() }, &[], 3),
        (RangeRequest { key: "\0v2n".into(), ..all() }, &own[1..], 2),
        (RangeRequest { range_end: "\0v2u".into(), ..all() }, &own[..1], 1),
        (node.clone(), &[], 0),
    ] {
        let mut responses =
            vec![client.kv().range(request.clone()).await.expect("allowed").into_inner()];
        let mut chunks =
            client.kv().range_stream(request.clone()).await.map(tonic::Response::into_inner);
        while let Ok(chunks) = &mut chunks
            && let Ok(Some(chunk)) = chunks.message().await
        {
            responses.extend(chunk.range_response);
        }
        let range = op(request_op::Request::RequestRange(request.clone()));
        // The second one goes through the log.
        for more in [None, Some(op(request_op::Request::RequestTxn(TxnRequest::default())))] {
            let success = std::iter::once(range.clone()).chain(more).collect();
            let txn = client.kv().txn(TxnRequest { success, ..Default::default() }).await;
            match txn.expect("allowed").into_inner().responses.remove(0).response {
                Some(response_op::Response::ResponseRange(range)) => responses.push(range),
                other => panic!("{other:?}"),
            }
        }
        for response in responses {
            let keys: Vec<_> =
                response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect();
            assert_eq!(keys, expected, "{request:?}");
            assert_eq!(response.count, count, "{request:?}");
        }
    }
    // Holds if the key does not exist.
    let compare = vec![Compare { key: node.key, ..Compare::default() }];
    let reads = TxnRequest { compare, ..Default::default() };
    assert!(client.kv().txn(reads.clone()).await.expect("allowed").into_inner().succeeded);
    let put = PutRequest { key: "z".into(), ..Default::default() };
    let writes = TxnRequest { success: vec![op(request_op::Request::RequestPut(put))], ..reads };
    let refused = client.kv().txn(writes).await.expect_err("its effect would tell");
    assert!(refused.message().contains("--enable-v2"), "{refused}");

    let create = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: 1,
        ..Default::default()
    };
    let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
    let opened = client.watch().watch(tokio_stream::once(WatchRequest { request_union })).await;
    let mut responses = opened.expect("allowed").into_inner();
    send_as(server.address(), ROOT, "PUT", "/keys/later?value=1", "").await;
    client.put("last", "1").await.expect("an ordinary key");
    let mut keys = Vec::new();
    while keys.last().is_none_or(|key| key != "last") {
        let response = in_time("events", responses.message()).await.expect("open").expect("one");
        keys.extend(response.events.into_iter().filter_map(|event| Some(event.kv?.key)));
    }
    assert_eq!(keys, ["\0a", "\0v3", "z", "last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_members_and_users_of_v3_need_a_root() {
    let server = with_users(Setup::new()).await;
    let (client, address) = (Client::connect(&server).await, server.address());
    let learner =
        MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    let user = AuthUserAddRequest { name: "root".into(), ..Default::default() };
    for token in ["", &format!("Basic {USER}")] {
        for refused in [
            client.maintenance().snapshot(signed(token, SnapshotRequest {})).await.map(drop),
            client.maintenance().hash_kv(signed(token, HashKvRequest::default())).await.map(drop),
            client.cluster().member_add(signed(token, learner.clone())).await.map(drop),
            client.auth().user_add(signed(token, user.clone())).await.map(drop),
        ] {
            assert!(
                refused.expect_err("no root").message().contains("authentication of the v2 API")
            );
        }
    }
    assert_eq!(login(&client, "u", "q").await.or(login(&client, "root", "wrong").await), None);
    let count = async |token| {
        client.kv().range(signed(token, all())).await.expect("allowed").into_inner().count
    };
    let of_v2 = login(&client, "root", "p").await.expect("the root of v2");
    assert!(count(&of_v2).await > 0);
    client.maintenance().snapshot(signed(&of_v2, SnapshotRequest {})).await.expect("a root");

    enable_v3(&client, &of_v2).await;
    let of_v3 = login(&client, "root", "v3").await.expect("the root of v3");
    assert!(count(&of_v3).await > 0);
    client.kv().range(signed(&of_v2, all())).await.expect_err("it is no user of v3");
    let reader =
        AuthUserAddRequest { name: "reader".into(), password: "r".into(), ..Default::default() };
    client.auth().user_add(signed(&of_v3, reader)).await.expect("root may");
    for (path, body) in [
        ("role/add", json!({"name": "all"})),
        ("role/grant", json!({"name": "all", "perm": {"key": "AA==", "range_end": "AA=="}})),
        ("user/grant", json!({"user": "reader", "role": "all"})),
    ] {
        let head = format!("POST /v3/auth/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: {of_v3}");
        assert_eq!(http1::request(address, &head, &body.to_string()).await.status, 200, "{path}");
    }
    let reader = login(&client, "reader", "r").await.expect("a user of v3");
    assert_eq!(count(&reader).await, 0);
    assert_eq!(send_as(address, USER, "PUT", "/keys/a?value=1&ttl=5", "").await.0, 201);
    assert_eq!(send(address, "GET", "/a", "").await.0, 401);
    assert_eq!(send_as(address, ROOT, "DELETE", "/members/1", "").await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_with_its_user_and_failed_logins_are_logged() {
    let server = with_users(Setup::new()).await;
    let address = server.address();
    let waiting = tokio::spawn(send_as(address, USER, "GET", "/keys/quiet?wait=true", ""));
    in_time("the wait", async {
        while get(address, "/v2/stats/store").await.1["watchers"] != 1 {}
    })
    .await;
    assert_eq!(send_as(address, ROOT, "DELETE", "/auth/users/u", "").await.0, 200);
    assert_eq!(waiting.await.expect("no panic").1["action"], Value::Null);
    server.wait_for_line(r#"invalid authentication was requested","user-name":"u""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_flag_protects_the_nodes_too() {
    let data = tempfile::tempdir().expect("a directory");
    with_users(Setup::new().data_dir(data.path())).await.kill();
    let server = Setup::new().data_dir(data.path()).start();
    let ctl = lab::testing::ctl::Ctl::at(server.url());
    let run = |words: &[&str]| ctl.spawn(words, b"").wait().out;
    assert_eq!(run(&["get", "", "--prefix"]), "");
    assert_eq!(run(&["del", "", "--prefix"]), "0\n");
    ctl.fails("endpoint hashkv", "root");
    assert!(run(&["--user=root:p", "get", "", "--prefix", "--keys-only"]).contains("secret"));
}
