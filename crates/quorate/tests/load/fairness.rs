//! Who counts as one client when a queue is full, and what an operator sees of it.

use std::time::Duration;

use lab::testing::client::{Client, in_time};
use lab::testing::cluster::{Cluster, Timers};
use lab::testing::http1;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
    PutRequest,
};
use rustix::process::Signal;
use tokio::task::JoinSet;

/// Enables authentication, and returns a token for each of the administrators `names`.
async fn tokens(client: &Client, names: [&str; 2]) -> Vec<String> {
    let mut auth = client.auth();
    for name in names {
        let add =
            AuthUserAddRequest { name: name.into(), password: "p".into(), ..Default::default() };
        auth.user_add(add).await.expect("it is new");
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        auth.user_grant_role(grant).await.expect("the user exists");
    }
    auth.auth_enable(AuthEnableRequest {}).await.expect("there is a root");
    let mut tokens = Vec::new();
    for name in names {
        let login = AuthenticateRequest { name: name.into(), password: "p".into() };
        tokens.push(auth.authenticate(login).await.expect("it is right").into_inner().token);
    }
    tokens
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_log_refuses_only_its_busiest_user_whom_the_metrics_do_not_name() {
    let mut cluster = Cluster::planned_with(2, Timers::Default);
    // 20 writes in the log and 40 in its queue. The leader outlasts the pause of its follower.
    let flags = ["--proposals-in-flight-max=40", "--election-timeout=5000"];
    for place in &mut cluster.places {
        place.flags = flags.map(str::to_owned).into();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let [server, follower] =
        [leader, 1 - leader].map(|number| cluster.places[number].server.as_ref().expect("it runs"));
    // One connection, so that only their tokens distinguish the users.
    let client = cluster.client(leader).await;
    let tokens = tokens(&client, ["chatterbox", "root"]).await;
    let put = |token: &str| {
        let mut request = tonic::Request::new(PutRequest { key: "k".into(), ..Default::default() });
        request.metadata_mut().insert("token", token.parse().expect("it is ASCII"));
        let mut kv = client.kv();
        async move { kv.put(request).await }
    };
    let metrics_at = async |refused: usize| loop {
        let text = http1::get(server.address(), "/metrics").await.body;
        if text.contains(&format!("quorate_queue_refused_total{{queue=\"log\"}} {refused}\n")) {
            return text;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };

    follower.signal(Signal::STOP);
    let noisy: JoinSet<_> = (0..70).map(|_| put(&tokens[0])).collect();
    let metrics = in_time("a full queue", metrics_at(10)).await;
    let quiet = tokio::spawn(put(&tokens[1]));
    in_time("one more refusal", metrics_at(11)).await;
    follower.signal(Signal::CONT);

    quiet.await.expect("no panic").expect("the quiet user is served");
    let refused = noisy.join_all().await.into_iter().filter_map(Result::err);
    let texts: Vec<_> = refused.map(|status| status.message().to_owned()).collect();
    assert_eq!(texts, ["etcdserver: too many requests"; 11]);
    assert!(metrics.contains(r#"quorate_queue_waiting_calls{address="127.0.0.1",queue="log"} 40"#));
    assert!(!metrics.contains("chatterbox"));
    server.wait_for_line(r#""client":"chatterbox""#);
}
