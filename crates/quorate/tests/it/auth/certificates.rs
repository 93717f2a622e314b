//! The common name of a client's certificate as its user.

use lab::testing::auth::{Place, assert_refused, role, signed, user};
use lab::testing::authority::Authority;
use lab::testing::client::{Client, in_time};
use lab::testing::http1;
use lab::testing::watch::open_watch;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthUserAddRequest, PutRequest, WatchCreateRequest};
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use tokio::task::JoinSet;

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_names_its_user_unless_there_is_a_token() {
    let authority = Authority::new();
    let server = authority.setup(true).start();
    let address = server.address();
    let [root, ann, unknown] =
        ["root", "ann", "unknown"].map(|name| authority.sign(name, ClientAuth));
    let connect = async |pair| {
        let stream = authority.connect(address, Some(pair), &["h2"]).await.expect("a handshake");
        Client::over_tls(stream).await
    };
    let client = connect(&root).await;
    let mut auth = client.auth();
    auth.user_add(user("root")).await.expect("it is new");
    auth.user_grant_role(role("root", "root")).await.expect("no role is needed");
    auth.auth_enable(proto::etcdserverpb::AuthEnableRequest {}).await.expect("it has a root");
    let token = lab::testing::auth::token(&client, "root").await;
    let place = Place { server, client, root: token.clone() };
    // Without a token the certificate counts, for administration, too.
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let add = AuthUserAddRequest { name: "ann".to_owned(), options, ..Default::default() };
    place.client.auth().user_add(add).await.expect("root may");
    place.add_role("ann", &[(Type::Readwrite, "a", "")]).await;
    place.client.auth().user_grant_role(role("ann", "ann")).await.expect("both are there");
    let mut kv = connect(&ann).await.kv();
    kv.put(put("a")).await.expect("a user with the right");
    assert_refused(kv.put(put("b")).await, "permission denied");
    kv.put(signed(&token, put("b"))).await.expect("the token of root counts");
    assert_refused(connect(&unknown).await.kv().put(put("a")).await, "permission denied");
    let post = async |pair, body: &str| {
        let stream = authority.connect(address, Some(pair), &["http/1.1"]).await;
        let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost";
        http1::exchange(stream.expect("a handshake"), head, body).await
    };
    assert_eq!(post(&ann, r#"{"key":"YQ=="}"#).await.status, 200, "a");
    assert_eq!(post(&ann, r#"{"key":"Yg=="}"#).await.status, 403, "b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_and_watches_by_certificate_continue_when_authentication_is_enabled() {
    let authority = Authority::new();
    let server = authority.setup(true).start();
    let root = authority.sign("root", ClientAuth);
    let stream = authority.connect(server.address(), Some(&root), &["h2"]).await;
    let client = Client::over_tls(stream.expect("a handshake")).await;
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    let mut watch = open_watch(&client, create).await;
    let mut auth = client.auth();
    auth.user_add(user("root")).await.expect("it is new");
    auth.user_grant_role(role("root", "root")).await.expect("no role is needed");
    // With so many writers, some puts are proposed before the change and applied after it.
    let mut writers = JoinSet::new();
    let (switch, is_enabled) = tokio::sync::watch::channel(false);
    for _ in 0..64 {
        let (mut kv, is_enabled) = (client.kv(), is_enabled.clone());
        writers.spawn(async move {
            while !*is_enabled.borrow() {
                kv.put(put("b")).await.expect("root may, before and after");
            }
        });
        client.kv().put(put("b")).await.expect("anyone may");
    }
    auth.auth_enable(proto::etcdserverpb::AuthEnableRequest {}).await.expect("it has a root");
    switch.send_replace(true);
    writers.join_all().await;
    client.kv().put(put("a")).await.expect("root may");
    let response = in_time("the event", watch.message()).await.expect("open").expect("open");
    assert_eq!(response.events.len(), 1, "{response:?}");
}
