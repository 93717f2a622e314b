//! Behind a proxy, only the member decides about permissions.

use lab::testing::auth::{Place, assert_refused, signed, token, user};
use lab::testing::authority::Authority;
use lab::testing::proxy::{SHARED, from, next, proxy, shared_streams};
use lab::testing::server::Setup;
use lab::testing::watch::{open_watch, open_watch_with};
use proto::etcdserverpb::{MemberListRequest, RangeRequest};
use tonic::Code;

#[tokio::test]
async fn users_share_neither_watches_nor_gets() {
    let server = Setup::new().start();
    let (proxy, client) = proxy(server.url(), &[SHARED]).await;
    let mut anonymous = open_watch(&client, from(0)).await;
    assert_eq!(shared_streams(&proxy).await, 1);
    let place = Place::enable(server).await;
    assert_eq!(next(&mut anonymous).await.unwrap_err().code(), Code::Unavailable);

    let guest = place.add_user("guest", &[]).await;
    let get = async |token| {
        client
            .kv()
            .range(signed(token, RangeRequest { key: "k".into(), ..Default::default() }))
            .await
    };
    let (first, second, third) = tokio::join!(get(&place.root), get(&place.root), get(&guest));
    assert!(first.is_ok() && second.is_ok());
    assert_refused(third, "permission denied");
    for (token, is_refused) in [(Some(&place.root), false), (Some(&guest), true), (None, true)] {
        let metadata = token.map(|token| ("token", token.to_str().unwrap()));
        let mut watch = open_watch_with(&client, from(0), metadata.as_slice()).await;
        watch.create(from(0)).await;
        assert_eq!(next(&mut watch).await.unwrap().canceled, is_refused);
        assert_eq!(shared_streams(&proxy).await, 0);
    }
}

#[tokio::test]
async fn the_certificate_of_a_proxy_gives_its_clients_no_permissions() {
    let authority = Authority::new();
    let server = authority.setup(true).start();
    authority.sign_member("root", &[], 2);
    let [cert, key, ca] =
        ["root.pem", "root.key", "ca.pem"].map(|name| authority.path(name).display().to_string());
    let flags = [
        SHARED,
        "--cert",
        &cert,
        "--key",
        &key,
        "--cacert",
        &ca,
        "--resolver-prefix=/p",
        "--resolver-ttl=60",
    ];
    Place::enable(proxy(server.url(), &flags).await.0).await;
    let (proxy, client) = proxy(server.url(), &flags).await;
    // For itself, the proxy is that user.
    proxy.wait_for_line("registered session with lease");

    assert_refused(client.get("k").await, "user name is empty");
    assert_refused(client.put("k", "v").await, "user name is empty");
    assert_refused(client.auth().user_add(user("intruder")).await, "user name is empty");
    assert_refused(
        client.cluster().member_list(MemberListRequest::default()).await,
        "user name is empty",
    );
    let mut watch = open_watch(&client, from(0)).await;
    watch.create(from(0)).await;
    assert!(next(&mut watch).await.unwrap().cancel_reason.contains("user name is empty"));
    client.auth().user_add(signed(&token(&client, "root").await, user("other"))).await.unwrap();
}
