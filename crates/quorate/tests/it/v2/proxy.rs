//! A proxy that shares watches, in front of a member whose authentication of v2 is switched on and off.

use bytes::Bytes;
use lab::testing::client::Client;
use lab::testing::proxy::{SHARED, from, next, proxy, shared_streams};
use lab::testing::server::Setup;
use lab::testing::v2::{V2, send_as};
use lab::testing::watch::open_watch;
use proto::etcdserverpb::WatchCreateRequest;

use super::users::ROOT;

/// Returns the keys of all events up to the last put of `k`, or `None` if the stream ends.
async fn history(client: &Client, last: i64) -> Option<Vec<Bytes>> {
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..from(1) };
    let (mut watch, mut keys) = (open_watch(client, all).await, Vec::new());
    loop {
        for record in next(&mut watch).await.ok()?.events.into_iter().filter_map(|event| event.kv) {
            keys.push(record.key);
            if record.mod_revision == last {
                return Some(keys);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_shows_the_history_that_the_member_shows_at_that_moment() {
    let member = Setup::new().flag(V2).start();
    let ((proxy, through), direct) =
        (proxy(member.url(), &[SHARED]).await, Client::connect(&member).await);
    let change = async |method, path, body| {
        let (status, answer) = send_as(member.address(), ROOT, method, path, body).await;
        assert!(status < 300, "{method} {path}: {status} {answer}");
    };
    let mut earlier = open_watch(&through, from(0)).await;
    change("PUT", "/auth/users/root", r#"{"user":"root","password":"p"}"#).await;
    for (switch, is_hidden) in [(None, false), (Some("PUT"), true), (Some("DELETE"), false)] {
        if let Some(method) = switch {
            change(method, "/auth/enable", "").await;
        }
        let last = direct.put("k", "v").await.unwrap();
        // With authentication, the newest revisions then have no event.
        change("PUT", "/keys/secret?value=1", "").await;
        let expected = history(&direct, last).await.unwrap();
        assert_eq!(expected.iter().all(|key| key == "k"), is_hidden, "{expected:?}");
        assert_eq!(history(&through, last).await, Some(expected));
        if is_hidden {
            // It was shared, so it has to end.
            while next(&mut earlier).await.is_ok() {}
        } else if switch.is_none() {
            assert!(shared_streams(&proxy).await > 0);
        }
    }
}
