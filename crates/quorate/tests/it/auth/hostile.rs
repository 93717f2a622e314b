//! What clients without a password, or with few rights, can use up. etcd has none of these bounds.

use lab::testing::auth::{Place, assert_refused, signed, user};
use lab::testing::server::Setup;
use proto::etcdserverpb::{PutRequest, StatusRequest};
use proto::v3lockpb::LockRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_a_user_add_nothing_to_the_log() {
    let place = Place::enable(Setup::new().flag("--quota-backend-bytes=500000").start()).await;
    let index = async || {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        place.client.kv().put(signed(&place.root, put)).await.expect("there is no alarm");
        let status = place.client.maintenance().status(signed(&place.root, StatusRequest {})).await;
        status.expect("root may").into_inner().raft_index
    };
    let before = index().await;
    for _ in 0..20 {
        let lock = LockRequest { name: "a".into(), lease: 0 };
        assert_refused(place.client.lock().lock(lock).await, "user name is empty");
        assert_refused(place.client.put("a", vec![0; 600_000]).await, "user name is empty");
        assert_refused(place.client.auth().user_add(user("ann")).await, "user name is empty");
    }
    // A new member has a few entries of its own.
    assert!(index().await < before + 10);
}
