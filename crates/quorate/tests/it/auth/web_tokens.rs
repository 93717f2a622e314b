//! JSON Web Tokens, which members sign or only verify.

use lab::testing::auth::{PASSWORD, Place, assert_refused, authenticate, signed, token};
use lab::testing::cluster::Cluster;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthUserChangePasswordRequest, PutRequest};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_token_is_valid_everywhere_until_users_or_roles_change() {
    let directory = tempfile::tempdir().expect("a directory");
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let file = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let private = format!("priv-key={}", file("private.pem", key.serialize_pem()));
    let public = format!("pub-key={}", file("public.pem", key.public_key_pem()));
    let mut cluster = Cluster::planned(3);
    for (place, key) in cluster.places.iter_mut().zip([&private, &private, &public]) {
        let token = format!("--auth-token=jwt,sign-method=ES256,{key}");
        place.flags = vec![token];
    }
    cluster.run_all();
    let server = cluster.places[0].server.take().expect("it runs");
    let place = Place::enable(server).await;
    let ann = place.add_user("ann", &[(Type::Readwrite, "a", "")]).await;
    for number in 1..3 {
        let mut kv = cluster.client(number).await.kv();
        kv.put(signed(&ann, put("a"))).await.expect("a user with the right");
        assert_refused(kv.put(signed(&ann, put("b"))).await, "permission denied");
        let forged = format!("{}x", ann.to_str().expect("text")).parse().expect("text");
        assert_refused(kv.put(signed(&forged, put("a"))).await, "invalid auth token");
    }
    let verifying = cluster.client(2).await;
    assert_refused(authenticate(&verifying, "ann", "wrong").await, "authentication failed");
    let refused = authenticate(&verifying, "ann", PASSWORD).await;
    assert_refused(refused, "auth: token signing attempted with verify-only key");
    // Unlike others, these tokens outlive a restart.
    cluster.kill(1);
    cluster.rerun(1);
    let mut kv = cluster.client(1).await.kv();
    kv.put(signed(&ann, put("a"))).await.expect("it is still valid");
    let (name, password) = ("ann".to_owned(), PASSWORD.to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let root = token(&place.client, "root").await;
    place.client.auth().user_change_password(signed(&root, change)).await.expect("root may");
    assert_refused(kv.put(signed(&ann, put("a"))).await, "revision of auth store is old");
    let ann = token(&place.client, "ann").await;
    kv.put(signed(&ann, put("a"))).await.expect("a new token");
}
